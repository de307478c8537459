//! `kafka-console-consumer`: prints records as they arrive, alone or in a group.
//!
//! Without a group it reads the partitions directly. Kafka's tool joins a group with a random name then.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, ArgMatches, Args};
use ottla_base::types::Offset;
use ottla_base::types::cold::ColdCollect;
use ottla_client::consumer::{ConsumedRecord, Consumer};
use ottla_client::group::member::GroupConsumer;
use ottla_client::offsets::{Isolation, PartitionOffsets, Position};
use ottla_client::{CallError, Topic, read_topic};
use ottla_os::TokioEnv;
use ottla_protocol::error::ErrorCode;
use regex::Regex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::formatter::Formatter;
use super::connection::{Brokers, Connection, is_temporary};
use super::error::{Error, fail};
use super::properties::{ClientProperties, Properties, invalid};
use super::{arguments, java, print};
use crate::consume::gaps::Gaps;
use crate::output;
use crate::position::now_ms;
use crate::signals::StopSignals;

mod formatter;

const POLL_MAX: Duration = Duration::from_millis(500);
/// How often new topics and partitions are looked for.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long the last commit and leaving the group may take.
const CLOSE_MAX: Duration = Duration::from_secs(30);
const ISOLATIONS: [(&str, Isolation); 2] = [
    ("read_uncommitted", Isolation::ReadUncommitted),
    ("read_committed", Isolation::ReadCommitted),
];

#[derive(Args, Debug)]
#[command(about = "Print the records of topics, with the flags of Kafka's tool.")]
#[command(group = ArgGroup::new("topics").required(true))]
pub struct Arguments {
    /// The topic to read
    #[arg(long, group = "topics")]
    topic: Option<String>,
    /// Read all topics that match this regular expression
    #[arg(long, group = "topics", visible_alias = "whitelist", value_name = "REGEX")]
    include: Option<String>,
    /// Read only this partition
    #[arg(long, value_name = "N", conflicts_with_all = ["include", "group"])]
    partition: Option<u32>,
    /// Where to start in that partition: an offset, earliest or latest
    #[arg(long, requires = "partition", conflicts_with = "from_beginning", value_parser = offset)]
    offset: Option<Position>,
    /// Start at the first record, in partitions without a committed offset
    #[arg(long)]
    from_beginning: bool,
    /// Join this consumer group, and commit the offsets of the printed records
    #[arg(long)]
    group: Option<String>,
    /// Stop after this many records
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    max_messages: Option<i64>,
    /// Stop when no record has arrived for this long
    #[arg(long, value_name = "MS", allow_negative_numbers = true)]
    timeout_ms: Option<i32>,
    /// The property isolation.level: read_uncommitted, the default, or read_committed
    #[arg(long, value_name = "LEVEL")]
    isolation_level: Option<String>,
    /// Go on after a record that cannot be deserialized
    #[arg(long)]
    skip_message_on_error: bool,
    #[command(flatten)]
    format: formatter::Flags,
    /// The brokers to connect to first
    #[arg(long, value_name = "HOST:PORT,...")]
    bootstrap_server: Option<String>,
    /// A file of consumer properties
    #[arg(long, visible_alias = "consumer.config", value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// A consumer property, such as group.id=billing; may be repeated
    #[arg(long, visible_alias = "consumer-property", value_name = "KEY=VALUE")]
    command_property: Vec<String>,
}

fn offset(text: &str) -> Result<Position, String> {
    match (text.to_ascii_lowercase().as_str(), text.parse()) {
        ("earliest", _) => Ok(Position::Start),
        ("latest", _) => Ok(Position::End),
        (_, Ok(offset)) if offset >= 0 => Ok(Position::At(Offset(offset))),
        _ => Err("expected earliest, latest, or an offset".to_owned()),
    }
}

enum Topics {
    Named { name: String, may_create: bool },
    Matching { pattern: Regex, with_internal: bool },
}

struct Settings {
    topics: Topics,
    partition: Option<u32>,
    group: Option<String>,
    commits: bool,
    start: Position,
    isolation: Isolation,
    poll_records_max: usize,
}

