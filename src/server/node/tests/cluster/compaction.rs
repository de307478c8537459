//! Tests of compaction while a replica is away or damaged.

use ottla_protocol::records::batch::Batch;

use super::*;

impl Appender {
    /// Each record is in a segment of its own, by its timestamp.
    async fn put(&mut self, topic: &Topic, key: &'static str, value: Option<&'static str>) {
        self.written.push(Bytes::new());
        let timestamp_ms = 1_767_225_600_000 + 10 * self.written.len() as i64;
        let (key, value) = (Some(Bytes::from(key)), value.map(Bytes::from));
        let record = NewRecord { timestamp_ms, key, value, headers: vec![] };
        let mut requests = [vec![self.producer.build_batch(topic, 0, vec![record])]];
        self.producer.deliver(&mut requests).await;
        assert!(matches!(requests[0][0].outcome(), Some(Outcome::Acknowledged { .. })));
    }
}

/// Waits until the log has records of just these keys.
async fn wait_for_keys(disk: &MemoryDisk, wanted: &[&str]) {
    let keys = || {
        let mut paths = disk.paths();
        paths.retain(|path| path.starts_with("/disk/data/table-0"));
        paths.retain(|path| path.extension().is_some_and(|it| it == "log"));
        paths.sort();
        let segments = paths.iter().filter_map(|path| disk.contents(path));
        let batches = segments.flat_map(|it| Batch::split_all(it.into()).unwrap_or_default());
        let records = batches.flat_map(|batch| batch.records(1 << 20).collect::<Vec<_>>());
        records.map(|record| record.unwrap().key.unwrap()).collect::<Vec<_>>()
    };
    let reached = async {
        while keys() != wanted {
            sleep(Duration::from_millis(20)).await;
        }
    };
    let reached = timeout(PATIENCE, reached).await;
    assert!(reached.is_ok(), "{:?} instead of {wanted:?}", keys());
}

#[test]
fn tombstones_that_were_kept_for_a_replica_go_without_further_writes_when_it_is_back() {
    run(async {
        let mut cluster = Cluster::start_with(vec![
            ("log.cleanup.policy", "compact"),
            ("log.roll.ms", "1"),
            ("log.cleaner.backoff.ms", "20"),
            ("log.cleaner.min.cleanable.ratio", "0"),
            ("log.cleaner.delete.retention.ms", "0"),
        ])
        .await;
        let topic = cluster.create_on("table", &[1, 2, 3]).await;
        let mut writer = Appender::new(&cluster).await;
        let away = cluster.stop(3).await;
        cluster.wait_for_isr(&topic, 2).await;
        let disk = cluster.nodes[0].as_ref().expect("it runs").disk.clone();
        writer.put(&topic, "deleted", Some("value")).await;
        writer.put(&topic, "deleted", None).await;
        writer.put(&topic, "a", Some("1")).await;
        wait_for_keys(&disk, &["deleted", "a"]).await;
        // The next cleaning finds the time of the tombstone over.
        writer.put(&topic, "a", Some("2")).await;
        writer.put(&topic, "b", Some("1")).await;
        wait_for_keys(&disk, &["deleted", "a", "b"]).await;
        cluster.start_node(3, away);
        wait_for_keys(&disk, &["a", "b"]).await;
    });
}

#[test]
fn a_corrupt_tombstone_that_the_peers_have_removed_heals_and_brings_no_value_back() {
    run(async {
        for damaged in [1, 3] {
            let mut cluster = Cluster::new(vec![
                ("log.cleanup.policy", "compact"),
                ("log.roll.ms", "1"),
                ("log.cleaner.backoff.ms", "20"),
                ("log.cleaner.min.cleanable.ratio", "0"),
                ("log.cleaner.delete.retention.ms", "0"),
                ("log.scrub.interval.ms", "500"),
            ]);
            let disks = [(); 3].map(|()| empty_disk());
            (1..=3).for_each(|id| cluster.start_node(id, disks[id - 1].clone()));
            cluster.wait_until_ready().await;

            // One replica cannot compact while the others remove a value, and then its tombstone.
            let disk = &disks[damaged - 1];
            disk.set_fault(|path| {
                (path.extension()? == "cleaned").then_some(std::io::ErrorKind::StorageFull)
            });
            let topic = cluster.create_on("table", &[1, 2, 3]).await;
            let mut writer = Appender::new(&cluster).await;
            writer.put(&topic, "deleted", Some("value")).await;
            writer.put(&topic, "deleted", None).await;
            writer.put(&topic, "a", Some("1")).await;
            let peers = [&disks[1], &disks[3 - damaged]];
            for peer in peers {
                wait_for_keys(peer, &["deleted", "a"]).await;
            }
            writer.put(&topic, "b", Some("2")).await;
            for peer in peers {
                wait_for_keys(peer, &["a", "b"]).await;
            }

            let removals = disk.hold_removals().await;
            disk.flip_bit(Path::new("/disk/data/table-0/00000000000000000001.log"), 70);
            disk.set_fault(|_| None);
            wait_for_keys(disk, &["a", "b"]).await;

            // Compaction goes on, so the repair has ended before its old files are removed.
            writer.put(&topic, "a", Some("1")).await;
            writer.put(&topic, "d", Some("1")).await;
            wait_for_keys(disk, &["b", "a", "d"]).await;
            drop(removals);

            // The replica compacts again, also after a crash.
            let killed = cluster.kill(damaged);
            cluster.start_node(damaged, killed);
            cluster.wait_until_ready().await;
            writer.put(&topic, "a", Some("3")).await;
            writer.put(&topic, "c", Some("4")).await;
            wait_for_keys(disk, &["b", "d", "a", "c"]).await;
            assert!(!disk.paths().iter().any(|path| path.to_string_lossy().contains("-stray")));
        }
    });
}

