//! The hard cases of recovery as scripts, in the `.txt` files of `tests/`.
//!
//! A case has a comment that says why its plan is right, the lines of `script` that make a directory,
//! a line `----`, and then every step of the opening, its result, its cost, and the bytes of each
//! changed file. `UPDATE_EXPECT=1 cargo test -p
//! ottla-storage recovery::` writes that last part again. Accept a change only if you can explain it.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::types::Offset;
use ottla_os::TokioEnv;
use ottla_protocol::records::batch::Batch;
use ottla_testkit::memory::{Call, MemoryDisk, MemoryEnv, settle};

use self::script::{DIR, Script};
use super::facts::LogFacts;
use super::opening::{Failure, Mode, Opening};
use super::{LogLocation, OpenError, RecoveredLog, explain};
use crate::log::Log;
use crate::log::segment::{FileKind, parse_name};
use crate::log::write_error::is_too_many_open_files;

mod guard;
mod script;

const SUBJECTS: [&str; 8] =
    ["tail", "scan", "damage", "indexes", "names", "epochs", "producers", "kafka"];

/// Each call is interrupted by so many power losses, which keep different unsynced changes.
const LOSSES_PER_CALL: u64 = 3;

struct Case {
    /// All before the line `----`.
    input: String,
    script: Script,
}

struct Run {
    steps: Vec<String>,
    /// `None` if a preview has ended before the log.
    opened: Option<Result<RecoveredLog, OpenError>>,
}

fn path_of(subject: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("log/recovery/tests/{subject}.txt"))
}

fn cases(subject: &str) -> Vec<Case> {
    let text = std::fs::read_to_string(path_of(subject)).unwrap();
    let case = |block: &str| {
        let (input, _) = block.split_once("----").expect("each case has a line ----");
        Case { input: input.to_owned(), script: Script::parse(input) }
    };
    text.split("\n\n").map(case).collect()
}

fn env_with(disk: MemoryDisk) -> MemoryEnv {
    MemoryEnv::new(TokioEnv::new(tokio::runtime::Handle::current())).with_disk(disk)
}

async fn run(script: &Script, disk: &MemoryDisk, mode: Mode) -> Run {
    let dir = Path::new(DIR);
    let config = Arc::new(script.config.clone());
    let known = LogFacts::new(script.topic_id, &config, script.state);
    let place = LogLocation { env: env_with(disk.clone()).erased(), dir, config: &config };

    let mut opening = Opening::new(place, known, 0, mode);
    let result = if script.is_replaced { opening.replace().await } else { opening.open().await };

    let Opening { report, corrupt_segments, described, .. } = opening;
    let opened = match result {
        Ok(log) => Some(Ok(RecoveredLog { log, report, corrupt_segments })),
        Err(Failure::Undecided) => None,
        Err(failure) => Some(Err(explain(dir, &known, failure))),
    };
    Run { steps: described.into_iter().map(|step| step.text).collect(), opened }
}

async fn describe(script: &Script) -> String {
    let disk = script.disk();
    let calls = Arc::new(Mutex::new(Vec::new()));
    let hooks_calls = calls.clone();
    disk.set_hook(move |_, call| {
        hooks_calls.lock().unwrap().push(call);
        Ok(())
    });

    let Run { steps, opened } = run(script, &disk, Mode::ExecuteAndDescribe).await;
    let bytes_read = disk.bytes_read();
    let count = |kind: Call| calls.lock().unwrap().iter().filter(|call| **call == kind).count();
    let cost = format!(
        "{} writes, {} syncs, {bytes_read} bytes read",
        count(Call::Write),
        count(Call::Sync)
    );

    let mut text = String::from_iter(steps.iter().map(|step| format!("{step}\n")));
    match opened.unwrap() {
        Ok(recovered) => describe_log(&recovered, &mut text).await,
        Err(error) => writeln!(text, "=> refused: {error}").unwrap(),
    }

    // Some files are removed by a task.
    settle().await;
    writeln!(text, "=> {cost}{}", changed_files(&script.disk(), &disk)).unwrap();
    without_leading_zeros(&text)
}

