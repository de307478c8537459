//! The rule that guards each cut, and the second look before it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ottla_base::types::{Offset, TopicId};
use ottla_protocol::records::batch::{BatchError, BatchHeader};
use ottla_testkit::memory::Call;

use super::script::{DIR, Script, path};
use super::{env_with, intact_batches, run};
use crate::log::recovery::LogLocation;
use crate::log::recovery::cut::{Cut, Evidence, Reason, SecondLook};
use crate::log::recovery::execute::execute;
use crate::log::recovery::facts::{Flaw, LastStop, LoadedSegment, LogFacts};
use crate::log::recovery::opening::Mode;
use crate::log::recovery::plan::end::{self, AfterLastBatch, Scan, Verdict};
use crate::log::recovery::step::{FileName, Step};

const TORN: BatchError = BatchError::Truncated { have: 10, size: 61 };

fn known(script: &str) -> LogFacts {
    let script = Script::parse(script);
    LogFacts::new(script.topic_id, &script.config, script.state)
}

fn torn_at(end: i64) -> Evidence {
    Evidence {
        file: FileName::records(Offset(0)),
        end: Offset(end),
        position: 75,
        file_bytes: 85,
        flaw: Some(Flaw::Corrupt(TORN)),
    }
}

fn cut(reason: Reason, end: i64, segments: &[i64]) -> Cut {
    let segments = segments.iter().copied().map(Offset).collect();
    Cut { reason, evidence: Some(torn_at(end)), segments }
}

async fn execute_in(script: &Script, step: Step) -> io::Result<()> {
    let config = Arc::new(script.config.clone());
    let place =
        LogLocation { env: env_with(script.disk()).erased(), dir: Path::new(DIR), config: &config };
    let known = LogFacts::new(script.topic_id, &config, script.state);
    execute(&place, &known, &[step]).await.map(drop)
}

#[test]
fn each_reason_justifies_only_its_own_cuts() {
    let known = known("log start 2; recovery point 4; synced end 6");
    let failed_write = Reason::FailedWrite { next: Offset(3) };
    let replaced = Reason::Replaced { base: Offset(2) };
    let whole = |reason, end, segments| Cut {
        evidence: Some(Evidence { flaw: None, ..torn_at(end) }),
        ..cut(reason, end, segments)
    };

    for (cut, is_justified) in [
        (cut(Reason::Unsynced, 6, &[8]), true),
        (cut(Reason::Unsynced, 5, &[]), false),
        (cut(Reason::CorruptEnd, 4, &[8]), true),
        (cut(Reason::CorruptEnd, 3, &[]), false),
        (cut(failed_write, 3, &[]), true),
        (cut(failed_write, 2, &[]), false),
        (cut(failed_write, 3, &[3]), false),
        (cut(Reason::BelowStart, 2, &[0]), true),
        (cut(Reason::BelowStart, 3, &[0]), false),
        (whole(replaced, 5, &[2, 4]), true),
        (whole(replaced, 2, &[2]), true),
        (whole(replaced, 5, &[2, 5]), false),
        (whole(replaced, 5, &[0, 2]), false),
        (cut(replaced, 5, &[2, 4]), false),
        (Cut { evidence: None, ..cut(Reason::Requested, 0, &[0]) }, true),
        (Cut { evidence: None, ..cut(Reason::Unsynced, 6, &[8]) }, false),
    ] {
        assert_eq!(cut.is_justified(&known), is_justified, "{cut:?}");
    }

    let ahead_of_synced_end = self::known("durable end 4");
    assert!(!cut(Reason::Unsynced, 3, &[]).is_justified(&ahead_of_synced_end));
}

#[tokio::test]
#[should_panic(expected = "must not cut")]
async fn the_executor_stops_at_a_cut_without_a_justification() {
    let script = Script::parse("recovery point 4; segment 0: 0..2 2..4");
    let _ = execute_in(&script, Step::Cut(Box::new(cut(Reason::Unsynced, 2, &[])))).await;
}

#[tokio::test]
#[should_panic(expected = "only a cut removes records")]
async fn no_other_step_removes_records() {
    let script = Script::parse("segment 0: 0..2");
    let _ = execute_in(&script, Step::Remove(FileName::records(Offset(0)))).await;
}

#[tokio::test]
async fn no_other_step_shortens_records() {
    let script = Script::parse("segment 0: 0..2");
    let step = Step::SetLengthAgain { file: FileName::records(Offset(0)), bytes: 10 };

    let error = execute_in(&script, step).await.unwrap_err();
    assert!(error.to_string().contains("two reads disagree"), "{error}");
}

