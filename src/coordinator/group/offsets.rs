//! The committed offsets of groups.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, TopicId};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_commit_request::OffsetCommitRequest;
use ottla_protocol::messages::offset_commit_value::OffsetCommitValue;
use ottla_protocol::wire::Text;
use ottla_storage::log::txn_marker::TxnMarker;

use crate::group::classic::{ClassicGroup, State};
use crate::group::kind::GroupKind;
use crate::group::uncommitted::Change;
use crate::group::{Group, GroupContext, Groups, record, size};
use crate::runtime::{InTransaction, Record, StateMachine, WriteError};

/// The most bytes that the id of a group may take in the keys of one commit.
const GROUP_ID_BYTES_MAX: usize = 16 << 20;

/// Since this version, a group that does not exist has an error code of its own.
const GROUP_NOT_FOUND_SINCE: i16 = 9;
/// Stands for the broker's retention time.
const NO_RETENTION: i64 = -1;
/// The most bytes of deletions that are encoded at a time.
const DELETION_BYTES_MAX: usize = 256 << 10;
/// The most bytes of one deletion: the longest topic name, and the other fields.
const TOPIC_BYTES_MAX: usize = 300;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    pub offset: i64,
    /// The leader epoch of the last consumed record; -1 for none.
    pub leader_epoch: i32,
    pub metadata: Text,
    pub committed_ms: i64,
    /// When the offset expires, if the commit had a retention time.
    pub expires_ms: Option<i64>,
    pub topic_id: TopicId,
    /// The offset of the record in the log. The last record of a partition wins, even if its transaction
    /// was committed first.
    pub at: Offset,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offsets(BTreeMap<Text, BTreeMap<i32, CommittedOffset>>);

impl Offsets {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, topic: &str, partition: i32) -> Option<&CommittedOffset> {
        self.0.get(topic)?.get(&partition)
    }

    pub(super) fn of_topic(&self, topic: &str) -> Option<&BTreeMap<i32, CommittedOffset>> {
        self.0.get(topic)
    }

    pub fn topics(
        &self,
    ) -> impl ExactSizeIterator<Item = (&Text, &BTreeMap<i32, CommittedOffset>)> {
        self.0.iter()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Text, i32, &CommittedOffset)> {
        let topics = self.0.iter();
        topics.flat_map(|(topic, partitions)| partitions.iter().map(move |(&i, it)| (topic, i, it)))
    }

    /// Returns the offset that it replaces.
    pub(super) fn replay(
        &mut self,
        topic: &Text,
        partition: i32,
        value: OffsetCommitValue,
        at: Offset,
    ) -> Option<CommittedOffset> {
        let committed = CommittedOffset {
            offset: value.offset,
            leader_epoch: value.leader_epoch,
            metadata: value.metadata.detach(),
            committed_ms: value.commit_timestamp,
            expires_ms: Some(value.expire_timestamp).filter(|&expires| expires != -1),
            topic_id: value.topic_id,
            at,
        };
        if let Some(partitions) = self.0.get_mut(topic) {
            partitions.insert(partition, committed)
        } else {
            self.0.insert(topic.detach(), BTreeMap::from([(partition, committed)]));
            None
        }
    }

    /// Merges other offsets. For each partition the later record wins.
    pub(super) fn merge(&mut self, others: Offsets) {
        for (topic, partitions) in others.0 {
            let known = self.0.entry(topic).or_default();
            for (partition, offset) in partitions {
                if known.get(&partition).is_none_or(|known| known.at < offset.at) {
                    known.insert(partition, offset);
                }
            }
        }
    }

    pub(super) fn remove(&mut self, topic: &str, partition: i32) -> Option<CommittedOffset> {
        let partitions = self.0.get_mut(topic)?;
        let removed = partitions.remove(&partition);
        if partitions.is_empty() {
            self.0.remove(topic);
        }
        removed
    }
}

impl Groups {
    /// Commits the offsets of a request. Its topics exist, and have a name and an id. Returns an error code
    /// for each partition, in the order of the request.
    pub fn on_commit(
        &mut self,
        request: &OffsetCommitRequest,
        version: i16,
        ctx: &mut GroupContext<'_>,
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        match self.groups.get_mut(&request.group_id).map(|group| &mut group.kind) {
            Some(GroupKind::Consumer(consumer)) => consumer.on_commit(request, version)?,
            Some(GroupKind::Streams(streams)) => streams.on_commit(request, version)?,
            Some(GroupKind::Share(_)) => return Err(ErrorCode::GroupIdNotFound),
            Some(GroupKind::Classic(classic)) => classic.on_commit(request, ctx)?,
            // A consumer that assigns partitions to itself has no group members, only offsets.
            None if request.generation_id_or_member_epoch < 0 => {}
            None if version >= GROUP_NOT_FOUND_SINCE => return Err(ErrorCode::GroupIdNotFound),
            None => return Err(ErrorCode::IllegalGeneration),
        }
        self.store_offsets(request, None, ctx)
    }

