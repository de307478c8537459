//! The offset checkpoints of a log directory. Pure: text in, values out.
//!
//! An offset checkpoint is a line "0", the number of entries, then one line for each: topic,
//! partition, offset. Kafka creates the files empty, so an empty one is valid and has no entries.
//!
//! The last entry is ours: `#crc32c 0 N` has the checksum of the lines before it. No topic can have
//! that name, so Kafka and earlier releases ignore the entry, and drop it when they write the file.

use std::fmt::Write as _;

use ottla_base::types::Offset;
use ottla_base::types::partition_map::PartitionMap;
use ottla_protocol::records;

use super::name::TopicPartition;
use crate::log::checkpoint_file::{self, FormatError, number};
use crate::log::recovery::CheckpointState;

const CHECKSUM_TOPIC: &str = "#crc32c";

pub type Offsets = PartitionMap<TopicPartition, Offset>;

/// The offset checkpoints of a log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OffsetCheckpoint {
    /// The recovery point: everything below it is on disk with its indexes, and recovery begins there.
    RecoveryPoint,
    /// The start of each log that starts within a segment.
    LogStart,
    /// High watermarks, as far as their records are synced here. They may be out of date.
    Replication,
    /// The first offset that was not compacted yet.
    Cleaner,
}

/// The checkpoint entries of one log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointOffsets {
    pub recovery_point: Offset,
    /// `None`: the log starts with its first segment.
    pub log_start: Option<Offset>,
    pub high_watermark: Offset,
    /// `None`: the log never had gaps.
    pub cleaned_end: Option<Offset>,
}

impl CheckpointOffsets {
    pub(super) fn from_entries(entry: impl Fn(OffsetCheckpoint) -> Option<Offset>) -> Self {
        CheckpointOffsets {
            recovery_point: entry(OffsetCheckpoint::RecoveryPoint).unwrap_or_default(),
            log_start: entry(OffsetCheckpoint::LogStart),
            high_watermark: entry(OffsetCheckpoint::Replication).unwrap_or_default(),
            cleaned_end: entry(OffsetCheckpoint::Cleaner),
        }
    }

    /// The offset below which the batches are known to have been synced. The high watermarks of Kafka
    /// and of earlier releases may name records that were not.
    pub(super) fn synced_end(&self, has_synced_high_watermarks: bool) -> Offset {
        if has_synced_high_watermarks {
            self.recovery_point.max(self.high_watermark)
        } else {
            self.recovery_point
        }
    }

    /// What these entries tell the recovery of a replica after a crash.
    pub(crate) fn state(&self) -> CheckpointState {
        CheckpointState {
            recovery_point: self.recovery_point,
            durable_end: self.recovery_point,
            log_start: self.log_start.unwrap_or_default(),
            is_start_uncommitted: self.log_start > Some(self.high_watermark),
            cleaned_end: self.cleaned_end,
            ..CheckpointState::default()
        }
    }
}

impl OffsetCheckpoint {
    pub const ALL: [OffsetCheckpoint; 4] = [
        OffsetCheckpoint::RecoveryPoint,
        OffsetCheckpoint::LogStart,
        OffsetCheckpoint::Replication,
        OffsetCheckpoint::Cleaner,
    ];

    pub fn file_name(self) -> &'static str {
        match self {
            OffsetCheckpoint::RecoveryPoint => "recovery-point-offset-checkpoint",
            OffsetCheckpoint::LogStart => "log-start-offset-checkpoint",
            OffsetCheckpoint::Replication => "replication-offset-checkpoint",
            OffsetCheckpoint::Cleaner => "cleaner-offset-checkpoint",
        }
    }
}

pub fn render_offsets(offsets: &Offsets) -> String {
    if offsets.is_empty() {
        return checkpoint_file::header(0);
    }

    let mut text = checkpoint_file::header(offsets.len() + 1);
    for (topic, partition, offset) in offsets.iter() {
        writeln!(text, "{topic} {partition} {offset}").expect("a string takes all");
    }
    let checksum = checksum_entry(&text);
    text + &checksum
}

/// Whether the last entry is our checksum. An earlier release that still has one sorts it first.
pub fn has_checksum(text: &str) -> bool {
    text.lines().next_back().is_some_and(|entry| entry.starts_with(CHECKSUM_TOPIC))
}

fn checksum_entry(lines_before: &str) -> String {
    format!("{CHECKSUM_TOPIC} 0 {}\n", records::crc(0, lines_before.as_bytes()))
}

