//! `ottla dev`: three real processes that are one cluster.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::binary::private_files::count_closed_files;
use crate::node::harness::eventually;
use crate::node::harness::wire::Wire;

struct Dev {
    child: Child,
    addresses: Vec<SocketAddr>,
    said: BufReader<ChildStderr>,
}

fn ottla(dir: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
    command.env_clear().env("RUST_LOG", "warn").current_dir(dir).stdin(Stdio::null());
    command.args(arguments);
    command
}

impl Dev {
    fn start(dir: &Path) -> Dev {
        Dev::spawn(ottla(dir, &["dev", "--port", "0"]))
    }

    /// Returns when all nodes serve.
    fn spawn(mut command: Command) -> Dev {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (mut line, said) = (String::new(), BufReader::new(child.stderr.take().unwrap()));
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = |text: &str| {
            let mut found = text.trim().to_socket_addrs().unwrap();
            found.find(SocketAddr::is_ipv4).unwrap()
        };
        let addresses = line.split(',').map(address).collect();
        Dev { child, addresses, said }
    }

    fn next_line_with(&mut self, start: &str) -> String {
        let mut line = String::new();
        while !line.starts_with(start) {
            line.clear();
            assert!(self.said.read_line(&mut line).unwrap() > 0, "it ends without {start:?}");
        }
        line.trim_end().to_owned()
    }

    fn stop(mut self) {
        kill_process(Pid::from_child(&self.child), Signal::INT).unwrap();
        assert_eq!(self.child.wait().unwrap().code(), Some(0));
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn pid(dir: &Path, node: u16) -> Pid {
    let text = fs::read(dir.join(format!("cluster/node{node}.json"))).unwrap();
    let ports: serde_json::Value = serde_json::from_slice(&text).unwrap();
    Pid::from_raw(ports["pid"].as_i64().unwrap() as i32).unwrap()
}

/// Each node learns of a new topic in its own time.
fn expect_topic(at: &[SocketAddr], name: &str) {
    for &address in at {
        let mut wire = Wire::connect(address);
        eventually("the topic is known", || wire.describe(name).error_code == 0);
    }
}

#[test]
fn three_processes_are_a_cluster_that_outlives_one_of_them_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(dir.path());
    assert_eq!(dev.addresses.len(), 3);
    Wire::connect(dev.addresses[0]).create("before", 1, &[]);
    expect_topic(&dev.addresses, "before");

    kill_process(pid(dir.path(), 2), Signal::KILL).unwrap();
    let ended = dev.next_line_with("node 2 ended");
    assert!(ended.contains("killed by signal 9"), "{ended}");
    let others = [dev.addresses[0], dev.addresses[2]];
    eventually("the others decide without it", || {
        let created = Wire::connect(others[0]).try_create("after", 1, &[]).error_code;
        created == 0 || created == 36
    });
    expect_topic(&others, "after");

    // As it was told.
    let command = ended.rsplit("ottla ").next().unwrap();
    let arguments: Vec<&str> = command.split(' ').collect();
    let mut again = ottla(dir.path(), &arguments).stderr(Stdio::null()).spawn().unwrap();
    eventually("it serves again", || std::net::TcpStream::connect(dev.addresses[1]).is_ok());
    expect_topic(&dev.addresses[1..2], "after");
    kill_process(Pid::from_child(&again), Signal::TERM).unwrap();
    assert!(again.wait().unwrap().success());
    dev.stop();

    let dev = Dev::start(dir.path());
    expect_topic(&dev.addresses, "after");
    dev.stop();
    assert!(count_closed_files(&dir.path().join("cluster")) > 0);
}

#[test]
fn a_command_under_a_temporary_cluster_has_no_address_of_a_real_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = ottla(dir.path(), &["dev", "--", "/usr/bin/env"]);
    for name in [
        "OTTLA_BROKERS",
        "OTTLA_REGISTRY",
        "OTTLA_CONFIG",
        "KAFKA_BROKERS",
        "kafka_bootstrap_server",
        "SPRING_KAFKA_BOOTSTRAP_SERVERS",
        "APP_SCHEMA_REGISTRY_URL",
    ] {
        command.env(name, "real.invalid");
    }

    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let variables = String::from_utf8(output.stdout).unwrap();
    assert!(variables.contains("SPRING_KAFKA_BOOTSTRAP_SERVERS="), "{variables}");
    assert!(!variables.contains("real.invalid"), "{variables}");
}

#[test]
fn the_nodes_of_a_local_cluster_leave_an_exported_store_alone() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("real-store");
    let mut command = ottla(dir.path(), &["dev", "--port", "0"]);
    command.env("OTTLA_OBJECT_STORE_URL", format!("file://{}", store.display()));
    command.env("OTTLA_BACKUP_ENABLE", "true");

    Dev::spawn(command).stop();
    assert!(!store.exists());
}

#[test]
fn a_node_that_does_not_start_ends_all_with_its_own_words() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = ottla(dir.path(), &["dev", "--port", "0", "-D", "num.partitions=none"]);
    let output = command.output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(78), "{said}");
    assert!(said.starts_with("error: node ") && said.contains("num.partitions"), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");
}
