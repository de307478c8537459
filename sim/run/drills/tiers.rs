//! Drills of a tiered topic: its store is away or has lost an object, its replica is new, its leader unclean.

use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{LeaderEpoch, Offset, ProducerId};
use ottla_client::fetch::{EARLIEST_LOCAL, FetchOptions};
use ottla_client::{CallError, Client, Topic};
use ottla_config::values::store::TIERED;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::build::Producer;
use ottla_sim_plan::store::{QUARANTINE, STORE_URL};
use ottla_sim_world::net::link::LinkFault;
use ottla_sim_world::store::{Objects, StoreFault, StoreFaultKind};
use ottla_sim_world::world::{Kill, id_of};
use ottla_storage::remote::format::{MANIFEST, folder_of, manifest_key};

use super::{Drills, Outcome, PATIENCE_MS, PROMPT_MS, SMALL_SEGMENTS, batch, expect, text};
use crate::broker::source;

const TIERS: [(&str, &str); 5] = [
    (TIERED, "true"),
    ("local.retention.bytes", "0"),
    ("min.insync.replicas", "1"),
    SMALL_SEGMENTS[0],
    SMALL_SEGMENTS[1],
];
const FETCH: FetchOptions = FetchOptions { wait_ms_max: 100, bytes_min: 1, bytes_max: 1 << 20 };

const LATEST_TIERED: i64 = -5;
/// Workers, objects in flight and downloads have bounds.
const TASKS_MAX: usize = 64;

impl Drills {
    /// Producing, local reads, elections and starts go on without the store.
    pub(super) async fn store_outage(&mut self) -> Outcome {
        let nodes = if self.plan.spare_brokers().len() < 2 {
            vec![self.any_broker()]
        } else {
            self.two_brokers().into()
        };
        self.create_offloaded(&nodes).await?;
        let kind = *self.prng.pick(&[
            StoreFaultKind::Silent,
            StoreFaultKind::SlowDown,
            StoreFaultKind::ExpiredCredentials,
        ]);
        self.break_store(kind);
        self.fill(nodes[0], 5, 10).await?;
        let leader = self.crash_and_return(nodes[0]).await?;
        for _ in 0..2 * TASKS_MAX {
            within!(self, PROMPT_MS, self.takes_records(leader).await);
            self.is_unreadable(leader).await?;
        }
        within!(self, PROMPT_MS, self.read_epochs(leader, 5).await?.is_ok_and(|it| !it.is_empty()));
        let tasks = self.world.tasks(leader);
        let most = ["tier-partition", "put-object", "download"]
            .iter()
            .filter_map(|name| tasks.get(name))
            .max();
        expect("bounded tasks", most.is_none_or(|it| *it <= TASKS_MAX), true)?;
        self.world.store.set_faults(vec![]);
        within!(
            self,
            PATIENCE_MS,
            self.listed(leader, EARLIEST_LOCAL).await >= Some(10 + 2 * TASKS_MAX as i64)
        );
        self.read_whole(leader, 10).await.map(drop)
    }

    /// No consumer skips the records, and they are back with the object.
    pub(super) async fn lost_object(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create_offloaded(&[node]).await?;
        let folder = format!("{STORE_URL}/{}", folder_of((self.topic_id()?, 0)));
        let (hits_manifest, is_lost) = (self.prng.happens(0.5), self.prng.happens(0.5));
        self.world.kill(node, Kill::Process);
        self.world.scheduler.sleep_until(self.world.store.landed_at()).await;
        let taken: Objects = self.world.store.with_objects(|all| {
            let taken: Objects = all
                .extract_if(.., |url, _| {
                    url.starts_with(&folder) && url.ends_with(MANIFEST) == hits_manifest
                })
                .cold_collect();
            // In records this is the offset of the first batch, which its own checksum omits.
            let flipped = |bytes: &Bytes| {
                bytes.iter().enumerate().map(|(at, byte)| byte ^ u8::from(at == 15)).collect()
            };
            all.extend(
                taken.iter().filter(|_| !is_lost).map(|(url, bytes)| (url.clone(), flipped(bytes))),
            );
            taken
        });
        self.crash_and_return(node).await?;
        within!(self, PATIENCE_MS, self.is_unreadable(node).await?);
        self.sleep(10_000).await;
        within!(self, PATIENCE_MS, self.is_unreadable(node).await?);
        self.world.store.with_objects(|all| all.extend(taken));
        self.read_whole(node, 5).await.map(drop)
    }

