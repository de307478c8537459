//! A full disk: what a log cannot write it writes later, and nothing of it is lost meanwhile.
//! Whichever call it is that finds no room.

use std::io::{self, IoSlice};

use ottla_base::env::disk::{File, Open};
use ottla_base::types::ProducerIdAndEpoch;
use ottla_testkit::memory::Call;

use super::*;
use crate::log::append::AppendError;
use crate::log::checkpoint::LogCheckpoint;
use crate::log::segment::{FileKind, segment_path};
use crate::log::txn_marker::TxnMarker;
use crate::log::write_error::{WriteError, is_out_of_resources};

async fn try_checkpoint(log: &mut Log) -> Result<(), WriteError> {
    let begun = log.begin_checkpoint();
    try_to(log, begun).await
}

/// Carries it out, or gives it back to the log when there is no room.
async fn try_to(log: &mut Log, begun: io::Result<Option<LogCheckpoint>>) -> Result<(), WriteError> {
    let begun = begun.map_err(WriteError::of_write)?;
    let mut begun: Vec<LogCheckpoint> = begun.into_iter().collect();
    let env = log.env().clone();
    match checkpoint::write_checkpoints(&env, Path::new("/data"), &mut begun).await {
        Ok(done) => {
            done.into_iter().for_each(|done| log.on_checkpointed(done));
            Ok(())
        }
        Err(error) => {
            begun.into_iter().for_each(|begun| log.on_checkpoint_abandoned(begun));
            Err(error)
        }
    }
}

#[test]
fn a_checkpoint_that_found_no_room_is_made_up_for() {
    run(async {
        // Enough for nothing, for the indexes, and for some of what comes after them.
        for room in [0, 8, 20, 40, 60, 100, 200, 400] {
            let env = memory();
            let config = small();
            let (mut log, _) = open(&env, &config, CheckpointState::default()).await.unwrap();
            for n in 0..30 {
                let producer = Some((n / 10, (n % 10) as i32));
                append_at(&mut log, &numbered(producer, 1, 200, n), n as i32 / 7);
            }
            sync(&mut log).await;
            let (before, left) = (log.recovery_point(), env.disk().clone());
            env.disk().set_space(Some(room));
            for _ in 0..3 {
                let Err(error) = try_checkpoint(&mut log).await else { break };
                assert!(matches!(error, WriteError::DiskFull(_)), "{error}");
                assert_eq!(log.recovery_point(), before);
            }
            env.disk().set_space(None);
            append_at(&mut log, &numbered(Some((9, 0)), 1, 200, 31), 5);
            sync(&mut log).await;
            try_checkpoint(&mut log).await.unwrap();
            assert_eq!(log.recovery_point(), log.end(), "room for {room} bytes");

            // Everything that the recovery point vouches for is durable.
            let expected = all(&log).await;
            let oldest = |_| 0;
            let env = env.with_disk(left.after_power_loss(oldest));
            let known = unclean(log.recovery_point());
            let (mut again, report) = open(&env, &config, known).await.unwrap();
            assert_eq!(report.rebuilt_indexes, [], "room for {room} bytes");
            assert_eq!(all(&again).await.len(), expected.len());
            let retried = append_at(&mut again, &numbered(Some((9, 0)), 1, 200, 31), 5);
            assert!(retried.duplicate, "the producers are known");
        }
    });
}

#[test]
fn a_part_of_a_batch_that_found_no_room_is_gone_once_others_are_synced() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), CheckpointState::default()).await.unwrap();
        append(&mut log, &batch(2, 1200, 0));
        sync(&mut log).await;
        let path = segment_path(Path::new(DIR), Offset(0), FileKind::Log);
        let sound = env.disk().contents(&path).unwrap();
        env.disk().set_space(Some(100));
        log.append_as_leader(&batch(1, 300, 0), LeaderEpoch(0), AppendOrigin::Client, 0)
            .unwrap_err();
        env.disk().set_space(None);
        // The system wrote it to the disk before it was taken back.
        let file = env.disk().open(&path, Open::Existing).unwrap();
        file.write_at(sound.len() as u64, &[IoSlice::new(&[7; 100])]).unwrap();
        file.sync().await.unwrap();
        file.set_len(sound.len() as u64).unwrap();
        append(&mut log, &batch(2, 1200, 0));
        assert_eq!(log.segments.active().base(), Offset(2), "it has rolled");
        sync(&mut log).await;
        let lost = env.disk().after_power_loss(|_| 0);
        assert!(lost.contents(&path).unwrap() == sound);
    });
}

#[test]
fn a_cut_off_snapshot_of_the_producers_is_not_left_behind() {
    run(async {
        let env = memory();
        let (mut log, _) =
            open(&env, &LogConfig::default(), CheckpointState::default()).await.unwrap();
        for n in 0..5 {
            append(&mut log, &numbered(Some((n, 0)), 1, 1 << 20, n));
        }
        sync(&mut log).await;
        env.disk().set_space(Some(30));
        try_checkpoint(&mut log).await.unwrap_err();
        let snapshots = || {
            let paths = env.disk().paths();
            paths.iter().filter(|path| path.extension().is_some_and(|e| e == "snapshot")).count()
        };
        assert_eq!(snapshots(), 0);
        env.disk().set_space(None);
        try_checkpoint(&mut log).await.unwrap();
        assert_eq!(snapshots(), 1, "it is still due");
    });
}

