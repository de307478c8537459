//! The sparse indexes of a segment: offset to position, and timestamp to offset.
//!
//! Offset index: 8 bytes an entry (relative offset i32, position i32): the last offset of a batch
//! and where that batch begins. Time index: 12 bytes (timestamp i64, relative offset i32): the
//! largest timestamp so far and the last offset of its batch. All columns strictly grow. Kafka
//! preallocates the files with zeroes, so an all-zero entry lies past the end of what is used.
//!
//! [`SegmentIndex`] is pure. It has the unwritten entries, and the state that is needed to add more.
//! Searches read the files.

use bytes::{Buf, Bytes, BytesMut};
use ottla_base::env::disk::File;
use serde::{Deserialize, Serialize};

use crate::log::LogConfig;
use crate::log::largest_timestamp::NO_TIMESTAMP;

pub const OFFSET_ENTRY_BYTES: u32 = 8;
pub const TIME_ENTRY_BYTES: u32 = 12;

/// An index that leaves more bytes without an entry has lost some, unless `index.interval.bytes` is
/// as large. An older Kafka leaves up to two appends of 1 MiB.
pub(super) const UNINDEXED_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetEntry {
    /// The batch's last offset, relative to the segment's base.
    pub last: u32,
    /// The position of the batch. It is never 0, because the first batch needs no entry.
    pub position: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeEntry {
    pub timestamp_ms: i64,
    /// The last offset of the batch with this timestamp, relative to the segment's base.
    pub last: u32,
}

/// Both indexes of one segment, for adding entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentIndex {
    /// Entries in the files.
    offsets_written: u32,
    times_written: u32,
    /// Entries that are not in the files yet.
    offsets: Vec<OffsetEntry>,
    times: Vec<TimeEntry>,
    last_time: Option<TimeEntry>,
    /// The largest timestamp of the segment, indexed or not.
    max_time: Option<TimeEntry>,
    /// Log bytes since the batch of the last entry began, or since the segment was opened.
    bytes_since: u32,
}

impl SegmentIndex {
    /// Continues the indexes of a segment whose files have this many entries. `last` is the last entry of
    /// the time index.
    pub fn resume(offsets_written: u32, times_written: u32, last: Option<TimeEntry>) -> Self {
        SegmentIndex {
            offsets_written,
            times_written,
            last_time: last,
            max_time: last,
            ..SegmentIndex::default()
        }
    }

    /// To be called when a batch was appended.
    pub fn on_batch(&mut self, entry: OffsetEntry, size: u32, timestamp_ms: i64, interval: u32) {
        self.on_timestamp(TimeEntry { timestamp_ms, last: entry.last });
        if self.bytes_since > interval {
            self.offsets.push(entry);
            self.add_time();
            self.bytes_since = 0;
        }
        self.bytes_since = self.bytes_since.saturating_add(size);
    }

    /// To be called for a batch that recovery has read, and that needs no new entry.
    pub fn on_known_batch(&mut self, entry: OffsetEntry, size: u32, timestamp_ms: i64) {
        self.on_timestamp(TimeEntry { timestamp_ms, last: entry.last });
        self.bytes_since = size;
    }

    fn on_timestamp(&mut self, seen: TimeEntry) {
        if self.max_time.map_or(-1, |max| max.timestamp_ms) < seen.timestamp_ms {
            self.max_time = Some(seen);
        }
    }

    /// Adds the largest timestamp if the last entry does not have it. To be called when a segment is closed,
    /// too.
    pub fn add_time(&mut self) {
        let Some(max) = self.max_time else { return };
        if self.last_time.map_or(-1, |last| last.timestamp_ms) < max.timestamp_ms {
            self.times.push(max);
            self.last_time = Some(max);
        }
    }

    /// The log was opened: the bytes since the last entry count from 0 again, as in Kafka.
    pub fn on_opened(&mut self) {
        self.bytes_since = 0;
    }

    pub fn max_time(&self) -> Option<TimeEntry> {
        self.max_time
    }

    pub(super) fn largest_timestamp_ms(&self) -> i64 {
        self.max_time.map_or(NO_TIMESTAMP, |max| max.timestamp_ms)
    }

