//! What a start makes of a journal that is intact, damaged, stale or foreign.

use std::path::PathBuf;

use super::node::Promises;
use super::*;
use crate::config::broker::BrokerConfig;
use crate::config::builder::ExpectedCluster;
use crate::directory::journal::frame::BLOCK_BYTES;
use crate::directory::startup::Copies;
use crate::env::disk::Disk;
use crate::types::LeaderEpoch;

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

#[test]
fn a_start_replays_what_only_the_journal_has_and_removes_it() {
    let crashed = Crashed::new();
    assert_eq!(batches_in(&crashed.disk, Path::new(SEGMENT)).len(), 1);

    assert_eq!(crashed.start().unwrap(), [0, 1, 2, 3, 4]);
    assert!(crashed.files("/journal-").is_empty() && crashed.kept().is_empty());
}

#[test]
fn a_clean_stop_leaves_whole_segments_and_no_journal() {
    let stopped =
        Crashed::after(1, async |node| node.storage.stop(None, || (Offset(0), None)).await);

    assert_eq!(batches_in(&stopped.disk, Path::new(SEGMENT)).len(), 5);
    assert!(stopped.files("/journal-").is_empty() && stopped.files(MARKER).is_empty());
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
fn nothing_is_appended_to_a_segment_that_another_program_has_closed_or_replaced() {
    let changes: [fn(&Crashed); 3] = [
        |crashed| crashed.disk.put(Path::new("/a/.kafka_cleanshutdown"), vec![]),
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
fn records_expire_only_if_retention_has_seen_them() {
    for (next_base, kept) in [(1, vec![1, 2, 3, 4]), (4, vec![1, 2, 3, 4]), (5, vec![])] {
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
fn other_records_in_one_segment_keep_the_whole_journal_out() {
    let crashed = Crashed::after(1, async |node| {
        node.segment_bytes = 1000;
        node.write(2).await;
    });
    let second = Path::new("/a/t-0/00000000000000000005.log");
    assert_eq!(batches_in(&crashed.disk, second).len(), 1);

    let mut theirs = crashed.batches.clone();
    theirs[4] = theirs[0].at_offset(Offset(4), LeaderEpoch(0));
    crashed.put_segment(&theirs);

    assert_eq!(crashed.start().unwrap(), [0, 1, 2, 3, 4, 5]);
    assert_eq!(batches_in(&crashed.disk, second).len(), 1);
    assert_eq!(BTreeSet::from_iter(crashed.kept()), [4, 6].into());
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
