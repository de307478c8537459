//! Knows each offset of the group, also in open transactions, and when it must expire.

use std::collections::BTreeMap;

use ottla_base::types::{Offset, ProducerId, ProducerIdAndEpoch, TopicId};
use ottla_coordinator::group::offsets::CommittedOffset;
use ottla_coordinator::runtime::InTransaction;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::wire::Text;
use ottla_storage::log::txn_marker::TxnMarker;

use super::clients::Client;
use super::{GROUP, SESSION_MS, TOPICS, Walk, classic_record};
use crate::aging::{Verdict, ensure, expect_equal};

const PARTITIONS: i32 = 2;

type Partition = (&'static str, i32);
type Offsets = BTreeMap<Partition, CommittedOffset>;

#[derive(Default)]
pub struct KnownOffsets {
    committed: Offsets,
    /// The open transaction of each producer.
    pending: [Option<Offsets>; 2],
    /// The offsets at each end of the log from the high watermark on.
    history: BTreeMap<Offset, Offsets>,
    /// When the last member went. 0 if the group has had none.
    pub empty_since_ms: i64,
    /// The last JoinGroup. The member id that it was given keeps the group for a session.
    pub joined_ms: i64,
}

impl KnownOffsets {
    pub fn has_open_transactions(&self) -> bool {
        self.pending.iter().any(Option::is_some)
    }

    pub fn remove(&mut self, is_deleted: impl Fn(&Partition) -> bool) {
        for offsets in self.pending.iter_mut().flatten().chain([&mut self.committed]) {
            offsets.retain(|partition, _| !is_deleted(partition));
        }
    }

    fn is_pending(&self, partition: &Partition) -> bool {
        self.pending.iter().flatten().any(|offsets| offsets.contains_key(partition))
    }
}

fn producer(place: usize) -> ProducerIdAndEpoch {
    ProducerIdAndEpoch { id: ProducerId(place as i64), epoch: 0 }
}

impl Walk<'_> {
    /// A member commits, or a client that is none. Some commits are part of a transaction.
    pub(super) fn commit(&mut self, place: usize, topic: &'static str) -> Verdict {
        let Some(topic_id) = self.timed.image.topic(topic).map(|topic| topic.id) else {
            return Ok(());
        };
        let drawn = self.draw_sender(place, 0.2);
        let sender = self.prng.happens(0.7).then_some(drawn);
        let transaction = self.prng.happens(0.25).then_some(place % 2);
        let retention_ms = (transaction.is_none() && self.prng.happens(0.1)).then_some(5000);

        let serial = self.next_serial();
        let partition = (topic, self.prng.index(PARTITIONS as usize) as i32);
        let offset = CommittedOffset {
            offset: (1 << 32) + serial as i64,
            // The only record with a retention time has neither of these two.
            leader_epoch: retention_ms.map_or(serial as i32, |_| -1),
            topic_id: retention_ms.map_or(topic_id, |_| TopicId::ZERO),
            metadata: serial.to_string().into(),
            committed_ms: self.timed.wall_ms,
            expires_ms: retention_ms.map(|retention_ms| self.timed.wall_ms + retention_ms),
            at: self.timed.log.end,
        };
        let request = commit_request(sender.as_ref(), partition, &offset);

        let result = self.timed.decide(|groups, ctx| match transaction.map(producer) {
            Some(producer) => {
                groups.on_txn_commit(&request, InTransaction { producer, guard: None }, ctx)
            }
            None => groups.on_commit(&request, 9, ctx),
        });
        let OffsetCommitRequest { member_id, generation_id_or_member_epoch: epoch, .. } = request;
        self.note(format_args!(
            "`{member_id}` of {epoch} commits {partition:?} in {transaction:?}: {result:?}"
        ));
        self.on_request(&member_id);

        if let Some(must_succeed) = self.must_accept(&member_id, epoch, transaction.is_some()) {
            let must_succeed = must_succeed && !self.timed.log.has_refused;
            expect_equal("whether a commit succeeds", result.is_ok(), must_succeed)?;
        }
        match transaction {
            _ if result.is_err() => None,
            Some(place) => {
                self.offsets.pending[place].get_or_insert_default().insert(partition, offset)
            }
            None => self.offsets.committed.insert(partition, offset),
        };
        Ok(())
    }

    /// `None` for an earlier member epoch, which is good for some partitions (KIP-1251).
    fn must_accept(&self, member_id: &Text, epoch: i32, is_transactional: bool) -> Option<bool> {
        let group = &self.described;
        let Some(member) = group.members.get(member_id) else {
            return Some(epoch < 0 && (group.is_empty || is_transactional));
        };

        match group.is_consumer {
            true if epoch < member.epoch => None,
            true => Some(epoch == member.epoch),
            false => Some(
                epoch == member.epoch && (is_transactional || group.state != "CompletingRebalance"),
            ),
        }
    }

    pub(super) fn end_transaction(&mut self, place: usize) {
        let aborts = self.prng.happens(0.3);
        let marker = TxnMarker {
            producer: producer(place),
            aborts,
            coordinator_epoch: 0,
            raises_epoch: false,
            decided_ms: None,
        };
        self.note(marker);
        if self.timed.decide(|groups, ctx| groups.on_marker(&marker, ctx)).is_err() {
            return;
        }

        let decided = self.offsets.pending[place].take().filter(|_| !aborts);
        for (partition, offset) in decided.into_iter().flatten() {
            if self.offsets.committed.get(&partition).is_none_or(|known| known.at < offset.at) {
                self.offsets.committed.insert(partition, offset);
            }
        }
    }

    /// Whether a member reads the topic. `None` where the coordinator may not know that yet.
    fn is_subscribed(&self, topic: &str) -> Option<bool> {
        let mut members = self.described.members.values();
        let is_named = members.clone().any(|member| member.topics.contains(topic));
        let is_unsure = self.described.is_rebalancing()
            || self.described.has_uncounted_topics
            || !is_named && members.any(|member| member.has_regex);
        (!is_unsure).then_some(is_named)
    }

    pub(super) fn delete_offset(&mut self, topic: &'static str) -> Verdict {
        let partition = (topic, self.prng.index(PARTITIONS as usize) as i32);
        let named = [(topic.into(), partition.1)];
        let result = self.timed.decide(|groups, ctx| groups.on_delete_offsets(GROUP, &named, ctx));
        self.note(format_args!("the deletion of {partition:?}: {result:?}"));

        let is_deleted = result.is_ok_and(|codes| codes[0].code() == 0);
        self.offsets.remove(|other| is_deleted && *other == partition);

        let Some(is_subscribed) = self.is_subscribed(topic) else { return Ok(()) };
        let must_succeed = self.described.exists && !is_subscribed && !self.timed.log.has_refused;
        expect_equal("whether an offset is deleted", is_deleted, must_succeed)
    }

    pub(super) fn delete_group(&mut self) -> Verdict {
        let result = self.timed.decide(|groups, ctx| groups.on_delete(&GROUP.into(), ctx));
        self.note(format_args!("the deletion of the group: {result:?}"));
        self.offsets.remove(|_| result.is_ok());

        let must_succeed =
            self.described.exists && self.described.is_empty && !self.timed.log.has_refused;
        expect_equal("whether the group is deleted", result.is_ok(), must_succeed)
    }

    pub(super) fn replicate(&mut self) {
        let history = &mut self.offsets.history;
        let place = self.prng.index(history.len());
        let end = *history.keys().nth(place).expect("the high watermark has an entry");

        *history = history.split_off(&end);
        self.timed.log.high_watermark = end;
    }

    /// A classic group that was rebalancing `has_gone_back` to its last record.
    pub(super) fn on_offsets_loaded(&mut self, has_gone_back: bool) {
        self.offsets.history.clear();
        if has_gone_back {
            let record = classic_record(self.timed.machine().get(GROUP).map(|group| &group.kind));
            let unknown_ms = if self.described.is_consumer { self.timed.wall_ms } else { 0 };
            self.offsets.empty_since_ms =
                record.map_or(unknown_ms, |record| record.current_state_timestamp);
        }
    }

    /// The coordinator has just looked for old offsets.
    pub(super) fn expire_offsets(&mut self) -> Verdict {
        let now_ms = self.timed.wall_ms;
        let group = self.timed.machine().get(GROUP);
        let since_ms = if self.described.is_empty { self.offsets.empty_since_ms } else { 0 };

        for (partition, offset) in self.offsets.committed.clone() {
            let retained_ms =
                offset.committed_ms.max(since_ms) + self.timed.config.offsets_retention_ms;
            let is_old = now_ms >= offset.expires_ms.unwrap_or(retained_ms);
            let is_gone =
                group.is_none_or(|group| group.offsets.get(partition.0, partition.1).is_none());
            let is_unused = self.is_subscribed(partition.0).map_or(is_gone, |is_read| !is_read);

            if is_old
                && is_unused
                && !self.described.is_rebalancing()
                && !self.offsets.is_pending(&partition)
            {
                self.offsets.committed.remove(&partition);
                self.trace.count("expired offsets", 1);
            }
        }

        let has_offsets = !self.offsets.committed.is_empty()
            || self.offsets.pending.iter().flatten().any(|offsets| !offsets.is_empty());
        let is_needed = has_offsets
            || !self.described.is_empty
            || now_ms - self.offsets.joined_ms <= SESSION_MS;
        ensure(is_needed || group.is_none(), || "an empty group without offsets stays".to_owned())
    }

    pub(super) fn compare_offsets(&mut self) -> Verdict {
        let known = &mut self.offsets;
        known.history.entry(self.timed.log.end).or_insert_with(|| known.committed.clone());
        if !self.described.exists {
            known.empty_since_ms = 0;
        }

        let group = self.timed.machine().get(GROUP);
        let high_watermark = self.timed.log.high_watermark;
        let visible = self.timed.machine().visible_offsets(GROUP, high_watermark);
        let replicated = known.history.range(..=high_watermark).next_back();

        for partition in
            TOPICS.into_iter().flat_map(|topic| (0..PARTITIONS).map(move |index| (topic, index)))
        {
            let (topic, index) = partition;
            let found = group.and_then(|group| group.offsets.get(topic, index));
            expect_equal(
                "an offset",
                (partition, found),
                (partition, known.committed.get(&partition)),
            )?;

            let is_pending = group.is_some_and(|group| group.pending.contains(topic, index));
            expect_equal("whether it is pending", is_pending, known.is_pending(&partition))?;
            ensure(!is_pending || visible.is_unstable(topic, index), || {
                format!("{partition:?} is stable")
            })?;

            let expected = replicated.and_then(|(_, offsets)| offsets.get(&partition));
            expect_equal("the offset that readers see", visible.get(topic, index), expected)?;
        }
        Ok(())
    }
}

fn commit_request(
    sender: Option<&Client>,
    partition: Partition,
    offset: &CommittedOffset,
) -> OffsetCommitRequest {
    let committed = OffsetCommitRequestPartition {
        partition_index: partition.1,
        committed_offset: offset.offset,
        committed_leader_epoch: offset.leader_epoch,
        committed_metadata: Some(offset.metadata.clone()),
    };
    let topic = OffsetCommitRequestTopic {
        name: partition.0.into(),
        topic_id: offset.topic_id,
        partitions: vec![committed],
    };

    OffsetCommitRequest {
        group_id: GROUP.into(),
        member_id: sender.map(|client| client.id.clone()).unwrap_or_default(),
        group_instance_id: sender.and_then(|client| client.instance.clone()),
        generation_id_or_member_epoch: sender.map_or(-1, |client| client.epoch),
        retention_time_ms: offset
            .expires_ms
            .map_or(-1, |expires_ms| expires_ms - offset.committed_ms),
        topics: vec![topic],
    }
}
