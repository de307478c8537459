//! A drill with a share group: the moments at which a queue may skip records, stall, or tell a wrong lag.

use ottla_base::env::erased::DynEnv;
use ottla_base::types::TopicId;
use ottla_client::{Client, check_error_code};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_groups_request::DeleteGroupsRequest;
use ottla_protocol::messages::share_group_describe_request::ShareGroupDescribeRequest;
use ottla_protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use ottla_protocol::messages::share_group_heartbeat_response::ShareGroupHeartbeatResponse;
use ottla_protocol::messages::{
    read_share_group_state_summary_request as summary, share_fetch_request as fetch,
};
use ottla_sim_invariants::queues::{ACCEPT, RELEASE};
use ottla_sim_workload::queue::requests::Group;
use ottla_sim_world::world::Kill;

use super::groups::SMALL_OFFSETS_TOPIC;
use super::{Drills, Outcome, PATIENCE_MS, PROMPT_MS, expect, expect_code, text};

const GROUP: &str = "drill-queue";
/// Shorter than a lock, and than the time after which a leader asks whether its state was reset.
const WAIT_MS: i32 = 4 * PROMPT_MS as i32;

/// A share session. Its member need not be in the group.
struct Session {
    client: Client<DynEnv>,
    member: &'static str,
    topic_id: TopicId,
    epoch: i32,
}

impl Session {
    /// The first offset, the last one and the delivery count of each range.
    async fn fetch(&mut self) -> Outcome<Vec<(i64, i64, i16)>> {
        self.send(vec![], 100).await
    }

    async fn acknowledge(&mut self, first_offset: i64, last_offset: i64, kind: i8) -> Outcome {
        let acknowledge_types = vec![kind];
        let batch = fetch::AcknowledgementBatch { first_offset, last_offset, acknowledge_types };
        self.send(vec![batch], 0).await.map(drop)
    }

    async fn send(
        &mut self,
        acknowledgement_batches: Vec<fetch::AcknowledgementBatch>,
        max_records: i32,
    ) -> Outcome<Vec<(i64, i64, i16)>> {
        let partitions =
            vec![fetch::FetchPartition { partition_index: 0, acknowledgement_batches }];
        let request = fetch::ShareFetchRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(self.member.into()),
            share_session_epoch: self.epoch,
            max_wait_ms: WAIT_MS,
            min_bytes: 1,
            max_records,
            batch_size: max_records,
            topics: vec![fetch::FetchTopic { topic_id: self.topic_id, partitions }],
            ..fetch::ShareFetchRequest::default()
        };
        self.epoch += 1;
        let response = Box::pin(self.client.call(None, &request)).await.map_err(text)?;
        let data = response.responses.into_iter().flat_map(|it| it.partitions).next();
        let data = data.unwrap_or_default();
        for code in [response.error_code, data.error_code, data.acknowledge_error_code] {
            check_error_code(code).map_err(text)?;
        }
        let ranges = data.acquired_records.iter();
        Ok(ranges.map(|it| (it.first_offset, it.last_offset, it.delivery_count)).collect())
    }
}

impl Drills {
    pub(super) async fn queue_traps(&mut self) -> Outcome {
        let [factor, partitions] = SMALL_OFFSETS_TOPIC;
        let state = [
            ("share.coordinator.state.topic.replication.factor", "1"),
            ("share.coordinator.state.topic.num.partitions", "1"),
        ];
        self.restart_with(&[factor, partitions, state[0], state[1]]).await?;
        self.create(&[0], &[("retention.ms", "-1")]).await?;
        self.fill(0, 2, 10).await?;
        Box::pin(self.share_membership()).await?;
        let old_session = Box::pin(self.share_deliveries()).await?;
        Box::pin(self.share_resets()).await?;
        drop(old_session);
        self.restart_with(&[]).await
    }

    /// A fenced member can join again, and a group without members has nothing left to assign.
    async fn share_membership(&self) -> Outcome {
        let is_assigned = |it: ShareGroupHeartbeatResponse| {
            it.assignment.is_some_and(|it| !it.topic_partitions.is_empty())
        };
        within!(self, PATIENCE_MS, self.share_heartbeat(0).await.is_ok_and(is_assigned));
        for (epoch, code) in
            [(1000, ErrorCode::FencedMemberEpoch), (0, ErrorCode::None), (-1, ErrorCode::None)]
        {
            expect_code(
                "ShareGroupHeartbeat",
                self.share_heartbeat(epoch).await?.error_code,
                code,
            )?;
        }
        let include_authorized_operations = self.plan.seed.is_multiple_of(2);
        let group_ids = vec![GROUP.into()];
        let request = ShareGroupDescribeRequest { group_ids, include_authorized_operations };
        let group = self.call(0, &request).await?.groups.pop().ok_or("no group")?;
        expect(
            "the group",
            (&*group.group_state, group.assignment_epoch),
            ("Empty", group.group_epoch),
        )
    }

