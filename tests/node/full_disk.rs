//! Not a block and not a file more can be had: what frees room goes on all the same, and so do
//! reads, starts and stops; records are taken again as soon as there is room.

use std::path::Path;
use std::time::Instant;

use ottla_protocol::error::ErrorCode;

use super::harness::calls::{batch, code};
use super::harness::eventually;
use super::harness::faults::{Faults, faulty_env};
use super::harness::node::{Node, configured};
use super::harness::wire::Wire;
use super::restart::alter_topic;

const OFTEN: [(&str, &str); 1] = [("log.retention.check.interval.ms", "50")];
const TOPICS: [&str; 3] = ["a", "b", "c"];

/// A node with records in three topics, and room set aside.
fn prepared(dir: &Path, faults: &Faults) -> Node {
    let node = start(dir, faults);
    let mut wire = node.connect();
    for topic in TOPICS {
        wire.create(topic, 1, &[("segment.bytes", "1048576")]);
        for value in ["first", &"v".repeat(600_000), &"w".repeat(600_000), "last"] {
            wire.append(topic, &[value]);
        }
    }
    eventually("room is set aside", || dir.join(".ottla-reserve-31").exists());
    node
}

fn start(dir: &Path, faults: &Faults) -> Node {
    let start = configured(dir, &OFTEN);
    Node::start_in(|runtime| faulty_env(runtime, faults), start).expect("the node starts")
}

/// What holds on a full disk, whatever happened before.
fn expect_reads_only(wire: &mut Wire) {
    for topic in TOPICS {
        let read = wire.read_all(topic);
        assert_eq!((&*read[0], &*read[3]), ("first", "last"));
        // Larger than the few blocks that a recovery frees, and smaller than a file of the reserve.
        let refused = wire.produce(topic, batch(&[&"x".repeat(100_000)]));
        assert_eq!(code(refused.error_code), ErrorCode::KafkaStorageError);
    }
    assert_eq!(code(wire.try_create("new", 1, &[]).error_code), ErrorCode::KafkaStorageError);
}

fn expect_records_taken(wire: &mut Wire, topic: &str) {
    eventually("records are taken again", || {
        code(wire.produce(topic, batch(&[&"x".repeat(10_000)])).error_code) == ErrorCode::None
    });
}

fn stop_promptly(dir: &Path, node: Node) {
    // After the grace, a process would be ended without a clean stop.
    let grace = configured(dir, &OFTEN).shutdown_grace;
    let begun = Instant::now();
    node.stop().unwrap();

    assert!(begun.elapsed() < grace, "{:?}", begun.elapsed());
    assert!(dir.join(".kafka_cleanshutdown").exists());
}

#[test]
fn deleting_a_topic_frees_it() {
    let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::default());
    let node = prepared(dir.path(), &faults);
    faults.fill_up(dir.path());
    let mut wire = node.connect();
    expect_reads_only(&mut wire);
    wire.delete("a");
    expect_records_taken(&mut wire, "b");
    wire.delete("c");
    eventually("topics can be created again", || {
        code(wire.try_create("new", 1, &[]).error_code) == ErrorCode::None
    });
    stop_promptly(dir.path(), node);
}

#[test]
fn deleting_records_frees_it() {
    let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::default());
    let node = prepared(dir.path(), &faults);
    faults.fill_up(dir.path());
    let mut wire = node.connect();
    expect_reads_only(&mut wire);
    assert_eq!(wire.delete_records("a", 4), (ErrorCode::None, 4));
    expect_records_taken(&mut wire, "b");
    stop_promptly(dir.path(), node);
    let node = start(dir.path(), &faults);
    assert_eq!(node.connect().list_offset("a", -2).1, 4);
}

#[test]
fn retention_frees_it_when_all_is_too_old() {
    let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::default());
    let node = prepared(dir.path(), &faults);
    faults.fill_up(dir.path());
    let mut wire = node.connect();
    expect_reads_only(&mut wire);
    alter_topic(&mut wire, "a", "retention.ms", "1");
    eventually("the records are gone", || wire.list_offset("a", -2).1 == 4);
    expect_records_taken(&mut wire, "a");
}

#[test]
fn it_starts_and_stops_as_ever() {
    let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::default());
    let mut node = prepared(dir.path(), &faults);
    faults.fill_up(dir.path());
    for _ in 0..3 {
        expect_reads_only(&mut node.connect());
        node.kill();
        node = start(dir.path(), &faults);
        expect_reads_only(&mut node.connect());
        stop_promptly(dir.path(), node);
        node = start(dir.path(), &faults);
    }
    let mut wire = node.connect();
    expect_reads_only(&mut wire);
    faults.free_disk();
    TOPICS.iter().for_each(|topic| expect_records_taken(&mut wire, topic));
    stop_promptly(dir.path(), node);
}