const SEGMENT: &str = "/disk/data/table-0/00000000000000000000.log";
const MAGIC: usize = 16;

/// Node 1 closes no segment, so it keeps a value and its tombstone, which the last replica removes.
async fn compacted_by_peer(
    replicas: &[i32],
    options_of_2: &[(&'static str, &'static str)],
) -> (Cluster, Topic, Appender, [MemoryDisk; 3]) {
    let mut cluster = Cluster::new(vec![
        ("log.cleanup.policy", "compact,delete"),
        ("log.retention.ms", "-1"),
        ("log.cleaner.backoff.ms", "20"),
        ("log.cleaner.min.cleanable.ratio", "0"),
        ("log.cleaner.delete.retention.ms", "0"),
        ("log.scrub.interval.ms", "500"),
        ("min.insync.replicas", "1"),
    ]);
    let disks = [(); 3].map(|()| empty_disk());
    cluster.start_node(1, disks[0].clone());
    cluster.options.push(("log.roll.ms", "1"));
    cluster.start_node(3, disks[2].clone());
    cluster.options.extend(options_of_2);
    cluster.start_node(2, disks[1].clone());
    cluster.wait_until_ready().await;

    let topic = cluster.create_on("table", replicas).await;
    let mut writer = Appender::new(&cluster).await;
    writer.put(&topic, "deleted", Some("value")).await;
    writer.put(&topic, "deleted", None).await;
    for (key, kept) in [("a", ["deleted", "a"]), ("b", ["a", "b"])] {
        writer.put(&topic, key, Some("1")).await;
        wait_for_keys(&disks[replicas.len() - 1], &kept).await;
    }
    (cluster, topic, writer, disks)
}

fn batches_of(disk: &MemoryDisk) -> Vec<Batch> {
    Batch::split_all(disk.contents(Path::new(SEGMENT)).unwrap().into()).unwrap()
}

fn corrupt_tombstone(disk: &MemoryDisk) {
    disk.flip_bit(Path::new(SEGMENT), batches_of(disk)[0].size_bytes() as usize + MAGIC);
}

#[test]
fn a_follower_heals_whose_truncation_needs_a_batch_that_its_peers_have_removed() {
    run(async {
        let (mut cluster, topic, mut writer, disks) = compacted_by_peer(&[1, 2], &[]).await;

        // Node 1 has a last batch that the next leader has never got.
        let disk = cluster.stop(1).await;
        let mut divergent = batches_of(&disk)[3].to_bytes().to_vec();
        divergent[..8].copy_from_slice(&4i64.to_be_bytes());
        let segment = disk.contents(Path::new(SEGMENT)).unwrap();
        disk.put(Path::new(SEGMENT), [segment, divergent].concat());
        writer.put(&topic, "c", Some("1")).await;

        // The damage comes after the log is opened, and before it is truncated.
        let leader = cluster.stop(2).await;
        cluster.start_node(1, disk);
        cluster.wait_until_ready().await;
        assert_eq!(batches_of(&disks[0]).len(), 5);
        corrupt_tombstone(&disks[0]);
        cluster.start_node(2, leader);

        wait_for_keys(&disks[0], &["a", "b", "c"]).await;
        cluster.wait_for_isr(&topic, 2).await;
        assert!(!disks[0].paths().iter().any(|path| path.to_string_lossy().contains("-stray")));
    });
}

#[test]
fn a_log_is_copied_from_the_second_whole_peer_if_the_first_one_lacks_its_start() {
    run(async {
        // Node 2 is whole, but its retention has removed the start of the log.
        let short_retention = [
            ("log.retention.bytes", "1"),
            ("log.retention.check.interval.ms", "100"),
            ("log.initial.task.delay.ms", "0"),
        ];
        let (_cluster, _, _, disks) = compacted_by_peer(&[1, 2, 3], &short_retention).await;
        wait_for_keys(&disks[1], &["b"]).await;

        corrupt_tombstone(&disks[0]);

        wait_for_keys(&disks[0], &["a", "b"]).await;
    });
}