    /// The start offset survives its leader, a waiting fetch gets what others let go, and a response waits for the
    /// disk.
    async fn share_deliveries(&self) -> Outcome<Session> {
        let mut before = self.share_session("a")?;
        expect("the records from before the group", before.fetch().await?, vec![])?;
        self.fill(0, 1, 10).await?;
        self.world.kill(0, Kill::Process);
        self.world.start(0);
        within!(self, PATIENCE_MS, self.is_healthy() && self.share_offsets().await.is_ok());
        let (mut a, mut b) = (self.share_session("a")?, self.share_session("b")?);
        expect("the records after a crash", a.fetch().await?, vec![(2, 2, 1)])?;
        let (got, released) = tokio::join!(b.fetch(), async {
            self.sleep(PROMPT_MS).await;
            a.acknowledge(2, 2, RELEASE).await
        });
        expect("the released records", released.and(got)?, vec![(2, 2, 2)])?;
        let (got, ()) = tokio::join!(a.fetch(), async move {
            self.sleep(PROMPT_MS).await;
            drop(b);
        });
        expect("the records of a closed connection", got?, vec![(2, 2, 3)])?;
        let begun_ms = self.now_ms();
        self.set_sync_ms(&[0], Some(300));
        a.acknowledge(2, 2, ACCEPT).await?;
        self.set_sync_ms(&[0], None);
        expect("an acceptance waits for its sync", self.now_ms() - begun_ms >= 250, true)?;
        Ok(a)
    }

    /// Each reset counts at once, although an old session keeps the window loaded. A deletion leaves no state.
    async fn share_resets(&self) -> Outcome {
        let mut group = Group { client: &mut self.client(0), id: GROUP, topic: &self.topic };
        for member in ["c", "d"] {
            group.reset(0, 0).await.map_err(text)?;
            expect("start and lag after a reset", self.share_offsets().await?, vec![(0, 3)])?;
            let mut session = self.share_session(member)?;
            let mut got = session.fetch().await?;
            // A fetch ends with its segment.
            while got.len() < 3 && got.last().is_some_and(|it| it.1 < 2) {
                got.push(*session.fetch().await?.first().ok_or("records are missing")?);
            }
            expect(
                "the first record after a reset",
                got.first().map(|it| (it.0, it.2)),
                Some((0, 1)),
            )?;
            session.acknowledge(1, 2, ACCEPT).await?;
            expect("start and lag behind a lock", self.share_offsets().await?, vec![(0, 1)])?;
            session.acknowledge(0, 0, ACCEPT).await?;
        }
        group.reset(0, 9999).await.map_err(text)?;
        expect("start and lag beyond the log", self.share_offsets().await?, vec![(9999, 0)])?;
        expect("the records beyond the log", self.share_session("e")?.fetch().await?, vec![])?;
        let request = DeleteGroupsRequest { groups_names: vec![GROUP.into()] };
        let deleted = self.call(0, &request).await?.results.pop().ok_or("no result")?;
        expect_code("DeleteGroups", deleted.error_code, ErrorCode::None)?;
        let partitions = vec![summary::PartitionData::default()];
        let topics = vec![summary::ReadStateSummaryData { topic_id: self.topic_id()?, partitions }];
        let request = summary::ReadShareGroupStateSummaryRequest { group_id: GROUP.into(), topics };
        let states = self.call(0, &request).await?.results.into_iter().flat_map(|it| it.partitions);
        expect("the start of a deleted group", states.map(|it| it.start_offset).collect(), vec![-1])
    }

    fn share_session(&self, member: &'static str) -> Outcome<Session> {
        Ok(Session { client: self.client(0), member, topic_id: self.topic_id()?, epoch: 0 })
    }

    async fn share_offsets(&self) -> Outcome<Vec<(i64, i64)>> {
        let mut group = Group { client: &mut self.client(0), id: GROUP, topic: &self.topic };
        Box::pin(group.offsets(Some(vec![0]))).await.map_err(text)
    }

    async fn share_heartbeat(&self, member_epoch: i32) -> Outcome<ShareGroupHeartbeatResponse> {
        let request = ShareGroupHeartbeatRequest {
            group_id: GROUP.into(),
            member_id: "a".into(),
            member_epoch,
            rack_id: None,
            subscribed_topic_names: (member_epoch == 0).then(|| vec![self.topic.clone()]),
        };
        let mut group = Group { client: &mut self.client(0), id: GROUP, topic: &self.topic };
        Box::pin(group.call(&request)).await.map_err(text)
    }
}