/// Counts through all combinations of offsets up to 3, and of the other facts.
#[test]
fn no_combination_of_facts_gives_a_cut_that_the_rule_forbids() {
    let behinds = [
        AfterLastBatch::NotSearched,
        AfterLastBatch::NoIntactBatch,
        AfterLastBatch::IntactBatch,
        AfterLastBatch::OldFormat,
    ];
    let mut cuts = 0;

    for mut combination in 0..4_usize.pow(7) * 2_usize.pow(4) {
        let mut next = |values: usize| {
            let value = combination % values;
            combination /= values;
            value
        };
        let [recovery_point, durable_end, synced_end, log_start, end, certain_end] =
            [(); 6].map(|()| Offset(next(4) as i64));
        let known = LogFacts {
            topic_id: [TopicId::METADATA, TopicId([9; 16])][next(2)],
            stop: [LastStop::Clean, LastStop::Crash][next(2)],
            recovery_point,
            durable_end,
            synced_end,
            log_start,
            ..LogFacts::new(TopicId::METADATA, &Default::default(), Default::default())
        };

        let flaw = [None, Some(Flaw::Corrupt(TORN))][next(2)].clone();
        let last = LoadedSegment {
            size: 75,
            file_bytes: if flaw.is_some() { 85 } else { 75 },
            end,
            certain_end: certain_end.min(end),
            flaw,
            ..LoadedSegment::empty(Offset(0))
        };
        let unreached = vec![Offset(9); next(2)];
        let behind = behinds[next(4)];
        let scan = Scan { first_base: Offset(0), segments: vec![last], unreached, behind };

        match end::after_scan(&known, &scan) {
            Verdict::SearchBehind => assert_eq!(behind, AfterLastBatch::NotSearched),
            Verdict::Refuse(damage) => assert_eq!(damage.offset, end),
            Verdict::Open(steps) => {
                assert!(!known.lacks_records(end, durable_end), "{known:?}");
                if let Step::Cut(cut) = &steps[0] {
                    assert!(cut.is_justified(&known), "{cut} with {known:?}");
                    assert!(
                        cut.reason == Reason::Unsynced || behind == AfterLastBatch::NoIntactBatch
                    );
                    cuts += 1;
                }
            }
        }
    }
    assert!(cuts > 10_000, "{cuts}");
}

#[test]
fn a_second_look_confirms_only_the_same_length_and_the_same_flaw() {
    let records = Script::parse("segment 0: 0..2").disk().contents(&path("0.log")).unwrap();
    let batch = BatchHeader::parse(&records).unwrap();
    let flaw = Some(Flaw::Misplaced { batch, what: String::new() });
    let misplaced = Evidence { file_bytes: 150, flaw, ..torn_at(2) };

    let look = |file_bytes, header_bytes, batch| SecondLook { file_bytes, header_bytes, batch };
    assert!(torn_at(2).is_confirmed_by(&look(85, 10, Err(TORN))));
    assert!(!torn_at(2).is_confirmed_by(&look(86, 10, Err(TORN))));
    assert!(!torn_at(2).is_confirmed_by(&look(85, 9, Err(TORN))));
    assert!(!torn_at(2).is_confirmed_by(&look(85, 10, Ok(batch))));

    assert!(misplaced.is_confirmed_by(&look(150, 61, Ok(batch))));
    assert!(!misplaced.is_confirmed_by(&look(150, 61, Err(TORN))));
}

/// The file is intact, and only some reads show a flipped bit in it.
#[tokio::test]
async fn a_wrong_answer_that_the_second_look_does_not_repeat_cuts_nothing() {
    let script = Script::parse("segment 0: 0..2 2..4 4..6");
    let intact = intact_batches(&script.disk());

    // The last byte of the second batch, and one of its base offset.
    for flipped in [149, 75 + 5] {
        let mut refusals = 0;
        for wrong_calls in 0.. {
            let disk = script.disk();
            disk.flip_bit(&path("0.log"), flipped);
            let mut calls = 0..;
            disk.set_hook(move |disk, call| {
                if call == Call::Read && calls.next() == Some(wrong_calls) {
                    disk.flip_bit(&path("0.log"), flipped);
                }
                Ok(())
            });

            match run(&script, &disk, Mode::Execute).await.opened.unwrap() {
                Ok(opened) if opened.report.truncated_bytes > 0 => break,
                Ok(_) => {}
                Err(error) => {
                    assert!(error.to_string().contains("two reads disagree at byte 75"), "{error}");
                    refusals += 1;
                }
            }
            assert_eq!(intact_batches(&disk), intact);
        }
        assert!(refusals > 0, "the second look has noticed nothing at byte {flipped}");
    }
}