    /// As `on_commit`, in a transaction: the offsets become valid when it is committed.
    pub fn on_txn_commit(
        &mut self,
        request: &OffsetCommitRequest,
        transaction: InTransaction,
        ctx: &mut GroupContext<'_>,
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        match self.groups.get(&request.group_id).map(|group| &group.kind) {
            Some(GroupKind::Consumer(consumer)) => consumer.on_txn_commit(request)?,
            Some(GroupKind::Streams(streams)) => streams.on_txn_commit(request)?,
            Some(GroupKind::Share(_)) => return Err(ErrorCode::GroupIdNotFound),
            Some(GroupKind::Classic(classic)) => classic.check_txn_commit(request)?,
            None if request.generation_id_or_member_epoch < 0 => {}
            None => return Err(ErrorCode::GroupIdNotFound),
        }
        self.store_offsets(request, Some(transaction), ctx)
    }

    /// Ends a transaction with offsets of these groups.
    pub fn on_marker(
        &mut self,
        marker: &TxnMarker,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), WriteError> {
        ctx.append_marker(marker)?;
        self.uncommitted.forget_committed(ctx.high_watermark());
        let ids = self.in_transactions.get(&marker.producer.id).into_iter().flatten();
        for (id, group) in ids.filter_map(|id| self.groups.get_key_value(id)) {
            let decided = group.pending.of(marker.producer.id).into_iter().flat_map(Offsets::iter);
            for (topic, partition, _) in decided {
                let before = group.offsets.get(topic, partition).cloned();
                let change = Change::new(id, topic, partition, before, ctx);
                self.uncommitted.push(Change { is_transactional: true, ..change });
            }
        }
        self.on_transaction_end(marker.producer.id, marker.aborts);
        Ok(())
    }

    fn store_offsets(
        &mut self,
        request: &OffsetCommitRequest,
        transaction: Option<InTransaction>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        let expires = match request.retention_time_ms {
            NO_RETENTION => None,
            retention => Some(ctx.wall_ms.saturating_add(retention)),
        };
        let (mut codes, mut committed) = (Vec::new(), Vec::new());
        for topic in &request.topics {
            for partition in &topic.partitions {
                let metadata = partition.committed_metadata.clone().unwrap_or_default();
                if metadata.encode_utf16().count() > ctx.config.offset_metadata_max {
                    codes.push(ErrorCode::OffsetMetadataTooLarge);
                    continue;
                }
                codes.push(ErrorCode::None);
                let value = OffsetCommitValue {
                    offset: partition.committed_offset,
                    leader_epoch: partition.committed_leader_epoch,
                    metadata,
                    commit_timestamp: ctx.wall_ms,
                    expire_timestamp: expires.unwrap_or(-1),
                    topic_id: topic.topic_id,
                };
                committed.push((&topic.name, partition.partition_index, value));
            }
        }
        if committed.is_empty() {
            return Ok(codes);
        }
        // Each key repeats the id of the group, so a small request can make a huge batch.
        if committed.len().saturating_mul(request.group_id.len()) > GROUP_ID_BYTES_MAX {
            return Err(WriteError::TooLarge.code());
        }
        // The offsets of a transaction are kept beside the known ones.
        let known = self.groups.get(&request.group_id).filter(|_| transaction.is_none());
        let bytes = size::of_commit(request, known.map(|group| &group.offsets));
        self.reserve(&request.group_id, bytes, ctx).map_err(WriteError::code)?;
        let records = committed
            .iter()
            .map(|(topic, index, value)| record::offset(&request.group_id, topic, *index, value));
        let records: Result<Vec<Record>, _> = records.collect();
        let appended = records.map_err(WriteError::from);
        let appended = appended.and_then(|records| ctx.append_in(transaction, records));
        let first = appended.map_err(WriteError::code)?;
        self.uncommitted.forget_committed(ctx.high_watermark());
        let id = self.group_or_new(&request.group_id, ctx.wall_ms).id.clone();
        let group = self.groups.get_mut(&id).expect("it is there now");
        for (at, (topic, partition, value)) in (first.0..).map(Offset).zip(committed) {
            match transaction {
                None => {
                    let before = group.offsets.replay(topic, partition, value, at);
                    self.uncommitted.push(Change::new(&id, topic, partition, before, ctx));
                }
                Some(it) => group.pending.add(it.producer.id, topic, partition, value, at),
            }
        }
        if let Some(InTransaction { producer, .. }) = transaction {
            self.in_transactions.entry(producer.id).or_default().insert(id);
        }
        Ok(codes)
    }

