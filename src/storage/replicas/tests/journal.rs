//! What a start makes of a journal that is intact, damaged or foreign, and who is locked out.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_base::env::disk::Disk;
use ottla_base::types::LeaderEpoch;
use ottla_config::sources::builder::ExpectedCluster;
use ottla_config::tables::broker::BrokerConfig;
use ottla_protocol::records::batch::BatchHeader;

use super::node::Promises;
use super::*;
use crate::directory::flusher::Flushable;
use crate::directory::journal::frame::{Append, BLOCK_BYTES, FrameBuilder, UncheckedFrame};
use crate::directory::meta_properties::MetaProperties;
use crate::directory::startup::{self, Copies};
use crate::log::small_appends::BatchMark;
use crate::log::writeback::Writeback;

const SEGMENT: &str = "/a/t-0/00000000000000000000.log";
const MARKER: &str = "/a/unsynced-segments";

/// A disk after a power loss. The segment has the first of five records, and the journal the others.
struct Crashed {
    disk: MemoryDisk,
    promises: Promises,
    batches: Vec<Batch>,
}

impl Crashed {
    fn new() -> Crashed {
        Crashed::after(1, async |_| {})
    }

    fn after(seed: u64, more: impl AsyncFnOnce(&mut Node)) -> Crashed {
        let disk = MemoryDisk::default();
        let promises = run(&disk, seed, async |env| {
            let mut node = Node::start(&env, node::image(&[])).await.unwrap();
            node.write(1).await;
            env.clock().sleep(Duration::from_secs(2)).await;
            node.write_to_journal(4).await;
            more(&mut node).await;
            node.promises
        });

        let batches = batches_in(&disk, Path::new(SEGMENT));
        Crashed { disk: disk.after_power_loss(|_| 0), promises, batches }
    }

    fn files(&self, part: &str) -> Vec<PathBuf> {
        self.disk.paths().into_iter().filter(|path| path.to_str().unwrap().contains(part)).collect()
    }

    fn journal(&self) -> PathBuf {
        self.files("/journal-").remove(0)
    }

    /// The offsets that are served.
    fn start(&self) -> Result<Vec<i64>, String> {
        self.disk.release_locks();
        run(&self.disk, 9, async |env| {
            let node = Node::start(&env, self.promises.clone()).await?;
            Ok(node.read().await.into_keys().collect())
        })
    }

    /// The offsets in stray directories.
    fn kept(&self) -> Vec<i64> {
        let files = self.files("-stray/");
        let batches = files.iter().flat_map(|path| batches_in(&self.disk, path));
        batches.map(|batch| batch.base_offset().0).collect()
    }

    fn put_segment(&self, batches: &[Batch]) {
        self.disk.put(Path::new(SEGMENT), batches.iter().flat_map(Batch::to_bytes).collect());
    }
}

fn batches_in(disk: &MemoryDisk, path: &Path) -> Vec<Batch> {
    Batch::split_all(disk.contents(path).unwrap().into()).unwrap()
}

pub fn is_locked(disk: &MemoryDisk, directory: &str) -> bool {
    let text = disk.contents(&Path::new(directory).join("meta.properties")).unwrap();
    MetaProperties::parse(str::from_utf8(&text).unwrap()).unwrap().is_locked()
}

pub async fn replay_and_unlock(env: &MemoryEnv) -> Result<(), String> {
    let config = BrokerConfig::resolve(&node::options_with("/a,/b")).unwrap();
    startup::replay_and_unlock(&env.erased(), &config).await.map_err(|error| error.to_string())
}

#[test]
fn a_start_replays_what_only_the_journal_has_and_removes_it() {
    let crashed = Crashed::new();
    assert_eq!(batches_in(&crashed.disk, Path::new(SEGMENT)).len(), 1);

    assert_eq!(crashed.start().unwrap(), [0, 1, 2, 3, 4]);
    assert!(crashed.files("/journal-").is_empty() && crashed.kept().is_empty());
}

