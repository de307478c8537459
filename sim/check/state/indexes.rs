//! Index files lead where a walk through the batches leads (`IndexMatchesLog`).
//!
//! Offset index: relative last offset u32, position u32 of that batch. Time index: timestamp i64,
//! relative last offset u32 of the batch that has it: no batch up to there is younger. The indexes
//! of the open segment may end early; those of a closed one name its largest timestamp.

use std::path::Path;

use bytes::Buf;
use ottla_base::types::Offset;
use ottla_sim_invariants::Invariant::IndexMatchesLog;
use ottla_sim_world::disk::volume::Volume;
use ottla_storage::log::segment::{FileKind, segment_path};
use ottla_storage::log::txn_index;

use super::batches::Batches;
use super::image::{Batch, View};
use super::{Log, Verdict, broken};

/// Segments that end at or before `start` may be gone.
pub(super) fn check(
    log: Log,
    batches: &Batches,
    (volume, dir): (&Volume, &Path),
    start: Offset,
) -> Verdict {
    let first = batches.after_offset(start).next().map_or(start, |batch| batch.segment);
    let all: Vec<&Batch> = batches.after_offset(first).collect();
    let segments = all.chunk_by(|one, next| one.segment == next.segment);
    let count = segments.clone().count();
    for (n, segment) in segments.enumerate() {
        let base = segment[0].segment;
        // One whose first batches are forgotten was looked at before.
        let is_gone = segment[segment.len() - 1].end <= start;
        if segment[0].position > 0 || is_gone || batches.is_being_replaced(base) {
            continue;
        }
        if let Err(what) = check_segment(volume, dir, segment, n + 1 < count, Offset(0)) {
            return broken(IndexMatchesLog, format!("{log}, segment {base}: {what}"));
        }
    }
    Ok(())
}

/// Compares the indexes of one segment with all its batches, of which it has one at least. Aborted
/// transactions that end below `start` are not compared.
pub fn check_segment(
    volume: &Volume,
    dir: &Path,
    segment: &[&Batch],
    is_closed: bool,
    start: Offset,
) -> Result<(), String> {
    let bytes = |kind| {
        let path = segment_path(dir, segment[0].segment, kind);
        View::Cache.file(volume, &path).map(|image| image.to_vec()).unwrap_or_default()
    };

    check_offsets(segment, &bytes(FileKind::Index))?;
    check_times(segment, &bytes(FileKind::TimeIndex), is_closed)?;
    if segment.iter().any(|batch| batch.is_control) {
        check_aborted(segment, &bytes(FileKind::TxnIndex), start)?;
    }
    Ok(())
}

fn check_offsets(segment: &[&Batch], index: &[u8]) -> Result<(), String> {
    for entry in index.as_chunks::<8>().0 {
        let mut entry = entry.as_slice();
        let (last, position) = (entry.get_u32(), entry.get_u32());
        if position == 0 {
            break;
        }
        let at = segment.binary_search_by_key(&u64::from(position), |batch| batch.position);
        let found = at.ok().map(|at| segment[at]);
        if found.map(|batch| relative(batch, segment)) != Some(last) {
            return Err(format!(
                "the index says that {last} ends the batch at {position}: {found:?}"
            ));
        }
    }
    Ok(())
}

fn check_times(segment: &[&Batch], index: &[u8], is_closed: bool) -> Result<(), String> {
    let (mut largest, mut walked, mut last_timestamp_ms) = (-1, 0, -1);
    for entry in index.as_chunks::<12>().0 {
        let mut entry = entry.as_slice();
        if entry.iter().all(|byte| *byte == 0) {
            break;
        }
        let (timestamp_ms, last) = (entry.get_i64(), entry.get_u32());
        while let Some(batch) = segment.get(walked).filter(|b| relative(b, segment) <= last) {
            largest = largest.max(batch.max_timestamp_ms);
            walked += 1;
        }
        let names = walked > 0 && relative(segment[walked - 1], segment) == last;
        let has_it = names && segment[walked - 1].max_timestamp_ms == timestamp_ms;
        if !has_it || largest != timestamp_ms {
            return Err(format!(
                "the time index has {timestamp_ms} at {last}; the largest up to there is {largest}"
            ));
        }
        last_timestamp_ms = timestamp_ms;
    }
    let largest = segment.iter().map(|batch| batch.max_timestamp_ms).max().unwrap_or(-1);
    if is_closed && last_timestamp_ms < largest {
        return Err(format!(
            "the time index ends with {last_timestamp_ms}, the largest is {largest}"
        ));
    }
    Ok(())
}

