//! `ottla dev`: a cluster on this machine, each node a process of its own.
//!
//! It starts the nodes, prints their addresses, and stops them together. If a node ends, this is reported,
//! and the node is not started again, so that a developer can watch the failover. When this process dies,
//! the nodes stop, too.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;
use std::{env, fs, io};

use clap::Args;
use ottla_base::text::shell;
use ottla_chaos::engine::processes::how;
use ottla_commands::failure::Failure;
use ottla_commands::output;
use ottla_commands::signals::StopSignals;
use ottla_os::private;
use ottla_os::sys::NATIVE;
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};

use self::layout::{Layout, Node, Registry};

mod layout;
mod temporary;

/// How often is looked whether a node serves, until all do.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// How long each node may take to stop. When all of them stop, the last ones wait for a controller for a
/// part of this time.
const SHUTDOWN_GRACE: &str = "10s";

const EXAMPLES: &str = "\
Examples:
  ottla dev                          three nodes; the first listens on localhost:9092
  ottla dev --nodes 5 --port 0       five nodes on free ports
  ottla dev --secure                 clients log in with cluster/security/admin.properties
  ottla dev -D num.partitions=6      an option for all of them
  ottla dev -- go test ./...         a fresh cluster for one command, in BOOTSTRAP_SERVERS
  ottla dev --chaos 7                a fresh cluster with seeded faults, for programs that you start

The addresses go to standard output when all nodes are ready. Ctrl-C stops them, and the next run uses
the same data. To restart a node that was killed: ottla --config cluster/node2.properties";

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    /// The number of nodes, each a broker and a controller [default: as in the data directory, or 3]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(layout::NODES_MAX)))]
    pub nodes: Option<u16>,
    /// The directory for the data and configuration of all nodes
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    pub data_dir: PathBuf,
    /// The first port; each node uses two, and the consoles begin 1000 below. 0 picks free ports
    #[arg(long, value_name = "PORT", default_value_t = 9092)]
    pub port: u16,
    /// With TLS, SCRAM and ACLs, as `ottla security init` sets them up; each node uses a third port
    #[arg(long)]
    pub secure: bool,
    /// Serve no schema registry, so that port 8081 stays free for another one
    #[arg(long, conflicts_with_all = ["chaos", "command"])]
    pub no_schema_registry: bool,
    /// Set an option on all nodes, by Kafka's name
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    pub define: Vec<String>,
    /// Inject the faults of this seed into the clients' traffic. The data is temporary
    #[arg(long, value_name = "SEED", conflicts_with_all = ["data_dir", "secure"])]
    pub chaos: Option<u64>,
    /// Run this against a temporary cluster on free ports, and exit with its code
    #[arg(last = true, value_name = "COMMAND", conflicts_with_all = ["data_dir", "port", "secure"])]
    pub command: Vec<String>,
}

struct Process {
    node: Node,
    child: Child,
    /// Set when the process has ended.
    status: Option<ExitStatus>,
}

pub fn run(arguments: &Arguments) -> Result<(), Failure> {
    if arguments.chaos.is_some() || !arguments.command.is_empty() {
        return temporary::run(arguments);
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| Failure::Other(format!("the runtime does not start: {error}")))?;
    runtime.block_on(watch(Layout::prepare(arguments)?))
}

async fn watch(mut layout: Layout) -> Result<(), Failure> {
    let no_signals =
        |error: io::Error| Failure::Other(format!("signals cannot be caught: {error}"));
    let mut stop = StopSignals::listen().map_err(no_signals)?;
    let mut ended = signal(SignalKind::child()).map_err(no_signals)?;
    let (mut processes, cluster_id) = (Vec::new(), layout.cluster_id.clone());
    let bootstrap = layout.bootstrap();
    for node in std::mem::take(&mut layout.nodes) {
        processes.push(Process::start(node, &cluster_id)?);
    }
    let (mut is_ready, mut is_stopping, mut is_clean) = (false, false, true);
    loop {
        tokio::select! {
            biased;
            _ = stop.next_signal() => {
                // A second one reaches them as such: they end at once.
                is_stopping = true;
                processes.iter().for_each(Process::stop);
            }
            _ = ended.recv() => {}
            () = tokio::time::sleep(LOOK_INTERVAL), if !is_ready && !is_stopping => {}
        }
        for process in &mut processes {
            let Some(status) = process.newly_ended() else { continue };
            if !is_stopping && !is_ready {
                let failure = process.start_failure(status);
                stop_all(&mut processes);
                return Err(failure);
            }
            is_clean &= !is_stopping || status.success();
            if !is_stopping || !status.success() {
                output::print_line(&process.obituary(status));
            }
        }
        if processes.iter().all(|process| process.status.is_some()) {
            return match (is_stopping, is_clean) {
                (true, true) => Ok(()),
                (true, false) => Err(Failure::Other("not all nodes stopped cleanly".to_owned())),
                (false, _) => Err(Failure::Other("no node runs any more".to_owned())),
            };
        }
        if !is_ready && processes.iter().all(|process| process.node.ports_file().exists()) {
            is_ready = true;
            announce(&layout, &processes, &bootstrap)?;
        }
    }
}

