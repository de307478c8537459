//! Lets readers see the offsets as of the high watermark, so that they need not wait for records that may not be
//! committed for a long time (decision 0047).
//!
//! The state has each change as soon as it is appended. What a change replaced is kept here until it is committed.

use std::collections::{BTreeMap, VecDeque};

use ottla_base::types::Offset;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::wire::Text;

use crate::group::offsets::CommittedOffset;
use crate::group::{Group, GroupContext, Groups};

/// In the order of the log.
#[derive(Clone, Debug, Default)]
pub(super) struct UncommittedChanges(VecDeque<Change>);

#[derive(Clone, Debug)]
pub(super) struct Change {
    /// The change is committed when the high watermark is here.
    pub end: Offset,
    pub group_id: Text,
    pub topic: Text,
    pub partition: i32,
    pub before: Option<CommittedOffset>,
    /// The marker of a transaction made it.
    pub is_transactional: bool,
}

/// The offsets of one group without the changes that are not committed.
pub struct VisibleOffsets<'a> {
    group: Option<&'a Group>,
    /// What the first such change of a partition replaced, and whether a transaction made any of them.
    replaced: BTreeMap<&'a str, BTreeMap<i32, (&'a Change, bool)>>,
}

impl Change {
    /// Of the batch that was just appended.
    pub fn new(
        group_id: &Text,
        topic: &Text,
        partition: i32,
        before: Option<CommittedOffset>,
        ctx: &GroupContext<'_>,
    ) -> Change {
        let (group_id, topic) = (group_id.clone(), topic.clone());
        Change { end: ctx.log_end(), group_id, topic, partition, before, is_transactional: false }
    }
}

impl UncommittedChanges {
    pub fn push(&mut self, change: Change) {
        assert!(self.0.back().is_none_or(|last| last.end <= change.end), "a log only grows");
        self.0.push_back(change);
    }

    pub fn forget_committed(&mut self, high_watermark: Offset) {
        self.0.drain(..self.committed_count(high_watermark));
        // A large deletion must not keep its memory.
        if self.0.capacity() > 1024.max(8 * self.0.len()) {
            self.0.shrink_to_fit();
        }
    }

    fn committed_count(&self, high_watermark: Offset) -> usize {
        self.0.partition_point(|change| change.end <= high_watermark)
    }
}

impl Groups {
    pub fn visible_offsets(&self, id: &str, high_watermark: Offset) -> VisibleOffsets<'_> {
        let changes = self.uncommitted.0.range(self.uncommitted.committed_count(high_watermark)..);
        let mut replaced: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for change in changes.filter(|change| change.group_id == *id) {
            let partitions = replaced.entry(&*change.topic).or_default();
            let first = partitions.entry(change.partition).or_insert((change, false));
            first.1 |= change.is_transactional;
        }
        VisibleOffsets { group: self.groups.get(id), replaced }
    }
}

impl<'a> VisibleOffsets<'a> {
    fn replaced(&self, topic: &str, partition: i32) -> Option<(&'a Change, bool)> {
        self.replaced.get(topic)?.get(&partition).copied()
    }

    pub fn get(&self, topic: &str, partition: i32) -> Option<&CommittedOffset> {
        match self.replaced(topic, partition) {
            Some((change, _)) => change.before.as_ref(),
            None => self.group?.offsets.get(topic, partition),
        }
    }

    /// Whether a transaction may change the offset.
    pub fn is_unstable(&self, topic: &str, partition: i32) -> bool {
        self.replaced(topic, partition).is_some_and(|(_, is_transactional)| is_transactional)
            || self.group.is_some_and(|group| group.pending.contains(topic, partition))
    }

    pub fn by_topic(&self) -> BTreeMap<&'a Text, BTreeMap<i32, &'a CommittedOffset>> {
        let topics = self.group.into_iter().flat_map(|group| group.offsets.topics());
        let mut all: BTreeMap<_, BTreeMap<_, _>> = topics
            .map(|(topic, it)| (topic, it.iter().map(|(&i, it)| (i, it)).cold_collect()))
            .cold_collect();
        for &(Change { topic, partition, before, .. }, _) in
            self.replaced.values().flat_map(BTreeMap::values)
        {
            let partitions = all.entry(topic).or_default();
            match before {
                Some(before) => partitions.insert(*partition, before),
                None => partitions.remove(partition),
            };
        }
        all
    }
}
