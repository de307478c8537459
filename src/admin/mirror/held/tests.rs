//! Which commits wait, and for what.

use bytes::Bytes;
use ottla_base::types::{Offset, TopicId};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};

use super::*;

const DEBITS: TopicIdPartition = (TopicId([1; 16]), 0);
const CREDITS: TopicIdPartition = (TopicId([2; 16]), 0);

/// A batch of one offset. The number is that of its producer.
#[derive(Clone, Copy)]
enum Entry {
    Records(i64),
    /// A commit, with its timestamp.
    Commit(i64, i64),
    /// A commit that raises the epoch, with its timestamp.
    RaisingCommit(i64, i64),
    Abort(i64),
}
use Entry::{Abort, Commit, RaisingCommit, Records};

struct Scene {
    held: Held,
    now: Instant,
    ends: BTreeMap<TopicIdPartition, i64>,
}

fn batch(offset: i64, entry: Entry) -> Batch {
    let (id, epoch, marker) = match entry {
        Records(id) => (id, 0, None),
        Commit(id, timestamp_ms) => (id, 0, Some((ControlType::Commit, timestamp_ms))),
        RaisingCommit(id, timestamp_ms) => (id, 1, Some((ControlType::Commit, timestamp_ms))),
        Abort(id) => (id, 0, Some((ControlType::Abort, 0))),
    };
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset: Offset(offset),
        producer: Some(Producer { id: ProducerId(id), epoch, base_sequence: 0 }),
        transactional: true,
        control: marker.is_some(),
        ..BatchOptions::default()
    });
    match marker {
        Some((kind, timestamp_ms)) => {
            builder.push_control(kind, timestamp_ms, Bytes::from_static(&[0; 6]))
        }
        None => builder.push(NewRecord::default()),
    }
    builder.build_batch()
}

impl Scene {
    fn new(bytes_max: usize) -> Scene {
        let mut held = Held::new(bytes_max);
        held.on_layout([DEBITS, CREDITS].into_iter());
        for key in [DEBITS, CREDITS] {
            held.on_located(key, 0, std::iter::empty());
        }
        Scene { held, now: Instant::default(), ends: [(DEBITS, 0), (CREDITS, 0)].into() }
    }

    fn wait(&mut self, ms: u64) -> Instant {
        self.now = self.now.after(Duration::from_millis(ms));
        self.now
    }

    /// The source has `behind` more offsets than the fetch brings.
    fn fetch_part(&mut self, key: TopicIdPartition, entries: &[Entry], behind: i64) -> Admission {
        let base = self.ends[&key];
        let end = base + entries.len() as i64;
        self.ends.insert(key, end);

        let batches = (base..).zip(entries).map(|(offset, entry)| batch(offset, *entry)).collect();
        let fetch =
            Fetch { sent_at: self.wait(1), received_at: self.wait(1), source_end: end + behind };
        self.held.on_fetched(key, base, batches, fetch)
    }

    fn fetch(&mut self, key: TopicIdPartition, entries: &[Entry]) -> Admission {
        self.fetch_part(key, entries, 0)
    }

    fn check_topics(&mut self) {
        let now = self.wait(1);
        self.held.on_topics(now, true);
    }

    fn read_everything(&mut self) {
        self.check_topics();
        self.fetch(DEBITS, &[]);
        self.fetch(CREDITS, &[]);
    }

    fn release_with(&mut self, has_stop: bool) -> Release {
        let release = self.held.release(has_stop, self.now);
        release.runs.iter().for_each(|run| self.held.on_released(run, true));
        release
    }

    /// Returns the ends of both copies.
    fn release(&mut self) -> [i64; 2] {
        assert!(!self.release_with(false).is_forced);
        [DEBITS, CREDITS].map(|key| {
            let partition = &self.held.partitions[&key];
            partition.batches.front().map_or(partition.end.unwrap(), |first| first.base_offset().0)
        })
    }
}