fn changed_files(before: &MemoryDisk, after: &MemoryDisk) -> String {
    let mut changes = String::new();
    for path in BTreeSet::from_iter(before.paths().into_iter().chain(after.paths())) {
        let name = path.file_name().unwrap_or_default().display();
        match (before.contents(&path), after.contents(&path)) {
            (old, new) if old == new => {}
            (_, None) => write!(changes, "; {name} is gone").unwrap(),
            (_, Some(new)) => write!(changes, "; {name} has {}", new.len()).unwrap(),
        }
    }
    changes
}

async fn describe_log(recovered: &RecoveredLog, text: &mut String) {
    let RecoveredLog { log, report, corrupt_segments } = recovered;
    let offsets = |all: &[Offset]| Vec::from_iter(all.iter().map(|offset| offset.0));
    let bases = offsets(&Vec::from_iter(log.segments.bases()));
    let epochs = log.epochs().entries().iter().map(|at| format!("{}@{}", at.epoch.0, at.start));
    writeln!(
        text,
        "=> offsets {}..{} in segments {bases:?}; recovery point {}; epochs [{}]",
        log.start(),
        log.end(),
        log.recovery_point(),
        Vec::from_iter(epochs).join(", ")
    )
    .unwrap();
    assert_eq!((report.start, report.end), (log.start(), log.end()));

    let aborted = aborted_txns(log).await;
    let producers = Vec::from_iter(log.producers().iter().map(|(id, _)| id.0));
    let facts = [
        ("scanned bytes", report.scanned_bytes.to_string()),
        ("cut bytes", report.truncated_bytes.to_string()),
        ("removed", format!("{:?}", offsets(&report.deleted_segments))),
        ("rebuilt", format!("{:?}", offsets(&report.rebuilt_indexes))),
        ("created", report.created.to_string()),
        ("corrupt", format!("{:?}", offsets(corrupt_segments))),
        ("indexes only in memory", log.has_unwritten_indexes().to_string()),
        ("pending index entries", log.segments.active().index().pending_count().to_string()),
        ("producers", format!("{producers:?}")),
        ("aborts at", format!("[{}]", aborted.join(", "))),
        ("snapshots", format!("{:?}", offsets(log.pending_checkpoint.snapshots()))),
        ("replayed bytes", log.pending_checkpoint.bytes_since_snapshot().to_string()),
        ("needs a flush", log.is_dirty().to_string()),
        ("needs a checkpoint", log.pending_checkpoint.has_changes().to_string()),
    ];

    let shown = facts.iter().filter(|(_, value)| !["0", "[]", "false"].contains(&&value[..]));
    let shown = Vec::from_iter(shown.map(|(name, value)| format!("{name} {value}")));
    if !shown.is_empty() {
        writeln!(text, "=> {}", shown.join("; ").replace(" true", "")).unwrap();
    }
}

/// The markers of the aborted transactions. A rebuilt index may name later first offsets.
async fn aborted_txns(log: &Log) -> Vec<String> {
    match log.aborted_txns(log.start(), log.end()).await {
        Ok(all) => Vec::from_iter(all.iter().map(|txn| txn.last.to_string())),
        Err(error) => vec![error.to_string()],
    }
}

fn without_leading_zeros(text: &str) -> String {
    let shorten = |word: &str| match word.get(..20).map(str::parse::<u64>) {
        Some(Ok(offset)) => format!("{offset}{}", &word[20..]),
        _ => word.to_owned(),
    };
    text.split_inclusive([' ', '[']).map(shorten).collect()
}

/// The batches with a right checksum in the segments, by their offsets and their checksums.
fn intact_batches(disk: &MemoryDisk) -> BTreeSet<(Offset, u32)> {
    let mut all = BTreeSet::new();
    for path in disk.paths() {
        let name = path.file_name().and_then(|name| parse_name(name.to_str()?));
        if name.is_none_or(|(_, kind)| kind != FileKind::Log) {
            continue;
        }

        let mut bytes = Bytes::from(disk.contents(&path).unwrap());
        while let Ok(Some(batch)) = Batch::split(&mut bytes) {
            if batch.verify_crc().is_ok() {
                all.insert((batch.next_offset(), batch.crc()));
            }
        }
    }
    all
}

