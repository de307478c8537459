//! `ottla storage`: what `kafka-storage` does, for the log directories of this node.
//!
//! `ottla serve` formats new directories by itself. Scripts that format them first, as Kafka requires, can
//! use the same flags here. Controllers that can be added and removed later are formatted first in any case.

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::{Args, Subcommand};
use ottla_base::env::erased::DynEnv;
use ottla_base::types::cold::ColdSort;
use ottla_base::types::{NodeId, Uuid};
use ottla_commands::failure::Failure;
use ottla_commands::output;
use ottla_commands::table::Printer;
use ottla_config::checks::durability;
use ottla_config::sources::builder::{StartupConfig, StartupConfigError};
use ottla_config::values::quorum::initial_controllers;
use ottla_controller::bootstrap;
use ottla_metadata::image::MetadataImage;
use ottla_os::TokioEnv;
use ottla_protocol::messages::MetadataRecord;
use ottla_security::sasl::scram_argument;
use ottla_server::node::format::{self, FirstVoters};
use ottla_server::node::recover_quorum::{RecoverError, recover_quorum};
use ottla_storage::directory::meta_properties::{self, MetaProperties};
use ottla_storage::directory::name::METADATA_LOG;
use ottla_storage::directory::startup;

use super::log::metadata::read_image;
use super::logging::{self, LogFormat};
use super::owner::OwnerCheck;
use super::serve::node_failure;
use super::{load, serve};

mod from_kafka;
mod next_start;

const FORMAT_HELP: &str = "\
Examples:
  ottla storage format -t MkU3OEVBNTcwNTJENDM2Qg --config server.properties
  ottla storage format -t MkU3OEVBNTcwNTJENDM2Qg --config server.properties --standalone";

const RECOVER_HELP: &str = "\
Examples:
  ottla storage recover-quorum --config server.properties --dry-run
  ottla storage recover-quorum --config server.properties

Use this only if the other controllers will never return with their disks: metadata that only
they had is lost. If several controllers have survived, choose the one whose log has the highest
epoch, and then the highest end offset. Afterwards start this node first, then the others, and
add them as voters again (controller.quorum.auto.join.enable=true does that).";

const REPLAY_HELP: &str = "\
Examples:
  ottla storage replay --config server.properties

After a crash, the newest records may be only in the journal, so Kafka and earlier releases refuse
the log directories. Run this with the node's own configuration before you start one of them.
After a clean stop it changes nothing. `ottla serve` replays by itself.";

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Print a random id, for a new cluster
    #[command(after_help = "Examples:\n  ottla storage random-uuid")]
    RandomUuid,
    /// Show the ids and problems of the log directories, and what a start would cut or rebuild
    #[command(after_help = "Examples:\n  ottla storage info --config server.properties")]
    Info {
        #[command(flatten)]
        configuration: Configuration,
        /// Print JSON, one object for each directory
        #[arg(long)]
        json: bool,
    },
    /// Format the log directories for a cluster, without starting the node
    #[command(after_help = FORMAT_HELP)]
    Format(Box<Format>),
    /// Make this stopped controller the only voter, after a majority of the controllers was lost
    #[command(after_help = RECOVER_HELP)]
    RecoverQuorum(RecoverQuorum),
    /// Replay the journal of a crashed node, so that Kafka or an earlier release can start
    #[command(after_help = REPLAY_HELP)]
    Replay {
        #[command(flatten)]
        configuration: Configuration,
        #[command(flatten)]
        owner: OwnerCheck,
    },
}

#[derive(Args, Clone, Debug)]
pub struct Configuration {
    /// A file of options: Kafka's server.properties, or a .toml file
    #[arg(short, long, value_name = "FILE", env = "OTTLA_CONFIG")]
    config: Option<PathBuf>,
    /// Set an option, by Kafka's name; it overrides the file and the environment
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    define: Vec<String>,
    /// The log directory [env: OTTLA_DATA_DIR]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub struct Format {
    #[command(flatten)]
    configuration: Configuration,
    /// The id of the cluster
    #[arg(short = 't', long, value_name = "ID")]
    cluster_id: String,
    /// Skip directories that are already formatted for this cluster
    #[arg(short = 'g', long)]
    ignore_formatted: bool,
    #[command(flatten)]
    voter_flags: Voters,
    /// A user of the new cluster, as SCRAM-SHA-512=[name=NAME,password=PASSWORD]; the same on each controller
    #[arg(short = 'S', long, value_name = "CREDENTIAL")]
    add_scram: Vec<String>,
    /// The release of Kafka, 4.1 to 4.4, whose feature levels the cluster begins with [default: 4.4]
    #[arg(short, long, value_name = "VERSION", value_parser = release)]
    release_version: Option<MetadataRecord>,
    #[command(flatten)]
    owner: OwnerCheck,
}

