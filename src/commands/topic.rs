//! `ottla topic`: what `kafka-topics` does.

use std::slice;
use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_admin::clients::Filter;
use ottla_admin::cluster::{self, Partition};
use ottla_admin::health::Adding;
use ottla_admin::options::Resource;
use ottla_admin::options::effect::TopicChange;
use ottla_admin::topics::{Creation, NewTopic};
use ottla_admin::visibility;
use ottla_base::types::cold::ColdSort;
use ottla_client::CallError;
use ottla_client::offsets::LogRanges;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use ottla_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::wire::Text;
use serde::Serialize;
use tokio::time::Instant;

use super::config::{self, Changes};
use super::failure::Failure;
use super::pattern::Patterns;
use super::refusal::{
    CHECK_FAILED, NOT_FOUND, OrFail, PARTLY_DONE, Tally, error_of, failed, refused,
};
use super::safeguards::InternalTopics;
use super::session::{Caution, Flags, Session};
use super::{client, output};

mod records;

/// How long `describe` waits for the offsets of a leader that answers, but does not lead yet.
const NEW_LEADER_WAIT_MAX: Duration = Duration::from_secs(3);

const EXAMPLES: &str = "\
Examples:
  ottla topic create orders --partitions 6 -c retention.ms=7d
  ottla topic list
  ottla topic describe orders
  ottla topic alter orders --partitions 12 -c cleanup.policy=compact
  ottla topic delete orders";

const CREATE_EXAMPLES: &str = "\
Examples:
  ottla topic create orders --partitions 6 --replication-factor 3 -c retention.ms=7d
  ottla topic create prices -c cleanup.policy=compact --if-not-exists";

const DESCRIBE_EXAMPLES: &str = "\
Examples:
  ottla topic describe orders
  until ottla topic describe --under-replicated --exit-code; do sleep 1; done";

const ALTER_EXAMPLES: &str = "\
Examples:
  ottla topic alter orders --partitions 12
  ottla topic alter orders -c retention.ms=30d --unset retention.bytes";

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    pub flags: Flags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Clone, Debug, Subcommand)]
enum Command {
    /// Create topics
    #[command(after_help = CREATE_EXAMPLES)]
    Create(Create),
    /// List the topics, with their numbers of under-replicated and unavailable partitions
    #[command(after_help = "Examples:\n  ottla topic list\n  ottla topic list 'orders.*' --json")]
    List {
        /// Regular expressions, each for a whole name [default: all]
        #[arg(value_name = "PATTERN")]
        patterns: Vec<String>,
        /// Include the internal topics, such as __consumer_offsets
        #[arg(long)]
        internal: bool,
    },
    /// Show the leader, replicas, ISR and offsets of each partition
    #[command(after_help = DESCRIBE_EXAMPLES)]
    Describe(Describe),
    /// Add partitions to a topic, or change its options
    #[command(after_help = ALTER_EXAMPLES)]
    Alter(Alter),
    /// Show the first and the next offset of each partition, or the offset at a time
    #[command(
        after_help = "Examples:\n  ottla topic offsets orders\n  ottla topic offsets orders:0,3 --at @-1h"
    )]
    Offsets(records::Offsets),
    /// Show the disk use of topics, the largest first
    #[command(
        after_help = "Examples:\n  ottla topic sizes\n  ottla topic sizes orders --partitions"
    )]
    Sizes(records::Sizes),
    /// Delete the oldest records of partitions
    #[command(visible_alias = "delete-records")]
    Trim(records::Trim),
    /// Delete topics with all their records
    #[command(
        after_help = "Examples:\n  ottla topic delete orders payments --yes\n  ottla topic delete --regex 'test-.*'"
    )]
    Delete(Delete),
}