    /// Whether the index files are full. Then the segment must roll.
    pub fn is_full(&self, config: &LogConfig) -> bool {
        let offsets = self.offsets_written + self.offsets.len() as u32;
        let times = self.times_written + self.times.len() as u32;
        // One entry of the time index is reserved for the last one, which is added when the segment is
        // closed.
        offsets >= config.segment_index_bytes / OFFSET_ENTRY_BYTES
            || times + 1 >= config.segment_index_bytes / TIME_ENTRY_BYTES
    }

    pub fn offsets_written(&self) -> u32 {
        self.offsets_written
    }

    pub fn times_written(&self) -> u32 {
        self.times_written
    }

    /// Whether no entry is in the files yet.
    pub fn is_unwritten(&self) -> bool {
        self.offsets_written == 0 && self.times_written == 0
    }

    pub fn has_pending(&self) -> bool {
        !self.offsets.is_empty() || !self.times.is_empty()
    }

    pub fn pending_count(&self) -> usize {
        self.offsets.len().max(self.times.len())
    }

    /// The entries to write, with the positions in their files.
    pub fn pending(&self) -> Pending {
        let mut pending = Pending {
            offsets_at: u64::from(self.offsets_written * OFFSET_ENTRY_BYTES),
            offsets: Vec::with_capacity(self.offsets.len() * OFFSET_ENTRY_BYTES as usize),
            times_at: u64::from(self.times_written * TIME_ENTRY_BYTES),
            times: Vec::with_capacity(self.times.len() * TIME_ENTRY_BYTES as usize),
        };
        for entry in &self.offsets {
            pending.offsets.extend(entry.last.to_be_bytes());
            pending.offsets.extend(entry.position.to_be_bytes());
        }
        for entry in &self.times {
            pending.times.extend(entry.timestamp_ms.to_be_bytes());
            pending.times.extend(entry.last.to_be_bytes());
        }
        pending
    }

    /// To be called when the entries of `pending` are in the files.
    pub fn on_written(&mut self) {
        self.offsets_written += self.offsets.len() as u32;
        self.times_written += self.times.len() as u32;
        self.offsets.clear();
        self.times.clear();
    }

    /// The last entry at or before `last` among those not written yet.
    pub fn floor_pending(&self, last: u32) -> Option<OffsetEntry> {
        let above = self.offsets.partition_point(|entry| entry.last <= last);
        above.checked_sub(1).map(|at| self.offsets[at])
    }

    /// The last entry before `timestamp_ms` among those not written yet.
    pub fn earlier_pending(&self, timestamp_ms: i64) -> Option<TimeEntry> {
        let from = self.times.partition_point(|entry| entry.timestamp_ms < timestamp_ms);
        from.checked_sub(1).map(|at| self.times[at])
    }

    /// Frees the memory of an idle segment.
    pub fn shrink(&mut self) {
        self.offsets.shrink_to_fit();
        self.times.shrink_to_fit();
    }
}

/// Encoded entries, and their positions in the files.
#[derive(Debug)]
pub struct Pending {
    pub offsets_at: u64,
    pub offsets: Vec<u8>,
    pub times_at: u64,
    pub times: Vec<u8>,
}

/// The last entry with `last <= asked` of the first `entries_max` in the file.
pub async fn floor_offset<F: File>(
    file: &F,
    entries_max: u32,
    requested: u32,
) -> std::io::Result<Option<(u32, OffsetEntry)>> {
    let used = |mut entry: &[u8]| {
        let (last, position) = (entry.get_u32(), entry.get_u32());
        position != 0 && last <= requested
    };
    let found = last_where(file, OFFSET_ENTRY_BYTES, entries_max, used).await?;
    Ok(found.map(|(at, mut entry)| {
        (at, OffsetEntry { last: entry.get_u32(), position: entry.get_u32() })
    }))
}