impl Arguments {
    fn settings(&self, mut all: Properties) -> Result<Settings, Error> {
        all.refuse(&["group.instance.id", "interceptor.classes"])?;
        let group = match (self.group.clone(), all.take("group.id")) {
            (Some(flag), Some(property)) if flag != property => {
                return fail("--group and the property group.id name different groups");
            }
            (flag, property) => flag.or(property),
        };
        if group.is_some() && self.partition.is_some() {
            return fail("a group cannot be used with --partition");
        }
        let reset = all.take("auto.offset.reset").map(|text| reset_position(&text)).transpose()?;
        if self.from_beginning && reset.is_some_and(|reset| reset != Position::Start) {
            return fail("--from-beginning contradicts the property auto.offset.reset");
        }
        let start = match (self.from_beginning, self.partition) {
            (true, _) => Position::Start,
            (false, Some(_)) => self.offset.unwrap_or(Position::End),
            (false, None) => reset.unwrap_or(Position::End),
        };
        let may_create = all.take_bool("allow.auto.create.topics")?.unwrap_or(true);
        let with_internal = !all.take_bool("exclude.internal.topics")?.unwrap_or(true);
        let topics = match &self.include {
            Some(text) => Topics::Matching { pattern: java::pattern(text)?, with_internal },
            None => Topics::Named { name: self.topic.clone().unwrap_or_default(), may_create },
        };
        all.set("isolation.level", self.isolation_level.as_ref());
        let settings = Settings {
            topics,
            partition: self.partition,
            group,
            commits: all.take_bool("enable.auto.commit")?.unwrap_or(true),
            start,
            isolation: all.take_choice("isolation.level", &ISOLATIONS)?.unwrap_or(ISOLATIONS[0].1),
            poll_records_max: all.take_number("max.poll.records")?.unwrap_or(500).max(1),
        };
        // Kafka's tool overrides these, too.
        all.0.retain(|key, _| !key.ends_with(".deserializer"));
        all.warn_of_rest();
        Ok(settings)
    }
}

fn reset_position(text: &str) -> Result<Position, Error> {
    match (text, text.strip_prefix("by_duration:").map(java::duration_ms)) {
        ("earliest", _) => Ok(Position::Start),
        ("latest", _) => Ok(Position::End),
        (_, Some(Ok(ms))) => {
            Ok(Position::Time { timestamp_ms: now_ms().saturating_sub(ms).max(0) })
        }
        _ => Err(invalid("auto.offset.reset", text, "earliest, latest or by_duration:DURATION")),
    }
}

pub fn run(matches: &ArgMatches) -> Result<(), Error> {
    let arguments: Arguments = arguments(matches);
    let formatter = Formatter::new(&arguments.format)?;
    let mut properties =
        ClientProperties::load(arguments.command_config.as_deref(), &arguments.command_property)?;
    let connection = Connection::new(arguments.bootstrap_server.as_ref(), &mut properties)?
        .with_default_client_id("console-consumer");
    let settings = arguments.settings(properties.all)?;
    connection.open(async |client| {
        let mut stop = StopSignals::listen()
            .or_else(|error| fail(format!("signals cannot be caught: {error}")))?;
        let mut reader = Reader::new(client, settings);
        let done = reader.print_all(&arguments, &formatter, &mut stop).await;
        let count = reader.printed;
        let gaps = std::mem::take(&mut reader.gaps);
        let closed = tokio::select! {
            biased;
            closed = timeout(CLOSE_MAX, reader.close()) => closed.ok(),
            _ = stop.next_signal() => None,
        };
        output::print_line(&format!("Processed a total of {count} messages"));
        let closed = closed.unwrap_or_else(|| fail("the last offsets were not committed"));
        if let (Ok(Some(signal_code)), Ok(())) = (&done, &closed) {
            output::finish();
            std::process::exit(*signal_code);
        }
        done.and(closed)?;
        gaps.finish().or_else(|failure| fail(failure.to_string()))
    })
}

enum Source {
    Alone(Consumer<TokioEnv>),
    Member(GroupConsumer<TokioEnv>),
}

struct Reader {
    source: Source,
    settings: Settings,
    /// The partition count of each topic that is read. `None` before the first response.
    known: Option<BTreeMap<String, usize>>,
    next_refresh: Instant,
    /// The last error that was reported and is being retried.
    problem: Option<String>,
    /// Whether the last poll has failed for want of a broker or a leader.
    is_cut_off: bool,
    printed: u64,
    /// Whether the positions are behind records that were not printed, so that they must not be committed.
    has_unprinted: bool,
    gaps: Gaps,
}

