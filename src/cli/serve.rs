//! `ottla serve`: load the configuration, run the broker in the real world until it is stopped.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;
use ottla_commands::failure::Failure;
use ottla_commands::output;
use ottla_commands::signals::StopSignals;
use ottla_config::values::http::HttpListener;
use ottla_config::values::unit::duration;
use ottla_os::TokioEnv;
use ottla_os::sys::NATIVE;
use ottla_server::monitor::{HttpAddress, Supervisor, WebAddresses};
use ottla_server::node::{Ready, RunError};
use ottla_storage::directory::error::DirectoryError;
use sd_notify::NotifyState;
use tracing::{info, warn};

use super::logging::{self, LogFormat};
use super::stop::first_signal;
use super::{banner, first_start, memory_limit, owner, ports, supervision};

#[derive(Args, Clone, Debug, Default)]
pub struct Arguments {
    /// The address to listen on; port 0 picks a free port [default: localhost:9092] [env: OTTLA_LISTEN]
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// The address of the web console, /metrics and the health checks, or `off` [default: 127.0.0.1:8092] [env: OTTLA_HTTP]
    #[arg(long, value_name = "HOST:PORT")]
    pub http: Option<String>,
    /// The address of the schema registry's REST API, such as 127.0.0.1:8081 [default: off]
    #[arg(long, value_name = "HOST:PORT")]
    pub schema_registry: Option<String>,
    /// The log directory; a new one is formatted [default: ./data] [env: OTTLA_DATA_DIR]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// A file of options: Kafka's server.properties, or a .toml file; a new node also needs --cluster-id
    #[arg(long, value_name = "FILE", env = "OTTLA_CONFIG")]
    pub config: Option<PathBuf>,
    /// Set an option, by Kafka's name; it overrides the file and the environment
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    pub define: Vec<String>,
    /// The id of this node: the option node.id [default: 1]
    #[arg(long, value_name = "N")]
    pub node_id: Option<i32>,
    /// The time limit of a controlled shutdown; after it the process exits, and recovers its logs at startup
    #[arg(long, value_name = "DURATION", env = "OTTLA_SHUTDOWN_GRACE", value_parser = duration)]
    #[arg(default_value = "30s")]
    pub shutdown_grace: Option<Duration>,
    /// The cluster id: new log directories are formatted with it, and those of another cluster are refused [env: OTTLA_CLUSTER_ID]
    #[arg(long, value_name = "ID")]
    pub cluster_id: Option<String>,
    /// Write the listener addresses to FILE, as JSON, when the broker is ready
    #[arg(long, value_name = "FILE", env = "OTTLA_PORTS_FILE")]
    pub ports_file: Option<PathBuf>,
    /// Refuse to start when an option is unknown
    #[arg(long, env = "OTTLA_STRICT_CONFIG", value_parser = BoolishValueParser::new())]
    pub strict_config: bool,
    /// The format of the log on standard error; RUST_LOG sets the level
    #[arg(long, value_name = "FORMAT", env = "OTTLA_LOG_FORMAT", default_value = "auto")]
    pub log_format: LogFormat,
}

/// Runs until a signal stops it, or something does.
pub fn run(arguments: &Arguments) -> Result<(), Failure> {
    let mut start = first_start::load(arguments)?;
    logging::start(arguments.log_format);

    let memory_limit = NATIVE.memory_limit();
    if let Some(limit) = &memory_limit {
        let lowered = memory_limit::fit(&mut start, limit);
        if !lowered.is_empty() {
            let options = lowered.join(" ");
            info!(
                limit_bytes = limit.bytes,
                options, "the bounds on memory follow the cgroup's limit"
            );
        }
    }

    // A node that has run as root so far must still start.
    for warning in start.warnings.iter().chain(&owner::warning(&start)) {
        warn!("{warning}");
    }
    let (runtime, env) = TokioEnv::with_new_runtime()
        .map_err(|error| Failure::Other(format!("the runtime does not start: {error}")))?;

    // The exit ends all tasks. A drop would stop the timers beneath a task that is in a call to the
    // disk, and its panic would replace the exit code.
    let runtime = std::mem::ManuallyDrop::new(runtime);
    runtime.block_on(async {
        let no_signals = |error| Failure::Other(format!("signals cannot be caught: {error}"));
        let stop = StopSignals::listen().map_err(no_signals)?;
        let reloads = Some(supervision::reloads(arguments, memory_limit).map_err(no_signals)?);
        let data_dirs = start.config.data_dirs().to_vec();
        let node = start.config.node_id;
        let default_http = HttpListener::parse(HttpListener::DEFAULT_ADDRESS);
        let supervisor = Supervisor { default_http, reloads, ..Supervisor::default() };
        supervision::report_status(supervisor.readiness.reasons());
        let web = supervisor.web_addresses();
        let on_ready = move |ready: Ready| announce(&ready, web(), node, &data_dirs, arguments);
        let stop = first_signal(stop, start.shutdown_grace);
        ottla_server::node::run(env, start, supervisor, on_ready, stop)
            .await
            .map_err(node_failure)?;
        arguments.ports_file.iter().for_each(|path| ports::remove(path));
        Ok(())
    })
}

/// Tells the terminal, or the log, and the ports file.
fn announce(
    ready: &Ready,
    web: WebAddresses,
    node: i32,
    data_dirs: &[String],
    arguments: &Arguments,
) {
    if let Some(path) = &arguments.ports_file
        && let Err(error) = ports::write(path, ready, web)
    {
        warn!(path = %path.display(), %error, "cannot write the ports file");
    }
    supervision::notify(NotifyState::Ready);
    if logging::is_terminal() && arguments.log_format != LogFormat::Json {
        output::print_line(&banner::banner(ready, web, node, data_dirs));
        return;
    }
    info!(
        version = env!("CARGO_PKG_VERSION"),
        node,
        cluster = ready.cluster_id,
        fresh = ready.is_fresh,
        data = data_dirs.join(","),
        listeners = ready.advertised.join(","),
        http = web.http.as_ref().map(HttpAddress::url),
        schema_registry = web.schema_registry.as_ref().map(HttpAddress::url),
        build = ottla_commands::optimization::build_warning(),
        "ready"
    );
}

/// The exit code of a node that did not start, or could not go on.
pub fn node_failure(error: RunError) -> Failure {
    let line = error.to_string();
    match error {
        RunError::Directory(DirectoryError::Locked { .. }) => Failure::Locked(line),
        RunError::Directory(DirectoryError::Io { .. } | DirectoryError::DiskFull { .. })
        | RunError::Offline(_) => Failure::Disk(line),
        RunError::Directory(_) => Failure::Data(line),
        RunError::Controller(error) if error.is_unrecoverable() => Failure::Data(line),
        RunError::Controller(_) => Failure::Disk(line),
        RunError::Security(_) => Failure::Config(vec![line]),
        RunError::Listen(it) if it.error.kind() == std::io::ErrorKind::AddrInUse => {
            Failure::Request { code: ottla_commands::refusal::CONFLICT, line }
        }
        RunError::Listen(_) | RunError::Membership(_) | RunError::Unpublished => {
            Failure::Other(line)
        }
    }
}
