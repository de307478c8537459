//! Tests of clusters whose segments have corrupt batches and bad sectors.

use ottla_admin::Admin;
use ottla_admin::health::stop::Stop;
use ottla_admin::health::trouble::Kind;
use ottla_admin::survey::Survey;
use ottla_base::env::disk::Disk;
use ottla_protocol::records::batch::Batch;
use ottla_storage::directory::journal::{MARKER, generation_of};
use ottla_testkit::memory::Call;

use super::*;

const OLD: &str = "/disk/data/old-0/00000000000000000000.log";

/// Positions in a batch.
const OFFSET: usize = 7;
const LENGTH: usize = 11;
const EPOCH: usize = 14;
/// A flip here gives an epoch that the partition may really have had.
const LOW_EPOCH: usize = 15;
const MAGIC: usize = 16;
const RECORDS: usize = 70;

const SCRUBBED: (&str, &str) = ("log.scrub.interval.ms", "500");
const PROMPT_DELETION: (&str, &str) = ("log.segment.delete.delay.ms", "0");
const PATIENT_LEADER: (&str, &str) = ("replica.lag.time.max.ms", "3600000");
const SHORT_SEGMENTS: [(&str, &str); 2] =
    [("log.index.size.max.bytes", "24"), ("log.index.interval.bytes", "1")];

/// A cluster with the topic `old`, which has ten batches.
struct Written {
    cluster: Cluster,
    old: Topic,
    writer: Appender,
    intact: Vec<u8>,
}

impl Written {
    async fn on(replicas: &[i32], options: &[(&'static str, &'static str)]) -> Written {
        let cluster = Cluster::start_with(options.to_vec()).await;
        let old = cluster.create_on("old", replicas).await;
        let mut writer = Appender::new(&cluster).await;
        writer.write(&old, 10).await;

        let mut written = Written { cluster, old, writer, intact: Vec::new() };
        written.intact = written.segment(1);
        written
    }

    fn disk(&self, id: usize) -> &MemoryDisk {
        &self.cluster.nodes[id - 1].as_ref().expect("it runs").disk
    }

    fn segment(&self, id: usize) -> Vec<u8> {
        self.disk(id).contents(Path::new(OLD)).unwrap_or_default()
    }

    fn position(&self, batch: usize) -> usize {
        let batches = Batch::split_all(Bytes::from(self.intact.clone())).unwrap();
        batches[..batch].iter().map(|batch| batch.size_bytes() as usize).sum()
    }

    /// Flips the lowest bit of a byte.
    fn corrupt(&self, id: usize, batch: usize, byte: usize) {
        self.disk(id).flip_bit(Path::new(OLD), self.position(batch) + byte);
    }

    /// Kills all nodes, damages their disks, and starts them again.
    async fn crash_all(&mut self, damage: impl Fn(&Written, usize, &MemoryDisk)) {
        let disks = [1, 2, 3].map(|id| self.cluster.kill(id));
        for (id, disk) in (1..).zip(disks) {
            // A replay would repair the damage first. Large batches have no copy in the journal.
            let is_journal = |name: &str| name == MARKER || generation_of(name).is_some();
            for path in disk.paths() {
                if path.file_name().is_some_and(|name| is_journal(name.to_str().unwrap())) {
                    disk.remove(&path).unwrap();
                }
            }

            damage(self, id, &disk);
            self.cluster.start_node(id, disk);
        }
        self.cluster.wait_until_ready().await;
    }

    fn has_stray(&self, id: usize) -> bool {
        self.disk(id).paths().iter().any(|path| path.to_string_lossy().contains("-stray"))
    }

    fn has_files(&self, id: usize) -> bool {
        self.disk(id).paths().iter().any(|path| path.to_string_lossy().contains("old-0"))
    }

    /// All three replicas become intact and in sync, and no log was quarantined for that.
    async fn expect_whole(&mut self) {
        self.expect_all_records().await;
        assert!(!(1..=3).any(|id| self.has_stray(id)));
    }

    async fn expect_all_records(&mut self) {
        let is_whole = |id| self.segment(id).starts_with(&self.intact);
        wait_until("all replicas are intact", || (1..=3).all(is_whole)).await;
        self.cluster.wait_for_isr(&self.old, 3).await;

        self.writer.write(&self.old, 2).await;
        let written = &self.writer.written;
        assert_eq!(self.cluster.read(&self.old, written.len()).await, *written);
    }