    /// It copies nothing that the store has, and as leader it knows the producers and epochs of that.
    pub(super) async fn replica_from_store(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.create_offloaded(&[leader, follower]).await?;
        self.world.kill(follower, Kill::Process);
        within!(self, PATIENCE_MS, self.partition().isr == [id_of(leader)]);
        let producer = Some(Producer { id: ProducerId(1 << 40), epoch: 0, base_sequence: 0 });
        let latest_ms =
            self.plan.brokers().map(|node| self.world.clock(node).wall_ms()).max().unwrap_or(0);
        let sent = batch(producer, latest_ms, 10);
        expect("offset", self.send(leader, 0, sent.clone()).await?.base_offset, 5)?;
        within!(self, PATIENCE_MS, self.listed(leader, EARLIEST_LOCAL).await == Some(6));
        let epochs = self.read_whole(leader, 6).await?;
        self.world.start(follower);
        within!(self, PATIENCE_MS, self.is_healthy());
        self.world.kill(leader, Kill::Process);
        within!(
            self,
            PATIENCE_MS,
            self.leader() == Some(follower) && self.takes_records(follower).await
        );
        expect("offset of the retry", self.send(follower, 0, sent).await?.base_offset, 5)?;
        expect("epochs", self.read_whole(follower, 6).await?, epochs)?;
        self.world.start(leader);
        Ok(())
    }

    /// The broker that collects garbage has not heard of a new topic.
    pub(super) async fn lagging_sweeper(&mut self) -> Outcome {
        let brokers: Vec<usize> = self.plan.brokers().collect();
        if !self.plan.spare_brokers().contains(&brokers[0]) {
            return self.skip("the first broker is the only controller");
        }
        self.break_links(brokers[0], &LinkFault::Cut { port: None }, true);
        within!(self, PATIENCE_MS, self.checker.is_fenced(brokers[0]));
        // The creation itself waits for all brokers.
        let _ = self
            .env
            .clock()
            .timeout(Duration::from_secs(15), self.create(&brokers[1..2], &TIERS))
            .await;
        self.fill(brokers[1], 5, 10).await?;
        within!(self, PATIENCE_MS, self.listed(brokers[1], EARLIEST_LOCAL).await == Some(5));
        self.sleep(20_000).await;
        self.heal_links();
        self.read_whole(brokers[1], 5).await.map(drop)
    }

    /// The manifest is put back from before the last uploads, with or without a restart. No record is lost.
    pub(super) async fn older_manifest(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create_offloaded(&[node]).await?;
        let id = (self.topic_id()?, 0);
        let url = format!("{STORE_URL}/{}", manifest_key(id));
        let older = self.world.store.with_objects(|all| all[&url].clone());
        self.fill(node, 5, 10).await?;
        within!(self, PATIENCE_MS, self.listed(node, EARLIEST_LOCAL).await == Some(10));

        self.checker.on_manifest_put_back(id);
        self.world.store.with_objects(|all| all.insert(url, older));
        if self.prng.happens(0.7) {
            self.crash_and_return(node).await?;
        }
        self.fill(node, 1, 10).await?;
        within!(self, PATIENCE_MS, self.listed(node, EARLIEST_LOCAL).await > Some(10));
        self.world.sleep(2 * QUARANTINE).await;
        self.read_whole(node, 11).await.map(drop)
    }

