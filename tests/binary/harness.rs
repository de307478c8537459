//! A machine with one node: runs commands there, and sends requests to its HTTP listener.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::node::harness::addresses::{first_port, new_host};
use crate::node::harness::eventually;
use crate::node::harness::wire::Wire;
use crate::node::process::Process;

/// The flag with which a command logs in to a secure node as its super user.
pub const ADMIN: &str = "--command-config security/admin.properties";

/// The flag with the options that `security init` has written.
pub const SECURE_NODE: &str = "--config security/node1/server.properties";

/// Flags of a node whose clients may do everything with a resource until it has an ACL.
pub const OPEN_ACLS: &str = "-D allow.everyone.if.no.acl.found=true \
    -D authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// Each partition of an internal topic takes time to create.
const FEW_PARTITIONS: &str = "-D offsets.topic.num.partitions=1 \
    -D share.coordinator.state.topic.num.partitions=1";

/// The flags with which a command logs in to a secure node.
pub fn scram(user: &str, password: &str) -> String {
    format!(
        "-X security.protocol=SASL_SSL -X ssl.ca.location=security/ca.pem \
         -X sasl.mechanism=SCRAM-SHA-512 -X sasl.username={user} -X sasl.password={password}"
    )
}

pub struct Machine {
    /// Before `dir`, so that it ends before its files are removed.
    node: Option<Process>,
    dir: TempDir,
    pub host: String,
    /// More of the environment of its commands.
    pub variables: Vec<(&'static str, &'static str)>,
}

/// A command that has ended.
#[derive(Debug)]
#[must_use]
pub struct Finished {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl Machine {
    /// Its node does not run yet.
    pub fn new() -> Machine {
        Machine {
            node: None,
            dir: tempfile::tempdir().unwrap(),
            host: new_host(),
            variables: Vec::new(),
        }
    }

    pub fn with_open_node(flags: &str) -> Machine {
        let mut machine = Machine::new();
        machine.start(flags);
        machine
    }

    /// As `ottla security init` sets it up: SCRAM over TLS for clients, certificates for nodes, and ACLs.
    pub fn with_secure_node() -> Machine {
        let mut machine = Machine::new();
        machine.start_secure("");
        machine
    }

    pub fn start_secure(&mut self, flags: &str) {
        self.run(&format!("security init --node {}", self.address()));
        self.serve(&format!("{SECURE_NODE} --cluster-id secure {flags}"));
    }

    /// The flags for node `id` of a cluster. Its quorum is for the caller to name.
    pub fn flags_of_node(&self, id: usize, roles: &str) -> String {
        let mut listeners = format!("PLAINTEXT://{}", self.address());
        if roles.contains("controller") {
            listeners += &format!(",CONTROLLER://{}", self.controller_address());
        }
        format!(
            "--data-dir data -D node.id={id} -D process.roles={roles} -D listeners={listeners} \
             -D controller.listener.names=CONTROLLER"
        )
    }

    /// Node 1 is the only voter, and the others are only brokers.
    pub fn cluster<const N: usize>(flags: &str) -> [Machine; N] {
        let mut machines: [Machine; N] = std::array::from_fn(|_| Machine::new());
        let voters = format!("-D controller.quorum.voters=1@{}", machines[0].controller_address());

        for (id, machine) in (1..).zip(&mut machines) {
            let roles = if id == 1 { "broker,controller" } else { "broker" };
            let own = machine.flags_of_node(id, roles);
            machine.serve(&format!("{own} {voters} --cluster-id several {flags}"));
        }
        machines
    }

    /// Starts a node without logins on the directory `data`.
    pub fn start(&mut self, flags: &str) {
        self.serve(&format!("--listen {} --data-dir data {flags}", self.address()));
    }

    pub fn serve(&mut self, flags: &str) {
        assert!(self.node.is_none(), "a machine has one node");
        let line = format!("{flags} {FEW_PARTITIONS} --http 127.0.0.1:0 --ports-file ports.json");
        let mut node = self.spawn(&line, "node", "");

        eventually("the node serves", || {
            assert_eq!(node.child.try_wait().unwrap(), None, "the node has ended");
            node.ports_file.exists()
        });
        self.node = Some(node);
    }

    pub fn kill(&mut self) {
        drop(self.node.take().expect("the node runs"));
        fs::remove_file(self.path("ports.json")).unwrap();
    }

    pub fn reload(&self) {
        self.node.as_ref().expect("the node runs").signal(Signal::HUP);
    }

    pub fn address(&self) -> String {
        format!("{}:{}", self.host, first_port())
    }