/// Again and again while there is no room; an error of another kind is none of ours.
async fn insist<T, F: Future<Output = io::Result<T>>>(mut attempt: impl FnMut() -> F) -> T {
    for _ in 0..TRIES_MAX {
        match attempt().await {
            Err(error) if is_out_of_resources(&error) => {}
            done => return done.unwrap(),
        }
    }
    panic!("there is room, and it is not found");
}

const TRIES_MAX: usize = 100;

fn try_append(log: &mut Log, n: i64) -> io::Result<()> {
    let batch = numbered(Some((1, n as i32)), 1, 250, n);
    match log.append_as_leader(&batch, LeaderEpoch(n as i32 / 9), AppendOrigin::Client, 0) {
        Ok(_) => Ok(()),
        Err(AppendError::Io(error)) => Err(error),
        Err(error) => panic!("{error}"),
    }
}

async fn insist_on(log: &mut Log, mut change: impl FnMut(&mut Log) -> io::Result<()>) {
    for _ in 0..TRIES_MAX {
        match change(log) {
            Ok(()) => return,
            Err(error) => assert!(is_out_of_resources(&error), "{error}"),
        }
        // Writes the indexes that recovery could not write.
        let _ = try_checkpoint(log).await;
    }
    panic!("there is room, and it is not found");
}

async fn offsets(log: &Log) -> Vec<Offset> {
    all(log).await.iter().map(|batch| batch.last_offset()).collect()
}

/// Rolls, checkpoints, deletes, is killed, recovers and stops.
async fn live(env: &MemoryEnv) {
    let config = LogConfig { retention_bytes: Some(5000), ..small() };
    let (mut log, _) = insist(|| async {
        open(env, &config, CheckpointState::default()).await.map_err(|error| match error {
            OpenError::Io { error, .. } => error,
            error => panic!("{error}"),
        })
    })
    .await;
    let mut held_max = 0;
    for n in 0..40 {
        insist_on(&mut log, |log| try_append(log, n)).await;
        if n % 3 == 0 {
            sync(&mut log).await;
        }
        if n % 11 == 0 {
            let _ = try_checkpoint(&mut log).await;
        }
        held_max = held_max.max(env.disk().open_files());
    }
    assert!(held_max < 60, "{held_max} files are held");
    sync(&mut log).await;
    let end = log.end();
    let mut removal = None;
    insist_on(&mut log, |log| log.begin_delete_old_segments(end, 0).map(|found| removal = found))
        .await;
    let removal = removal.expect("there is too much");
    removal.rename_files().await.unwrap();
    log.on_segments_deleted(&removal);
    removal.remove_files().await;

    let expected = offsets(&log).await;
    assert_eq!(expected.last(), Some(&Offset(39)));
    let known = unclean(log.recovery_point());
    drop(log);
    // Whatever it finds, it is read.
    let (mut log, _) = open(env, &config, known).await.unwrap();
    assert_eq!(offsets(&log).await, expected);
    insist_on(&mut log, |log| try_append(log, 40)).await;
    sync(&mut log).await;
    for tries in 0.. {
        assert!(tries < TRIES_MAX, "there is room, and it is not found");
        let begun = log.begin_close(tries > 0);
        match try_to(&mut log, begun).await {
            Ok(()) => break,
            Err(error) => assert!(matches!(error, WriteError::DiskFull(_)), "{error}"),
        }
    }
    drop(log);
    let known = CheckpointState {
        clean_shutdown: true,
        recovery_point: Offset(41),
        durable_end: Offset(41),
        ..CheckpointState::default()
    };
    let (log, _) = open(env, &config, known).await.unwrap();
    assert_eq!(offsets(&log).await.len(), expected.len() + 1);
    drop(log);
    assert_eq!(env.disk().open_files(), 0, "nothing is held any more");
}

#[test]
fn any_call_may_find_no_room_and_nothing_is_lost_or_held() {
    run(async {
        for failing in [1, 2, 7, 40] {
            for calls in 0.. {
                let env = memory();
                env.disk().set_shortage(calls, failing);
                live(&env).await;
                if env.disk().failing() == failing {
                    break;
                }
            }
        }
    });
}

#[test]
fn a_log_is_restarted_with_one_file_descriptor_or_not_at_all() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        append_at(&mut log, &batch(3, 50, 0), 1);
        let known = close(log).await;
        let (mut log, _) = open(&env, &small(), known).await.unwrap();
        env.disk().set_open_files_max(Some(0));
        assert!(log.truncate_fully_and_start_at(Offset(90), 0).is_err());
        assert_eq!((log.end(), log.is_failed()), (Offset(3), false), "it is as it was");
        env.disk().set_open_files_max(Some(1));
        log.truncate_fully_and_start_at(Offset(90), 0).unwrap();
        assert_eq!((log.start(), log.end()), (Offset(90), Offset(90)));
    });
}

