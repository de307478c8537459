//! `ottla restore`: makes a node of a new cluster from a restore point, or brings one topic back into a running one.

use std::collections::BTreeSet;
use std::io;

use clap::Args;
use ottla_admin::words::plural;
use ottla_base::types::NodeId;
use ottla_base::types::cold::ColdCollect;
use ottla_commands::failure::Failure;
use ottla_commands::progress;
use ottla_commands::refusal::CONFLICT;
use ottla_commands::session::{self, Flags};
use ottla_commands::table::{Printer, size};
use ottla_config::checks::lifetimes::Lifetimes;
use ottla_config::sources::builder::StartupConfig;
use ottla_config::values::store::RETENTION_PAUSED;
use ottla_metadata::topic::Topic;
use ottla_os::TokioEnv;
use ottla_server::node::format::FirstVoters;
use ottla_server::restore::choice::{Wanted, name_of};
use ottla_server::restore::layout::RestoreOptions;
use ottla_server::restore::{RestoreError, Restored, restore};
use ottla_storage::remote::point_reader::PointReader;
use serde_json::json;

use self::missing::{damaged_records, excluded_records, fail_if_any, with_remedy};
use super::backup::source::Source;
use super::backup::store_failure;
use super::owner::OwnerCheck;
use super::serve::node_failure;
use super::storage::{self, Voters};

mod missing;
mod topic;

const EXAMPLES: &str = "\
Examples:
  ottla restore --from file:///mnt/backup --data-dir data
  ottla restore --from s3://bucket/prod --at 2026-01-31T08:00 --config node-1.properties
  ottla restore --from file:///mnt/backup --topic orders --as orders-old -b localhost:9092

Run it on each node of the new cluster, before the first one starts.";

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    source: Source,
    /// The node ids of all brokers of the new cluster [default: its voters]
    #[arg(long, value_name = "ID,...", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
    broker_ids: Vec<i32>,
    /// Put all records on the disks, also those of tiered topics
    #[arg(long)]
    download: bool,
    /// Leave the older records of all topics in the store; that makes the topics tiered for good
    #[arg(long, conflicts_with = "download")]
    fast_start: bool,
    /// Restore these topics without their records, and exit with 7
    #[arg(long, value_name = "TOPIC,...", value_delimiter = ',', value_parser = topic_name, conflicts_with = "topic")]
    exclude: Vec<String>,
    /// Leave out the records that cannot be read, list them, and exit with 7
    #[arg(long)]
    skip_damaged: bool,
    /// The id of the new cluster [default: OTTLA_CLUSTER_ID, or one that follows from the point]
    #[arg(short = 't', long, value_name = "ID")]
    cluster_id: Option<String>,
    #[command(flatten)]
    voter_flags: Voters,
    #[command(flatten)]
    owner: OwnerCheck,
    /// Only this topic: into a running cluster, or with --data-dir into a new one
    #[arg(long, value_name = "NAME", value_parser = topic_name)]
    topic: Option<String>,
    /// The new name of that topic
    #[arg(long = "as", value_name = "NAME", requires = "topic", value_parser = topic_name)]
    new_name: Option<String>,
    #[command(flatten)]
    flags: Flags,
}

fn topic_name(name: &str) -> Result<String, &'static str> {
    match ottla_controller::topics::check_name(name) {
        Ok(()) if Topic::is_internal(name) || name == "__cluster_metadata" => {
            Err("an internal topic comes back only with its cluster")
        }
        Ok(()) => Ok(name.to_owned()),
        Err(_) => {
            Err("the name of a topic has up to 249 letters, digits, dots, underscores and hyphens")
        }
    }
}

pub fn run(arguments: &Arguments) -> Result<(), Failure> {
    let Arguments { source, topic, flags, .. } = arguments;
    let cluster_id =
        arguments.cluster_id.clone().or_else(|| std::env::var("OTTLA_CLUSTER_ID").ok());
    let start = storage::load_with(&source.store.configuration, cluster_id)?;
    let names = topic.clone().map(|old| (old.clone(), arguments.new_name.clone().unwrap_or(old)));
    if let Some((old, new)) =
        names.as_ref().filter(|_| source.store.configuration.data_dir.is_none())
    {
        if arguments.download
            || arguments.fast_start
            || !arguments.broker_ids.is_empty()
            || arguments.cluster_id.is_some()
            || arguments.voter_flags.is_given()
            || arguments.owner.ignore_owner
        {
            return Err(Failure::Usage(
                "these flags are for a new cluster: with --topic, add --data-dir".to_owned(),
            ));
        }
        return session::run(flags, async |session| {
            let reader =
                source.open(&session.client.env().clone(), &start, Wanted::Topic(old)).await?;
            let copy = topic::find(&reader, old, new, arguments.skip_damaged).await?;
            topic::restore(session, &copy).await
        });
    }

    arguments.owner.check(&start)?;
    restore_node(arguments, start, names)
}