#[test]
fn a_writeback_covers_only_what_the_log_had_when_it_was_planned() {
    Crashed::after(1, async |node| {
        let log: Arc<dyn Flushable> = node.hosted().unwrap().partition;
        let plan = || match log.plan_writeback() {
            Writeback::Prefix(prefix) => Some(prefix),
            Writeback::Nothing => None,
            Writeback::InPlace => panic!("only appends have happened"),
        };

        let earlier = plan().unwrap();
        node.write_to_journal(1).await;
        log.on_written_back(&earlier);

        let later = plan().expect("only the journal has the last record");
        assert!(later.bytes > earlier.bytes);
        log.on_written_back(&later);
        assert!(plan().is_none());
    });
}

#[test]
fn a_clean_stop_leaves_whole_segments_and_no_journal() {
    let stopped =
        Crashed::after(1, async |node| node.storage.stop(None, || (Offset(0), None)).await);

    assert_eq!(batches_in(&stopped.disk, Path::new(SEGMENT)).len(), 5);
    assert!(stopped.files("/journal-").is_empty() && stopped.files(MARKER).is_empty());
    assert!(!is_locked(&stopped.disk, "/a") && !is_locked(&stopped.disk, "/b"));
}

#[test]
fn an_offline_directory_keeps_the_metadata_directory_locked() {
    let stopped = Crashed::after(1, async |node| {
        node.storage.directories[1].flusher.take_offline(io::Error::other("EIO"));
        node.storage.stop(None, || (Offset(0), None)).await;
    });

    assert!(is_locked(&stopped.disk, "/a") && is_locked(&stopped.disk, "/b"));
}

#[test]
fn a_replay_without_a_start_unlocks_only_if_the_journal_is_whole() {
    for is_damaged in [false, true] {
        let crashed = Crashed::new();
        if is_damaged {
            crashed.disk.remove(&crashed.journal()).unwrap();
        }

        let replayed = run(&crashed.disk, 9, async |env| replay_and_unlock(&env).await);
        assert_eq!(replayed.is_err(), is_damaged);

        let disk = crashed.disk.after_power_loss(|_| 0);
        assert_eq!([is_locked(&disk, "/a"), is_locked(&disk, "/b")], [is_damaged; 2]);
        assert_eq!(batches_in(&disk, Path::new(SEGMENT)).len(), if is_damaged { 1 } else { 5 });
    }
}

#[test]
fn a_node_without_room_for_the_lock_starts_and_uses_no_journal() {
    let stopped =
        Crashed::after(1, async |node| node.storage.stop(None, || (Offset(0), None)).await);
    stopped.disk.set_hook(|disk, call| {
        let is_locking = disk.paths().iter().any(|path| path.ends_with("meta.properties.tmp"));
        match call {
            Call::Write if is_locking => Err(io::ErrorKind::StorageFull.into()),
            _ => Ok(()),
        }
    });

    run(&stopped.disk, 9, async |env| {
        let mut node = Node::start(&env, stopped.promises.clone()).await.unwrap();
        node.storage.directories[0].flusher.reserve().refill().unwrap();
        node.write_to_journal(1).await;
        env.clock().sleep(Duration::from_secs(2)).await;
        node.write_to_journal(2).await;
    });

    assert!(!is_locked(&stopped.disk, "/a") && stopped.files("/journal-").is_empty());
    assert_eq!(batches_in(&stopped.disk.after_power_loss(|_| 0), Path::new(SEGMENT)).len(), 8);
}

#[test]
fn the_mark_of_a_clean_stop_counts_for_nothing_beside_a_journal() {
    let crashed = Crashed::new();
    crashed.disk.put(Path::new("/a/.kafka_cleanshutdown"), vec![]);

    assert_eq!(crashed.start().unwrap(), [0, 1, 2, 3, 4]);
    assert!(crashed.kept().is_empty());
}