    /// Deletes offsets of topics to which no member is subscribed. Returns an error code for each
    /// partition.
    pub fn on_delete_offsets(
        &mut self,
        group_id: &str,
        partitions: &[(Text, i32)],
        ctx: &mut GroupContext<'_>,
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        let group = self.groups.get(group_id).ok_or(ErrorCode::GroupIdNotFound)?;
        if matches!(group.kind, GroupKind::Share(_)) {
            return Err(ErrorCode::GroupIdNotFound);
        }
        if group.classic().is_some_and(|it| !it.is_empty() && !it.has_consumers()) {
            return Err(ErrorCode::NonEmptyGroup);
        }
        let is_subscribed = |topic: &Text| group.is_subscribed(topic);
        let codes = partitions.iter().map(|(topic, _)| match is_subscribed(topic) {
            true => ErrorCode::GroupSubscribedToTopic,
            false => ErrorCode::None,
        });
        let codes = codes.collect();
        let known = group.partitions();
        let deleted = partitions.iter().filter(|it| !is_subscribed(&it.0) && known.contains(*it));
        let deleted: Vec<(Text, i32)> = deleted.cloned().collect();
        self.delete_offsets(group_id, &deleted, ctx).map_err(WriteError::code)?;
        Ok(codes)
    }

    /// Deletes offsets of a group, in as many batches as the log needs. After an error some may remain.
    pub(super) fn delete_offsets(
        &mut self,
        group_id: &str,
        deleted: &[(Text, i32)],
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), WriteError> {
        let group = self.groups.get_mut(group_id).expect("the caller has found it");
        let id = &group.id;
        let deletions_max = (DELETION_BYTES_MAX / (id.len() + TOPIC_BYTES_MAX)).max(1);
        for some in deleted.chunks(deletions_max) {
            let records = some.iter().map(|(topic, i)| record::offset_deletion(id, topic, *i));
            let refused = ctx.append_all(&records.collect::<Result<Vec<Record>, _>>()?).err();
            self.uncommitted.forget_committed(ctx.high_watermark());
            for (topic, partition) in &some[..refused.map_or(some.len(), |(count, _)| count)] {
                let before = group.offsets.remove(topic, *partition);
                self.uncommitted.push(Change::new(id, &topic.detach(), *partition, before, ctx));
                group.pending.remove(topic, *partition);
            }
            if let Some((_, error)) = refused {
                return Err(error);
            }
        }
        Ok(())
    }
}

impl Group {
    /// Whether a member may read the offsets. A share group has none, like a group that does not exist.
    pub fn check_fetch(&self, member: Option<&Text>, epoch: i32) -> Result<(), ErrorCode> {
        match &self.kind {
            GroupKind::Consumer(consumer) => consumer.check_fetch(member, epoch),
            GroupKind::Streams(streams) => streams.check_fetch(member, epoch),
            GroupKind::Classic(_) | GroupKind::Share(_) => Ok(()),
        }
    }

    /// The partitions with offsets, also those in open transactions.
    pub(super) fn partitions(&self) -> BTreeSet<(Text, i32)> {
        let offsets = self.offsets.iter().map(|(topic, partition, _)| (topic.clone(), partition));
        offsets.chain(self.pending.partitions()).cold_collect()
    }
}

impl ClassicGroup {
    /// Checks a commit of a member. It also extends the member's session.
    fn on_commit(
        &mut self,
        request: &OffsetCommitRequest,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), ErrorCode> {
        let (id, instance) = (&request.member_id, request.group_instance_id.as_ref());
        let generation = request.generation_id_or_member_epoch;
        if generation < 0 && self.is_empty() {
            return Ok(());
        }
        if generation < 0 && id.is_empty() && instance.is_none() {
            return Err(ErrorCode::UnknownMemberId);
        }
        self.check_member(id, instance)?;
        if generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        if self.state() == State::CompletingRebalance {
            return Err(ErrorCode::RebalanceInProgress);
        }
        self.refresh(id, ctx);
        Ok(())
    }

    /// Checks a commit in a transaction. The fields about the membership are optional, because the
    /// transaction protects the offsets.
    fn check_txn_commit(&self, request: &OffsetCommitRequest) -> Result<(), ErrorCode> {
        let (id, instance) = (&request.member_id, request.group_instance_id.as_ref());
        let generation = request.generation_id_or_member_epoch;
        if generation < 0 && (self.is_empty() || (id.is_empty() && instance.is_none())) {
            return Ok(());
        }
        self.check_member(id, instance)?;
        if generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        Ok(())
    }
}