pub fn parse_offsets(text: &str) -> Result<Offsets, FormatError> {
    let mut offsets = Offsets::new();
    if text.is_empty() {
        return Ok(offsets);
    }
    for (line, entry) in checkpoint_file::entries(text)? {
        if entry.starts_with(CHECKSUM_TOPIC) {
            let (before, rest) = text.split_at(text.find(entry).expect("it is a line of the text"));
            // An earlier release that has not dropped the entry yet sorts it first.
            if rest != checksum_entry(before) && !offsets.is_empty() {
                return Err(FormatError::at(line, "the checksum does not match the entries"));
            }
            continue;
        }
        if entry.contains('\0') {
            return Err(FormatError::at(line, "zeros instead of text"));
        }

        let mut fields = entry.split_ascii_whitespace();
        let (Some(topic), Some(partition), Some(offset), None) =
            (fields.next(), fields.next(), fields.next(), fields.next())
        else {
            let found = entry.split_ascii_whitespace().count();
            let problem = format!("{found} fields, 3 expected: topic partition offset");
            return Err(FormatError::at(line, problem));
        };
        let partition: i32 = number(line, "partition", partition)?;
        let offset: i64 = number(line, "offset", offset)?;
        let name = TopicPartition::new(topic, partition);
        if offsets.insert(&name, Offset(offset)).is_some() {
            return Err(FormatError::at(line, format!("{topic} {partition} is there twice")));
        }
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert_eq, proptest};

    use super::*;

    #[test]
    fn an_empty_file_says_nothing() {
        assert_eq!(parse_offsets(""), Ok(Offsets::new()));
        assert_eq!(parse_offsets("0\n0\n"), Ok(Offsets::new()));
    }

    #[test]
    fn entries_come_in_any_order() {
        let read = parse_offsets("0\n2\nplain 2 604\nempty 0 0\n").unwrap();
        let expected = [
            (TopicPartition::new("plain", 2), Offset(604)),
            (TopicPartition::new("empty", 0), Offset(0)),
        ];
        assert_eq!(read, Offsets::from_iter(expected));
        assert!(render_offsets(&read).starts_with("0\n3\nempty 0 0\nplain 2 604\n#crc32c 0 "));
    }

    #[test]
    fn no_flipped_bit_changes_an_offset() {
        let name = TopicPartition::new("trimmed", 0);
        let text = render_offsets(&Offsets::from_iter([(name.clone(), Offset(1000))]));

        for bit in 0..8 * text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            if let Ok(read) = parse_offsets(&String::from_utf8_lossy(&bytes)) {
                assert_eq!(read.get(&name), Some(&Offset(1000)), "bit {bit}");
            }
        }
    }

    #[test]
    fn a_checksum_that_an_earlier_release_has_kept_is_ignored() {
        assert_eq!(parse_offsets("0\n2\n#crc32c 0 77\na 0 1\n"), parse_offsets("0\n1\na 0 1\n"));
    }

    #[test]
    fn what_is_wrong_is_said_with_its_line() {
        for (text, expected) in [
            ("1\n0\n", "line 1: version \"1\", 0 expected"),
            ("\0\0\0\0", "line 1: version \"\\0\\0\\0\\0\", 0 expected"),
            ("0\n", "line 2: \"\" is no number of entries"),
            ("0\n-1\n", "line 2: \"-1\" is no number of entries"),
            ("0\n2\na 0 1\n", "line 2: 2 entries announced, 1 found"),
            ("0\n0\na 0 1\n", "line 2: 0 entries announced, 1 found"),
            ("0\n1\na 0\n", "line 3: 2 fields, 3 expected: topic partition offset"),
            ("0\n2\na 0 1\na x 1\n", "line 4: \"x\" is no partition"),
            ("0\n1\na 0 -5\n", "line 3: \"-5\" is no offset"),
            ("0\n2\na 0 1\na 0 2\n", "line 4: a 0 is there twice"),
        ] {
            assert_eq!(parse_offsets(text).unwrap_err().to_string(), expected, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn offsets_read_back_as_written(
            offsets in proptest::collection::btree_map(
                ("[a-zA-Z0-9._-]{1,20}", 0..i32::MAX).prop_map(|(t, p)| TopicPartition::new(t, p)),
                (0..i64::MAX).prop_map(Offset),
                0..30,
            )
        ) {
            let offsets = Offsets::from_iter(offsets);
            prop_assert_eq!(parse_offsets(&render_offsets(&offsets)), Ok(offsets));
        }

        #[test]
        fn any_text_is_taken_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let text = String::from_utf8_lossy(&bytes);
            let _ = parse_offsets(&text);
        }
    }
}
