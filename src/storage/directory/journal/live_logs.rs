//! The logs that a replay of the journal would write to, and how full the journal is. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::types::{Instant, TopicIdPartition};

/// A generation lasts until the fsync of each of its logs is spread over so many bytes.
const GENERATION_BYTES_PER_LOG: usize = 128 << 10;

/// A writeback that takes no step for this long may hang on one bad file, and then delays nobody.
const HANGING: Duration = Duration::from_secs(1);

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
    /// Set while the segments of `previous` are written and synced.
    writeback: Option<WritebackProgress>,
}

/// Each log takes both steps.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WritebackStep {
    Written,
    Synced,
}

/// The work is the sum of the steps' weights.
#[derive(Clone, Copy, Debug)]
struct WritebackProgress {
    work: usize,
    work_done: usize,
    advanced_at: Instant,
}

impl WritebackStep {
    /// The write has all bytes of a log but its last page, and takes most of the time.
    fn weight(self) -> usize {
        match self {
            WritebackStep::Written => 3,
            WritebackStep::Synced => 1,
        }
    }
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
            writeback: None,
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

    /// While the current file fills faster than the other one is freed, the next frame must wait:
    /// for another step of the writeback, and at most until the time that this returns.
    ///
    /// The first half of the file is free for bursts. The rest is given out in step with the
    /// writeback, up to the size at which the next generation begins.
    pub fn held_back_until(&self, now: Instant) -> Option<Instant> {
        let writeback = self.writeback?;
        let eighth = self.bytes_max / 8;
        let earned = 3 * eighth * writeback.work_done / writeback.work;
        let is_ahead = self.used_bytes > 4 * eighth + earned;

        let hangs_from = writeback.advanced_at.after(HANGING);
        (is_ahead && self.has_room() && now < hangs_from).then_some(hangs_from)
    }

    /// The writeback of the logs that `on_switched` has returned begins.
    pub fn on_writeback_begun(&mut self, now: Instant) {
        let work_per_log = WritebackStep::Written.weight() + WritebackStep::Synced.weight();
        let work = work_per_log * self.previous.len();
        self.writeback =
            (work > 0).then_some(WritebackProgress { work, work_done: 0, advanced_at: now });
    }

    pub fn on_writeback_step(&mut self, step: WritebackStep, now: Instant) {
        // A directory that goes offline forgets its journal, while the writeback still runs.
        let Some(writeback) = &mut self.writeback else { return };
        writeback.work_done += step.weight();
        writeback.advanced_at = now;

        self.writeback.take_if(|writeback| writeback.work_done == writeback.work);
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

#[cfg(test)]
mod tests {
    use ottla_base::types::TopicId;

    use super::*;

    const BYTES_MAX: usize = 8000;
    const LOGS: i32 = 10;
    const NOW: Instant = Instant(Duration::ZERO);

    fn in_writeback() -> LiveLogs<()> {
        let mut journal = LiveLogs::new(BYTES_MAX, Duration::from_secs(20));
        (0..LOGS).for_each(|index| journal.on_append((TopicId::ZERO, index), &()));
        journal.on_switched();
        journal.on_writeback_begun(NOW);
        journal
    }

    /// The most bytes with which the next frame need not wait.
    fn allowed_bytes(journal: &mut LiveLogs<()>) -> Option<usize> {
        (0..BYTES_MAX).find(|bytes| {
            journal.on_written(bytes + 1, NOW);
            journal.held_back_until(NOW).is_some()
        })
    }

    #[test]
    fn the_file_fills_in_step_with_the_writeback() {
        let mut journal = in_writeback();
        assert_eq!(allowed_bytes(&mut journal), Some(4000));

        (0..LOGS).for_each(|_| journal.on_writeback_step(WritebackStep::Written, NOW));
        assert_eq!(allowed_bytes(&mut journal), Some(6250));

        (1..LOGS).for_each(|_| journal.on_writeback_step(WritebackStep::Synced, NOW));
        assert_eq!(allowed_bytes(&mut journal), Some(6925));

        journal.on_writeback_step(WritebackStep::Synced, NOW);
        assert_eq!(allowed_bytes(&mut journal), None);
    }

    #[test]
    fn nobody_waits_for_a_writeback_that_hangs_or_for_a_file_that_takes_nothing() {
        let mut journal = in_writeback();
        journal.on_written(7000, NOW);
        let hangs_from = journal.held_back_until(NOW).unwrap();
        assert_eq!(journal.held_back_until(hangs_from), None);

        journal.on_writeback_step(WritebackStep::Written, hangs_from);
        assert!(journal.held_back_until(hangs_from).is_some());

        journal.on_written(usize::MAX, hangs_from);
        assert_eq!(journal.held_back_until(hangs_from), None);
    }
}
