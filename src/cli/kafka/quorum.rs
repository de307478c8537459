//! `kafka-metadata-quorum`: describes the controller quorum, and adds and removes its voters.

use std::path::Path;

use clap::{ArgGroup, ArgMatches, Args, Subcommand};
use ottla_admin::Admin;
use ottla_admin::quorum::{self, NO_LEADER, Quorum};
use ottla_admin::voters::Voter;
use ottla_base::text::address::format_address;
use ottla_base::types::DirectoryId;
use ottla_base::types::cold::ColdSort;
use ottla_protocol::messages::add_raft_voter_request::Listener;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::messages::describe_quorum_response::ReplicaState;
use ottla_protocol::wire::Text;

use super::connection::{AdminFlags, CONTROLLERS, Connection};
use super::error::{Error, check, fail};
use super::{arguments, join, plain, print_line};
use crate::{load, serve, storage};

const COLUMNS: [&str; 7] = [
    "NodeId",
    "DirectoryId",
    "LogEndOffset",
    "Lag",
    "LastFetchTimestamp",
    "LastCaughtUpTimestamp",
    "Status",
];

#[derive(Args, Debug)]
#[command(about = "Describe and change the controller quorum, with the flags of Kafka's tool.")]
pub struct Arguments {
    /// The controllers to connect to, instead of brokers
    #[arg(long, value_name = "HOST:PORT,...", conflicts_with = "bootstrap_server")]
    bootstrap_controller: Option<String>,
    #[command(flatten)]
    flags: AdminFlags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the quorum
    Describe(Describe),
    /// Give a vote to the controller on this machine, whose configuration --command-config names
    AddController {
        /// Change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Take the vote of a controller
    RemoveController {
        /// Its node id
        #[arg(short = 'i', long, value_name = "ID")]
        controller_id: i32,
        /// The id of its metadata directory
        #[arg(short = 'd', long, value_name = "ID", value_parser = directory_id, allow_hyphen_values = true)]
        controller_directory_id: DirectoryId,
        /// Change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("view").required(true))]
struct Describe {
    /// A summary
    #[arg(long, group = "view")]
    status: bool,
    /// A row for each voter and observer
    #[arg(long, group = "view")]
    replication: bool,
    /// Show the ages of timestamps
    #[arg(long, conflicts_with = "status")]
    human_readable: bool,
}

fn directory_id(text: &str) -> Result<DirectoryId, &'static str> {
    DirectoryId::parse(text).ok_or("an id has 22 characters of base64")
}

pub fn run(matches: &ArgMatches) -> Result<(), Error> {
    let Arguments { bootstrap_controller, flags, command } = arguments(matches);
    let connection = flags.connection(bootstrap_controller.as_ref())?;

    match command {
        Command::Describe(describe) => {
            connection.run(async |client| describe.run(&Admin::new(client), &connection).await)
        }
        Command::AddController { dry_run } => {
            let Some(config) = &flags.command_config else {
                return fail(
                    "add-controller needs the configuration of the new controller as --command-config",
                );
            };
            let LocalController { voter, listeners } = LocalController::read(config)?;
            let endpoints =
                join(listeners.iter().map(|at| endpoint(&at.name, &at.host, at.port)), ", ");
            if !dry_run {
                connection
                    .run(async |client| Ok(voter.add(&Admin::new(client), listeners).await?))?;
            }

            let verb = if dry_run { "DRY RUN of adding" } else { "Added" };
            let Voter { node, directory, .. } = voter;
            print_line(&format!(
                "{verb} controller {node} with directory id {directory} and endpoints: {endpoints}"
            ))
        }
        Command::RemoveController {
            controller_id: node,
            controller_directory_id: directory,
            dry_run,
        } => {
            let voter = Voter { cluster_id: None, node, directory };
            if !dry_run {
                connection.run(async |client| Ok(voter.remove(&Admin::new(client)).await?))?;
            }

            let verb = if dry_run { "DRY RUN of removing" } else { "Removed" };
            print_line(&format!("{verb}  KRaft controller {node} with directory id {directory}"))
        }
    }
}

struct LocalController {
    voter: Voter,
    listeners: Vec<Listener>,
}

impl LocalController {
    fn read(config: &Path) -> Result<LocalController, Error> {
        let start = load::load(&serve::Arguments {
            config: Some(config.to_owned()),
            ..serve::Arguments::default()
        })?;
        if !start.membership.is_controller {
            return fail(format!("process.roles in {} has no controller", config.display()));
        }

        let dir = start.config.metadata_dir();
        let unformatted =
            || Error::Other(format!("{dir} has no directory id. Start the controller first"));
        let properties =
            storage::read(Path::new(dir)).map_err(Error::Other)?.ok_or_else(unformatted)?;
        let voter = Voter {
            cluster_id: Some(Text::new(&properties.cluster_id)),
            node: properties.node_id.0,
            directory: properties.directory_id.ok_or_else(unformatted)?,
        };

        let listeners = start.listeners.advertised_controllers.iter().map(|at| Listener {
            name: Text::new(&at.listener),
            host: Text::new(&at.host),
            port: at.port,
        });
        Ok(LocalController { voter, listeners: listeners.collect() })
    }
}

impl Describe {
    async fn run(&self, admin: &Admin, connection: &Connection) -> Result<(), Error> {
        let Some(quorum) = quorum::describe(admin).await? else { return fail(NO_LEADER) };
        let state = &quorum.state;

        // A leader that has removed itself is an observer until it resigns.
        let mut all = state.current_voters.iter().chain(&state.observers);
        let Some(leader) = all.find(|replica| replica.replica_id == state.leader_id) else {
            return fail(NO_LEADER);
        };
        if self.replication {
            return self.print_replication(&quorum, leader, admin.wall_ms());
        }

        let mut request = DescribeClusterRequest::default();
        if connection.is_to_controllers {
            request.endpoint_type = CONTROLLERS;
        }
        let cluster = admin.ask(None, &request).await?;
        check(cluster.error_code, cluster.error_message.as_ref())?;
        print_status(&quorum, leader, &cluster.cluster_id)
    }

    fn print_replication(
        &self,
        quorum: &Quorum,
        leader: &ReplicaState,
        now_ms: i64,
    ) -> Result<(), Error> {
        let time = |timestamp_ms: i64| match self.human_readable && timestamp_ms >= 0 {
            true => format!("{} ms ago", (now_ms - timestamp_ms).max(0)),
            false => timestamp_ms.to_string(),
        };

        let mut replicas =
            Vec::from_iter(quorum.state.current_voters.iter().map(|voter| (voter, "Follower")));
        replicas.extend(quorum.state.observers.iter().map(|observer| (observer, "Observer")));
        replicas.cold_sort_by_key(|(replica, _)| *replica != leader);

        let mut rows = vec![COLUMNS.map(str::to_owned)];
        rows.extend(replicas.into_iter().map(|(replica, role)| {
            [
                replica.replica_id.to_string(),
                replica.replica_directory_id.to_string(),
                replica.log_end_offset.to_string(),
                (leader.log_end_offset - replica.log_end_offset).to_string(),
                time(replica.last_fetch_timestamp),
                time(replica.last_caught_up_timestamp),
                if replica == leader { "Leader" } else { role }.to_owned(),
            ]
        }));

        let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
        for row in &rows {
            let cells =
                row.iter().enumerate().map(|(column, cell)| format!("{cell:<0$}\t", width(column)));
            print_line(&join(cells, ""))?;
        }
        Ok(())
    }
}

fn print_status(quorum: &Quorum, leader: &ReplicaState, cluster_id: &str) -> Result<(), Error> {
    let state = &quorum.state;
    let slowest =
        state.current_voters.iter().min_by_key(|voter| voter.log_end_offset).unwrap_or(leader);
    let lag_ms = match slowest.last_caught_up_timestamp {
        _ if slowest == leader => 0,
        ..0 => -1,
        caught_up => leader.last_caught_up_timestamp - caught_up,
    };
    let list = |replicas: &[ReplicaState]| {
        format!("[{}]", join(replicas.iter().map(|replica| member(quorum, replica)), ", "))
    };

    for (name, value) in [
        ("ClusterId:", cluster_id.to_owned()),
        ("LeaderId:", state.leader_id.to_string()),
        ("LeaderEpoch:", state.leader_epoch.to_string()),
        ("HighWatermark:", state.high_watermark.to_string()),
        ("MaxFollowerLag:", (leader.log_end_offset - slowest.log_end_offset).to_string()),
        ("MaxFollowerLagTimeMs:", lag_ms.to_string()),
        ("CurrentVoters:", list(&state.current_voters)),
        ("CurrentObservers:", list(&state.observers)),
    ] {
        print_line(&format!("{name:<24}{}", plain(&value)))?;
    }
    Ok(())
}

fn member(quorum: &Quorum, replica: &ReplicaState) -> String {
    let mut fields = vec![format!("\"id\": {}", replica.replica_id)];
    if replica.replica_directory_id != DirectoryId::ZERO {
        fields.push(format!("\"directoryId\": \"{}\"", replica.replica_directory_id));
    }

    if let Some(node) = quorum.nodes.iter().find(|node| node.node_id == replica.replica_id) {
        let endpoints = node
            .listeners
            .iter()
            .map(|at| format!("\"{}\"", endpoint(&at.name, &at.host, at.port)));
        fields.push(format!("\"endpoints\": [{}]", join(endpoints, ", ")));
    }
    format!("{{{}}}", fields.join(", "))
}

fn endpoint(listener: &str, host: &str, port: u16) -> String {
    format!("{listener}://{}", format_address(host, port))
}
