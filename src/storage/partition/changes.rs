//! The changed partitions of a log directory, so that periodic tasks need not check all of them.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use ottla_base::types::partition_map::PartitionMap;
use ottla_base::types::{Offset, TopicIdPartition};
use tokio::sync::Notify;

use crate::partition::Partition;

#[derive(Default)]
pub struct ChangedPartitions {
    lists: Mutex<Lists>,
    has_report: Notify,
}

#[derive(Default)]
struct Lists {
    /// Partitions that changed since their offsets were last collected for the checkpoint files.
    offsets: Vec<Weak<Partition>>,
    /// Partitions that changed since the last checkpoint of their logs.
    logs: PartitionMap<TopicIdPartition, Weak<Partition>>,
    /// Partitions that were used lately, and will be packed when they are not any more.
    used: PartitionMap<TopicIdPartition, ()>,
    /// The bases of segments that may have corrupt batches.
    reported: BTreeSet<(TopicIdPartition, Offset)>,
}

impl ChangedPartitions {
    pub(super) fn add(&self, partition: &Arc<Partition>) {
        self.lock().offsets.push(Arc::downgrade(partition));
    }

    /// Returns the partitions whose offsets may have changed since the last call.
    pub fn take_offsets_changed(&self) -> Vec<Arc<Partition>> {
        let lists = &mut *self.lock();
        let changed: Vec<_> =
            std::mem::take(&mut lists.offsets).iter().filter_map(Weak::upgrade).collect();
        for partition in &changed {
            let id = (partition.topic_id, partition.index);
            lists.logs.insert(&id, Arc::downgrade(partition));
        }
        changed
    }

    /// The partitions for the next checkpoint of logs.
    pub fn logs_changed(&self) -> Vec<Arc<Partition>> {
        self.lock().logs.values().filter_map(Weak::upgrade).collect()
    }

    /// Returns the partitions for a checkpoint that begins now. Later changes are for the next one.
    pub fn take_logs_changed(&self) -> Vec<Arc<Partition>> {
        let logs = std::mem::take(&mut self.lock().logs);
        logs.values().filter_map(Weak::upgrade).collect()
    }

    pub fn add_used(&self, id: TopicIdPartition) {
        self.lock().used.insert(&id, ());
    }

    /// Returns the candidates for `Partition::pack_if_unused`.
    pub fn take_used(&self) -> PartitionMap<TopicIdPartition, ()> {
        std::mem::take(&mut self.lock().used)
    }

    pub(super) fn add_reported(&self, id: TopicIdPartition, base: Offset) {
        self.lock().reported.insert((id, base));
        self.has_report.notify_one();
    }

    /// Returns the segments that were reported as corrupt. Each comes again only after a survey has found it intact.
    pub fn take_reported(&self) -> BTreeSet<(TopicIdPartition, Offset)> {
        std::mem::take(&mut self.lock().reported)
    }

    pub async fn wait_for_report(&self) {
        self.has_report.notified().await;
    }

    fn lock(&self) -> MutexGuard<'_, Lists> {
        self.lists.lock().expect("nobody panics while holding the lists")
    }
}