    /// A clone of an earlier disk runs beside the node, and then the node itself gets that disk. The store loses nothing, and
    /// serves all its records when the operator accepts the disk.
    pub(super) async fn old_disk_with_store(&mut self) -> Outcome {
        self.create_offloaded(&[0]).await?;
        let snapshot = self.stopped(0).await?;
        self.crash_and_return(0).await?;
        self.fill(0, 4, 10).await?;
        within!(self, PATIENCE_MS, self.listed(0, EARLIEST_LOCAL).await >= Some(10));
        let epochs = self.read_whole(0, 10).await?;
        self.world.sleep(QUARANTINE).await;

        let clone =
            self.world.add_node("clone", &self.plan.nodes[0].hardware, self.world.program(0));
        self.start_unwatched(clone, snapshot.clone());
        within!(self, PATIENCE_MS, self.world.is_serving(clone));
        self.world.sleep(2 * QUARANTINE).await;
        self.world.kill(clone, Kill::Process);
        expect("epochs beside a clone", &self.read_whole(0, 10).await?, &epochs)?;

        self.stopped(0).await?;
        self.world.scheduler.sleep_until(self.world.store.landed_at()).await;
        let before = self.world.store.with_objects(|all| all.clone());
        self.start_unwatched(0, snapshot);
        within!(self, PATIENCE_MS, self.world.is_serving(0));
        self.world.sleep(2 * QUARANTINE).await;
        expect("the old disk takes records", self.takes_records(0).await, false)?;
        expect(
            "the store is as it was",
            self.world.store.with_objects(|all| *all == before),
            true,
        )?;

        self.world.store.set_observer(None);
        source(&self.env, &self.plan)?.accept_older_cluster().await.map_err(text)?;
        within!(self, PATIENCE_MS, self.takes_records(0).await);
        self.world.sleep(2 * QUARANTINE).await;
        expect("epochs on the old disk", &self.read_whole(0, 11).await?[..10], &epochs)
    }

    /// A broker that starts while the store takes no writes serves the tiered records, and uploads again afterwards.
    pub(super) async fn read_only_store(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create_offloaded(&[node]).await?;
        self.break_store(StoreFaultKind::Full);
        self.crash_and_return(node).await?;
        self.read_whole(node, 5).await?;

        self.world.store.set_faults(vec![]);
        within!(self, PATIENCE_MS, self.listed(node, EARLIEST_LOCAL).await > Some(5));
        Ok(())
    }

    /// An unclean leader goes on at the end of the store, also if a producer is waiting for it.
    pub(super) async fn leader_behind_store(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.leave_behind(leader, follower).await?;
        let epochs = self.read_whole(leader, 10).await?;

        self.world.kill(leader, Kill::Process);
        self.world.start(follower);
        within!(
            self,
            6 * PATIENCE_MS,
            self.leader() == Some(follower) && self.takes_records(follower).await
        );
        expect("epochs", &self.read_whole(follower, 11).await?[..10], &epochs)?;

        self.world.start(leader);
        within!(self, PATIENCE_MS, self.is_healthy());
        let next = self.crash_and_return(follower).await?;
        expect("epochs on the former leader", &self.read_whole(next, 11).await?[..10], &epochs)
    }

    /// The store gets ten records, of which the stopped follower knows five. Returns the epochs of those.
    async fn leave_behind(&mut self, leader: usize, follower: usize) -> Outcome<Vec<LeaderEpoch>> {
        self.create_offloaded(&[leader, follower]).await?;
        let epochs = self.read_whole(leader, 5).await?;
        self.checker.ignore_topic(self.topic_id()?);
        self.set_topic_option(leader, "unclean.leader.election.enable", "true").await?;
        self.world.kill(follower, Kill::Process);
        within!(self, PATIENCE_MS, self.partition().isr == [id_of(leader)]);
        self.fill(leader, 5, 10).await?;
        within!(self, PATIENCE_MS, self.listed(leader, LATEST_TIERED).await == Some(9));
        self.sleep(self.prng.clone().between(0..4000)).await;
        Ok(epochs)
    }

