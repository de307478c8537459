//! Tests of which copies may fill a hole. The hole has had the offsets 4 to 6.

use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};

use super::*;
use crate::log::epochs::LeaderEpochs;

const EPOCH: LeaderEpoch = LeaderEpoch(3);
const WRITTEN_MS: i64 = 1000;

fn excerpt(offsets: &[i64], end: i64) -> Excerpt {
    let batches = offsets.iter().flat_map(|offset| {
        let base_offset = Offset(*offset);
        let options = BatchOptions { base_offset, leader_epoch: EPOCH, ..Default::default() };
        let mut batch = BatchBuilder::new(options);
        batch.push(NewRecord { timestamp_ms: WRITTEN_MS, ..NewRecord::default() });
        batch.build()
    });
    Excerpt { batches: batches.collect(), end: Offset(end), ..Excerpt::default() }
}

fn rules() -> PatchRules {
    let mut epochs = LeaderEpochs::default();
    epochs.assign(EPOCH, Offset(0));
    let segment = Offset(0)..Offset(10);
    PatchRules {
        expected: Expected { log_start: Offset(0), segment, has_gaps: false, epochs },
        needed_end: Offset(10),
        cleaned_end: Offset(0),
    }
}

fn patch(damaged_batches: u64, rules: &PatchRules) -> Patch {
    let hole = Hole {
        bytes: 0..damaged_batches * excerpt(&[0], 1).batches.len() as u64,
        offsets: Offset(4)..Offset(7),
        is_last: false,
        has_valid_headers: false,
        may_be_sent: false,
        is_gap: false,
        may_be_gap: false,
        cause: String::new(),
    };
    Patch::new(hole, rules)
}

#[test]
fn a_hole_is_filled_from_several_sources_and_wrong_copies_change_nothing() {
    let rules = rules();
    let mut patch = patch(3, &rules);
    patch.add(excerpt(&[4], 5), &rules).unwrap();

    let right = excerpt(&[5, 6], 7);
    let mut wrong = vec![
        excerpt(&[], 5),
        excerpt(&[], 7),
        excerpt(&[6], 7),
        excerpt(&[4, 5, 6], 7),
        excerpt(&[5, 6, 7], 8),
        Excerpt { last_epoch: Some(LeaderEpoch(2)), ..right.clone() },
    ];
    for byte in 0..right.batches.len() {
        let mut flipped = right.clone();
        flipped.batches[byte] ^= 1;
        wrong.push(flipped);
    }
    for excerpt in wrong {
        assert!(patch.add(excerpt.clone(), &rules).is_err(), "{excerpt:?}");
    }

    patch.add(right, &rules).unwrap();
    assert_eq!(patch.fit(&rules).unwrap(), Fit::Exact);
    assert_eq!(patch.take_batches().len(), 3);
}

#[test]
fn without_compaction_a_copy_has_the_size_of_its_hole() {
    let added = patch(4, &rules()).add(excerpt(&[4, 5, 6], 7), &rules());
    assert!(matches!(added, Err(PatchError::Size { .. })), "{added:?}");
}

#[test]
fn deleted_and_divergent_records_need_no_copy() {
    let mut rules = PatchRules { needed_end: Offset(6), ..rules() };
    rules.expected.log_start = Offset(5);
    let mut patch = patch(3, &rules);
    assert_eq!(patch.missing(), Some(Offset(5)..Offset(6)));

    patch.add(excerpt(&[5], 6), &rules).unwrap();
    assert_eq!(patch.fit(&rules).unwrap(), Fit::Sparser);
}

#[test]
fn a_compacted_hole_takes_only_an_exact_copy() {
    for cleaned_end in [Offset(0), Offset(10)] {
        let mut rules = PatchRules { cleaned_end, ..rules() };
        rules.expected.has_gaps = true;
        let add = |offsets: &[i64]| patch(2, &rules).add(excerpt(offsets, 7), &rules);

        assert!(add(&[4, 6]).is_ok());
        for offsets in [&[][..], &[6], &[4, 5, 6]] {
            assert!(matches!(add(offsets), Err(PatchError::Compacted)), "{offsets:?}");
        }
    }
}
