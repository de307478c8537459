//! Decides which entries of a segment's transaction index are believed, and rewrites a wrong one.
//!
//! | Entries | Come from |
//! |---|---|
//! | From the recovery point on, after a crash | the replay of the producers |
//! | Below it, if the file has its recorded checksum | the file; in a long one, its first reader compares the checksum |
//! | The same in a large segment without a checksum, as Kafka leaves it | the file, if it is well-formed; the scrubber compares it later |
//! | All others | the batches |

use bytes::Bytes;
use ottla_base::types::Offset;

use crate::log::checksums::SMALL_SEGMENT_BYTES_MAX;
use crate::log::index_check::{hides_the_same, is_corrupt};
use crate::log::producer_state::ProducerStates;
use crate::log::recovery::facts::{LogFacts, SegmentFiles, Syncer};
use crate::log::recovery::step::{FileName, Role, Step};
use crate::log::segment::FileKind;
use crate::log::txn_blocks::BLOCK_BYTES;
use crate::log::txn_index::{self, AbortedTxn, ENTRY_BYTES, TxnChecksum};

/// What is known of a segment before its transaction index is read.
#[derive(Clone, Copy, Debug)]
pub struct Segment {
    pub base: Offset,
    pub end: Offset,
    pub role: Role,
    /// `None` if the length of the file is unknown.
    pub size_bytes: Option<u64>,
    pub files: SegmentFiles,
    pub recorded: Option<TxnChecksum>,
    /// The replay of the producers has found the entries from here on.
    pub replayed_from: Offset,
}

#[derive(Clone, Debug)]
pub enum Stored {
    Missing,
    Unreadable,
    Contents(Bytes),
}

/// What the batches below `Segment::replayed_from` say.
pub enum Derived {
    NotRead,
    Entries(Vec<AbortedTxn>),
    Damaged,
}

/// What the file says about the markers that were not replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trust {
    Checked,
    /// Nothing is known to be wrong with it.
    Unchecked,
    Wrong,
}

/// A transaction index that was read, before the batches are asked.
pub struct Assessment {
    segment: Segment,
    stored: Stored,
    /// The entries of the file below `Segment::replayed_from`.
    entries: Vec<AbortedTxn>,
    trust: Trust,
}

pub enum TxnIndexPlan {
    /// The segment has no such file, and needs none.
    Absent,
    /// Neither the file nor the batches tell what was aborted, so `read_committed` must fail there.
    Unknown,
    /// After the steps the file has these bytes.
    Present { bytes: Vec<u8>, steps: Vec<Step> },
}

impl Segment {
    /// The checksum of a file that no start needs to read, if it has the length of that checksum.
    pub fn checksum_left_to_readers(&self) -> Option<TxnChecksum> {
        let is_long = |recorded: &TxnChecksum| recorded.bytes() as usize > BLOCK_BYTES;
        self.recorded.filter(is_long).filter(|_| !self.is_replayed())
    }

    /// A crash may leave the entry of a marker that would have been the next batch. So the active
    /// segment is in doubt even if it ends at the recovery point.
    fn is_replayed(&self) -> bool {
        match self.role {
            Role::Closed => self.end > self.replayed_from,
            Role::Active => self.end >= self.replayed_from,
        }
    }

    fn contains(&self, txn: &AbortedTxn) -> bool {
        (self.base..self.end).contains(&txn.last)
    }
}

impl Assessment {
    /// `producers` are those at the end of the log.
    pub fn new(segment: Segment, stored: Stored, producers: &ProducerStates) -> Assessment {
        let mut entries = txn_index::decode(stored.bytes());
        entries.truncate(entries.iter().take_while(|txn| txn.last < segment.replayed_from).count());

        let trust = match (&stored, segment.recorded) {
            (Stored::Unreadable, _) => Trust::Wrong,
            (_, Some(recorded)) => by_checksum(&segment, recorded, stored.bytes(), &entries),
            (Stored::Contents(bytes), None) => by_form(&segment, bytes, &entries),
            (Stored::Missing, None) => without_file(&segment, producers),
        };
        Assessment { segment, stored, entries, trust }
    }

    pub fn needs_batches(&self) -> bool {
        match (self.trust, &self.stored) {
            (Trust::Checked, _) => false,
            // The first start after Kafka must not read all records.
            (Trust::Unchecked, Stored::Contents(_)) => {
                self.segment.size_bytes.is_none_or(|bytes| bytes <= SMALL_SEGMENT_BYTES_MAX)
            }
            (Trust::Unchecked | Trust::Wrong, _) => true,
        }
    }

