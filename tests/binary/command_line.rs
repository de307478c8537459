//! The commands as processes, on three nodes of which one is stopped by SIGSTOP: it accepts connections, and never responds.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::node::harness::addresses::{first_port, new_host};
use crate::node::harness::eventually;

/// Killed when a test fails.
struct Process(Option<Child>, String);

impl Process {
    fn start(line: &str, brokers: &str) -> Process {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
        command.env_clear().env("OTTLA_BROKERS", brokers).args(line.split(' '));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Process(Some(command.spawn().unwrap()), line.to_owned())
    }

    fn child(&mut self) -> &mut Child {
        self.0.as_mut().unwrap()
    }

    fn feed(mut self, text: &str) -> Process {
        self.child().stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
        self
    }

    fn signal(&mut self, signal: Signal) {
        kill_process(Pid::from_child(self.child()), signal).unwrap();
    }

    fn next_line(&mut self) -> String {
        let mut line = String::new();
        let output = self.child().stdout.as_mut().unwrap();
        BufReader::with_capacity(1, output).read_line(&mut line).unwrap();
        line
    }

    /// Closes its input. Returns its output and its errors.
    fn exits_with(mut self, code: i32) -> (String, String) {
        let output = self.0.take().unwrap().wait_with_output().unwrap();
        let [out, errors] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        assert_eq!(output.status.code(), Some(code), "{}: {errors}", self.1);
        (out, errors)
    }

    fn output(self) -> String {
        self.exits_with(0).0
    }

    fn json(self) -> Vec<Value> {
        self.output().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

static HOSTS: LazyLock<[String; 3]> = LazyLock::new(|| std::array::from_fn(|_| new_host()));

fn broker(node: u64) -> String {
    format!("{}:{}", HOSTS[node as usize - 1], first_port())
}

fn controller(node: u64) -> String {
    format!("{}:{}", HOSTS[node as usize - 1], first_port() + 1)
}

fn start_cluster(dir: &Path) -> Vec<Process> {
    let voters: Vec<String> = (1..=3).map(|node| format!("{node}@{}", controller(node))).collect();
    let file = |node: u64, extension: &str| dir.join(format!("{node}.{extension}"));
    let nodes = (1..=3).map(|node| {
        let voters = voters.join(",");
        let options = format!(
            "node.id={node}\nprocess.roles=broker,controller\nlog.dirs={}\n\
             listeners=PLAINTEXT://{},CONTROLLER://{}\n\
             controller.listener.names=CONTROLLER\ncontroller.quorum.voters={voters}\n\
             default.replication.factor=3\noffsets.topic.replication.factor=3\n\
             offsets.topic.num.partitions=3\ngroup.initial.rebalance.delay.ms=0\n",
            file(node, "data").display(),
            broker(node),
            controller(node)
        );
        fs::write(file(node, "properties"), options).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
        command.env_clear().stderr(Stdio::null()).args(["--cluster-id", "MkU3OEVBNTcwNTJENDM2Qg"]);
        command.arg("--config").arg(file(node, "properties"));
        command.arg("--ports-file").arg(file(node, "json"));
        Process(Some(command.spawn().unwrap()), format!("node {node}"))
    });
    let nodes = nodes.collect();
    eventually("all nodes serve", || (1..=3).all(|node| file(node, "json").exists()));
    nodes
}

#[test]
fn every_command_fails_over_from_a_silent_node() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start_cluster(dir.path());
    let start = |line: &str, first: u64| {
        let brokers = [first, first % 3 + 1].map(broker).join(",");
        Process::start(&format!("{line} --timeout 2min"), &brokers)
    };
    start("topic create live old -p 3", 1).output();
    start("produce old", 1).feed("a\n").output();
    start("group seek billing --topic old --to start", 1).output();
    // The silent node is the coordinator of the group, leads a partition, and is first in the bootstrap list.
    let silent =
        start("group describe billing --json", 1).json()[0]["coordinator"].as_u64().unwrap();
    let run = |line: &str| start(line, silent);
    let partitions = run("topic describe live --json").json();
    let led = partitions.iter().position(|partition| partition["leader"] == silent).unwrap();
    let mut reader = run(&format!("consume live -p {led} -c 3"));
    let writer = run(&format!("produce live -p {led}")).feed("1\n");
    assert_eq!(reader.next_line(), "1\n");

    nodes[silent as usize - 1].signal(Signal::STOP);
    let writer = writer.feed("2\n");
    let new_writer = run(&format!("produce live -p {led}")).feed("2\n");
    let [alone, member, topics, check, groups, lag, cluster, options] = [
        "consume old -e",
        "consume old -e -g other",
        "topic list",
        "topic describe --under-replicated --exit-code",
        "group list",
        "group lag billing",
        "cluster describe",
        "config get --topic old cleanup.policy",
    ]
    .map(run);
    writer.output();
    new_writer.output();
    assert_eq!(reader.output(), "2\n2\n");
    assert_eq!((alone.output(), member.output()), ("a\n".to_owned(), "a\n".to_owned()));
    assert!(topics.output().contains("\nlive "));
    assert!(check.exits_with(10).0.contains("\n__consumer_offsets "));
    assert!(groups.output().contains("\nbilling "));
    assert!(lag.output().starts_with("group billing  Empty  lag 1\n"));
    assert!(cluster.output().starts_with("cluster "));
    assert!(options.output().contains("delete"));
    assert_eq!(run("consume live -e").output(), "1\n2\n2\n");

    let (_, said) = Process::start("topic list --timeout 1s", &broker(silent)).exits_with(5);
    assert!(said.contains(&format!("{}: no response within 1s", broker(silent))), "{said}");
    run("group delete billing --yes").output();
    let mut interrupted = run("produce live --json").feed("3\n");
    interrupted.next_line();
    let _open = interrupted.child().stdin.take();
    interrupted.signal(Signal::INT);
    assert!(interrupted.exits_with(130).1.contains("1 record written (line 1); the rest"));

    let unregister = format!("cluster unregister {silent} --json");
    assert!(run(&unregister).exits_with(2).1.contains("--yes"));
    assert_eq!(run(&format!("{unregister} --yes")).json()[0]["state"], "unregistered");
    eventually("the broker is not listed", || !run("cluster describe").output().contains("fenced"));
}

#[test]
fn a_closed_pipe_is_no_error() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
    let output = command.env_clear().args(["completions", "bash"]).stdout(writer).output().unwrap();
    assert_eq!((output.status.code(), &output.stderr[..]), (Some(0), &b""[..]));
}

/// The archive has a tiered topic with transactions, a retired segment, and packs of two points.
#[test]
fn a_store_of_format_1_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let archive =
        flate2::read::GzDecoder::new(&include_bytes!("../golden/store-format-1.tar.gz")[..]);
    tar::Archive::new(archive).unpack(&dir).unwrap();
    let home = dir.path().display();
    let own = format!("file://{home}/new");
    let restore = format!("restore --from file://{home}/store --data-dir {home}/data");
    Process::start(&format!("{restore} -D object.store.url={own}"), "unused").output();
    let node = ottla::Node::builder()
        .data_dir(dir.path().join("data"))
        .option("object.store.url", own)
        .start()
        .unwrap();
    assert_eq!(
        Process::start("consume t -e", &node.bootstrap_servers()).output(),
        "tiered\npacked\nlast\n"
    );
}