/// The first entry at or after the byte `position`, of the first `entries_max` in the file.
pub(super) async fn ceiling_position<F: File>(
    file: &F,
    entries_max: u32,
    position: u64,
) -> std::io::Result<Option<OffsetEntry>> {
    let decode =
        |mut entry: &[u8]| OffsetEntry { last: entry.get_u32(), position: entry.get_u32() };
    let is_before = |entry: &[u8]| (1..position).contains(&decode(entry).position.into());
    let before = last_where(file, OFFSET_ENTRY_BYTES, entries_max, is_before).await?;

    let at = before.map_or(0, |(at, _)| at + 1);
    if at >= entries_max {
        return Ok(None);
    }

    let bytes_before = u64::from(at) * u64::from(OFFSET_ENTRY_BYTES);
    let bytes = read(file, bytes_before, OFFSET_ENTRY_BYTES).await?;
    let entry = bytes.get(..OFFSET_ENTRY_BYTES as usize).map(decode);
    Ok(entry.filter(|entry| u64::from(entry.position) >= position))
}

/// The last entry for which `accept` is true. It must be true for a prefix of the entries.
pub async fn floor_time<F: File>(
    file: &F,
    entries_max: u32,
    accept: impl Fn(TimeEntry) -> bool,
) -> std::io::Result<Option<(u32, TimeEntry)>> {
    let read = |mut entry: &[u8]| {
        let (timestamp_ms, last) = (entry.get_i64(), entry.get_u32());
        TimeEntry { timestamp_ms, last }
    };
    let used = |entry: &[u8]| entry.iter().any(|byte| *byte != 0) && accept(read(entry));
    let found = last_where(file, TIME_ENTRY_BYTES, entries_max, used).await?;
    Ok(found.map(|(at, entry)| (at, read(&entry))))
}

/// When this many entries remain, the search reads them at once.
const BLOCK_ENTRIES: u32 = 256;

/// Binary search for the last entry for which `used` is true. It must be true for a prefix of the entries.
async fn last_where<F: File>(
    file: &F,
    entry_bytes: u32,
    entries_max: u32,
    used: impl Fn(&[u8]) -> bool,
) -> std::io::Result<Option<(u32, Bytes)>> {
    let in_file = u32::try_from(file.len()? / u64::from(entry_bytes)).unwrap_or(u32::MAX);
    let (mut low, mut high) = (0, entries_max.min(in_file));
    // `used` is true below `low`, and false from `high` on.
    while high - low > BLOCK_ENTRIES {
        let middle = low + (high - low) / 2;
        let entry = read(file, u64::from(middle) * u64::from(entry_bytes), entry_bytes).await?;
        if entry.len() == entry_bytes as usize && used(&entry) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    let first = low.saturating_sub(1);
    let at = u64::from(first) * u64::from(entry_bytes);
    let block = read(file, at, (high - first) * entry_bytes).await?;
    let entries = || block.chunks_exact(entry_bytes as usize);
    // Timestamp 0 at the first offset looks like unused space, unless another entry follows it.
    let is_zero = first == 0 && entries().take(1).flatten().all(|byte| *byte == 0);
    let skipped = usize::from(is_zero && entries().nth(1).is_some_and(&used));
    let count = skipped + entries().skip(skipped).take_while(|entry| used(entry)).count();
    Ok(count.checked_sub(1).map(|last| {
        let start = last * entry_bytes as usize;
        (first + last as u32, block.slice(start..start + entry_bytes as usize))
    }))
}

/// Reads from the page cache if possible, and waits for the device if necessary.
pub async fn read<F: File>(file: &F, at: u64, len_max: u32) -> std::io::Result<Bytes> {
    let mut buffer = BytesMut::with_capacity(len_max as usize);
    match file.try_read_at(at, len_max, &mut buffer)? {
        Some(len) if len == len_max => Ok(buffer.freeze()),
        _ => file.read_at(at, len_max).await,
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::env::disk::{Disk, Open};
    use ottla_testkit::memory::MemoryDisk;

    use super::*;

    #[tokio::test]
    async fn a_search_finds_each_entry_of_an_index_of_many_blocks() {
        let (disk, path) = (MemoryDisk::default(), std::path::Path::new("/data/index"));
        let entries = 0..5 * BLOCK_ENTRIES;
        disk.put(path, entries.clone().flat_map(u32::to_be_bytes).collect());
        let file = disk.open(path, Open::Existing).unwrap();
        for wanted in entries.map(u32::to_be_bytes) {
            let found = last_where(&file, 4, u32::MAX, |entry| entry <= &wanted[..]).await;
            assert_eq!(found.unwrap().unwrap().1, wanted[..]);
        }
    }
}