#[tokio::test]
async fn each_script_has_its_plan() {
    for subject in SUBJECTS {
        let mut blocks = Vec::new();
        for Case { input, script } in cases(subject) {
            blocks.push(format!("{input}----\n{}", describe(&script).await));
        }
        expect_test::expect_file![path_of(subject)].assert_eq(&blocks.join("\n"));
    }
}

#[tokio::test]
async fn a_preview_changes_nothing_and_has_the_steps_of_the_opening() {
    for Case { input, script } in SUBJECTS.into_iter().flat_map(cases) {
        let executed = run(&script, &script.disk(), Mode::ExecuteAndDescribe).await;

        let disk = script.disk();
        disk.set_hook(|_, call| {
            assert_eq!(call, Call::Read);
            Ok(())
        });
        let preview = run(&script, &disk, Mode::Preview).await;

        match preview.opened {
            None => assert!(executed.steps.starts_with(&preview.steps), "{input}"),
            Some(opened) => {
                assert_eq!(preview.steps, executed.steps, "{input}");
                assert_eq!(opened.is_ok(), executed.opened.unwrap().is_ok(), "{input}");
            }
        }
    }
}

#[tokio::test]
async fn a_preview_names_the_damage_that_the_opening_would_report() {
    let damage_in = async |text: &str| {
        let script = Script::parse(text);
        let env = env_with(script.disk());
        let config = Arc::new(script.config.clone());
        Log::preview(env.erased(), Path::new(DIR), script.topic_id, config, script.state)
            .await
            .damage
    };

    assert!(damage_in("synced end 4; segment 0: 0..2 2..4").await.is_empty());
    assert_eq!(
        damage_in("synced end 4; segment 0: 0..2").await,
        ["report that the synced records from offset 2 up to 4 are missing"]
    );
    assert_eq!(
        damage_in("synced end 4; segment 0: 0..2/corrupt 2..4").await,
        ["keep a batch with a wrong checksum in 00000000000000000000.log, which needs a repair"]
    );
}

/// Opens the log while its `failing` call fails. Returns the disk afterwards, and what power losses
/// before that call and after the opening would leave. `None` if there are fewer calls.
async fn interrupted(script: &Script, failing: usize) -> Option<Vec<MemoryDisk>> {
    let lose_power = move |disk: &MemoryDisk, loss: u64| {
        let mut random = (failing as u64) << 8 | loss;
        disk.after_power_loss(|bound| {
            random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (random >> 33) as u32 % bound
        })
    };

    let left = Arc::new(Mutex::new(Vec::new()));
    let disk = script.disk();
    let hooks_left = left.clone();
    let failed = Arc::new(OnceLock::new());
    let hooks_failed = failed.clone();
    let mut calls = 0..;
    disk.set_hook(move |disk, call| {
        if calls.next() != Some(failing) {
            return Ok(());
        }
        hooks_failed.set(call).unwrap();
        hooks_left.lock().unwrap().extend((0..LOSSES_PER_CALL).map(|loss| lose_power(disk, loss)));
        Err(io::Error::other("the call fails"))
    });
    let opened = run(script, &disk, Mode::Execute).await.opened.unwrap();
    disk.set_hook(|_, _| Ok(()));

    // Only a derived file that cannot be read, and a removal by a task, may fail unnoticed.
    let call = *failed.get()?;
    assert!(opened.is_err() || [Call::Read, Call::Remove].contains(&call), "call {failing}");

    let mut left = std::mem::take(&mut *left.lock().unwrap());
    left.extend([lose_power(&disk, LOSSES_PER_CALL), disk]);
    Some(left)
}

