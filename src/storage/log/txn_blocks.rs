//! Reads only the part of a transaction index that a fetch needs, and still checks all that it reads.
//!
//! The checksum of an index covers the whole file. The first reader therefore reads all of it, and
//! keeps the checksum up to the end of each block. A later one checks a block between its two
//! checksums. It also checks the rest of the file from the last block on, which shows that the
//! blocks belong to the present file. So nothing has to be forgotten when a file is rewritten.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::Offset;
use serde::{Deserialize, Serialize};

use crate::log::index;
use crate::log::read::{LogView, ReadError, SegmentView, ignore_unreadable};
use crate::log::segment::FileKind;
use crate::log::txn_index::{self, AbortedTxn, ENTRY_BYTES, TxnChecksum};

pub(super) const BLOCK_BYTES: usize = 128 * ENTRY_BYTES;

/// The whole blocks of the transaction indexes of one log, by the base of their segment.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct TxnBlocks(Mutex<BTreeMap<Offset, Vec<Block>>>);

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Block {
    /// The checksum of the file up to the end of this block.
    checksum: TxnChecksum,
    first_min: Offset,
    last_max: Offset,
    last_stable_offset_max: Offset,
}

/// The parts of a file to read, each from the checksum before it to the one after it.
struct Selection {
    blocks: Vec<Range<TxnChecksum>>,
    /// All behind the known blocks.
    rest: Range<TxnChecksum>,
}

impl TxnBlocks {
    /// Adds the whole blocks of `bytes`, which follow the part of the file with the checksum `before`.
    pub fn learn(&self, base: Offset, before: TxnChecksum, bytes: &[u8]) {
        let mut checksum = before;
        let mut learned = Vec::new();
        for block in bytes.as_chunks::<BLOCK_BYTES>().0 {
            let entries = txn_index::decode(block);
            let Some(last) = entries.last() else { break };

            checksum = checksum.extended(block);
            learned.push(Block {
                checksum,
                first_min: entries.iter().map(|txn| txn.first).fold(last.first, Offset::min),
                last_max: last.last,
                last_stable_offset_max: (entries.iter().map(|txn| txn.last_stable_offset))
                    .fold(last.last_stable_offset, Offset::max),
            });
        }
        if learned.is_empty() {
            return;
        }

        // Another reader may have come first.
        let mut all = self.lock();
        let known = all.entry(base).or_default();
        if checksum_after(known) == before {
            known.extend(learned);
        }
    }

    /// Frees the memory of the segments that are gone.
    pub fn retain(&self, exists: impl Fn(Offset) -> bool) {
        self.lock().retain(|base, _| exists(*base));
    }

    fn select(&self, base: Offset, file: TxnChecksum, offsets: &Range<Offset>) -> Selection {
        let all = self.lock();
        let known = all.get(&base).map_or(&[][..], Vec::as_slice);
        let known = &known[..known.len().min(file.bytes() as usize / BLOCK_BYTES)];

        let first = known.partition_point(|block| block.last_max < offsets.start);
        let mut blocks = Vec::new();
        for (at, block) in known.iter().enumerate().skip(first) {
            // After this block no transaction is open that began among the offsets.
            let is_final = block.last_stable_offset_max >= offsets.end;
            if block.first_min < offsets.end || is_final {
                blocks.push(checksum_after(&known[..at])..block.checksum);
            }
            if is_final {
                break;
            }
        }
        Selection { blocks, rest: checksum_after(known)..file }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Offset, Vec<Block>>> {
        self.0.lock().expect("nobody panics while holding the blocks")
    }
}

fn checksum_after(blocks: &[Block]) -> TxnChecksum {
    blocks.last().map(|block| block.checksum).unwrap_or_default()
}

impl LogView {
    /// Entries of the segment's transaction index, in their order. Among them are all that overlap
    /// `offsets`, and one whose last stable offset is past those, if there is any.
    pub(super) async fn aborted_near(
        &self,
        segment: &SegmentView,
        offsets: Range<Offset>,
    ) -> Result<Vec<AbortedTxn>, ReadError> {
        let base = segment.base;
        let Some(checksum) = segment.txn_index else { return Ok(Vec::new()) };
        if checksum.bytes() as usize <= BLOCK_BYTES {
            return self.aborted_in(segment).await;
        }

        let file = self.open_index(base, FileKind::TxnIndex)?;
        let file = file.ok_or(ReadError::TxnIndex { base })?;
        let selection = self.txn_blocks.select(base, checksum, &offsets);
        if let Some(entries) = self.read_selection(base, &file, selection).await? {
            return Ok(entries);
        }

        // The blocks may be those of a file that was truncated or replaced since.
        self.txn_blocks.retain(|other| other != base);
        let whole = Selection { blocks: Vec::new(), rest: TxnChecksum::default()..checksum };
        self.read_selection(base, &file, whole).await?.ok_or(ReadError::TxnIndex { base })
    }

    /// `None` if a part does not have its checksum.
    async fn read_selection(
        &self,
        base: Offset,
        file: &DynFile,
        Selection { blocks, rest }: Selection,
    ) -> Result<Option<Vec<AbortedTxn>>, ReadError> {
        let Some(rest_bytes) = Self::read_checked(file, &rest).await? else { return Ok(None) };
        self.txn_blocks.learn(base, rest.start, &rest_bytes);

        let mut entries = Vec::new();
        for block in &blocks {
            let Some(bytes) = Self::read_checked(file, block).await? else { return Ok(None) };
            entries.extend(txn_index::decode(&bytes));
        }
        entries.extend(txn_index::decode(&rest_bytes));
        Ok(Some(entries))
    }

    async fn read_checked(
        file: &DynFile,
        part: &Range<TxnChecksum>,
    ) -> Result<Option<Bytes>, ReadError> {
        let at = part.start.bytes();
        let read = index::read(file, at.into(), part.end.bytes() - at).await;
        let bytes = ignore_unreadable(read.map(Some))?;
        Ok(bytes.filter(|bytes| part.start.extended(bytes) == part.end))
    }
}