impl Reader {
    fn new(client: Brokers, settings: Settings) -> Reader {
        let source = match &settings.group {
            Some(group) => {
                let mut member = GroupConsumer::new(client, group, Vec::new(), settings.start);
                if !settings.commits {
                    member.disable_commits();
                }
                Source::Member(member)
            }
            None => Source::Alone(Consumer::new(client)),
        };
        let next_refresh = Instant::now();
        let mut reader = Reader {
            source,
            settings,
            known: None,
            next_refresh,
            problem: None,
            is_cut_off: false,
            printed: 0,
            has_unprinted: false,
            gaps: Gaps::default(),
        };
        if reader.settings.isolation == Isolation::ReadUncommitted {
            reader.source.consumer().read_uncommitted();
        }
        reader
    }

    /// Returns the exit code of the signal that ended it, if one did.
    async fn print_all(
        &mut self,
        arguments: &Arguments,
        formatter: &Formatter,
        stop: &mut StopSignals,
    ) -> Result<Option<i32>, Error> {
        let count_max = arguments.max_messages.and_then(|it| u64::try_from(it).ok());
        let count_max = count_max.unwrap_or(u64::MAX);
        let idle_max = arguments.timeout_ms.and_then(|ms| u64::try_from(ms).ok());
        while self.printed < count_max {
            let deadline = idle_max.map(|ms| Instant::now() + Duration::from_millis(ms));
            let idle = async {
                match deadline {
                    Some(deadline) => sleep_until(deadline).await,
                    None => pending().await,
                }
            };
            let wanted = (count_max - self.printed).min(self.settings.poll_records_max as u64);
            let records = tokio::select! {
                biased;
                (_, code) = stop.next_signal() => return Ok(Some(code)),
                records = self.receive(wanted as usize) => records?,
                () = idle => {
                    let timed_out = Error::refused(ErrorCode::RequestTimedOut, Some("no record within --timeout-ms"));
                    output::print_line(&timed_out.with_class());
                    if self.is_cut_off || self.source.consumer().is_failing() {
                        return fail("there may be more records: a broker or a leader is missing");
                    }
                    return Ok(None);
                }
            };
            self.has_unprinted = true;
            let mut text = Vec::new();
            let formatted = records.iter().try_for_each(|record| {
                let is_log_append_time = self.source.consumer().has_log_append_time(record);
                self.printed += 1;
                match formatter.write(record, is_log_append_time, &mut text) {
                    Err(error) if arguments.skip_message_on_error => {
                        output::warn(&format!("skipped: {error}"));
                        Ok(())
                    }
                    written => written,
                }
            });
            self.source.print(text).await.and(formatted)?;
            self.has_unprinted = false;
        }
        Ok(None)
    }