fn restore_node(
    arguments: &Arguments,
    start: StartupConfig,
    names: Option<(String, String)>,
) -> Result<(), Failure> {
    let Arguments { source, topic, flags, .. } = arguments;
    let voters = storage::first_voters(&arguments.voter_flags, &start)?;
    let options = RestoreOptions {
        brokers: brokers(&arguments.broker_ids, &start, &voters)?,
        downloads: arguments.download,
        starts_fast: arguments.fast_start,
        topic: names,
        excluded: arguments.exclude.iter().cloned().cold_collect(),
        skips_damaged: arguments.skip_damaged,
    };
    check_own_store(arguments, &start)?;

    let runtime = storage::runtime()?;
    let reader = runtime.block_on(source.open(
        &TokioEnv::new(runtime.handle().clone()),
        &start,
        topic.as_deref().map_or(Wanted::AllBut(&options.excluded), Wanted::Topic),
    ))?;
    let bar = progress::bytes(0).with_message("restoring");
    let on_progress = |bytes, total| {
        bar.set_length(total);
        bar.inc(bytes);
    };
    let Restored { cluster_id, tiered_topics, damaged, lifetimes } = runtime
        .block_on(restore(&reader, (&start, &voters), &options, &on_progress))
        .map_err(restore_failure)?;
    let (bytes, id, node) = (bar.position(), reader.point.id, start.config.node_id);
    drop(bar);
    let mut not_backed_up: Vec<&str> =
        reader.image.topics.values().map(|topic| &*topic.name).collect();
    not_backed_up.retain(|topic| reader.image.is_excluded_from_backup(topic));
    not_backed_up.retain(|name| topic.as_deref().is_none_or(|only| only == *name));
    let emptied = options.excluded.iter().map(String::as_str).chain(not_backed_up.iter().copied());
    let mut missing = excluded_records(&reader, &emptied.cold_collect());
    missing.extend(damaged_records(&reader, &damaged));
    let mut output = Printer::new(flags.json, Box::new(io::stdout()));
    if output.json {
        output.object(&json!({
            "point": id.number, "time_ms": id.time_ms, "cluster_id": cluster_id, "node_id": node, "bytes": bytes, "tiered_topics": tiered_topics,
            "missing": missing, "not_backed_up": not_backed_up, "options": reader.point.lifetimes.as_ref().map(|_| &lifetimes),
        }))?;
    }
    output.text(&format!(
        "Restored {} as node {node} of cluster {cluster_id}; downloaded {}.",
        name_of(id),
        size(bytes)
    ))?;
    if tiered_topics > 0 {
        let (url, topics) = (reader.bucket.url(), plural(tiered_topics, "topic"));
        output.text(&format!("The older records of {topics} are read from {url}. Keep it until ottla_restore_uncopied_bytes is 0."))?;
    }
    for topic in not_backed_up {
        output.text(&format!(
            "The backup has no records of topic {topic} (backup.exclude.topics)."
        ))?;
    }
    print_options(&mut output, &reader, &lifetimes)?;
    output.text(&format!("Retention by time is paused. To resume it: ottla config unset --all-brokers {RETENTION_PAUSED}"))?;
    fail_if_any(&missing)
}

/// Says what has become of the saved brokers' own options.
fn print_options(
    output: &mut Printer,
    reader: &PointReader,
    stored: &Lifetimes,
) -> Result<(), Failure> {
    for (name, value) in stored {
        output.text(&format!(
            "{name}={value} is set for all brokers, as the saved cluster had it. It overrides their \
             files until you run: ottla config unset --all-brokers {name}"
        ))?;
    }
    if reader.point.lifetimes.is_none() {
        output.text(
            "This point is of an earlier release, and lacks the retention and the cleanup policy of the \
             brokers' files. Give the nodes those of the saved cluster.",
        )?;
    }

    let of_brokers =
        reader.image.configs.iter().filter(|(resource, _)| resource.broker_id().is_some());
    let names = of_brokers.flat_map(|(_, options)| options.keys());
    let lists: BTreeSet<_> = names.filter(|name| name.ends_with("ssl.crl.location")).collect();
    for name in lists {
        output.text(&format!(
            "A saved broker had {name}, which is not restored. Without it, revoked certificates log in again."
        ))?;
    }
    Ok(())
}

fn check_own_store(arguments: &Arguments, start: &StartupConfig) -> Result<(), Failure> {
    let from = &arguments.source.store.from.0;
    match &start.config.object_store_url {
        // Stores are told apart by their URLs, also if `restore.source.endpoint` names another server.
        Some(own) if own.0 == *from => Err(restore_failure(RestoreError::SameStore(from.clone()))),
        None if arguments.fast_start => Err(Failure::Usage(
            "--fast-start needs a store for the new cluster: set object.store.url to a new prefix"
                .to_owned(),
        )),
        _ => Ok(()),
    }
}

fn brokers(
    given: &[i32],
    start: &StartupConfig,
    voters: &FirstVoters,
) -> Result<BTreeSet<NodeId>, Failure> {
    let (node, membership) = (start.config.node_id, &start.membership);
    let ids: Vec<i32> = match voters {
        _ if !given.is_empty() => given.to_vec(),
        FirstVoters::Initial(controllers) => controllers.iter().map(|it| it.id).collect(),
        FirstVoters::Standalone => vec![node],
        _ if membership.is_alone() => vec![node],
        _ => membership.voters.keys().copied().collect(),
    };
    if ids.is_empty() || ids.contains(&node) != membership.is_broker {
        let role = if membership.is_broker { "one of them" } else { "not one" };
        return Err(Failure::Usage(format!(
            "name all brokers of the new cluster with --broker-ids, on each node; node {node} is {role}"
        )));
    }
    Ok(ids.into_iter().map(NodeId).cold_collect())
}

fn restore_failure(error: RestoreError) -> Failure {
    let line = error.to_string();
    match error {
        RestoreError::NotEmpty(_) | RestoreError::StoreInUse(_) => {
            Failure::Request { code: CONFLICT, line }
        }
        RestoreError::SameStore(_) | RestoreError::KeepsLess { .. } => Failure::Config(vec![line]),
        RestoreError::Disk { .. } => Failure::Disk(line),
        RestoreError::Remote(error) => with_remedy(store_failure(error)),
        RestoreError::Node(error) => node_failure(error),
    }
}
