//! Which batches continue a copy, and when a copy stops.

use std::ops::Range;

use ottla_base::types::ProducerId;
use ottla_protocol::mirror::mirrored_batch;
use ottla_protocol::records::build::{NewRecord, Producer};

use super::*;

const EMPTY: Position = Position { end: 0, fetch_offset: 0, has_records: false };

fn at(end: i64) -> Position {
    Position { end, fetch_offset: end, has_records: true }
}

/// A batch over `offsets` that still has the records at `kept`.
fn compacted(offsets: Range<i64>, kept: &[i64], value: &'static str) -> Batch {
    let producer = Some(Producer { id: ProducerId(4), epoch: 0, base_sequence: 0 });
    let base_offset = Offset(offsets.start);
    let mut builder =
        BatchBuilder::new(BatchOptions { base_offset, producer, ..Default::default() });
    for offset in kept {
        let record =
            NewRecord { timestamp_ms: *offset, value: Some(value.into()), ..NewRecord::default() };
        builder.push_at((offset - offsets.start) as i32, record);
    }
    builder.extend_to((offsets.end - offsets.start - 1) as i32);
    builder.build_batch()
}

fn batch(offsets: Range<i64>) -> Batch {
    compacted(offsets.clone(), &Vec::from_iter(offsets), "value")
}

fn bytes_of(batches: &[Batch]) -> Bytes {
    batches.iter().flat_map(Batch::to_bytes).collect()
}

/// The offsets of each batch that would be appended, and whether it is a filler.
fn plan(
    position: Position,
    records: &Bytes,
    high_watermark: i64,
    may_lack_tombstones: bool,
) -> Result<Vec<(Range<i64>, bool)>, Stop> {
    let chunk = next_chunk(position, &Response { records, high_watermark, may_lack_tombstones })?;
    let batches = Batch::split_all(chunk.into_records()).unwrap();
    let shape = |batch: &Batch| (batch.base_offset().0..batch.next_offset().0, is_filler(batch));
    Ok(batches.iter().map(shape).collect())
}

#[test]
fn each_gap_gets_a_filler_and_a_cut_batch_waits() {
    let whole = bytes_of(&[batch(12..14), batch(20..21), batch(21..25)]);
    let records = whole.slice(..whole.len() - 1);
    let expected = vec![(10..12, true), (12..14, false), (14..20, true), (20..21, false)];
    assert_eq!(plan(at(10), &records, 25, false), Ok(expected));
}

#[test]
fn a_late_start_is_filled_in_steps_up_to_the_first_batch() {
    let base = 2 * FILLER_OFFSETS_MAX + 50;
    let records = bytes_of(&[batch(base..base + 5)]);
    let response =
        Response { records: &records, high_watermark: base + 5, may_lack_tombstones: true };

    let mut position = Position { fetch_offset: base + 2, ..EMPTY };
    let mut ends = Vec::new();
    while !position.has_records {
        position = next_chunk(position, &response).unwrap().next;
        ends.push(position.end);
    }
    assert_eq!(ends, [FILLER_OFFSETS_MAX, 2 * FILLER_OFFSETS_MAX, base + 5]);
}

#[test]
fn an_emptied_source_is_filled_to_its_end_only_in_a_copy_without_records() {
    let nothing = Bytes::new();
    let new = Position { fetch_offset: 30, ..EMPTY };
    assert_eq!(plan(new, &nothing, 30, false), Ok(vec![(0..30, true)]));
    assert_eq!(plan(at(30), &nothing, 30, false), Ok(vec![]));
    assert_eq!(plan(new, &nothing, 31, false), Ok(vec![]), "the fetch had no room");

    let overtaken = Position { fetch_offset: 30, ..at(10) };
    let stop = Stop::RecordsDeleted { copy_end: 10, next: 30 };
    assert_eq!(plan(overtaken, &nothing, 30, false), Err(stop));
}

#[test]
fn a_start_within_the_next_batch_loses_nothing() {
    let position = Position { fetch_offset: 12, ..at(10) };
    assert_eq!(plan(position, &bytes_of(&[batch(10..15)]), 15, false), Ok(vec![(10..15, false)]));

    let stop = Stop::RecordsDeleted { copy_end: 10, next: 11 };
    assert_eq!(plan(position, &bytes_of(&[batch(11..15)]), 15, false), Err(stop));
}

#[test]
fn a_late_mirror_stops_only_where_the_source_has_compacted() {
    assert!(plan(at(10), &bytes_of(&[batch(10..15)]), 15, true).is_ok());

    for compacted in [batch(11..15), compacted(10..15, &[14], "value")] {
        let stop = Stop::TombstonesMissed { offset: 10 };
        assert_eq!(plan(at(10), &bytes_of(&[compacted]), 15, true), Err(stop));
    }
}

#[test]
fn a_bad_batch_stops_the_copy_at_its_offset() {
    assert_eq!(
        plan(at(10), &bytes_of(&[batch(8..12)]), 12, false),
        Err(Stop::Straddles { offset: 10 })
    );

    let mut old = batch(12..13).to_bytes().to_vec();
    old[16] = 1;
    let records = Bytes::from([&batch(10..12).to_bytes()[..], &old].concat());
    assert_eq!(plan(at(10), &records, 13, false), Ok(vec![(10..12, false)]));
    assert_eq!(plan(at(12), &old.into(), 13, false), Err(Stop::OldFormat { offset: 12 }));

    let mut flipped = batch(10..12).to_bytes().to_vec();
    *flipped.last_mut().unwrap() ^= 1;
    let misplaced = bytes_of(&[batch(14..16), batch(12..14)]);
    for records in [flipped.into(), misplaced, bytes_of(&[batch(1000..1002)])] {
        assert!(matches!(plan(at(10), &records, 20, false), Err(Stop::Corrupt { offset: 10, .. })));
    }
}

#[test]
fn the_last_batch_may_be_compacted_but_not_replaced() {
    let last = mirrored_batch(batch(10..13));
    let is_same = |at_source: Batch| check_same(&last, &at_source, 1 << 20).is_ok();

    assert!(is_same(batch(10..13)));
    assert!(is_same(compacted(10..13, &[11], "value")));
    assert!(is_same(batch(13..14)), "compaction has removed all of it");

    assert!(!is_same(compacted(10..13, &[10, 11, 12], "other")));
    assert!(!is_same(batch(11..13)));
    assert!(!is_same(mirrored_batch(batch(10..13))), "another producer has written it");
}
