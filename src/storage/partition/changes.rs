//! The changed partitions of a log directory, so that periodic tasks need not check all of them.

use std::sync::{Arc, Mutex, MutexGuard, Weak};

use crate::partition::Partition;
use crate::types::TopicIdPartition;
use crate::types::partition_map::PartitionMap;

pub struct ChangedPartitions(Mutex<Lists>);

struct Lists {
    /// Partitions that changed since their offsets were last collected for the checkpoint files.
    offsets: Vec<Weak<Partition>>,
    /// Partitions that changed since the last checkpoint of their logs.
    logs: PartitionMap<TopicIdPartition, Weak<Partition>>,
    /// Partitions that were used lately, and will be packed when they are not any more.
    used: PartitionMap<TopicIdPartition, ()>,
}

impl Default for ChangedPartitions {
    fn default() -> ChangedPartitions {
        let (logs, used) = Default::default();
        ChangedPartitions(Mutex::new(Lists { offsets: Vec::new(), logs, used }))
    }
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

    fn lock(&self) -> MutexGuard<'_, Lists> {
        self.0.lock().expect("nobody panics while holding the lists")
    }
}