#[derive(Args, Clone, Debug)]
struct Create {
    /// The topics to create
    #[arg(required = true, value_name = "TOPIC")]
    names: Vec<String>,
    /// The number of partitions [default: the brokers' num.partitions]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// The number of replicas of each partition [default: the brokers' default.replication.factor]
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Set a topic option, by Kafka's name; times and sizes may have units, such as 7d or 1GiB
    #[arg(short, long, value_name = "KEY=VALUE")]
    config: Vec<String>,
    /// Skip topics that exist already
    #[arg(long)]
    if_not_exists: bool,
    /// Validate the request, and create nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args, Clone, Debug)]
struct Describe {
    /// The topics to describe [default: all except the internal ones]
    #[arg(value_name = "TOPIC")]
    names: Vec<String>,
    /// The names are regular expressions, each for a whole name
    #[arg(short, long, requires = "names")]
    regex: bool,
    /// Include the internal topics, such as __consumer_offsets
    #[arg(long)]
    internal: bool,
    /// Only partitions whose ISR lacks a replica that no move is adding, also of internal topics
    #[arg(long, alias = "under-replicated-partitions")]
    under_replicated: bool,
    /// Only partitions without a leader, also of internal topics
    #[arg(long, alias = "unavailable-partitions")]
    unavailable: bool,
    /// Exit with 10 if a partition is shown, and with 5 if a leader does not respond: a check for scripts
    #[arg(long)]
    exit_code: bool,
}

#[derive(Args, Clone, Debug)]
struct Alter {
    /// The topic to change
    #[arg(value_name = "TOPIC")]
    name: String,
    /// The new number of partitions; it can only grow
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Set a topic option; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE")]
    config: Vec<String>,
    /// Remove a topic option, so that the brokers' default applies
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Do not ask on a terminal before a change that may delete records or move keys
    #[arg(short, long)]
    yes: bool,
    /// Validate the request, and change nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args, Clone, Debug)]
struct Delete {
    /// The topics to delete
    #[arg(required = true, value_name = "TOPIC")]
    names: Vec<String>,
    /// The names are regular expressions, each for a whole name
    #[arg(short, long)]
    regex: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Skip topics that do not exist
    #[arg(long)]
    if_exists: bool,
    /// Show the topics, and delete nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    internal_topics: InternalTopics,
}

impl Arguments {
    pub fn only_shows(&self) -> bool {
        matches!(
            self.command,
            Command::List { .. } | Command::Describe(_) | Command::Offsets(_) | Command::Sizes(_)
        )
    }
}

pub async fn run(session: Session, arguments: Arguments) -> Result<(), Failure> {
    match arguments.command {
        Command::Create(create) => create.run(session).await,
        Command::List { patterns, internal } => {
            list(session, &Patterns::parse(&patterns)?.with_internal(internal)).await
        }
        Command::Describe(describe) => describe.run(session).await,
        Command::Alter(alter) => alter.run(session).await,
        Command::Offsets(offsets) => offsets.run(session).await,
        Command::Sizes(sizes) => sizes.run(session).await,
        Command::Trim(trim) => trim.run(session).await,
        Command::Delete(delete) => delete.run(session).await,
    }
}

#[derive(Serialize)]
struct CreatedTopic {
    topic: String,
    partitions: i32,
    replication_factor: i16,
    topic_id: String,
}

impl Create {
    async fn run(self, mut session: Session) -> Result<(), Failure> {
        let changes = Changes::parse(&self.config, &[])?;
        let topics = Vec::from_iter(self.names.iter().map(|name| NewTopic {
            name: name.clone(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            options: changes.0.clone(),
            ..NewTopic::default()
        }));

        let creation = Creation { timeout_ms: session.timeout_ms(), validate_only: self.dry_run };
        let results =
            creation.create_all(&session.admin, &topics).await.or_fail("no topic created")?;

        let (mut created, mut tally) = (Vec::new(), Tally::default());
        for topic in &results {
            match error_of(topic.error_code) {
                Some(ErrorCode::TopicAlreadyExists) if self.if_not_exists => tally.add(Ok(())),
                Some(code) => {
                    let what = format!("topic '{}' not created{}", topic.name, changes.hint(code));
                    tally.add(Err(refused(&what, code, topic.error_message.as_ref())));
                }
                None => {
                    tally.add(Ok(()));
                    config::warn_of_risks(&Resource::Topic(topic.name.to_string()), &changes.0);
                    created.push(CreatedTopic {
                        topic: topic.name.as_str().to_owned(),
                        partitions: topic.num_partitions,
                        replication_factor: topic.replication_factor,
                        topic_id: topic.topic_id.to_string(),
                    });
                }
            }
        }
        let columns = ["topic", "partitions", "replication_factor", "topic_id"];
        session.output.rows(&columns[..if self.dry_run { 3 } else { 4 }], &created)?;
        tally.finish()
    }
}

#[derive(Serialize)]
struct ListedTopic {
    topic: String,
    partitions: usize,
    replication_factor: usize,
    /// Partitions whose ISR lacks a replica, and those without a leader.
    under_replicated: usize,
    unavailable: usize,
    internal: bool,
}

async fn list(mut session: Session, patterns: &Patterns) -> Result<(), Failure> {
    let found =
        cluster::metadata(&session.admin, None).await.or_fail("topics cannot be listed")?.topics;
    let adding = Adding::list(&session.admin, &cluster::of_topics(&found)).await;
    let shown = found.iter().filter(|topic| patterns.selects(topic));
    let mut rows: Vec<ListedTopic> = shown
        .map(|topic| {
            let partitions = cluster::of_topics(slice::from_ref(topic));
            let replicas = topic.partitions.iter().map(|partition| partition.replica_nodes.len());
            ListedTopic {
                topic: name_of(topic),
                partitions: topic.partitions.len(),
                replication_factor: replicas.max().unwrap_or(0),
                under_replicated: partitions
                    .iter()
                    .filter(|partition| adding.is_under_replicated(partition))
                    .count(),
                unavailable: partitions
                    .iter()
                    .filter(|partition| partition.leader.is_none())
                    .count(),
                internal: topic.is_internal,
            }
        })
        .collect();
    rows.cold_sort_by(|a, b| a.topic.cmp(&b.topic));
    let columns = ["topic", "partitions", "replication_factor", "under_replicated", "unavailable"];
    session.output.rows(&columns, &rows)
}

fn name_of(topic: &MetadataResponseTopic) -> String {
    topic.name.as_ref().map_or_else(|| topic.topic_id.to_string(), |name| name.as_str().to_owned())
}

#[derive(Serialize)]
struct DescribedPartition {
    topic: String,
    topic_id: String,
    partition: i32,
    leader: Option<i32>,
    leader_epoch: i32,
    replicas: Vec<i32>,
    isr: Vec<i32>,
    offline: Vec<i32>,
    /// The log start offset and the high watermark.
    start_offset: Option<i64>,
    end_offset: Option<i64>,
}

impl Describe {
    async fn run(mut self, mut session: Session) -> Result<(), Failure> {
        let checks_all_topics = self.exit_code && self.names.is_empty();
        if self.regex {
            let internal = self.internal || self.under_replicated || self.unavailable;
            self.names =
                Patterns::parse(&self.names)?.with_internal(internal).names(&session.admin).await?;
        }

        let names = (!self.names.is_empty()).then_some(&self.names[..]);
        let deadline = Instant::now() + NEW_LEADER_WAIT_MAX.min(session.timeout);
        let (mut found, ranges) = loop {
            let found = session.client.describe_with_ranges(names).await;
            let (found, ranges) = found.map_err(failed("topics cannot be described"))?;
            let may_pass = matches!(ranges.error, Some(CallError::ErrorResponse { code }) if code.is_retriable());
            if !may_pass || Instant::now() >= deadline {
                break (found, ranges);
            }
        };
        found.cold_sort_by_key(name_of);
        let adding = match self.under_replicated {
            true => Adding::list(&session.admin, &cluster::of_topics(&found)).await,
            false => Adding::default(),
        };
        // A search for trouble must not hide it: a rolling restart waits for these topics, too.
        let shows_internal =
            names.is_some() || self.internal || self.under_replicated || self.unavailable;
        let (mut rows, mut tally) = (Vec::new(), Tally::default());
        for topic in &found {
            let name = name_of(topic);
            if let Some(code) = error_of(topic.error_code) {
                tally.add(Err(refused(&format!("topic '{name}' not described"), code, None)));
                continue;
            }
            tally.add(Ok(()));
            if shows_internal || !topic.is_internal {
                rows.extend(self.partitions(topic, &ranges, &adding));
            }
        }
        let columns =
            ["topic", "partition", "leader", "replicas", "isr", "start_offset", "end_offset"];
        if !self.names.is_empty() && !rows.is_empty() && !session.output.json {
            records::print_headlines(&mut session, &found).await?;
        }
        session.output.rows(&columns, &rows)?;
        tally.finish()?;
        if self.exit_code && !rows.is_empty() {
            let line = format!("the check failed: {} partitions match", rows.len());
            return Err(Failure::Request { code: CHECK_FAILED, line });
        }
        let lacks_offsets = rows.iter().any(|row| row.leader.is_some() && row.end_offset.is_none());
        match ranges.error {
            // A broker that is down stays in the ISR until it is fenced.
            Some(error) if self.exit_code => Err(failed("a leader gave no offsets")(error)),
            Some(error) if lacks_offsets => {
                let line = format!("the output is incomplete: a leader gave no offsets: {error}");
                Err(Failure::Request { code: PARTLY_DONE, line })
            }
            Some(error) => {
                output::warn(&format!("a leader gave no offsets: {error}"));
                Ok(())
            }
            None if checks_all_topics => {
                let advice = "Name the topics, or check the visible ones with --regex '.*'";
                let checked = visibility::check_sees_all_topics(&session.admin, advice).await;
                checked.or_fail("the check is incomplete")
            }
            None => Ok(()),
        }
    }

