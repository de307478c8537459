//! Segments that are missing or cut, segments of a topic whose writes nobody waits for, and what is
//! remembered of records that are gone.

use std::fs::{self, OpenOptions};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use ottla_base::types::ProducerId;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::build::{BatchOptions, Producer};

use super::harness::calls::{batch, batch_of, code, now_ms, record_at, values};
use super::harness::eventually;
use super::harness::node::Node;
use super::harness::wire::Wire;

const OFTEN: [(&str, &str); 2] =
    [("log.retention.check.interval.ms", "20"), ("log.flush.offset.checkpoint.interval.ms", "0")];

fn segment(dir: &Path, base: i64) -> PathBuf {
    dir.join(format!("t-0/{base:020}.log"))
}

/// Two batches to a segment: 0 and 1, 2 and 3, 4 and 5.
fn write_three_segments(wire: &mut Wire) -> Vec<String> {
    wire.create("t", 1, &[("segment.bytes", "1048576")]);
    let values: Vec<String> = (0..6).map(|n| format!("{n}").repeat(500_000)).collect();
    for value in &values {
        wire.append("t", &[value]);
    }
    values
}

/// Those are refused, all others are read.
fn expect_hole(wire: &mut Wire, written: &[String], missing: &Range<i64>) {
    for at in 0..6 {
        let read = wire.fetch("t", at);
        match missing.contains(&at) {
            true => assert_eq!(code(read.error_code), ErrorCode::KafkaStorageError, "{at}"),
            false => assert_eq!(values(&read.records)[0], written[at as usize]),
        }
    }
    assert_eq!(wire.list_offset("t", -2).1, 0);
    assert!(wire.append("t", &["more"]) >= 6);
}

#[test]
fn a_reader_is_never_led_past_records_that_are_missing() {
    type Harm = fn(&Path);
    let remove: Harm = |segment| fs::remove_file(segment).unwrap();
    let remove_all: Harm = |segment| {
        let endings = ["log", "index", "timeindex"];
        endings.iter().for_each(|it| fs::remove_file(segment.with_extension(it)).unwrap());
    };
    let shorten: Harm = |segment| {
        let file = OpenOptions::new().write(true).open(segment).unwrap();
        file.set_len(file.metadata().unwrap().len() / 2).unwrap();
    };
    let harms = [(remove, 2, 2..4), (remove_all, 2, 2..4), (shorten, 2, 3..4), (remove, 0, 0..2)];
    for (harm, base, missing) in harms {
        for clean in [Some(true), Some(false), None] {
            let dir = tempfile::tempdir().unwrap();
            let mut node = Node::start(dir.path(), &[]);
            let written = write_three_segments(&mut node.connect());
            match clean {
                Some(true) => node.stop().unwrap(),
                Some(false) => {
                    // Until a checkpoint it would be the end of the log that is torn.
                    let points = dir.path().join("recovery-point-offset-checkpoint");
                    node.stop().unwrap();
                    node = Node::start(dir.path(), &[]);
                    assert!(fs::read_to_string(points).unwrap().contains("t 0 6"));
                    node.kill();
                }
                None => {
                    harm(&segment(dir.path(), base));
                    expect_hole(&mut node.connect(), &written, &missing);
                    continue;
                }
            }
            harm(&segment(dir.path(), base));
            let node = Node::start(dir.path(), &OFTEN);
            expect_hole(&mut node.connect(), &written, &missing);
        }
    }
}