#[tokio::test]
async fn a_crash_or_a_failure_at_each_call_of_each_script_costs_no_record() {
    for Case { input, script } in SUBJECTS.into_iter().flat_map(cases) {
        let undisturbed = script.disk();
        let opened = run(&script, &undisturbed, Mode::Execute).await.opened.unwrap();

        // Damage and an interruption are two faults. The log may then be refused, with all its records.
        let opens = opened.as_ref().is_ok_and(|recovered| recovered.corrupt_segments.is_empty());
        let aborted = match &opened {
            Ok(recovered) => Some(aborted_txns(&recovered.log).await),
            Err(_) => None,
        };

        // Without the mark of a clean stop, only the checkpoints say what was durable.
        let checkpoints = script.state;
        let durable_end = checkpoints.durable_end.max(checkpoints.synced_end);
        let needed = |disk: &MemoryDisk| {
            let mut batches = intact_batches(disk);
            batches.retain(|(end, _)| !checkpoints.clean_shutdown || *end <= durable_end);
            batches
        };
        let kept = needed(&undisturbed);

        // A start removes the mark of a clean stop before it changes a log.
        let mut again = script.clone();
        again.state.clean_shutdown = false;
        again.state.is_from_kafka &= !checkpoints.clean_shutdown;

        // Only a killed Kafka may leave a whole log that ends before its recovery point.
        let end_min = match &opened {
            Ok(recovered) if again.state.is_from_kafka => recovered.log.end(),
            _ => checkpoints.durable_end,
        };

        for failing in 0.. {
            let Some(disks) = interrupted(&script, failing).await else { break };
            for disk in disks {
                let opened = run(&again, &disk, Mode::Execute).await.opened.unwrap();

                assert!(opened.is_ok() || !opens, "call {failing}: {:?}\n{input}", opened.err());
                assert_eq!(needed(&disk), kept, "call {failing}\n{input}");
                if let Ok(RecoveredLog { log, .. }) = opened {
                    assert!(log.end() >= end_min, "{input}");
                    if let Some(aborted) = &aborted {
                        assert_eq!(aborted_txns(&log).await, *aborted, "call {failing}\n{input}");
                    }
                }
            }
        }
    }
}

#[tokio::test]
async fn a_cut_whose_sync_has_failed_is_made_again_by_the_next_start() {
    let script = Script::parse("recovery point 2\nsegment 0: 0..2 2..4/torn");
    let disk = script.disk();
    let mut syncs = 0..;
    disk.set_hook(move |_, call| match call {
        Call::Sync if syncs.next() == Some(1) => Err(io::Error::other("the sync fails")),
        _ => Ok(()),
    });

    let failed = run(&script, &disk, Mode::Execute).await.opened.unwrap().err().unwrap();
    assert!(failed.to_string().ends_with("00000000000000000000.log: the sync fails"), "{failed}");

    let again = run(&script, &disk, Mode::Execute).await.opened.unwrap().unwrap();
    assert_eq!(again.report.truncated_bytes, 1);
}

#[tokio::test]
async fn a_file_that_no_batch_can_replace_must_be_readable() {
    let script =
        Script::parse("clean stop; log start 2; recovery point 4; segment 2: 2..4/producer7");

    for name in ["2.snapshot", "partition.metadata"] {
        let disk = script.disk();
        disk.add_bad_sector(&script::path(name), 0..1);

        let opened = run(&script, &disk, Mode::Execute).await.opened.unwrap();
        assert!(
            matches!(&opened, Err(OpenError::Io { error, .. }) if error.to_string().contains(name))
        );
        assert_eq!(disk.paths(), script.disk().paths());
    }
}

#[tokio::test]
async fn a_lack_of_descriptors_keeps_its_error_number_and_removes_nothing() {
    let script = Script::parse("recovery point 4; segment 0: 0..2/producer7 2..4; snapshot 4");
    let disk = script.disk();
    disk.set_open_files_max(Some(0));

    let opened = run(&script, &disk, Mode::Execute).await.opened.unwrap();
    assert!(matches!(opened, Err(OpenError::Io { error, .. }) if is_too_many_open_files(&error)));
    assert_eq!(disk.paths(), script.disk().paths());
}

#[tokio::test]
async fn a_new_log_with_a_later_start_is_durable_at_once() {
    let script = Script::parse("log start 7");
    let disk = script.disk();
    let config = Arc::new(script.config.clone());

    let env = env_with(disk.clone());
    Log::open(env.erased(), Path::new(DIR), script.topic_id, config, script.state, 0)
        .await
        .unwrap();

    let durable = env.disk().after_power_loss(|_| 0);
    assert!(durable.contents(&script::path("7.log")).is_some());
}