    fn partitions(
        &self,
        topic: &MetadataResponseTopic,
        ranges: &LogRanges,
        adding: &Adding,
    ) -> Vec<DescribedPartition> {
        let is_wanted = |partition: &Partition| {
            (!self.under_replicated || adding.is_under_replicated(partition))
                && (!self.unavailable || partition.leader.is_none())
        };
        let both = topic.partitions.iter().zip(cluster::of_topics(slice::from_ref(topic)));
        let rows = both.filter(|(_, read)| is_wanted(read)).map(|(partition, _)| {
            let range = ranges.known.get(&(name_of(topic), partition.partition_index as u32));
            DescribedPartition {
                topic: name_of(topic),
                topic_id: topic.topic_id.to_string(),
                partition: partition.partition_index,
                leader: (partition.leader_id >= 0).then_some(partition.leader_id),
                leader_epoch: partition.leader_epoch,
                replicas: partition.replica_nodes.clone(),
                isr: partition.isr_nodes.clone(),
                offline: partition.offline_replicas.clone(),
                start_offset: range.map(|range| range.start.0),
                end_offset: range.map(|range| range.end.0),
            }
        });
        let mut rows: Vec<_> = rows.collect();
        rows.cold_sort_by_key(|row| row.partition);
        rows
    }
}

impl Alter {
    async fn run(self, mut session: Session) -> Result<(), Failure> {
        let changes = Changes::parse(&self.config, &self.unset)?;
        if self.partitions.is_none() && changes.0.is_empty() {
            let line = "nothing to alter: use --partitions, --config or --unset";
            return Err(Failure::Usage(line.to_owned()));
        }

        let change = TopicChange {
            topic: &self.name,
            options: &changes.0,
            adds_partitions: self.partitions.is_some(),
        };
        config::confirm(&session, &change, Caution { yes: self.yes, dry_run: self.dry_run })
            .await?;

        let mut tally = Tally::default();
        if let Some(count) = self.partitions {
            tally.add(self.grow(&mut session, count).await);
        }
        if !changes.0.is_empty() {
            let topic = Resource::Topic(self.name.clone());
            tally
                .add(config::alter_and_explain(&mut session, &topic, &changes, self.dry_run).await);
        }
        tally.finish()
    }