/// Each entry of the transaction index names another marker, in their order. One that a lost marker has left would
/// hide the records of a later transaction.
fn check_aborted(segment: &[&Batch], index: &[u8], start: Offset) -> Result<(), String> {
    let mut entries = txn_index::decode(index);
    entries.retain(|entry| entry.last >= start);

    let mut markers = segment.iter().filter(|batch| batch.is_control);
    match entries.iter().find(|entry| !markers.any(|it| it.base == entry.last)) {
        Some(entry) => Err(format!("the transaction index has no marker for {entry:?}")),
        None => Ok(()),
    }
}

/// The last offset of the batch, as indexes count.
fn relative(batch: &Batch, segment: &[&Batch]) -> u32 {
    let Offset(base) = segment[0].segment;
    (batch.end.0 - 1 - base) as u32
}

#[cfg(test)]
mod tests {
    use super::super::tests::batch;
    use super::*;

    /// Batches of 100 bytes at 10, 15 and 16, in the segment at 10.
    fn three(timestamps: [i64; 3]) -> [Batch; 3] {
        let at = |n: u64, base, end| Batch {
            segment: Offset(10),
            position: 100 * n,
            max_timestamp_ms: timestamps[n as usize],
            ..batch(base, end, 0, 0)
        };
        [at(0, 10, 15), at(1, 15, 16), at(2, 16, 20)]
    }

    fn offsets(entries: &[(u32, u32)]) -> Result<(), String> {
        let batches = three([0; 3]);
        let index: Vec<u8> = entries
            .iter()
            .flat_map(|(a, b)| [a.to_be_bytes(), b.to_be_bytes()])
            .flatten()
            .collect();
        check_offsets(&batches.iter().collect::<Vec<_>>(), &index)
    }

    fn times(timestamps: [i64; 3], entries: &[(i64, u32)], is_closed: bool) -> Result<(), String> {
        let batches = three(timestamps);
        let bytes = |(at, last): &(i64, u32)| [&at.to_be_bytes()[..], &last.to_be_bytes()].concat();
        let index: Vec<u8> = entries.iter().flat_map(bytes).collect();
        check_times(&batches.iter().collect::<Vec<_>>(), &index, is_closed)
    }

    #[test]
    fn entries_that_lead_to_their_batches_pass() {
        offsets(&[]).unwrap();
        offsets(&[(5, 100), (9, 200), (0, 0)]).unwrap();
        times([5, 3, 7], &[(5, 4), (7, 9), (0, 0)], true).unwrap();
        times([5, 3, 7], &[(5, 4)], false).unwrap();
        times([-1, -1, -1], &[], true).unwrap();
    }

    #[test]
    fn an_offset_that_leads_astray_is_caught() {
        for wrong in [(5, 200), (4, 100), (5, 150), (9, 100)] {
            offsets(&[wrong]).unwrap_err();
        }
    }

    #[test]
    fn a_timestamp_that_hides_a_record_is_caught() {
        times([5, 3, 7], &[(3, 5)], false).unwrap_err();
        times([5, 9, 7], &[(7, 9)], false).unwrap_err();
        times([5, 3, 7], &[(5, 5)], false).unwrap_err();
        times([5, 3, 7], &[(5, 4)], true).unwrap_err();
    }
}