#[test]
fn a_topic_that_is_synced_by_itself_rolls_and_forgets_while_it_is_written() {
    for limit in [("retention.bytes", "2500000"), ("retention.ms", "200")] {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path(), &OFTEN);
        let mut wire = node.connect();
        let configs = [
            ("flush.messages", "9223372036854775807"),
            ("segment.bytes", "1048576"),
            ("file.delete.delay.ms", "0"),
            limit,
        ];
        wire.create("t", 1, &configs);
        let value = "v".repeat(500_000);
        let mut end = 0;
        eventually("segments are gone", || {
            end = wire.append("t", &[&value]) + 1;
            wire.list_offset("t", -2).1 >= 20
        });
        let points = dir.path().join("recovery-point-offset-checkpoint");
        eventually("recovery begins at the end", || {
            fs::read_to_string(&points).is_ok_and(|lines| lines.contains(&format!("t 0 {end}\n")))
        });
        node.kill();
        let node = Node::start(dir.path(), &OFTEN);
        assert_eq!(node.connect().append("t", &["more"]), end);
    }
}

#[test]
fn a_batch_that_comes_again_is_known_when_its_records_are_gone() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &OFTEN[..1]);
    let mut wire = node.connect();
    wire.create("t", 1, &[("retention.ms", "3600000"), ("file.delete.delay.ms", "0")]);
    let (id, epoch) = wire.new_producer();
    let producer = Some(Producer { id: ProducerId(id), epoch, base_sequence: 0 });
    let old = record_at(now_ms() - 7_200_000, "old");
    let sent = batch_of(BatchOptions { producer, ..BatchOptions::default() }, [old]);
    assert_eq!(wire.produce("t", sent.clone()).base_offset, 0);
    eventually("the record is gone", || wire.list_offset("t", -2).1 == 1);
    node.kill();
    let node = Node::start(dir.path(), &[]);
    let again = node.connect().produce("t", sent);
    assert_eq!((code(again.error_code), again.base_offset), (ErrorCode::None, 0));
    assert_eq!(node.connect().list_offset("t", -1).1, 1);
}

#[test]
fn records_of_a_later_epoch_than_the_metadata_names_are_left_as_they_are() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    node.connect().create("t", 1, &[]);
    node.connect().append("t", &["a", "b"]);
    node.stop().unwrap();
    let epochs = dir.path().join("t-0/leader-epoch-checkpoint");
    let known = fs::read_to_string(&epochs).unwrap();
    // As a log is that lives on beside an older copy of the metadata.
    fs::write(&epochs, "0\n1\n70 0\n").unwrap();
    let records = fs::read(segment(dir.path(), 0)).unwrap();
    let later = [&records[..12], &70_i32.to_be_bytes(), &records[16..]].concat();
    fs::write(segment(dir.path(), 0), later).unwrap();
    let node = Node::start(dir.path(), &[]);
    let mut wire = node.connect();
    assert_eq!(code(wire.produce("t", batch(&["c"])).error_code), ErrorCode::KafkaStorageError);
    assert_eq!(code(wire.fetch("t", 0).error_code), ErrorCode::KafkaStorageError);
    node.stop().unwrap();
    fs::write(&epochs, known).unwrap();
    fs::write(segment(dir.path(), 0), records).unwrap();
    let node = Node::start(dir.path(), &[]);
    assert_eq!(node.connect().read_all("t"), ["a", "b"]);
}

#[test]
fn the_time_of_appending_never_goes_back() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &[]);
    let mut wire = node.connect();
    // What is to be compressed anew is checked at leisure.
    let configs = [("message.timestamp.type", "LogAppendTime"), ("compression.type", "gzip")];
    wire.create("t", 1, &configs);
    let noise: String = (0..900_000u64).map(|n| char::from(33 + (n * n / 7 % 90) as u8)).collect();
    let mut other = node.connect();
    thread::scope(|scope| {
        let slow = scope.spawn(|| {
            for _ in 0..5 {
                other.append("t", &[&noise]);
            }
        });
        while !slow.is_finished() {
            wire.append("t", &["small"]);
            thread::sleep(Duration::from_millis(1));
        }
    });
    let batches = wire.read_batches("t", 0, 0);
    let times: Vec<i64> = batches.iter().map(|batch| batch.max_timestamp_ms()).collect();
    assert!(times.is_sorted(), "{times:?}");
}