#[derive(Args, Clone, Debug)]
pub struct Voters {
    /// Start a dynamic quorum with this node as its only voter; others can be added later
    #[arg(short, long, group = "voters")]
    standalone: bool,
    /// The initial voters of a dynamic quorum, as ID@HOST:PORT:DIRECTORY,...; the same list on each of them
    #[arg(short = 'I', long, group = "voters", value_name = "LIST", value_delimiter = ',')]
    initial_controllers: Vec<String>,
    /// Join an existing quorum, which is found through controller.quorum.bootstrap.servers
    #[arg(short = 'N', long, group = "voters")]
    no_initial_controllers: bool,
}

impl Voters {
    pub fn is_given(&self) -> bool {
        self.standalone || !self.initial_controllers.is_empty() || self.no_initial_controllers
    }
}

fn release(text: &str) -> Result<MetadataRecord, &'static str> {
    bootstrap::release_record(text).ok_or("a new cluster begins with 4.1, 4.2, 4.3 or 4.4")
}

#[derive(Args, Clone, Debug)]
pub struct RecoverQuorum {
    #[command(flatten)]
    configuration: Configuration,
    /// Print where the metadata log ends, and leave the voters as they are
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    owner: OwnerCheck,
}

pub fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::RandomUuid => output::print_data(&Uuid::random(rand::random).to_string()),
        Command::Info { configuration, json } => info(&load_with(configuration, None)?, *json),
        Command::Format(arguments) => format(arguments),
        Command::RecoverQuorum(arguments) => recover(arguments),
        Command::Replay { configuration, owner } => replay(&load_with(configuration, None)?, owner),
    }
}

pub fn load_with(
    configuration: &Configuration,
    cluster_id: Option<String>,
) -> Result<StartupConfig, Failure> {
    let Configuration { config, define, data_dir } = configuration.clone();
    load::load(&serve::Arguments {
        config,
        define,
        data_dir,
        cluster_id,
        ..serve::Arguments::default()
    })
}

fn format(arguments: &Format) -> Result<(), Failure> {
    let Format { configuration, cluster_id, ignore_formatted, .. } = arguments;
    let start = load_with(configuration, Some(cluster_id.clone()))?;
    let first = first_voters(&arguments.voter_flags, &start)?;
    let users = arguments
        .add_scram
        .iter()
        .map(|text| scram_argument::parse(text, rand::random).map(Into::into));
    let users = users.chain(arguments.release_version.clone().map(Ok));
    let users: Vec<_> =
        users.collect::<Result<_, _>>().map_err(|it| Failure::Usage(it.to_string()))?;
    let paths = startup::paths(&start.config);
    if !ignore_formatted
        && let Some(path) = paths.iter().find(|path| path.join(meta_properties::FILE_NAME).exists())
    {
        let path = path.display();
        return Err(Failure::Data(format!(
            "{path} is already formatted; --ignore-formatted skips it"
        )));
    }
    arguments.owner.check(&start)?;

    let runtime = runtime()?;
    let env = DynEnv::new(TokioEnv::new(runtime.handle().clone()));
    let is_sole_voter = match &first {
        FirstVoters::Standalone => true,
        FirstVoters::Initial(voters) => {
            matches!(&voters[..], [sole] if sole.id == start.config.node_id)
        }
        FirstVoters::Configured | FirstVoters::Unknown => false,
    };
    if is_sole_voter
        && let Some(leader) = runtime.block_on(format::rival_leader(&env, &start, cluster_id))
    {
        return Err(Failure::Config(vec![format!(
            "controller {} leads cluster {cluster_id} already, and this node would begin a second \
             one with that id. To join it, format with --no-initial-controllers",
            leader.0
        )]));
    }

    let formatted = runtime
        .block_on(format::format_with(&env, &start, &first, &users))
        .map_err(node_failure)?;
    if formatted.is_empty() {
        return output::print_data("All of the log directories are already formatted.");
    }
    formatted.iter().try_for_each(|path| {
        output::print_data(&format!("Formatted {} for cluster {cluster_id}.", path.display()))
    })
}

pub fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    TokioEnv::runtime()
        .map_err(|error| Failure::Other(format!("the runtime does not start: {error}")))
}