#[test]
fn records_and_aborts_do_not_wait() {
    let mut scene = Scene::new(1 << 20);
    assert_eq!(
        scene.fetch(DEBITS, &[Records(1), Abort(1), Commit(1, 5), Records(2)]),
        Admission::Append
    );
    assert!(scene.held.is_empty());
    assert_eq!(scene.fetch(DEBITS, &[Commit(2, 5)]), Admission::Held);
    assert_eq!(scene.fetch(DEBITS, &[Records(3)]), Admission::Held);
}

#[test]
fn a_commit_waits_until_each_partition_and_the_topics_were_read_after_it() {
    let mut scene = Scene::new(1 << 20);
    scene.read_everything();
    scene.fetch(DEBITS, &[Records(1), Commit(1, 5)]);
    scene.fetch(DEBITS, &[]);
    scene.fetch_part(CREDITS, &[Records(2)], 1);
    scene.check_topics();
    assert_eq!(scene.release(), [1, 1], "credits has more");

    scene.fetch_part(CREDITS, &[Records(2)], 1);
    assert_eq!(scene.release(), [2, 2]);

    scene.fetch(DEBITS, &[Records(1), Commit(1, 500)]);
    scene.fetch(DEBITS, &[]);
    scene.fetch(CREDITS, &[Records(2)]);
    assert_eq!(scene.release(), [3, 3], "the source may have a new topic");
    scene.check_topics();
    assert_eq!(scene.release(), [4, 3]);
    assert!(scene.held.is_empty());
}

#[test]
fn a_commit_waits_for_the_late_marker_of_its_transaction() {
    for (first, late) in
        [(Commit(1, 5), Commit(1, 5)), (RaisingCommit(1, 5), RaisingCommit(1, 9000))]
    {
        let mut scene = Scene::new(1 << 20);
        scene.fetch(CREDITS, &[Records(1)]);
        scene.fetch(DEBITS, &[Records(1), first]);
        scene.read_everything();
        assert_eq!(scene.release(), [1, 1]);

        scene.fetch(CREDITS, &[late]);
        assert_eq!(scene.release(), [1, 1]);
        scene.read_everything();
        assert_eq!(scene.release(), [2, 2]);
    }
}

#[test]
fn a_commit_that_waits_holds_the_transactions_behind_it_in_all_their_partitions() {
    let mut scene = Scene::new(1 << 20);
    scene.fetch(DEBITS, &[Records(1), Records(2), Commit(1, 5), Commit(2, 6)]);
    scene.fetch(CREDITS, &[Records(1), Records(2), Commit(2, 6)]);
    scene.read_everything();
    assert_eq!(scene.release(), [2, 2]);
}

#[test]
fn the_open_part_of_the_next_transaction_holds_a_commit_until_the_coordinator_has_answered() {
    let mut scene = Scene::new(1 << 20);
    scene.fetch(DEBITS, &[Records(1), Commit(1, 5)]);
    scene.fetch(CREDITS, &[Records(1)]);
    scene.read_everything();
    assert_eq!(scene.release(), [1, 1]);

    let producers = scene.held.producers_to_list(None);
    assert_eq!(producers, [ProducerId(1)].into());
    let listing = Listing { sent_at: scene.wait(1), received_at: scene.wait(1) };
    scene.held.on_listed(&producers, listing);
    assert_eq!(scene.release(), [1, 1], "the marker may have been written just before the answer");

    scene.fetch(CREDITS, &[]);
    assert_eq!(scene.release(), [2, 1]);
}

#[test]
fn a_part_that_began_after_a_commit_had_arrived_does_not_hold_it() {
    let mut scene = Scene::new(1 << 20);
    scene.fetch(DEBITS, &[Records(1), Commit(1, 5)]);
    scene.read_everything();
    scene.fetch(CREDITS, &[Records(1)]);
    assert_eq!(scene.release(), [2, 1]);
}

