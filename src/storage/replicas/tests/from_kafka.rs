//! The first starts on a directory of a killed Kafka.

use ottla_base::env::disk::Disk;

use super::node::Promises;
use super::*;

const RECOVERY_POINTS: &str = "/a/recovery-point-offset-checkpoint";

/// Kafka has compacted the first of three segments, whose second record is gone. Its checkpoints
/// have `entries`.
fn killed_in_compaction(entries: &str) -> (MemoryDisk, Promises) {
    let disk = MemoryDisk::default();
    let mut promises = run(&disk, 1, async |env| {
        let mut node =
            Node::start(&env, node::image(&[("cleanup.policy", "compact")])).await.unwrap();
        node.write(5).await;
        node.storage.stop(None, || (Offset(0), None)).await;
        node.promises
    });

    for directory in ["/a", "/b"].map(Path::new) {
        disk.remove(&directory.join(".kafka_cleanshutdown")).unwrap();
    }
    disk.put(Path::new(RECOVERY_POINTS), entries.into());
    disk.put(Path::new("/a/replication-offset-checkpoint"), entries.into());

    let first = Path::new("/a/t-0/00000000000000000000.log");
    let records = disk.contents(first).unwrap();
    disk.put(first, records[..records.len() / 2].to_vec());
    for index in ["index", "timeindex"] {
        disk.put(&first.with_extension(index), Vec::new());
    }
    promises.acknowledged.remove(&1);
    (disk.copy(), promises)
}

fn start_and_read(disk: &MemoryDisk, promises: &Promises) -> BTreeMap<i64, u8> {
    run(disk, 1, async |env| Node::start(&env, promises.clone()).await.unwrap().read().await)
}

#[test]
fn a_gap_of_kafka_costs_no_record_wherever_the_first_start_is_interrupted() {
    // Kafka's files are empty until its first checkpoint.
    for entries in ["", "0\n1\nt 0 0\n"] {
        let (disk, promises) = killed_in_compaction(entries);
        let left = Arc::new(std::sync::Mutex::new(Vec::new()));
        let hooks_left = left.clone();
        let mut turn = 0;
        disk.set_hook(move |disk, call| {
            if call != Call::Read {
                turn += 1;
                let after_loss = disk.after_power_loss(|bound| turn % bound);
                hooks_left.lock().unwrap().extend([disk.copy(), after_loss]);
            }
            Ok(())
        });
        assert_eq!(start_and_read(&disk, &promises), promises.acknowledged);

        let left = std::mem::take(&mut *left.lock().unwrap());
        assert!(left.len() > 20, "{}", left.len());
        for (at, disk) in left.iter().enumerate() {
            assert_eq!(start_and_read(disk, &promises), promises.acknowledged, "state {at}");
        }
    }
}

#[test]
fn a_log_of_kafka_has_a_checkpoint_of_ottla_before_it_is_served() {
    let (disk, promises) = killed_in_compaction("");
    start_and_read(&disk, &promises);

    let text = String::from_utf8(disk.contents(Path::new(RECOVERY_POINTS)).unwrap()).unwrap();
    assert!(text.starts_with("0\n2\nt 0 5\n#crc32c"), "{text}");
}

#[test]
fn the_entries_of_a_log_that_kafka_has_deleted_do_not_count_for_a_new_one() {
    let (disk, _) = killed_in_compaction("0\n1\nt 0 4\n");
    let deleted = format!("/a/t-0.{}-delete", "0".repeat(32));
    disk.rename(Path::new("/a/t-0"), Path::new(&deleted)).unwrap();

    let mut promises = Promises::default();
    promises.create(node::NEW_ID, &[]);
    assert_eq!(start_and_read(&disk.copy(), &promises), BTreeMap::new());
}