fn replay(start: &StartupConfig, owner: &OwnerCheck) -> Result<(), Failure> {
    // An empty directory may be the mount point of a disk that has a journal.
    let paths = startup::paths(&start.config);
    for path in &paths {
        if !path.join(meta_properties::FILE_NAME).try_exists().unwrap_or(true) {
            return Err(Failure::Data(format!(
                "{} has no meta.properties. Pass the node's own configuration, and mount all its \
                 disks. Leave a directory out of log.dirs only if it is new, or lost for good",
                path.display()
            )));
        }
    }
    owner.check(start)?;

    // The log says which records did not fit their segments.
    logging::start(LogFormat::Plain);
    let runtime = runtime()?;
    let env = DynEnv::new(TokioEnv::new(runtime.handle().clone()));
    let replayed = runtime.block_on(startup::replay_and_unlock(&env, &start.config));
    replayed.map_err(|error| node_failure(error.into()))?;

    paths.iter().try_for_each(|path| {
        output::print_data(&format!("{} needs no journal, and is unlocked.", path.display()))
    })
}

fn recover(arguments: &RecoverQuorum) -> Result<(), Failure> {
    let start = load_with(&arguments.configuration, None)?;
    // A dry run opens the directories, too.
    arguments.owner.check(&start)?;

    let runtime = runtime()?;
    let env = DynEnv::new(TokioEnv::new(runtime.handle().clone()));
    let stored = runtime.block_on(recover_quorum(&env, &start, arguments.dry_run));
    let stored = stored.map_err(|error| match error {
        RecoverError::Node(error) => node_failure(error),
        RecoverError::NotController => Failure::Config(vec![error.to_string()]),
        RecoverError::NoMetadata { .. } => Failure::Data(error.to_string()),
        RecoverError::QuorumIsRunning { .. } => Failure::Other(error.to_string()),
    })?;
    let (node, epoch, end) = (start.config.node_id, stored.last_epoch.0, stored.end);
    let others: Vec<String> = stored.other_voters.iter().map(|id| id.0.to_string()).collect();
    let outcome = match (others.join(", "), arguments.dry_run) {
        (others, _) if others.is_empty() => "It is the only voter already.".to_owned(),
        (others, true) => format!("These voters would be removed: {others}."),
        (others, false) => format!(
            "It is the only voter now; removed: {others}. Start it before any other node, and never \
             start a majority of the removed voters with their old disks."
        ),
    };
    output::print_data(&format!(
        "The metadata log of node {node} has epoch {epoch} and end offset {end}.\n{outcome}"
    ))
}

/// Checks the flags against the configuration, by the rules of Kafka's tool.
pub fn first_voters(arguments: &Voters, start: &StartupConfig) -> Result<FirstVoters, Failure> {
    let refused = |line: &str| Err(Failure::Config(vec![line.to_owned()]));
    let Voters { standalone, initial_controllers: initial, no_initial_controllers, .. } = arguments;
    let is_static = !start.config.controller_quorum_voters.is_empty();
    let has_flag = arguments.is_given();
    let membership = &start.membership;
    match has_flag {
        true if is_static => refused(
            "controller.quorum.voters names the controllers already: remove it, or the flag that \
             says who is the first controller",
        ),
        false if !is_static && membership.is_controller && !membership.is_alone() => refused(
            "controller.quorum.voters is not set on this controller: say who the first controllers \
             are with --standalone, --initial-controllers or --no-initial-controllers",
        ),
        false => Ok(FirstVoters::Configured),
        true if *standalone && !membership.is_controller => {
            refused("--standalone is for a controller, and process.roles has none")
        }
        true if *standalone => Ok(FirstVoters::Standalone),
        true if *no_initial_controllers => Ok(FirstVoters::Unknown),
        true => {
            let controllers = initial_controllers(initial).map_err(StartupConfigError::from)?;
            Ok(FirstVoters::Initial(controllers))
        }
    }
}

fn found_directories(paths: &[&PathBuf]) -> String {
    let lines: Vec<String> = paths.iter().map(|path| format!("  {}\n", path.display())).collect();
    let noun = if paths.len() == 1 { "directory" } else { "directories" };
    format!("Found log {noun}:\n{}", lines.concat())
}

fn found_metadata(properties: &MetaProperties) -> String {
    let text = properties.render();
    let pairs: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
    format!("Found metadata: {{{}}}\n", pairs.join(", "))
}

fn listed_defaults(defaults: &[from_kafka::ChangedDefault]) -> String {
    let lines: Vec<String> = defaults.iter().map(|default| format!("  {default}\n")).collect();
    format!("Defaults that change from Kafka to Ottla:\n{}", lines.concat())
}