#[test]
fn a_write_error_of_the_last_process_does_not_stop_the_replay() {
    let crashed = Crashed::new();
    let syncs = AtomicUsize::new(0);
    // The sync of the log directory comes before that of the segment.
    crashed.disk.set_hook(move |_, call| match call {
        Call::Sync if syncs.fetch_add(1, Ordering::Relaxed) == 1 => Err(io::Error::other("EIO")),
        _ => Ok(()),
    });

    assert_eq!(crashed.start().unwrap(), [0, 1, 2, 3, 4]);
    assert_eq!(batches_in(&crashed.disk.after_power_loss(|_| 0), Path::new(SEGMENT)).len(), 5);
}

#[test]
fn a_journal_larger_than_one_read_is_replayed_or_kept_whole() {
    for has_segment in [true, false] {
        let crashed = Crashed::new();
        let mut journal = crashed.disk.contents(&crashed.journal()).unwrap();
        journal.truncate(BLOCK_BYTES);
        let header = UncheckedFrame::parse(&journal).unwrap().header;

        let batch_at = |offset| crashed.batches[0].at_offset(Offset(offset), LeaderEpoch(0));
        let mut segment = batch_at(0).to_bytes().to_vec();
        let batch_bytes = segment.len();
        for offsets in [1..2, 2..300, 300..4500, 4500..4501, 4501..4600] {
            let mut frame = FrameBuilder::default();
            for offset in offsets {
                let last = BatchHeader::parse(&segment[segment.len() - batch_bytes..]).unwrap();
                let batch = batch_at(offset).to_bytes();
                frame.push_append(&Append {
                    log: (node::TOPIC_ID, 0),
                    name: "t-0",
                    segment: Offset(0),
                    position: segment.len() as u32,
                    follows: BatchMark::of(&last),
                    batches: &batch,
                });
                segment.extend_from_slice(&batch);
            }
            journal.extend_from_slice(frame.finish(header));
        }
        crashed.disk.put(&crashed.journal(), journal);
        if !has_segment {
            crashed.disk.remove(Path::new(SEGMENT)).unwrap();
        }

        run(&crashed.disk, 9, async |env| replay_and_unlock(&env).await).unwrap();
        if has_segment {
            assert!(crashed.disk.contents(Path::new(SEGMENT)).unwrap() == segment);
        } else {
            assert_eq!(crashed.files("-stray/").len(), 1);
            assert_eq!(crashed.kept(), Vec::from_iter(1..4600));
        }
    }
}

#[test]
fn the_refusal_of_surplus_files_names_the_two_to_keep() {
    let crashed = Crashed::new();
    let own = crashed.files("/journal-");
    for generation in [0, u64::MAX - 1] {
        let copy = crashed.disk.contents(&own[0]).unwrap();
        crashed.disk.put(Path::new(&format!("/a/journal-{generation:020}")), copy);
    }

    let error = crashed.start().unwrap_err();
    for path in own {
        assert!(error.contains(path.file_name().unwrap().to_str().unwrap()), "{error}");
    }
}

#[test]
fn a_replay_fills_any_hole_that_the_writeback_of_the_kernel_has_left() {
    let whole: Vec<u8> = Crashed::new().batches.iter().flat_map(Batch::to_bytes).collect();
    let second = whole.len() / 5;

    for hole in [second..second + 8, second + 30..3 * second, 2 * second + 100..2 * second + 101] {
        let crashed = Crashed::new();
        let mut torn = whole.clone();
        torn[hole].fill(0);
        crashed.disk.put(Path::new(SEGMENT), torn);

        crashed.start().unwrap();
        assert_eq!(crashed.disk.contents(Path::new(SEGMENT)).unwrap(), whole);
    }
}

