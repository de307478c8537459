//! `docs/cluster.md` as it is written: its three files, on three addresses of this machine.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::node::harness::addresses::{first_port, new_host};
use crate::node::harness::eventually;

const GUIDE: &str = "docs/cluster.md";
const HOSTS: [&str; 3] = ["one", "two", "three"];

fn ottla(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
    command.env_clear().stdin(Stdio::null()).stderr(Stdio::null()).args(arguments);
    command
}

struct Machines {
    hosts: [String; 3],
    dir: tempfile::TempDir,
    running: [Option<Child>; 3],
}

impl Machines {
    /// Writes the file of each machine, with addresses for names.
    fn new() -> Machines {
        let guide = fs::read_to_string(GUIDE).unwrap();
        let blocks = guide.split("```properties\n").skip(1);
        let blocks: Vec<&str> = blocks.map(|rest| rest.split("```").next().unwrap()).collect();
        let [common, of_two, of_three] = blocks[..] else { panic!("{} files", blocks.len()) };
        let hosts = HOSTS.map(|_| new_host());
        let dir = tempfile::tempdir().unwrap();
        for (at, own) in ["", of_two, of_three].into_iter().enumerate() {
            let mut text = format!("{common}{own}");
            for (host, name) in hosts.iter().zip(HOSTS) {
                text = text.replace(&format!("{name}.example.com"), host);
            }
            text = text.replace("://:", &format!("://{}:", hosts[at]));
            for (usual, free) in (9092..=9094).zip(first_port()..) {
                text = text.replace(&format!(":{usual}"), &format!(":{free}"));
            }
            let data = dir.path().join(format!("data{at}"));
            text = text.replace("/var/lib/ottla", data.to_str().unwrap());
            fs::write(dir.path().join(format!("{at}.properties")), text).unwrap();
        }
        Machines { hosts, dir, running: [const { None }; 3] }
    }

    fn start(&mut self, at: usize) {
        let (config, ports) = (self.path(at, "properties"), self.path(at, "json"));
        let _ = fs::remove_file(&ports);
        let id = "MkU3OEVBNTcwNTJENDM2Qg";
        let mut command = ottla(&["--config", &config, "--cluster-id", id, "--ports-file", &ports]);
        self.running[at] = Some(command.spawn().unwrap());
    }

    fn wait_until_ready(&self, at: usize) {
        eventually("the node serves", || Path::new(&self.path(at, "json")).exists());
    }

    fn address(&self, at: usize) -> String {
        format!("{}:{}", self.hosts[at], first_port())
    }

    fn path(&self, at: usize, extension: &str) -> String {
        self.dir.path().join(format!("{at}.{extension}")).to_str().unwrap().to_owned()
    }

    fn end(&mut self, at: usize, signal: Signal) {
        let mut child = self.running[at].take().unwrap();
        kill_process(Pid::from_child(&child), signal).unwrap();
        child.wait().unwrap();
    }

    /// What a command prints that succeeds.
    fn ask(&self, line: &str) -> String {
        let brokers = [0, 1, 2].map(|at| self.address(at));
        let arguments: Vec<&str> = line.split(' ').collect();
        let mut command = ottla(&arguments);
        let output =
            command.env("OTTLA_BROKERS", brokers.join(",")).stderr(Stdio::piped()).output();
        let output = output.unwrap();
        // A leader that has just been killed or started gives no offsets.
        let lacks_offsets = line.starts_with("topic describe") && output.status.code() == Some(7);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() || lacks_offsets, "{line}: {said}");
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for child in self.running.iter_mut().flatten() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[test]
fn the_guide_makes_a_cluster_that_is_restarted_node_by_node_and_survives_a_lost_disk() {
    let mut machines = Machines::new();
    (0..3).for_each(|at| machines.start(at));
    (0..3).for_each(|at| machines.wait_until_ready(at));
    eventually("all brokers are active", || {
        machines.ask("cluster describe").matches("active\n").count() == 3
    });
    let created = machines.ask("topic create orders --partitions 6 --json");
    assert!(created.contains(r#""replication_factor":3"#), "{created}");

    let is_whole = |machines: &Machines| {
        eventually("every replica is in sync", || {
            machines.ask("topic describe --under-replicated").is_empty()
        });
    };
    for (at, signal) in [(0, Signal::TERM), (1, Signal::KILL)] {
        machines.end(at, signal);
        let lines = machines.dir.path().join("lines");
        fs::write(&lines, format!("without {at}\n")).unwrap();
        let mut command = ottla(&["produce", "orders", "-b", &machines.address(2)]);
        assert!(command.stdin(fs::File::open(&lines).unwrap()).status().unwrap().success());
        if signal == Signal::KILL {
            fs::remove_dir_all(machines.dir.path().join(format!("data{at}"))).unwrap();
        }
        machines.start(at);
        machines.wait_until_ready(at);
        is_whole(&machines);
    }
    let read = machines.ask("consume orders -e");
    assert!(read.contains("without 0\n") && read.contains("without 1\n"), "{read}");

    // The majority is gone, and comes back.
    machines.end(0, Signal::KILL);
    machines.end(1, Signal::KILL);
    machines.start(0);
    machines.wait_until_ready(0);
    machines.ask("topic create more");
    assert_eq!(machines.ask("consume orders -e").lines().count(), 2);
}
