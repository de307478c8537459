//! Old records go by their age and by their number of bytes.

use std::path::Path;

use ottla_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use ottla_protocol::records::build::BatchOptions;

use super::harness::calls::{batch_of, idempotent, now_ms, record_at};
use super::harness::eventually;
use super::harness::faults::{Faults, faulty_env};
use super::harness::node::{Node, configured};
use super::restart::alter_topic;

const OFTEN: (&str, &str) = ("log.retention.check.interval.ms", "20");

fn segments(dir: &Path) -> usize {
    let names = std::fs::read_dir(dir.join("t-0")).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(".log")).count()
}

#[test]
fn records_go_when_they_are_too_old() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[OFTEN]);
    let mut wire = node.connect();
    wire.create("t", 1, &[("retention.ms", "3600000"), ("file.delete.delay.ms", "0")]);
    let old = record_at(now_ms() - 7_200_000, "old");
    wire.produce("t", batch_of(BatchOptions::default(), [old]));
    eventually("the old record is gone", || wire.list_offset("t", -2).1 == 1);
    wire.append("t", &["young"]);
    assert_eq!(wire.read_all("t"), ["young"]);
    eventually("its file is gone", || segments(dir.path()) == 1);
    node.kill();
    let node = Node::start(dir.path(), &[OFTEN]);
    assert_eq!(node.connect().read_all("t"), ["young"]);
}

#[test]
fn records_go_when_there_are_too_many() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[OFTEN]);
    let mut wire = node.connect();
    let configs = [
        ("retention.bytes", "2500000"),
        ("segment.bytes", "1048576"),
        ("file.delete.delay.ms", "0"),
    ];
    wire.create("t", 1, &configs);
    let value = "v".repeat(500_000);
    for _ in 0..12 {
        wire.append("t", &[&value]);
    }
    eventually("the first segments are gone", || wire.list_offset("t", -2).1 >= 6);
    eventually("their files are gone", || segments(dir.path()) <= 3);
    let kept = wire.read_all("t").len();
    assert!((4..=6).contains(&kept), "{kept}");
    assert_eq!(wire.list_offset("t", -1).1, 12);
}

#[test]
fn a_deletion_beside_slow_retention_holds_up_nobody_else() {
    let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::default());
    let start = configured(dir.path(), &[OFTEN]);
    let node = Node::start_in(|runtime| faulty_env(runtime, &faults), start).unwrap();
    let mut wire = node.connect();
    for topic in ["t", "deleted", "other"] {
        wire.create(topic, 1, &[("retention.ms", "-1"), ("file.delete.delay.ms", "0")]);
    }
    wire.append("deleted", &["x"]);
    // Before the stall: the first flush of a log may sync its directory, and all other flushes wait for it.
    let old = record_at(now_ms() - 7_200_000, "old");
    wire.produce("t", batch_of(BatchOptions::default(), [old]));
    faults.stall_directory(Some(&dir.path().join("t-0")));
    alter_topic(&mut wire, "t", "retention.ms", "3600000");
    eventually("retention waits for the disk", || faults.stalls() > 0);
    wire.delete("deleted");
    wire.append("other", &["x"]);
    eventually("the files are gone", || !dir.path().join("deleted-0").exists());
    wire.append("other", &["y"]);
    assert_eq!(wire.list_offset("t", -2).1, 0, "all the while retention waits");
    faults.stall_directory(None);
    eventually("the old record is gone", || wire.list_offset("t", -2).1 == 1);
    node.stop().unwrap();
}

#[test]
fn what_a_deletion_left_is_removed_once_the_broker_serves() {
    let dir = tempfile::tempdir().unwrap();
    let left = dir.path().join(format!("gone-0.{}-delete", "0123456789abcdef".repeat(2)));
    Node::start(dir.path(), &[]).stop().unwrap();
    std::fs::create_dir(&left).unwrap();
    std::fs::write(left.join("00000000000000000000.log"), "no batch").unwrap();
    let node = Node::start(dir.path(), &[]);
    eventually("it is gone", || !left.exists());
    node.stop().unwrap();
}

#[test]
fn retention_replaces_a_missing_snapshot_before_it_deletes_a_producers_batches() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[OFTEN]);
    let mut wire = node.connect();
    wire.create("t", 1, &[("segment.ms", "60000")]);
    let (id, epoch) = wire.new_producer();
    wire.produce("t", idempotent(id, epoch, 0, &["first"]));

    // Its timestamp gives this record a segment of its own.
    wire.produce("t", batch_of(BatchOptions::default(), [record_at(now_ms() + 600_000, "later")]));
    node.stop().unwrap();

    let snapshot = dir.path().join("t-0/00000000000000000001.snapshot");
    let written = std::fs::read(&snapshot).unwrap();
    std::fs::remove_file(&snapshot).unwrap();

    let node = Node::start(dir.path(), &[OFTEN]);
    let mut wire = node.connect();
    alter_topic(&mut wire, "t", "retention.ms", "1");
    eventually("the first segment is gone", || wire.list_offset("t", -2).1 == 1);

    assert_eq!(std::fs::read(&snapshot).unwrap(), written);
    node.stop().unwrap();
}

/// Returns the producer of the one batch that the log has had.
fn write_expire_and_crash(dir: &Path) -> (i64, i16) {
    let node = Node::start(dir, &[OFTEN]);
    let mut wire = node.connect();
    wire.create("t", 1, &[("retention.ms", "1")]);
    let (id, epoch) = wire.new_producer();
    wire.produce("t", idempotent(id, epoch, 0, &["once"]));

    eventually("the batch is deleted", || wire.list_offset("t", -2).1 == 1);
    node.kill();
    (id, epoch)
}

#[test]
fn a_retry_of_a_deleted_batch_is_recognized_after_a_move_to_another_directory() {
    let dir = tempfile::tempdir().unwrap();
    let [from, to] = ["a", "b"].map(|name| dir.path().join(name));
    let (id, epoch) = write_expire_and_crash(&from);
    let both = format!("{},{}", from.display(), to.display());

    for _ in ["after the move", "after a crash"] {
        let node = Node::start(&from, &[("log.dirs", &both)]);
        let mut wire = node.connect();
        let topics = vec![AlterReplicaLogDirTopic { name: "t".into(), partitions: vec![0] }];
        let dirs = vec![AlterReplicaLogDir { path: to.display().to_string().into(), topics }];
        wire.call(&AlterReplicaLogDirsRequest { dirs }, 2);
        eventually("the log has moved", || !from.join("t-0").exists());
        eventually("the copy serves", || wire.list_offset("t", -1).1 == 1);

        let retried = wire.produce("t", idempotent(id, epoch, 0, &["once"]));
        assert_eq!((retried.error_code, retried.base_offset), (0, 0));
        node.kill();
    }
}