#[test]
fn truncated_records_do_not_come_back_also_from_a_recycled_file() {
    for pause in [0, 25] {
        let crashed = Crashed::after(1, async |node| {
            node.env.clock().sleep(Duration::from_secs(pause)).await;
            node.follow().await;
            assert!(node.truncate(2, 0).await);
        });

        assert_eq!(crashed.start().unwrap(), [0, 1]);
        assert!(crashed.kept().is_empty());
    }
}

#[test]
fn damage_stops_a_single_node_until_the_operator_accepts_the_loss() {
    type Damage = fn(&MemoryDisk, &Path);
    let cases: [(Damage, &str, &[i64], &[i64]); 6] = [
        (|disk, file| disk.flip_bit(file, 2 * BLOCK_BYTES + 200), "at byte 8192", &[0, 1], &[3, 4]),
        (|disk, file| disk.add_bad_sector(file, 4096..4608), "cannot read", &[0], &[2, 3, 4]),
        (|disk, file| disk.add_bad_sector(file, 0..1 << 20), "cannot read", &[0], &[]),
        (|disk, file| disk.put(file, vec![0; 8 * BLOCK_BYTES]), "at byte 0", &[0], &[]),
        (
            |disk, file| disk.put(file, disk.contents(file).unwrap()[..3 * BLOCK_BYTES].into()),
            "cut off",
            &[0, 1, 2],
            &[],
        ),
        (|disk, file| disk.remove(file).unwrap(), "is missing", &[0], &[]),
    ];

    for (damage, message, served, kept) in cases {
        let crashed = Crashed::new();
        damage(&crashed.disk, &crashed.journal());
        for _ in 0..2 {
            let error = crashed.start().unwrap_err();
            assert!(error.contains(message) && error.contains(MARKER), "{error}");
        }

        crashed.disk.remove(Path::new(MARKER)).unwrap();
        assert_eq!(crashed.start().unwrap(), served, "{message}");
        assert_eq!(crashed.kept(), kept, "{message}");
    }
}

#[test]
fn a_flipped_bit_anywhere_before_the_last_frame_is_reported_or_harmless() {
    let intact = Crashed::new();
    for at in (BLOCK_BYTES..BLOCK_BYTES + 100).chain((0..4 * BLOCK_BYTES).step_by(97)) {
        let disk = intact.disk.copy();
        disk.flip_bit(&intact.journal(), at);

        match (Crashed { disk, promises: intact.promises.clone(), batches: vec![] }).start() {
            Ok(offsets) => assert_eq!(offsets, [0, 1, 2, 3, 4], "byte {at}"),
            Err(error) => assert!(error.contains("is corrupt"), "byte {at}: {error}"),
        }
    }
}

#[test]
fn only_one_frame_can_be_torn() {
    let with_corrupt = |frames: &[usize]| {
        let crashed = Crashed::new();
        for frame in frames {
            crashed.disk.flip_bit(&crashed.journal(), frame * BLOCK_BYTES + 200);
        }
        crashed.start()
    };

    assert_eq!(with_corrupt(&[4]).unwrap(), [0, 1, 2, 3]);
    assert!(with_corrupt(&[3, 4]).unwrap_err().contains("at byte 12288"));
}

#[test]
fn the_journal_of_another_node_is_refused() {
    let crashed = Crashed::new();
    let other = Crashed::after(2, async |_| {});
    crashed.disk.put(&crashed.journal(), other.disk.contents(&other.journal()).unwrap());

    let error = crashed.start().unwrap_err();
    assert!(error.contains("belongs to directory.id="), "{error}");
}

#[test]
fn a_journal_of_an_earlier_run_is_reported() {
    let crashed = Crashed::new();
    crashed.disk.put(Path::new(MARKER), b"7 7\n".into());

    let error = crashed.start().unwrap_err();
    assert!(error.contains("from an earlier run"), "{error}");
}