    /// Waits for records. As in Kafka's tool, brokers that are down are waited for without a limit.
    async fn receive(&mut self, count_max: usize) -> Result<Vec<ConsumedRecord>, Error> {
        loop {
            let polled = self.poll(count_max).await;
            self.gaps.add_missed(self.source.consumer());
            self.is_cut_off =
                polled.as_ref().is_err_and(|error| is_temporary(error) && !is_unknown_topic(error));

            match polled {
                Ok(records) if records.is_empty() => {}
                Ok(records) => {
                    self.problem = None;
                    return Ok(records);
                }
                Err(error) if is_temporary(&error) || is_unknown_topic(&error) => {
                    let problem = error.to_string();
                    if self.problem.as_ref() != Some(&problem) {
                        output::warn(&format!("{problem}; retrying"));
                    }
                    self.problem = Some(problem);
                    if is_unknown_topic(&error) {
                        // The topic may have been created again, with the same number of partitions.
                        self.known.iter_mut().for_each(BTreeMap::clear);
                        self.next_refresh = Instant::now();
                    }
                    sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn poll(&mut self, count_max: usize) -> Result<Vec<ConsumedRecord>, CallError> {
        if Instant::now() >= self.next_refresh {
            self.refresh().await?;
        }
        let has_topics = self.known.as_ref().is_some_and(|known| !known.is_empty());
        match &mut self.source {
            Source::Alone(consumer) if has_topics => consumer.poll(POLL_MAX, count_max).await,
            Source::Member(member) if has_topics || member.is_member() => {
                member.poll(POLL_MAX, count_max).await
            }
            _ => {
                sleep(RETRY_PAUSE).await;
                Ok(Vec::new())
            }
        }
    }

    /// Follows new and deleted topics, and new partitions.
    async fn refresh(&mut self) -> Result<(), CallError> {
        let topics = self.settings.topics.find(self.source.consumer().client()).await?;
        let counts =
            topics.iter().map(|topic| (topic.name.clone(), topic.leaders.len())).cold_collect();
        let is_first = self.known.is_none();
        let pause = if topics.is_empty() { POLL_MAX } else { REFRESH_INTERVAL };
        if self.known.as_ref() != Some(&counts) {
            if topics.is_empty() && is_first {
                output::warn("no such topic exists yet; waiting for it");
            }
            match &mut self.source {
                Source::Alone(consumer) => {
                    // All records of a partition that appears later are new.
                    let start = if is_first { self.settings.start } else { Position::Start };
                    assign(consumer, topics, &self.settings, start).await?;
                }
                Source::Member(member) => {
                    match member.subscribe(topics.into_iter().map(|it| it.name).collect()).await {
                        // The offsets of a deleted topic cannot be committed.
                        Err(error) if is_unknown_topic(&error) => {
                            member.consumer().assign(Vec::new());
                            return Err(error);
                        }
                        subscribed => subscribed?,
                    }
                }
            }
        }
        (self.known, self.next_refresh) = (Some(counts), Instant::now() + pause);
        Ok(())
    }

    async fn close(self) -> Result<(), Error> {
        let Source::Member(mut member) = self.source else { return Ok(()) };
        let committed = if self.has_unprinted { Ok(()) } else { member.commit().await };
        member.leave().await;
        Ok(committed?)
    }
}

impl Source {
    fn consumer(&mut self) -> &mut Consumer<TokioEnv> {
        match self {
            Source::Alone(consumer) => consumer,
            Source::Member(member) => member.consumer(),
        }
    }

    /// A member sends heartbeats meanwhile, because the reader of the output may be slow.
    async fn print(&mut self, text: Vec<u8>) -> Result<(), Error> {
        let Source::Member(member) = self else { return print(&text) };
        let writing = tokio::task::spawn_blocking(move || print(&text));
        tokio::select! {
            biased;
            written = writing => written.expect("writing does not panic"),
            never = member.keep_alive() => match never {},
        }
    }
}

impl Topics {
    async fn find(&self, client: &mut Brokers) -> Result<Vec<Topic>, CallError> {
        match self {
            Topics::Named { name, may_create } => {
                let found = match may_create {
                    true => client.topic_or_create(name).await,
                    false => client.topic(name).await,
                };
                match found {
                    Err(error) if is_unknown_topic(&error) => Ok(Vec::new()),
                    found => Ok(vec![found?]),
                }
            }
            Topics::Matching { pattern, with_internal } => {
                let mut topics = client.describe_topics(None).await?;
                topics.retain(|topic| {
                    (*with_internal || !topic.is_internal)
                        && topic.name.as_ref().is_some_and(|name| pattern.is_match(name))
                });
                topics.iter().map(read_topic).collect()
            }
        }
    }
}

/// Assigns `topics`. Partitions that are being read keep their positions, and the others begin at `start`.
async fn assign(
    consumer: &mut Consumer<TokioEnv>,
    topics: Vec<Topic>,
    settings: &Settings,
    start: Position,
) -> Result<(), CallError> {
    let (positions, mut assigned) = (consumer.positions(), Vec::new());
    for topic in topics {
        let all = 0..topic.leaders.len() as u32;
        let wanted: BTreeSet<u32> =
            all.filter(|&it| settings.partition.is_none_or(|only| only == it)).cold_collect();
        if let (Some(partition), true) = (settings.partition, wanted.is_empty()) {
            output::warn(&format!("{}-{partition} does not exist yet; waiting for it", topic.name));
        }
        let kept = wanted.iter().filter_map(|&it| Some((it, *positions.get(&(topic.id, it))?)));
        let mut offsets: PartitionOffsets = kept.cold_collect();
        let new: Vec<u32> =
            wanted.into_iter().filter(|index| !offsets.contains_key(index)).collect();
        let client = consumer.client();
        offsets.extend(client.resolve_with(&topic, Some(&new), start, settings.isolation).await?);
        assigned.push((topic, offsets));
    }
    consumer.assign(assigned);
    Ok(())
}

fn is_unknown_topic(error: &CallError) -> bool {
    use ErrorCode::{UnknownTopicId, UnknownTopicOrPartition};
    matches!(error, CallError::ErrorResponse { code: UnknownTopicOrPartition | UnknownTopicId })
}