    async fn grow(&self, session: &mut Session, count: i32) -> Result<(), Failure> {
        let what = format!("no partitions added to topic '{}'", self.name);
        let topic = CreatePartitionsTopic { name: Text::new(&self.name), count, assignments: None };
        let request = CreatePartitionsRequest {
            topics: vec![topic],
            timeout_ms: session.timeout_ms(),
            validate_only: self.dry_run,
        };
        let response = session.client.call(None, &request).await.map_err(failed(&what))?;
        let refusal = response.results.iter().find_map(|result| {
            let code = error_of(result.error_code)?;
            Some(refused(&what, code, result.error_message.as_ref()))
        });
        refusal.map_or(Ok(()), Err)
    }
}

#[derive(Serialize)]
struct DeletedTopic {
    topic: String,
}

impl Delete {
    async fn run(mut self, mut session: Session) -> Result<(), Failure> {
        if self.regex {
            self.names = match Patterns::parse(&self.names)?.names(&session.admin).await {
                Err(failure) if self.if_exists && failure.code() == NOT_FOUND => return Ok(()),
                names => names?,
            };
        }

        self.internal_topics
            .check(self.names.iter().map(String::as_str))
            .or_fail("no topic deleted")?;

        let mut deleted: Vec<DeletedTopic> = Vec::new();
        let mut tally = Tally::default();
        let what = |name: &str| format!("topic '{name}' not deleted");
        let mut report = |name: String, code: i16, why: Option<&Text>| match error_of(code) {
            Some(ErrorCode::UnknownTopicOrPartition) if self.if_exists => tally.add(Ok(())),
            Some(code) => tally.add(Err(refused(&what(&name), code, why))),
            None => {
                tally.add(Ok(()));
                deleted.push(DeletedTopic { topic: name });
            }
        };
        if self.dry_run {
            let names = Some(&self.names[..]);
            let found =
                session.client.retry(async |client| client.describe_topics(names).await).await;
            for topic in found.map_err(failed("topics cannot be found"))? {
                report(name_of(&topic), topic.error_code, None);
            }
        } else {
            let names = self.names.join(", ");
            if !self.yes {
                let subject = match &self.names[..] {
                    [name] => format!("topic '{name}'"),
                    _ => "this set of topics".to_owned(),
                };
                let filter =
                    Filter { topics: self.names.iter().cloned().collect(), ..Filter::default() };
                client::warn_of_active(&session, &filter, &subject).await;
            }
            session.confirm(&format!("Delete {names} with all records?"), self.yes)?;
            let topics = self.names.iter().map(|name| DeleteTopicState {
                name: Some(Text::new(name)),
                ..DeleteTopicState::default()
            });
            let request = DeleteTopicsRequest {
                topics: topics.collect(),
                topic_names: self.names.iter().map(|name| Text::new(name)).collect(),
                timeout_ms: session.timeout_ms(),
            };
            let response = session.client.call(None, &request).await;
            for result in response.map_err(failed("no topic deleted"))?.responses {
                let name = result.name.as_ref().map_or("", |name| name.as_str()).to_owned();
                report(name, result.error_code, result.error_message.as_ref());
            }
        }
        session.output.rows(&["topic"], &deleted)?;
        tally.finish()
    }
}