    pub fn controller_address(&self) -> String {
        format!("{}:{}", self.host, first_port() + 1)
    }

    pub fn connect(&self) -> Wire {
        Wire::connect(self.address().parse().unwrap())
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// The URL of the directory `store`.
    pub fn store(&self) -> String {
        format!("file://{}", self.path("store").display())
    }

    /// The flags of a node that makes a restore point only when it is asked to.
    pub fn backup_flags(&self) -> String {
        format!(
            "-D object.store.url={} -D backup.enable=true -D backup.interval.ms=3600000 \
             -D backup.hold.max.ms=10000",
            self.store()
        )
    }

    /// The output of a command that succeeds.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        self.try_run(line).succeeds()
    }

    pub fn try_run(&self, line: &str) -> Finished {
        self.pipe("", line)
    }

    pub fn pipe(&self, input: &str, line: &str) -> Finished {
        let code = self.spawn(line, "command", input).wait().code();
        Finished { code, stdout: self.read("command.out"), stderr: self.read("command.err") }
    }

    /// Starts a command whose output is a pipe, so that it waits for the test to read on.
    /// Its errors go to `piped.err`.
    pub fn spawn_piped(&self, line: &str) -> Process {
        let child = self.command(line, "piped", "").stdout(Stdio::piped()).spawn();
        Process { child: child.unwrap(), ports_file: self.path("ports.json") }
    }

    fn spawn(&self, line: &str, name: &str, input: &str) -> Process {
        let child = self.command(line, name, input).spawn();
        Process { child: child.unwrap(), ports_file: self.path("ports.json") }
    }

    /// Its streams are files, so that it never waits for the test.
    fn command(&self, line: &str, name: &str, input: &str) -> Command {
        let stream = |extension| self.path(name).with_extension(extension);
        fs::write(stream("in"), input).unwrap();

        let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
        command
            .args(line.split_whitespace())
            .current_dir(&self.dir)
            .env_clear()
            .env("OTTLA_BROKERS", self.address())
            .env("XDG_CONFIG_HOME", self.dir.path())
            .envs(self.variables.iter().copied())
            .stdin(File::open(stream("in")).unwrap())
            .stdout(File::create(stream("out")).unwrap())
            .stderr(File::create(stream("err")).unwrap());
        command
    }

    pub fn get(&self, path: &str) -> Response {
        self.http(&format!("GET {path}"), &[], "")
    }

    /// `request` is a method and a path.
    pub fn http(&self, request: &str, headers: &[&str], body: &str) -> Response {
        Machine::exchange(&self.port_entry("http"), request, headers, body)
    }

    /// As `http`, to the listener of the schema registry.
    pub fn registry(&self, request: &str, headers: &[&str], body: &str) -> Response {
        Machine::exchange(self.registry_url().trim_start_matches("http://"), request, headers, body)
    }

    pub fn registry_url(&self) -> String {
        self.port_entry("schema_registry_url")
    }

    fn port_entry(&self, name: &str) -> String {
        let ports: Value = serde_json::from_str(&self.read("ports.json")).unwrap();
        ports[name].as_str().unwrap().to_owned()
    }

    /// With HTTP/1.0 no response comes in chunks.
    fn exchange(address: &str, request: &str, headers: &[&str], body: &str) -> Response {
        let mut headers = headers.to_vec();
        if !headers.iter().any(|header| header.starts_with("Host:")) {
            headers.push("Host: localhost");
        }
        let head = format!("{request} HTTP/1.0\r\n{}", headers.join("\r\n"));
        let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());

        let mut stream = Wire::connect(address.parse().unwrap()).stream;
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();

        let (head, body) = response.split_once("\r\n\r\n").expect("a response has a head");
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Response { status, head: head.to_owned(), body: body.to_owned() }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Ok(log) = fs::read_to_string(self.path("node.err"))
        {
            eprintln!("The log of the node:\n{log}");
        }
    }
}

impl Finished {
    /// Returns its output.
    #[track_caller]
    pub fn succeeds(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.stdout
    }

    #[track_caller]
    pub fn fails(self, code: i32, reason: &str) {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert!(self.stderr.contains(reason), "not for {reason:?}: {self:?}");
    }
}

impl Response {
    /// The body of a success.
    #[track_caller]
    pub fn json(self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        serde_json::from_str(&self.body).unwrap()
    }

    #[track_caller]
    pub fn refuses(self, status: u16, reason: &str) {
        assert_eq!(self.status, status, "{self:?}");
        assert!(self.body.contains(reason), "not for {reason:?}: {self:?}");
    }
}