    /// `replayed` are the entries of all segments that the replay has found.
    pub fn plan(self, known: &LogFacts, derived: Derived, replayed: &[AbortedTxn]) -> TxnIndexPlan {
        let Assessment { segment, stored, mut entries, trust } = self;
        let file = FileName::live(segment.base, FileKind::TxnIndex);
        let mut steps = Vec::new();
        let mut kept_bytes = Some(entries.len() * ENTRY_BYTES);

        // After a compaction the file knows more than the batches. That only excuses a difference
        // if nothing else speaks against the file.
        let may_know_more = known.has_gaps && trust == Trust::Unchecked && segment.files.txn_index;
        match (derived, trust) {
            (Derived::Entries(derived), _)
                if !hides_the_same(&entries, &derived, segment.base, may_know_more) =>
            {
                // A wrong checksum alone proves nothing: it may be older than a compaction.
                if is_corrupt(&entries, &derived, segment.base, known.has_gaps) {
                    steps.push(Step::ReportCorrupt(file.clone()));
                }
                entries = derived;
                kept_bytes = None;
            }
            (Derived::Damaged, Trust::Wrong) => return TxnIndexPlan::Unknown,
            (Derived::NotRead | Derived::Entries(_) | Derived::Damaged, _) => {}
        }

        entries.extend(replayed.iter().filter(|txn| segment.contains(txn)));
        if entries.is_empty() && !segment.files.txn_index {
            return TxnIndexPlan::Absent;
        }

        let bytes = txn_index::encode(&entries);
        let is_stored = matches!(&stored, Stored::Contents(stored) if *stored == bytes);
        let base = segment.base;
        let syncs = [Step::Sync(vec![file.clone()]), Step::SyncDirectory];

        match kept_bytes {
            // The next start does not replay these entries. A kill in the middle of a write in place
            // would leave it a well-formed file that lacks some, or one that nobody ever syncs.
            None => steps.push(Step::ReplaceTxnIndex { base, bytes: bytes.clone() }),
            Some(kept_bytes) if kept_bytes < bytes.len() || !is_stored => {
                steps.push(Step::WriteTxnIndex { base, bytes: bytes.clone(), kept_bytes });
                steps.extend(syncs);
            }
            // The last process cut the file, and its sync never came or failed. A power loss would bring
            // the entry back, and hide the records of a transaction that commits later.
            Some(_) if segment.is_replayed() && known.syncer == Syncer::Log => {
                steps.push(Step::SetLengthAgain { file, bytes: bytes.len() as u64 });
                steps.extend(syncs);
            }
            Some(_) => {}
        }
        TxnIndexPlan::Present { bytes, steps }
    }
}

impl Stored {
    fn bytes(&self) -> &[u8] {
        match self {
            Stored::Missing | Stored::Unreadable => &[],
            Stored::Contents(bytes) => bytes,
        }
    }
}

/// The checksum is that of the last checkpoint. It must cover each entry that is kept, and only a
/// replayed segment may have more.
fn by_checksum(
    segment: &Segment,
    recorded: TxnChecksum,
    stored: &[u8],
    entries: &[AbortedTxn],
) -> Trust {
    let kept_bytes = entries.len() * ENTRY_BYTES;
    let is_covered = recorded.matching_part(stored).is_some_and(|part| kept_bytes <= part.len());

    let is_right = is_covered && (kept_bytes == stored.len() || segment.is_replayed());
    if is_right { Trust::Checked } else { Trust::Wrong }
}

fn by_form(segment: &Segment, stored: &[u8], entries: &[AbortedTxn]) -> Trust {
    let is_well_formed = txn_index::decode(stored).len() * ENTRY_BYTES == stored.len()
        && entries.is_sorted_by(|one, next| one.last < next.last)
        && entries.iter().all(|txn| segment.contains(txn));
    if is_well_formed { Trust::Unchecked } else { Trust::Wrong }
}

/// Most segments have no aborted transaction, and so no file. But an operator who has removed
/// `*index` to have the indexes rebuilt has removed this one, too.
fn without_file(segment: &Segment, producers: &ProducerStates) -> Trust {
    if segment.files.has_indexes() {
        return Trust::Checked;
    }

    let has_transactions = producers.iter().any(|(_, producer)| producer.is_transactional());
    if has_transactions { Trust::Wrong } else { Trust::Unchecked }
}