#[test]
fn markers_of_kafka_are_split_at_a_wide_gap_between_their_timestamps() {
    let mut scene = Scene::new(1 << 20);
    scene.fetch(DEBITS, &[Records(1), Commit(1, 100), Records(1), Commit(1, 120)]);
    scene.fetch(CREDITS, &[Records(1), Commit(1, 102), Records(1)]);
    scene.wait(200);
    scene.fetch(DEBITS, &[]);
    scene.check_topics();
    scene.fetch(CREDITS, &[]);
    // The open part of credits may be of either commit.
    assert_eq!(scene.release(), [1, 1]);

    scene.fetch(CREDITS, &[Commit(1, 123)]);
    assert_eq!(scene.release(), [3, 3], "only a split within a transaction would release more");
    scene.read_everything();
    assert_eq!(scene.release(), [4, 4]);
}

#[test]
fn a_partition_that_is_located_again_holds_the_commits_whose_parts_it_has_dropped() {
    let mut scene = Scene::new(1 << 20);
    scene.read_everything();
    scene.fetch(DEBITS, &[Records(1), Commit(1, 5)]);
    scene.fetch(CREDITS, &[Records(1), Commit(1, 5)]);
    scene.read_everything();

    scene.held.on_located(CREDITS, 0, std::iter::empty());
    assert_eq!(scene.release(), [1, 0]);
    assert_eq!(scene.fetch(CREDITS, &[]), Admission::Misplaced);
}

#[test]
fn a_transaction_that_is_open_in_the_copy_holds_the_commit_of_its_producer() {
    let mut scene = Scene::new(1 << 20);
    let open = ProducerIdAndEpoch { id: ProducerId(1), epoch: 0 };
    scene.held.on_located(CREDITS, 0, [open].into_iter());
    scene.fetch(DEBITS, &[Records(1), Commit(1, 5)]);
    scene.read_everything();
    assert_eq!(scene.release(), [1, 0]);
}

#[test]
fn a_source_that_is_half_lost_never_makes_the_mirror_give_up_and_one_that_commits_does() {
    let mut scene = Scene::new(1 << 20);
    scene.fetch(DEBITS, &[Records(1), Commit(1, 5)]);
    scene.wait(3_600_000);
    scene.fetch(DEBITS, &[]);
    scene.check_topics();
    assert_eq!(scene.release(), [1, 0]);

    scene.fetch(DEBITS, &[Records(2), Commit(2, 3_600_000)]);
    let release = scene.release_with(false);
    assert!(release.is_forced && release.whole_at.is_none() && scene.held.is_empty());
}

#[test]
fn a_stop_holds_commits_only_for_a_while() {
    let mut scene = Scene::new(1 << 20);
    scene.fetch(DEBITS, &[Records(1), Commit(1, 5)]);
    scene.check_topics();
    assert!(!scene.release_with(true).is_forced);

    scene.wait(20_000);
    assert!(!scene.release_with(true).is_forced, "the source may be lost");
    scene.check_topics();
    assert!(scene.release_with(true).is_forced);
}

#[test]
fn a_backlog_beyond_the_memory_passes_and_commits_are_held_again_after_it() {
    let mut scene = Scene::new(1);
    scene.fetch_part(DEBITS, &[Records(1), Commit(1, 5)], 100);
    scene.fetch(CREDITS, &[]);
    assert_eq!(scene.release(), [1, 0]);
    assert!(!scene.held.has_room_for(DEBITS) && scene.held.has_room_for(CREDITS));

    scene.wait(1000);
    scene.check_topics();
    assert!(scene.release_with(false).is_forced && scene.held.has_room_for(DEBITS));

    let caught_up_at = scene.wait(10_000);
    scene.read_everything();
    assert!(scene.release_with(false).whole_at >= Some(caught_up_at));
    scene.fetch(DEBITS, &[Records(1), Commit(1, 500)]);
    assert_eq!(scene.release(), [3, 0]);
}