/// For people on standard error, for programs on standard output.
fn announce(layout: &Layout, processes: &[Process], bootstrap: &str) -> Result<(), Failure> {
    let (dir, state) = (layout.dir.display(), if layout.is_fresh { "fresh" } else { "kept" });
    let (version, nodes) = (env!("CARGO_PKG_VERSION"), processes.len());
    let mut text = format!(
        "ottla {version}  {nodes} nodes  cluster {}  data {dir} ({state})\n",
        layout.cluster_id
    );
    for Process { node, child, .. } in processes {
        let (address, log) = (node.address(), node.log());
        text +=
            &format!("  node {}  {address}  pid {}  log {}\n", node.id, child.id(), log.display());
    }

    let urls =
        |name| Vec::from_iter(processes.iter().filter_map(|process| url(&process.node, name)));
    let consoles = urls("http_url");
    if !consoles.is_empty() {
        text += &format!("  console {}\n", consoles.join("  "));
    }
    let registries = urls("schema_registry_url");
    if !registries.is_empty() {
        text += &format!("  schema.registry.url={}\n", registries.join(","));
    }
    if let Registry::PortTaken(port) = layout.registry {
        text += &format!("  no schema registry, because port {port} is taken\n");
    }
    if let Some(dir) = layout.security_dir() {
        text += &format!(
            "  console user admin, with the password in {}\n",
            dir.join("admin.password").display()
        );
        text +=
            &format!("  log in with --command-config {}\n", dir.join("admin.properties").display());
    }

    text += "  So that commands work while any node is down:\n";
    text += &format!("    export OTTLA_BROKERS={bootstrap}\n");
    text += &super::banner::build_line();
    text += "  Ctrl-C stops them all. Their addresses, for clients:";
    output::print_line(&text);
    // Standard error has a thread of its own, and the addresses must follow their heading.
    output::finish();
    output::print_data(bootstrap)
}

fn url(node: &Node, name: &str) -> Option<String> {
    let ports: serde_json::Value =
        serde_json::from_slice(&fs::read(node.ports_file()).ok()?).ok()?;
    ports[name].as_str().map(str::to_owned)
}

fn stop_all(processes: &mut [Process]) {
    processes.iter().for_each(Process::stop);
    for process in processes.iter_mut().filter(|process| process.status.is_none()) {
        // The process is a child, and has got the signal. An error here cannot be handled in any other way.
        process.status = process.child.wait().ok();
    }
}

impl Process {
    fn start(node: Node, cluster_id: &str) -> Result<Process, Failure> {
        let failed = |error: io::Error| {
            Failure::Other(format!("node {} cannot be started: {error}", node.id))
        };
        let log = private::create(node.log()).map_err(failed)?;
        let ports_file = node.ports_file();
        match fs::remove_file(&ports_file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        let mut command = Command::new(env::current_exe().map_err(failed)?);
        command.args(["serve", "--log-format", "plain", "--cluster-id", cluster_id]);
        command.args(["--shutdown-grace", SHUTDOWN_GRACE]);
        command.arg("--config").arg(node.properties()).arg("--ports-file").arg(ports_file);
        layout::foreign_variables().iter().for_each(|name| {
            command.env_remove(name);
        });
        // The node gets its own process group, so that Ctrl-C reaches only this process, which then stops
        // all nodes.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).process_group(0);
        NATIVE.signal_when_orphaned(&mut command, Signal::TERM);
        let child = command.spawn().map_err(failed)?;
        Ok(Process { node, child, status: None })
    }

    fn stop(&self) {
        if self.status.is_none() {
            // The process may have ended already.
            let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
        }
    }

    fn newly_ended(&mut self) -> Option<ExitStatus> {
        if self.status.is_some() {
            return None;
        }
        self.status = self.child.try_wait().ok().flatten();
        self.status
    }

    fn obituary(&self, status: ExitStatus) -> String {
        let (id, options) = (self.node.id, self.node.properties());
        let how = how(status);
        let config = shell::flag("--config", &options.to_string_lossy());
        format!("node {id} ended: {how}. To start it again: ottla {config}")
    }

    /// The last line of the node's log has the reason.
    fn start_failure(&self, status: ExitStatus) -> Failure {
        let (id, log) = (self.node.id, self.node.log());
        let said = fs::read(&log).unwrap_or_default();
        let said = String::from_utf8_lossy(&said);
        let last = said.lines().rev().find_map(|line| line.strip_prefix("error: "));
        let why = last.map_or_else(|| format!("see {}", log.display()), str::to_owned);
        let line = format!("node {id} did not start ({}): {why}", how(status));
        match status.code() {
            Some(78) => Failure::Config(vec![line]),
            Some(74) => Failure::Disk(line),
            Some(65) => Failure::Data(line),
            Some(75) => Failure::Locked(line),
            _ => Failure::Other(line),
        }
    }
}