    async fn wait_for_hand_over(&self) {
        let handed_over = async {
            while self.cluster.leader(&self.old).await == 1 {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(PATIENCE, handed_over).await.expect("another replica leads");
    }
}

#[test]
fn a_partition_that_cannot_be_copied_delays_no_other() {
    run(async {
        let options = [("replica.fetch.backoff.ms", "3600000"), PATIENT_LEADER];
        let mut test = Written::on(&[1], &options).await;
        let other = test.cluster.create_on("other", &[1, 3]).await;

        test.corrupt(1, 4, RECORDS);
        test.cluster.begin_move(&test.old, &[1, 3]).await;

        wait_until("four batches are copied", || test.segment(3).len() == test.position(4)).await;
        test.writer.write(&other, 10).await;
        assert_eq!(test.segment(3).len(), test.position(4));
    });
}

#[test]
fn a_bad_sector_in_the_only_copy_stops_only_its_partition() {
    run(async {
        let mut test = Written::on(&[1], &[PATIENT_LEADER]).await;
        let other = test.cluster.create_on("other", &[1, 3]).await;

        let bad = test.position(6) as u64;
        test.disk(1).add_bad_sector(Path::new(OLD), bad..bad + 9);
        test.cluster.begin_move(&test.old, &[1, 3]).await;

        wait_until("six batches are copied", || test.segment(3).len() == test.position(6)).await;
        test.writer.write(&other, 10).await;
        assert_eq!(test.segment(1), test.intact);
    });
}

#[test]
fn a_wrong_leader_epoch_in_the_only_copy_hides_no_record() {
    run(async {
        let test = Written::on(&[1], &[SCRUBBED]).await;
        test.corrupt(1, 4, EPOCH);
        sleep(Duration::from_secs(3)).await;

        let read = timeout(PATIENCE, test.cluster.read(&test.old, 10)).await;
        assert_eq!(read.expect("all records are served"), test.writer.written);
    });
}

#[test]
fn a_consumer_that_meets_a_bad_sector_has_it_repaired() {
    run(async {
        let mut test = Written::on(&[1, 2, 3], &[]).await;
        test.disk(1).add_bad_sector(Path::new(OLD), 512..600);
        timeout(PATIENCE, test.expect_whole()).await.expect("all records are served");
    });
}

#[test]
fn a_batch_that_a_follower_refuses_is_repaired_from_another() {
    run(async {
        let in_one_response = [OFFSET, LENGTH, EPOCH, MAGIC, RECORDS].map(|byte| (byte, "100000"));
        for (byte, fetch_bytes) in in_one_response.into_iter().chain([(OFFSET, "1")]) {
            let mut test = Written::on(&[1, 2], &[("replica.fetch.max.bytes", fetch_bytes)]).await;

            test.corrupt(1, 4, byte);
            test.cluster.begin_move(&test.old, &[1, 2, 3]).await;

            test.expect_whole().await;
            assert_eq!(test.cluster.leader(&test.old).await, 1);
        }
    });
}

#[test]
fn all_replicas_become_whole_if_each_batch_is_intact_on_one() {
    run(async {
        let mut test = Written::on(&[1, 2, 3], &[SCRUBBED]).await;
        for (batch, byte) in
            [OFFSET, LENGTH, EPOCH, MAGIC, RECORDS].repeat(2).into_iter().enumerate()
        {
            test.corrupt(1 + batch % 3, batch, byte);
            test.corrupt(1 + (batch + 1) % 3, batch, RECORDS);
        }
        test.expect_whole().await;
    });
}

#[test]
fn a_batch_without_a_copy_stays_until_one_returns_and_the_others_are_repaired() {
    run(async {
        let mut test = Written::on(&[1, 2, 3], &[SCRUBBED]).await;
        let disk = test.cluster.stop(3).await;
        test.corrupt(1, 4, RECORDS);
        test.corrupt(2, 4, RECORDS);
        let with_one_hole = test.segment(2);
        test.corrupt(2, 7, MAGIC);

        wait_until("the other hole is filled", || test.segment(2) == with_one_hole).await;
        test.writer.write(&test.old, 2).await;

        test.cluster.start_node(3, disk);
        test.expect_whole().await;
    });
}

#[test]
fn a_leader_without_room_for_a_segment_hands_over_and_repairs_it_later() {
    run(async {
        let mut test = Written::on(&[1, 2, 3], &[SCRUBBED]).await;
        test.disk(1).set_fault(|path| {
            (path.extension()? == "cleaned").then_some(std::io::ErrorKind::StorageFull)
        });
        test.corrupt(1, 4, RECORDS);

        test.wait_for_hand_over().await;
        assert_eq!(test.cluster.read(&test.old, 10).await, test.writer.written);
        assert_ne!(test.segment(1), test.intact);

        test.disk(1).set_fault(|_| None);
        test.expect_whole().await;
    });
}

#[test]
fn a_leader_whose_uncommitted_batch_is_corrupt_hands_over_and_truncates_it() {
    run(async {
        let mut test = Written::on(&[1, 2, 3], &[PATIENT_LEADER]).await;

        // The batch goes bad before the first read after its append.
        let end = test.intact.len();
        let mut is_done = false;
        test.disk(1).set_hook(move |disk, call| {
            let has_batch = || disk.contents(Path::new(OLD)).unwrap().len() > end;
            if call == Call::Read && !is_done && has_batch() {
                disk.flip_bit(Path::new(OLD), end + MAGIC);
                is_done = true;
            }
            Ok(())
        });
        test.writer.write(&test.old, 1).await;

        test.wait_for_hand_over().await;
        test.expect_whole().await;
    });
}

/// By then the high watermarks are checkpointed, and the recovery points are not.
const HIGH_WATERMARKS_CHECKPOINTED: Duration = Duration::from_secs(7);

#[test]
fn corrupt_records_behind_the_recovery_points_of_all_replicas_cost_no_record() {
    run(async {
        let mut test = Written::on(&[1, 2, 3], &[]).await;
        sleep(HIGH_WATERMARKS_CHECKPOINTED).await;

        test.crash_all(|test, id, disk| {
            disk.flip_bit(Path::new(OLD), test.position(2 * id - 2) + RECORDS);
        })
        .await;

        test.expect_whole().await;
    });
}

#[test]
fn a_replica_that_cannot_be_opened_after_a_crash_of_all_is_copied_again() {
    run(async {
        for (damaged, byte) in [(1, OFFSET), (2, LENGTH), (3, EPOCH), (1, LOW_EPOCH), (1, MAGIC)] {
            let mut test = Written::on(&[1, 2, 3], &[]).await;
            sleep(HIGH_WATERMARKS_CHECKPOINTED).await;

            test.crash_all(|test, id, disk| {
                if id == damaged {
                    disk.flip_bit(Path::new(OLD), test.position(4) + byte);
                }
            })
            .await;

            test.expect_all_records().await;
        }
    });
}

#[test]
fn the_only_copy_keeps_the_intact_batches_behind_damage_that_was_synced() {
    run(async {
        for byte in [OFFSET, LENGTH, MAGIC, RECORDS] {
            let mut test = Written::on(&[1], &[]).await;
            sleep(HIGH_WATERMARKS_CHECKPOINTED).await;

            test.corrupt(1, 4, byte);
            let damaged = test.segment(1);
            test.crash_all(|_, _, _| {}).await;

            sleep(Duration::from_secs(5)).await;
            assert_eq!(test.segment(1), damaged, "byte {byte}");
        }
    });
}

#[test]
fn the_only_copy_is_opened_when_it_is_cut_at_its_damage_as_the_manual_says() {
    run(async {
        let mut test = Written::on(&[1], &[]).await;
        sleep(HIGH_WATERMARKS_CHECKPOINTED).await;
        test.corrupt(1, 4, MAGIC);
        test.crash_all(|_, _, _| {}).await;

        let disk = test.cluster.stop(1).await;
        disk.put(Path::new(OLD), test.intact[..test.position(4)].to_vec());
        test.cluster.start_node(1, disk);

        let read = timeout(PATIENCE, test.cluster.read(&test.old, 4)).await;
        assert_eq!(read.expect("the log is opened"), test.writer.written[..4]);
    });
}

#[test]
fn a_start_finishes_the_removal_of_a_moved_replica() {
    run(async {
        let mut test = Written::on(&[1, 2], &[PROMPT_DELETION]).await;
        let disk = test.cluster.stop(1).await;
        test.cluster.start_node(1, disk);
        test.cluster.wait_until_ready().await;
        test.cluster.wait_for_isr(&test.old, 2).await;

        test.cluster.begin_move(&test.old, &[1]).await;
        wait_until("the replica has left", || test.segment(2).is_empty()).await;
        let disk = test.cluster.stop(2).await;
        test.cluster.start_node(2, disk);

        wait_until("the removed log is deleted", || !test.has_files(2)).await;
    });
}

#[test]
fn the_gaps_of_a_formerly_compacted_topic_are_read_and_copied() {
    run(async {
        let mut test = Written::on(&[1], &[]).await;
        let kept = [2, 3, 5, 7, 9];
        let batch = |nth: usize| &test.intact[test.position(nth)..test.position(nth + 1)];
        let compacted = kept.map(batch).concat();

        let disk = test.cluster.stop(1).await;
        disk.put(Path::new(OLD), compacted.clone());
        test.cluster.start_node(1, disk);

        let read = timeout(PATIENCE, test.cluster.read(&test.old, kept.len())).await;
        assert_eq!(read.expect("all are served"), kept.map(|nth| test.writer.written[nth].clone()));

        test.cluster.begin_move(&test.old, &[1, 2]).await;
        wait_until("the log is copied", || test.segment(2) == compacted).await;
    });
}

/// Leaves no index that names the batch. Returns how many batches the segment keeps.
fn remove_last_batch_of_first_segment(disk: &MemoryDisk) -> usize {
    let mut batches = Batch::split_all(disk.contents(Path::new(OLD)).unwrap().into()).unwrap();
    batches.pop();
    disk.put(Path::new(OLD), batches.iter().flat_map(Batch::to_bytes).collect());
    for ending in ["index", "timeindex"] {
        disk.remove(&Path::new(OLD).with_extension(ending)).unwrap();
    }
    batches.len()
}

#[test]
fn a_gap_between_segments_is_no_damage_only_if_a_peer_has_it_too() {
    run(async {
        for replicas in [&[1][..], &[1, 2]] {
            let mut test = Written::on(replicas, &SHORT_SEGMENTS).await;
            let mut disks = Vec::new();
            for id in 1..=replicas.len() {
                disks.push(test.cluster.stop(id).await);
            }

            let mut removed = 0;
            for (id, disk) in (1..).zip(disks) {
                removed = remove_last_batch_of_first_segment(&disk);
                test.cluster.start_node(id, disk);
            }
            test.writer.written.remove(removed);

            let read = timeout(PATIENCE, test.cluster.read(&test.old, 9)).await;
            assert_eq!(read.ok(), (replicas.len() > 1).then_some(test.writer.written));
        }
    });
}

#[test]
fn a_gap_between_segments_is_filled_by_a_peer_that_was_away() {
    run(async {
        let options = [&SHORT_SEGMENTS[..], &[SCRUBBED]].concat();
        let mut test = Written::on(&[1, 2], &options).await;
        let damaged = test.cluster.stop(1).await;
        let away = test.cluster.stop(2).await;

        remove_last_batch_of_first_segment(&damaged);
        test.cluster.start_node(1, damaged);
        sleep(Duration::from_secs(10)).await;
        test.cluster.start_node(2, away);

        wait_until("the batch is back", || test.segment(1) == test.intact).await;
    });
}

#[test]
fn lasting_damage_forbids_only_the_stop_of_its_partitions_brokers() {
    run(async {
        let test = Written::on(&[1, 2], &[SCRUBBED]).await;
        test.corrupt(1, 4, RECORDS);
        test.corrupt(2, 4, RECORDS);
        sleep(Duration::from_secs(5)).await;

        let admin = Admin::new(&test.cluster.client());
        for (node, is_forbidden) in [(1, true), (2, true), (3, false)] {
            let stop = Stop::of_node(node);
            let health = stop.check(&admin, Survey::take(&admin).await.unwrap()).await.unwrap();
            let mut kinds = health.troubles.iter().map(|trouble| trouble.kind);
            assert_eq!(kinds.any(|kind| kind == Kind::ReplicaDamaged), is_forbidden, "node {node}");
        }
    });
}

#[test]
fn the_oldest_segments_come_back_after_an_operator_has_removed_them() {
    run(async {
        let mut test = Written::on(&[1, 2, 3], &SHORT_SEGMENTS).await;
        let disk = test.cluster.stop(1).await;

        let dir = Path::new(OLD).parent().unwrap();
        let mut segments = disk.paths();
        segments.retain(|path| path.starts_with(dir) && path.extension() == Some("log".as_ref()));
        let mut removed = Vec::new();
        for segment in &segments[..2] {
            removed.extend(disk.contents(segment).unwrap());
            for ending in ["log", "index", "timeindex"] {
                disk.remove(&segment.with_extension(ending)).unwrap();
            }
        }

        // Retention must not take the lost records for expired ones.
        disk.set_modified_ms(i64::MAX);
        test.cluster.start_node(1, disk);
        wait_until("the records are back", || test.segment(1) == removed).await;
        assert!(!test.has_stray(1));
    });
}
