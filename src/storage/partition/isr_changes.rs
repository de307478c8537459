//! The partitions led by this broker that need another in-sync set. One task sends all of them to the
//! controller together.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use ottla_base::types::TopicIdPartition;
use tokio::sync::Notify;

use crate::partition::Partition;

pub struct IsrChanges {
    waiting: Mutex<BTreeMap<TopicIdPartition, Weak<Partition>>>,
    work: Notify,
}

impl Default for IsrChanges {
    fn default() -> IsrChanges {
        IsrChanges { waiting: Mutex::default(), work: Notify::new() }
    }
}

impl IsrChanges {
    pub fn add(&self, partition: &Arc<Partition>) {
        let id = (partition.topic_id, partition.index);
        let mut waiting = self.waiting.lock().expect("nothing panics while it holds the list");
        waiting.insert(id, Arc::downgrade(partition));
        self.work.notify_one();
    }

    /// Returns at most `max` partitions. Waits until there is one.
    pub async fn take(&self, max: usize) -> Vec<Arc<Partition>> {
        loop {
            let mut taken = Vec::new();
            {
                let mut waiting =
                    self.waiting.lock().expect("nothing panics while it holds the list");
                while taken.len() < max
                    && let Some((_, partition)) = waiting.pop_first()
                {
                    taken.extend(partition.upgrade());
                }
            }
            if !taken.is_empty() {
                return taken;
            }
            self.work.notified().await;
        }
    }
}