#[test]
fn a_cut_to_the_metadata_snapshot_is_durable_after_a_failed_sync_and_a_restart() {
    run(async {
        let (env, config) = (memory(), Arc::new(small()));
        let open = async |env: MemoryEnv, snapshot| {
            let known = unclean(Offset(snapshot));
            Log::open(env.erased(), Path::new(DIR), TopicId::METADATA, config.clone(), known, 0)
                .await
                .unwrap()
                .log
        };
        let mut log = open(env.clone(), 0).await;
        (0..3).for_each(|n| _ = append(&mut log, &batch(1, 10, n)));
        sync(&mut log).await;
        checkpoint(&mut log).await;
        let cut = log.begin_truncate(Offset(2)).unwrap().unwrap().resolve().await.unwrap();
        log.truncate(cut, 0).unwrap();
        env.disk().set_hook(|_, _| Err(std::io::Error::other("EIO")));
        log.flush().await.unwrap_err();
        env.disk().set_hook(|_, _| Ok(()));
        assert_eq!(open(env.clone(), 2).await.end(), Offset(2));
        assert_eq!(
            open(env.with_disk(env.disk().after_power_loss(|_| 0)), 2).await.end(),
            Offset(2)
        );
    });
}

/// Lets `count` writes or removals find no space, after `skipped` of them have succeeded.
fn refuse_changes(env: &MemoryEnv, skipped: usize, count: usize) {
    let mut calls = 0..;
    env.disk().set_hook(move |_, call| {
        let is_change = matches!(call, Call::Write | Call::Remove);
        match is_change && (skipped..skipped + count).contains(&calls.next().unwrap()) {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        }
    });
}

#[test]
fn a_roll_that_finds_no_space_in_any_call_costs_no_later_record() {
    run(async {
        for (skipped, count) in (0..12).flat_map(|skipped| [(skipped, 1), (skipped, 9)]) {
            let env = memory();
            let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
            append(&mut log, &numbered(Some((1, 0)), 1, 1000, 0));
            sync(&mut log).await;

            refuse_changes(&env, skipped, count);
            _ = log.append_as_leader(&batch(1, 1200, 0), LeaderEpoch(0), AppendOrigin::Client, 0);
            refuse_changes(&env, 0, 0);

            // The small batches still fit the old segment.
            for (sequence, bytes) in [(1, 10), (2, 10), (3, 1200)] {
                append(&mut log, &numbered(Some((1, sequence)), 1, bytes, 0));
                sync(&mut log).await;
            }
            let (again, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
            assert_eq!(all(&again).await, all(&log).await, "{count} calls after {skipped}");
            assert_eq!(again.producers(), log.producers());
        }
    });
}

#[test]
fn an_abort_that_a_full_disk_cannot_take_back_at_once_neither_fails_the_log_nor_hides_a_commit() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        let producer = ProducerIdAndEpoch { id: ProducerId(1), epoch: 0 };
        let mut records = BatchBuilder::new(BatchOptions {
            producer: Some(build::Producer { id: producer.id, epoch: 0, base_sequence: 0 }),
            transactional: true,
            ..BatchOptions::default()
        });
        records.push(NewRecord::default());
        append(&mut log, &records.build_batch());
        let marker = |aborts| TxnMarker {
            producer,
            aborts,
            coordinator_epoch: 0,
            raises_epoch: false,
            decided_ms: None,
        };
        let index = segment_path(Path::new(DIR), Offset(0), FileKind::TxnIndex);

        // The index is created and gets its entry. The marker and all truncations find no space.
        refuse_changes(&env, 2, 100);
        log.append_marker(&marker(true), LeaderEpoch(0), 0).unwrap_err();
        assert!(!log.is_failed() && !env.disk().contents(&index).unwrap().is_empty());
        assert!(matches!(try_checkpoint(&mut log).await, Err(WriteError::DiskFull(_))));

        refuse_changes(&env, 0, 0);
        log.append_marker(&marker(false), LeaderEpoch(0), 0).unwrap();
        assert!(env.disk().contents(&index).unwrap().is_empty());
    });
}

#[test]
fn a_log_is_closed_without_a_new_file_and_keeps_its_epochs() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        for epoch in [2, 5] {
            append_at(&mut log, &batch(1, 10, 0), epoch);
        }
        sync(&mut log).await;
        let before = env.disk().paths();

        log.leave_out_new_files().unwrap();
        let begun = log.begin_close(true);
        try_to(&mut log, begun).await.unwrap();
        assert_eq!(env.disk().paths(), before);

        let known = CheckpointState { clean_shutdown: true, ..unclean(log.recovery_point()) };
        let (again, _) = open(&env, &small(), known).await.unwrap();
        assert_eq!((again.end(), again.epochs()), (Offset(2), log.epochs()));
    });
}