/// The words are those of Kafka's tool, because scripts search for them.
fn info(start: &StartupConfig, json: bool) -> Result<(), Failure> {
    let mut paths = startup::paths(&start.config);
    paths.cold_sort();
    let (mut found, mut problems) = (Vec::new(), Vec::new());
    let mut first: Option<MetaProperties> = None;
    let mut output = Printer::new(json, Box::new(io::stdout()));

    let runtime = runtime()?;
    let env = DynEnv::new(TokioEnv::new(runtime.handle().clone()));
    let image = stored_image(start);
    let empty = MetadataImage::default();
    let defaults = from_kafka::changed_defaults(start, image.as_ref().unwrap_or(&empty));
    let mut has_run_kafka = false;
    let mut next_starts = Vec::new();

    for path in &paths {
        let properties = match read(path) {
            Ok(Some(properties)) => properties,
            Ok(None) => {
                found.push(path);
                problems.push(format!("{} is not formatted.", path.display()));
                continue;
            }
            Err(problem) => {
                problems.push(problem);
                continue;
            }
        };
        found.push(path);

        let inspection = from_kafka::inspect(&env, path, &properties, &paths)
            .inspect_err(|error| problems.push(error.to_string()))
            .unwrap_or_default();
        problems.extend(inspection.obstacles.iter().map(ToString::to_string));
        has_run_kafka |= inspection.is_of_kafka;

        let inspecting = next_start::inspect(&env, start, image.as_ref().ok(), path, &properties);
        let next_start = runtime.block_on(inspecting).inspect_err(next_start::warn_unknown);
        let logs = next_start.iter().flatten();
        next_starts.extend(logs.map(|logs| next_start::describe(path, logs)));

        if json {
            let changed_defaults = if inspection.is_of_kafka { &defaults[..] } else { &[] };
            let MetaProperties { cluster_id, node_id, directory_id, .. } = &properties;
            output.object(&serde_json::json!({
                "directory": path.to_string_lossy(),
                "cluster_id": cluster_id,
                "node_id": node_id.0,
                "directory_id": directory_id.map(|id| id.to_string()),
                "changed_defaults": changed_defaults,
                "next_start": next_start.as_ref().ok(),
                "next_start_error": next_start.as_ref().err().map(ToString::to_string),
            }))?;
        }
        let first = first.get_or_insert_with(|| properties.clone());
        if first.cluster_id != properties.cluster_id {
            problems.push("Mismatched cluster IDs between storage directories.".to_owned());
        } else if first.node_id != properties.node_id {
            problems.push("Mismatched node IDs between storage directories.".to_owned());
        }
    }

    if !found.is_empty() {
        output.text(&found_directories(&found))?;
    }
    if let Some(properties) = first {
        output.text(&found_metadata(&properties))?;
    }

    for text in &next_starts {
        output.text(text)?;
    }
    if has_run_kafka && !defaults.is_empty() {
        output.text(&listed_defaults(&defaults))?;
    }

    durability::warnings(&start.layers).iter().for_each(|line| output::warn(line));
    problems.extend(problems_in_metadata(start, &image, has_run_kafka));
    if problems.is_empty() { Ok(()) } else { Err(Failure::Problems(problems)) }
}

/// What the stored metadata holds against a start, or against a migration if `has_run_kafka`.
fn problems_in_metadata(
    start: &StartupConfig,
    image: &Result<MetadataImage, String>,
    has_run_kafka: bool,
) -> Vec<String> {
    let mut problems = Vec::new();

    match image {
        Ok(image) => {
            problems.extend(from_kafka::obstacles_in(image));
            if has_run_kafka {
                problems.extend(from_kafka::tiered_topics(image));
            }
            problems.extend(check_settings(start, image));
        }
        // This is the check before a migration, which must not pass for what it has not seen.
        Err(line) if has_run_kafka => problems.push(line.clone()),
        Err(line) => output::warn(line),
    }

    problems
}

/// The metadata in the node's files. It is empty if the node has never run.
fn stored_image(start: &StartupConfig) -> Result<MetadataImage, String> {
    let directory = Path::new(start.config.metadata_dir()).join(METADATA_LOG);
    match read_image(&directory) {
        Err(_) if matches!(directory.try_exists(), Ok(false)) => Ok(MetadataImage::default()),
        image => image.map_err(|error| {
            format!("the settings in {} are not checked: {error}", directory.display())
        }),
    }
}

