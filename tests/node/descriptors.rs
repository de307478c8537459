//! A process that may have few files open: more partitions than descriptors, and more clients.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use ottla_protocol::error::ErrorCode;
use rustix::process::Signal;

use super::harness::calls::{PRODUCE, batch, code, expect_service, produce_request, values_of};
use super::harness::eventually;
use super::harness::wire::Wire;
use super::process::Process;

const PARTITIONS: i32 = 200;

fn write_all(at: SocketAddr, topic: &str, value: &str) {
    let mut wire = Wire::connect(at);
    for partition in 0..PARTITIONS {
        let request = produce_request(topic, partition, batch(&[value]), -1);
        let response = wire.call(&request, PRODUCE);
        let answer = &response.responses[0].partition_responses[0];
        assert_eq!(code(answer.error_code), ErrorCode::None, "partition {partition}");
    }
}

fn read_all(at: SocketAddr, topic: &str, expected: &[&str]) {
    let mut wire = Wire::connect(at);
    for partition in 0..PARTITIONS {
        let read = values_of(&wire.read_batches(topic, partition, 0));
        assert_eq!(read, expected, "partition {partition}");
    }
}

/// Files below the data directory that the process has open.
fn open_logs(process: &Process, topic: &str) -> Vec<String> {
    let descriptors = fs::read_dir(format!("/proc/{}/fd", process.child.id())).unwrap();
    let targets = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    let names = targets.map(|target| target.to_string_lossy().into_owned());
    names.filter(|name| name.contains(&format!("/{topic}-"))).collect()
}

/// A broker that may have 64 files open.
fn start(dir: &Path) -> Process {
    let ports_file = dir.join("ports.json");
    let _ = fs::remove_file(&ports_file);
    let limited = "ulimit -n 64 && exec \"$0\" \"$@\"";
    let mut command = Command::new("sh");
    command.env_clear().current_dir(dir).stdin(Stdio::null()).stderr(Stdio::null());
    command.args(["-c", limited, env!("CARGO_BIN_EXE_ottla"), "--listen", "127.0.0.1:0"]);
    command.args(["--data-dir", "data", "-D", "log.flush.offset.checkpoint.interval.ms=200"]);
    command.arg("--ports-file").arg(&ports_file);
    Process { child: command.spawn().unwrap(), ports_file }
}

#[test]
fn many_partitions_are_written_and_read_with_few_descriptors() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = start(dir.path());
    let mut wire = Wire::connect(process.address());
    wire.create("t", PARTITIONS, &[]);
    assert_eq!(open_logs(&process, "t"), [""; 0], "nothing was written yet");
    write_all(process.address(), "t", "one");
    write_all(process.address(), "t", "two");
    // With so few descriptors, only the file that was last opened for a reader may stay open.
    eventually("partitions at rest close their files", || open_logs(&process, "t").len() <= 1);
    read_all(process.address(), "t", &["one", "two"]);
    // A checkpoint that opens a file after the last read takes its place, so the read is repeated.
    eventually("reads leave one file open", || {
        wire.read_batches("t", 0, 0);
        open_logs(&process, "t").len() == 1
    });
    write_all(process.address(), "t", "three");
    process.signal(Signal::KILL);
    process.wait();
    process = start(dir.path());
    read_all(process.address(), "t", &["one", "two", "three"]);
    process.signal(Signal::TERM);
    assert_eq!(process.wait().code(), Some(0));
    assert!(dir.path().join("data/.kafka_cleanshutdown").exists());
}

#[test]
fn more_clients_than_descriptors_harm_nobody_for_long() {
    let dir = tempfile::tempdir().unwrap();
    let process = start(dir.path());
    let mut wire = Wire::connect(process.address());
    wire.create("t", 1, &[]);
    let crowd: Vec<Wire> = (0..100).map(|_| Wire::connect(process.address())).collect();
    for n in 0..20 {
        assert_eq!(wire.append("t", &["beside a crowd"]), n);
    }
    drop(crowd);
    let serves = |at| std::panic::catch_unwind(|| expect_service(at)).is_ok();
    eventually("others get in again", || serves(process.address()));
}
