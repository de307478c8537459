//! Offsets that a group committed in transactions which have not ended yet.
//!
//! They become valid when their transaction is committed. Until then, consumers that need stable offsets
//! (`require_stable`) have to wait.

use std::collections::BTreeMap;

use ottla_base::types::{Offset, ProducerId};
use ottla_protocol::messages::offset_commit_value::OffsetCommitValue;
use ottla_protocol::wire::Text;

use crate::group::offsets::Offsets;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingOffsets(BTreeMap<ProducerId, Offsets>);

impl PendingOffsets {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, topic: &str, partition: i32) -> bool {
        self.0.values().any(|offsets| offsets.get(topic, partition).is_some())
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Offsets> {
        self.0.values()
    }

    pub(super) fn of(&self, producer: ProducerId) -> Option<&Offsets> {
        self.0.get(&producer)
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = (Text, i32)> {
        let offsets = self.0.values().flat_map(Offsets::iter);
        offsets.map(|(topic, partition, _)| (topic.clone(), partition))
    }

    pub(super) fn add(
        &mut self,
        producer: ProducerId,
        topic: &Text,
        partition: i32,
        value: OffsetCommitValue,
        at: Offset,
    ) {
        self.0.entry(producer).or_default().replay(topic, partition, value, at);
    }

    pub(super) fn remove(&mut self, topic: &str, partition: i32) {
        for offsets in self.0.values_mut() {
            offsets.remove(topic, partition);
        }
        self.0.retain(|_, offsets| !offsets.is_empty());
    }

    /// Removes and returns the offsets of a transaction that has ended.
    pub(super) fn take(&mut self, producer: ProducerId) -> Offsets {
        self.0.remove(&producer).unwrap_or_default()
    }
}
