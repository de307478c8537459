//! The logs that a replay of the journal would write to, and how full the journal is. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::{Instant, TopicIdPartition};

/// A generation lasts until the fsync of each of its logs is spread over so many bytes.
const GENERATION_BYTES_PER_LOG: usize = 128 << 10;

/// `L` is a handle of a log.
pub(crate) struct LiveLogs<L> {
    /// The logs of the file that is written to.
    current: BTreeMap<TopicIdPartition, L>,
    /// The logs of the other file, until that is recycled.
    previous: BTreeMap<TopicIdPartition, L>,
    /// When the current file got its first frame.
    begun: Option<Instant>,
    used_bytes: usize,
    /// The size at which a file is full. It is 0 until the files exist.
    bytes_max: usize,
    /// How long a generation lasts at most.
    time_max: Duration,
}

/// Without files the journal has no room.
impl<L: Clone> Default for LiveLogs<L> {
    fn default() -> LiveLogs<L> {
        LiveLogs::new(0, Duration::ZERO)
    }
}

impl<L: Clone> LiveLogs<L> {
    pub fn new(bytes_max: usize, time_max: Duration) -> LiveLogs<L> {
        LiveLogs {
            current: BTreeMap::new(),
            previous: BTreeMap::new(),
            begun: None,
            used_bytes: 0,
            bytes_max,
            time_max,
        }
    }

    pub fn has_room(&self) -> bool {
        self.used_bytes < self.bytes_max
    }

    /// Whether `id` may get an entry, if at most `logs_max` logs may have any.
    pub fn admits(&self, id: TopicIdPartition, logs_max: usize) -> bool {
        self.current.len() + self.previous.len() < logs_max || self.contains(id)
    }

    pub fn is_empty(&self) -> bool {
        self.current.is_empty() && self.previous.is_empty()
    }

    /// When the next generation should begin. `None` while this one has no frame.
    pub fn switch_at(&self) -> Option<Instant> {
        let wanted_bytes = self.current.len() * GENERATION_BYTES_PER_LOG;
        let eighth = self.bytes_max / 8;
        let is_large = self.used_bytes >= wanted_bytes.clamp(eighth, 7 * eighth);
        self.begun.map(|begun| if is_large { begun } else { begun.after(self.time_max) })
    }

    /// To be called before the entry is written, because even a failed write may leave all of it.
    pub fn on_append(&mut self, id: TopicIdPartition, log: &L) {
        self.current.entry(id).or_insert_with(|| log.clone());
    }

    /// The current file now has `used_bytes`. After a failed write, `usize::MAX` makes it full.
    pub fn on_written(&mut self, used_bytes: usize, now: Instant) {
        self.begun.get_or_insert(now);
        self.used_bytes = used_bytes;
    }

    pub fn contains(&self, id: TopicIdPartition) -> bool {
        self.current.contains_key(&id) || self.previous.contains_key(&id)
    }

    /// To be called when a void of this log is durable.
    pub fn on_void(&mut self, id: TopicIdPartition) {
        self.current.remove(&id);
        self.previous.remove(&id);
    }

    /// The next generation begins. Returns the logs that keep the earlier file from being recycled.
    pub fn on_switched(&mut self) -> Vec<L> {
        assert!(self.previous.is_empty(), "the spare file was recycled");
        self.previous = std::mem::take(&mut self.current);
        self.begun = None;
        self.used_bytes = 0;
        self.previous.values().cloned().collect()
    }

    pub fn on_recycled(&mut self) {
        self.previous.clear();
    }
}