#[test]
fn what_another_program_has_written_stays_and_our_records_are_kept_beside_it() {
    let crashed = Crashed::new();
    let theirs =
        [crashed.batches[0].clone(), crashed.batches[4].at_offset(Offset(1), LeaderEpoch(0))];
    crashed.put_segment(&theirs);

    assert_eq!(crashed.start().unwrap(), [0, 1]);
    assert_eq!(batches_in(&crashed.disk, Path::new(SEGMENT))[1].body(), theirs[1].body());
    assert_eq!(crashed.kept(), [1, 2, 3, 4]);
}

#[test]
fn a_damaged_batch_below_the_recovery_point_is_replaced_and_costs_none_behind_it() {
    let crashed = Crashed::new();
    let mut synced = Vec::from_iter(crashed.batches[..3].iter().flat_map(Batch::to_bytes));
    *synced.last_mut().unwrap() ^= 1;
    crashed.disk.put(Path::new(SEGMENT), synced);
    crashed.disk.put(Path::new("/a/recovery-point-offset-checkpoint"), b"0\n1\nt 0 3\n".to_vec());

    assert_eq!(crashed.start().unwrap(), [0, 1, 2, 3, 4]);
    assert!(crashed.kept().is_empty());
}

#[test]
fn nothing_is_appended_to_a_segment_that_another_program_has_closed_or_replaced() {
    let changes: [fn(&Crashed); 2] = [
        |crashed| crashed.disk.put(Path::new("/a/t-0/00000000000000000001.log"), vec![]),
        |crashed| crashed.put_segment(&[crashed.batches[4].at_offset(Offset(0), LeaderEpoch(0))]),
    ];

    for change in changes {
        let crashed = Crashed::new();
        change(&crashed);

        assert_eq!(crashed.start().unwrap(), [0]);
        assert_eq!(crashed.kept(), [1, 2, 3, 4]);
    }
}

#[test]
fn only_records_below_the_first_segment_have_expired() {
    for (next_base, kept) in [(1, vec![1, 2, 3, 4]), (4, vec![4]), (5, vec![])] {
        let crashed = Crashed::new();
        crashed.disk.remove(Path::new(SEGMENT)).unwrap();
        crashed.disk.put(Path::new(&format!("/a/t-0/{next_base:020}.log")), vec![]);

        assert!(crashed.start().unwrap().is_empty());
        assert_eq!(crashed.kept(), kept, "the log begins at {next_base}");
    }
}

#[test]
fn a_segment_that_cannot_be_read_for_a_while_keeps_its_journal() {
    let crashed = Crashed::new();
    crashed.disk.add_bad_sector(Path::new(SEGMENT), 0..100);
    let error = crashed.start().unwrap_err();
    assert!(error.contains(SEGMENT) && crashed.kept().is_empty(), "{error}");

    crashed.disk.remove(Path::new(SEGMENT)).unwrap();
    crashed.put_segment(&crashed.batches[..1]);
    assert_eq!(crashed.start().unwrap(), [0, 1, 2, 3, 4]);
}

#[test]
fn in_a_cluster_damage_lets_the_start_go_on_and_an_error_takes_only_its_directory_offline() {
    for is_unreadable in [false, true] {
        let crashed = Crashed::new();
        match is_unreadable {
            true => crashed.disk.add_bad_sector(&crashed.journal(), 0..512),
            false => crashed.disk.remove(&crashed.journal()).unwrap(),
        }
        crashed.disk.remove_dir_all(Path::new("/a/__cluster_metadata-0")).unwrap();

        run(&crashed.disk, 9, async |env| {
            let config = BrokerConfig::resolve(&node::options_with("/b,/a")).unwrap();
            let env = env.erased();
            let opening = LogDirectories::open_with(
                &env,
                &config,
                &ExpectedCluster::Existing,
                Copies::OnOtherNodes,
            );

            let directories = opening.await.unwrap().directories;
            assert!(directories[0].flusher.offline().is_none());
            assert_eq!(directories[1].flusher.offline().is_some(), is_unreadable);
        });
        assert_eq!(crashed.files(MARKER).len(), usize::from(is_unreadable));
    }
}