/// Prints the warnings about the stored settings, and returns a line for each invalid one.
fn check_settings(start: &StartupConfig, image: &MetadataImage) -> Vec<String> {
    for (resource, options) in image.configs.iter() {
        for name in options.keys() {
            if let Some(why) = resource.owner().and_then(|owner| owner.unsupported_reason(name)) {
                output::warn(&format!("{name} of {resource} has no effect: {why}"));
            }
        }
    }

    let node = NodeId(start.config.node_id);
    image.durability_warnings(node).iter().for_each(|line| output::warn(line));

    let invalid = image.invalid_settings(node).into_iter();
    invalid
        .map(|setting| format!("{}. To correct it: {}", setting.detail, setting.command))
        .collect()
}

/// `None`: the directory is not formatted.
pub fn read(path: &Path) -> Result<Option<MetaProperties>, String> {
    if !path.is_dir() {
        let what = if path.exists() { "is not a directory" } else { "does not exist" };
        return Err(format!("{} {what}", path.display()));
    }
    let file = path.join(meta_properties::FILE_NAME);
    let text = match fs::read_to_string(&file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("Error loading {}: {error}", file.display())),
    };
    let properties = MetaProperties::parse(&text);
    properties.map(Some).map_err(|error| format!("Error loading {}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format_at(dirs: &str, cluster_id: &str, ignore_formatted: bool) -> Result<(), Failure> {
        let define = vec![format!("log.dirs={dirs}")];
        run(&Command::Format(Box::new(Format {
            add_scram: Vec::new(),
            release_version: None,
            owner: OwnerCheck::default(),
            configuration: Configuration { config: None, define, data_dir: None },
            cluster_id: cluster_id.to_owned(),
            ignore_formatted,
            voter_flags: Voters {
                standalone: true,
                initial_controllers: vec![],
                no_initial_controllers: false,
            },
        })))
    }

    fn info_of(dirs: &str) -> Vec<String> {
        let define = vec![format!("log.dirs={dirs}")];
        let done = run(&Command::Info {
            configuration: Configuration { config: None, define, data_dir: None },
            json: false,
        });
        done.err().map_or_else(Vec::new, |failure| failure.lines())
    }

    #[test]
    fn directories_are_formatted_once_and_for_one_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        let (a, both) = (path("a"), format!("{},{}", path("a"), path("b")));
        assert_eq!(info_of(&a), [format!("{a} does not exist")]);
        format_at(&a, "one", false).unwrap();
        assert_eq!(info_of(&a), [""; 0]);

        assert_eq!(format_at(&a, "one", false).unwrap_err().code(), 65);
        assert_eq!(format_at(&both, "two", true).unwrap_err().code(), 65);
        assert_eq!(info_of(&both), [format!("{} is not formatted.", path("b"))]);
        format_at(&both, "one", true).unwrap();
        assert_eq!(info_of(&both), [""; 0]);
    }

    #[test]
    fn each_obstacle_in_a_directory_of_kafka_is_named() {
        // Format 0, without a key and a value.
        let old_message = [&[0; 11][..], &[14], &[0; 6], &[0xff; 8]].concat();
        let dir = tempfile::tempdir().unwrap();
        let properties = "version=0\nbroker.id=1\ncluster.id=c\n";
        fs::write(dir.path().join(meta_properties::FILE_NAME), properties).unwrap();
        for (log, records) in [("a-0", &old_message), ("b-0", &Vec::new()), ("c-0", &old_message)] {
            fs::create_dir(dir.path().join(log)).unwrap();
            fs::write(dir.path().join(log).join("00000000000000000000.log"), records).unwrap();
        }

        let problems = info_of(dir.path().to_str().unwrap());
        assert_eq!(problems.len(), 3, "{problems:?}");
        for (problem, cure) in problems.iter().zip(["to KRaft", "copy topic a", "copy topic c"]) {
            assert!(problem.contains(cure), "{problem}");
        }
    }

    #[test]
    fn a_quorum_is_not_recovered_from_a_directory_without_metadata() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("missing");
        for path in [&missing, dir.path()] {
            let define = vec![format!("log.dirs={}", path.display())];
            let configuration = Configuration { config: None, define, data_dir: None };
            let command = Command::RecoverQuorum(RecoverQuorum {
                configuration,
                dry_run: false,
                owner: OwnerCheck::default(),
            });
            let failure = run(&command).unwrap_err();
            assert_eq!(failure.code(), 65);
            assert!(failure.lines()[0].contains("no metadata records"), "{failure}");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "nothing was created");
    }
}