    /// An unclean leader takes records while the store is away. Then its log wins over what the store has.
    pub(super) async fn unclean_election_with_tiers(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        let mut epochs = self.leave_behind(leader, follower).await?;
        self.break_store(StoreFaultKind::SlowDown);
        self.world.kill(leader, Kill::Process);
        self.world.start(follower);
        within!(
            self,
            6 * PATIENCE_MS,
            self.leader() == Some(follower) && self.listed(follower, -1).await == Some(5)
        );
        self.propagate().await?;
        epochs.extend(vec![self.partition().leader_epoch; *self.prng.pick(&[2, 5, 8])]);
        self.fill(follower, epochs.len() - 5, 10).await?;
        self.world.store.set_faults(vec![]);
        if self.prng.happens(0.5) {
            within!(
                self,
                PATIENCE_MS,
                self.listed(follower, EARLIEST_LOCAL).await == Some(epochs.len() as i64)
            );
        }
        self.world.start(leader);
        within!(self, PATIENCE_MS, self.is_healthy());
        expect("epochs", &self.read_whole(follower, epochs.len()).await?, &epochs)?;
        let next = self.crash_and_return(follower).await?;
        expect("epochs on the former leader", self.read_whole(next, epochs.len()).await?, epochs)
    }

    /// The topic gets five records that only the store has.
    pub(super) async fn create_offloaded(&self, nodes: &[usize]) -> Outcome {
        self.create(nodes, &TIERS).await?;
        self.fill(nodes[0], 5, 10).await?;
        within!(self, PATIENCE_MS, self.listed(nodes[0], EARLIEST_LOCAL).await == Some(5));
        expect("the last tiered offset", self.listed(nodes[0], LATEST_TIERED).await, Some(4))
    }

    fn break_store(&self, kind: StoreFaultKind) {
        self.world.store.set_faults(vec![StoreFault {
            at_ms: 0,
            ms: 1 << 40,
            node: None,
            percent: 100,
            kind,
        }]);
    }

    /// Returns the next leader.
    async fn crash_and_return(&self, node: usize) -> Outcome<usize> {
        self.world.kill(node, Kill::Process);
        self.world.start(node);
        within!(
            self,
            PATIENCE_MS,
            self.is_healthy() && self.takes_records(self.leader().unwrap_or(node)).await
        );
        Ok(self.leader().unwrap_or(node))
    }

    async fn client_of_topic(&self, node: usize) -> Outcome<(Client<DynEnv>, Topic)> {
        let mut client = self.client(node);
        let topic = client.topic(&self.topic).await.map_err(text)?;
        Ok((client, topic))
    }

    async fn listed(&self, node: usize, place: i64) -> Option<i64> {
        let (mut client, topic) = self.client_of_topic(node).await.ok()?;
        Some(client.list_offset(&topic, 0, place).await.ok()??.offset.0)
    }

    /// The epoch of each record of one fetch.
    async fn read_epochs(
        &self,
        node: usize,
        from: usize,
    ) -> Outcome<Result<Vec<LeaderEpoch>, ErrorCode>> {
        let (mut client, topic) = self.client_of_topic(node).await?;
        match client.fetch(&topic, 0, Offset(from as i64), &FETCH).await {
            Err(CallError::ErrorResponse { code }) if code != ErrorCode::OffsetOutOfRange => {
                Ok(Err(code))
            }
            fetched => {
                let batches = fetched.map_err(text)?.batches().map_err(text)?;
                (from as i64..)
                    .zip(&batches)
                    .try_for_each(|(offset, it)| expect("offset", it.base_offset().0, offset))?;
                Ok(Ok(batches.iter().map(|it| it.leader_epoch()).collect()))
            }
        }
    }

    /// Fails if the first record is served or skipped.
    async fn is_unreadable(&self, node: usize) -> Outcome<bool> {
        expect("the start", self.listed(node, -2).await.unwrap_or(0), 0)?;
        let read = self.read_epochs(node, 0).await?;
        expect("records", read.as_ref().map_or(0, Vec::len), 0)
            .map(|()| read == Err(ErrorCode::KafkaStorageError))
    }

    async fn read_whole(&self, node: usize, count: usize) -> Outcome<Vec<LeaderEpoch>> {
        let mut epochs = Vec::new();
        within!(self, PATIENCE_MS, {
            epochs.extend(self.read_epochs(node, epochs.len()).await?.unwrap_or_default());
            epochs.len() >= count
        });
        Ok(epochs[..count].to_vec())
    }
}
