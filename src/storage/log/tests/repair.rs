//! Tests of finding the holes of a segment, and of replacing it by a copy without them.

use std::io::IoSlice;
use std::ops::Range;
use std::path::PathBuf;

use ottla_base::env::disk::{Disk, Open};

use super::*;
use crate::log::segment::{FileKind, segment_path};
use crate::log::verify::Piece;

fn first_segment() -> PathBuf {
    segment_path(Path::new(DIR), Offset(0), FileKind::Log)
}

/// Eight batches of two records each, in two leader epochs.
async fn written(env: &MemoryEnv, config: &LogConfig) -> (Log, Vec<Batch>) {
    let (mut log, _) = open(env, config, unclean(Offset(0))).await.unwrap();
    for number in 0..8 {
        append_at(&mut log, &batch(2, 10, number), if number < 4 { 1 } else { 3 });
    }
    sync(&mut log).await;
    checkpoint(&mut log).await;

    let batches = all(&log).await;
    (log, batches)
}

fn flip(env: &MemoryEnv, position: u64, bit: u8) {
    let flipped = env.disk().contents(&first_segment()).unwrap()[position as usize] ^ (1 << bit);
    let file = env.disk().open(&first_segment(), Open::Existing).unwrap();
    file.write_at(position, &[IoSlice::new(&[flipped])]).unwrap();
}

/// The first offset and the end of each hole. Everything else must be one of the `intact` batches.
async fn holes(log: &Log, intact: &[Batch]) -> Vec<(i64, i64)> {
    let mut verifier = log.verifier(Offset(0)).unwrap();
    let mut holes = Vec::new();
    while let Some(piece) = verifier.next_piece().await.unwrap() {
        match piece {
            Piece::Batch(batch) => assert!(intact.contains(&batch), "{batch:?}"),
            Piece::Hole(hole) => holes.push((hole.offsets.start.0, hole.offsets.end.0)),
        }
    }
    holes
}

/// Fills the holes for which `copies` has batches, and keeps the others.
async fn repair(log: &mut Log, copies: &[Batch]) {
    let within = |offsets: Range<Offset>| {
        Vec::from_iter(copies.iter().filter(|copy| offsets.contains(&copy.base_offset())).cloned())
    };

    let mut rewrite = log.begin_rewrite(Offset(0), 0).unwrap().unwrap();
    while let Some(hole) = rewrite.next_hole().await.unwrap() {
        match &within(hole.offsets)[..] {
            [] => rewrite.keep().await.unwrap(),
            batches => rewrite.fill(batches).await.unwrap(),
        }
    }

    let replacement = rewrite.finish().await.unwrap();
    replacement.prepare().await.unwrap();
    replacement.publish().await.unwrap();
    log.on_replaced(&replacement);
    replacement.remove_old().await;
}

#[test]
fn any_flipped_bit_costs_only_its_own_batch() {
    run(async {
        for cleanup_compact in [false, true] {
            let env = memory();
            let (log, batches) = written(&env, &LogConfig { cleanup_compact, ..small() }).await;
            assert_eq!(holes(&log, &batches).await, []);

            let size = u64::from(batches[0].size_bytes());
            for number in [0, 4, 7] {
                for (byte, bit) in (0..size * 8).map(|bits| (bits / 8, (bits % 8) as u8)) {
                    flip(&env, number * size + byte, bit);
                    let first = 2 * number as i64;
                    let found = holes(&log, &batches).await;
                    assert_eq!(found, [(first, first + 2)], "bit {bit} of byte {byte}");
                    flip(&env, number * size + byte, bit);
                }
            }
        }
    });
}

#[test]
fn an_intact_batch_between_corrupt_headers_is_found() {
    let [offset, length, epoch, magic, records] = [7, 10, 14, 16, 70];
    run(async {
        for bytes in [[length, epoch, magic], [magic, records, offset], [offset, length, length]] {
            let env = memory();
            let (log, batches) = written(&env, &small()).await;
            let size = u64::from(batches[0].size_bytes());

            for (number, byte) in [1, 2, 4].into_iter().zip(bytes) {
                flip(&env, number * size + byte, 0);
            }

            assert_eq!(holes(&log, &batches).await, [(2, 6), (8, 10)], "{bytes:?}");
        }
    });
}

#[test]
fn a_bad_sector_zeros_and_a_lost_end_are_replaced_by_the_same_bytes() {
    run(async {
        let env = memory();
        let (mut log, batches) = written(&env, &small()).await;
        let intact = env.disk().contents(&first_segment());
        let size = u64::from(batches[0].size_bytes());
        let file = || env.disk().open(&first_segment(), Open::Existing).unwrap();

        file().write_at(size - 9, &[IoSlice::new(&[0; 40])]).unwrap();
        file().set_len(7 * size + 5).unwrap();
        assert_eq!(holes(&log, &batches).await, [(0, 4), (14, 16)]);
        repair(&mut log, &batches).await;
        assert_eq!(env.disk().contents(&first_segment()), intact);

        env.disk().add_bad_sector(&first_segment(), 0..512);
        assert_eq!(holes(&log, &batches).await, [(0, 2 * 512u64.div_ceil(size) as i64)]);
        repair(&mut log, &batches).await;

        env.disk().remove(&first_segment()).unwrap();
        assert_eq!(holes(&log, &batches).await, [(0, 16)]);
        repair(&mut log, &batches).await;
        assert_eq!(all(&log).await, batches);
    });
}

#[test]
fn a_power_loss_during_a_repair_leaves_the_old_segment_or_the_new_one() {
    run(async {
        for seed in 0..20 {
            let env = memory();
            let (mut log, batches) = written(&env, &small()).await;
            // Recovery reads the segments near the recovery point.
            for _ in 0..2 {
                log.roll(log.end(), 0).unwrap();
                append_at(&mut log, &batch(1, 10, 9), 3);
            }
            sync(&mut log).await;
            checkpoint(&mut log).await;

            let size = u64::from(batches[0].size_bytes());
            flip(&env, size + 70, 0);
            flip(&env, 6 * size + 70, 0);
            env.disk().sync_all(Path::new("/data")).await.unwrap();

            env.disk().record_power_losses(2 * seed);
            repair(&mut log, &batches[..4]).await;
            assert_eq!(holes(&log, &batches).await, [(12, 14)], "a hole without a copy stays");

            let mut outcomes = Vec::new();
            for disk in env.disk().power_losses() {
                let known = unclean(log.recovery_point());
                let (opened, _) = open(&env.with_disk(disk), &small(), known).await.unwrap();
                assert_eq!(opened.end(), log.end());
                outcomes.push(holes(&opened, &batches).await);
            }
            outcomes.dedup();
            assert_eq!(outcomes, [vec![(2, 4), (12, 14)], vec![(12, 14)]]);
        }
    });
}
