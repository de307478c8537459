//! `ottla consume`: records to standard output, as they come or up to the end, alone or in a group.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ottla_admin::offsets::Target;
use ottla_base::types::{Offset, TopicId};
use ottla_client::consumer::{ConsumedRecord, Consumer};
use ottla_client::group::member::GroupConsumer;
use ottla_client::offsets::{PartitionOffsets, Partitions, Position};
use ottla_client::{CallError, Client};
use ottla_os::TokioEnv;

use self::ends::Bounds;
use self::gaps::Gaps;
use super::decoding::{Decoding, Shown};
use super::failure::Failure;
use super::filter::{self, Filter};
use super::output;
use super::pattern::Patterns;
use super::position::{self, target};
use super::record_format::{self, JsonRecord, RecordFormat};
use super::refusal::{PARTLY_DONE, failed, has_partitions};
use super::registry::RegistryFlags;
use super::session::{Flags, Session};
use super::signals::StopSignals;
use super::table::Printer;

mod ends;
pub mod gaps;
mod share;

/// How long one poll waits for records.
const POLL_MAX: Duration = Duration::from_secs(1);
/// Printed at once.
const RECORDS_MAX: u64 = 1000;

const EXAMPLES: &str = "\
Examples:
  ottla consume greetings                                from the first record, until Ctrl-C
  ottla consume greetings -e                             up to the current end
  ottla consume orders -o -10 -e -f '%p:%o %k %s\\n'      the last ten of each partition
  ottla consume orders -o @2026-01-31T08:00 --json       since a time, one JSON object a line
  ottla consume orders -o @-2h --until @-1h              the hour before the last
  ottla consume orders -e --where 'value.total > 100'    only the records that match
  ottla consume orders --decode                          Avro, Protobuf and integers as JSON
  ottla consume orders payments -g billing               in a consumer group, from its committed offsets
  ottla consume jobs -g workers --share                  from a queue: each record goes to one member";

#[derive(Args, Clone, Debug)]
#[command(after_help = [EXAMPLES, position::HELP, record_format::HELP, filter::HELP].join("\n\n"))]
pub struct Arguments {
    #[command(flatten)]
    pub flags: Flags,
    #[command(flatten)]
    registry: RegistryFlags,
    /// The topics to read
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// The names are regular expressions, each for a whole name; topics that are created later are not read
    #[arg(short, long)]
    regex: bool,
    /// Join this consumer group, and commit the offsets of the printed records
    #[arg(short, long, conflicts_with = "partition")]
    group: Option<String>,
    /// The group is a share group: accept the printed records. It begins at the start, unless it has share.auto.offset.reset
    #[arg(long, requires = "group")]
    #[arg(conflicts_with_all = ["offset", "from_beginning", "partition", "uncommitted", "filter", "until"])]
    share: bool,
    /// Where to start; with --group, only in partitions without a committed offset
    #[arg(short, long, value_name = "POSITION", default_value = "start", value_parser = target)]
    #[arg(allow_hyphen_values = true)]
    offset: Target,
    /// The same as --offset start, which is the default
    #[arg(long, conflicts_with = "offset")]
    from_beginning: bool,
    /// Stop at the current end of each partition, instead of waiting for new records
    #[arg(short, long)]
    exit_at_end: bool,
    /// Stop before this position in each partition, or at its current end if that comes first
    #[arg(long, value_name = "POSITION", value_parser = target, allow_hyphen_values = true)]
    until: Option<Target>,
    /// Stop after this many records
    #[arg(short, long, value_name = "N", short_alias = 'n', alias = "max-messages")]
    count: Option<u64>,
    /// Read only this partition; may be repeated
    #[arg(short, long, value_name = "N")]
    partition: Vec<u32>,
    /// Also print records of open and aborted transactions (isolation.level=read_uncommitted)
    #[arg(long)]
    uncommitted: bool,
    /// Print only the records with these words, or for which this CEL expression is true; see below
    #[arg(long = "where", value_name = "EXPRESSION", value_parser = filter::checked)]
    filter: Option<String>,
    /// Print and filter as JSON: keys and values with a schema, integers, and the records of internal topics
    #[arg(long)]
    decode: bool,
    /// The output format of a record; see below
    #[arg(short, long, default_value = "%s\\n", value_parser = RecordFormat::parse)]
    format: RecordFormat,
}

type Positions = BTreeMap<(TopicId, u32), Offset>;

enum Source {
    Alone(Consumer<TokioEnv>),
    Member(GroupConsumer<TokioEnv>),
}

struct Opened {
    source: Source,
    /// A line for each topic that an open transaction keeps from being read to the wanted end.
    held_back: Vec<String>,
}

impl Source {
    async fn poll(&mut self, count_max: u64) -> Result<Vec<ConsumedRecord>, CallError> {
        let count_max = count_max.min(RECORDS_MAX) as usize;
        match self {
            Source::Alone(consumer) => consumer.poll(POLL_MAX, count_max).await,
            Source::Member(consumer) => consumer.poll(POLL_MAX, count_max).await,
        }
    }

    fn consumer(&mut self) -> &mut Consumer<TokioEnv> {
        match self {
            Source::Alone(consumer) => consumer,
            Source::Member(member) => member.consumer(),
        }
    }

    fn stopped_at(&mut self) -> Option<String> {
        let at = self.consumer().damaged_at()?;
        Some(format!("reading {}-{} stopped at offset {}", at.name, at.partition, at.fetch_offset))
    }

    fn is_at_end(&mut self) -> bool {
        let has_assignment = !matches!(self, Source::Member(member) if !member.is_member());
        has_assignment && self.consumer().is_at_end()
    }

    /// Writes `text`. A member sends heartbeats meanwhile: a slow reader would otherwise cost it its session,
    /// and the records would be printed again.
    async fn print(&mut self, mut output: Printer, text: Vec<u8>) -> Result<Printer, Failure> {
        let Source::Member(member) = self else { return output.write(&text).map(|()| output) };
        let writing = tokio::task::spawn_blocking(move || output.write(&text).map(|()| output));
        tokio::select! {
            biased;
            written = writing => written.expect("writing does not panic"),
            never = member.keep_alive() => match never {},
        }
    }

    /// `commits`: all records that were returned have been printed.
    async fn close(self, commits: bool) -> Result<(), Failure> {
        let Source::Member(mut member) = self else { return Ok(()) };
        let what = "the last printed records are not committed";
        let was_member = member.is_member();
        let mut committed = Ok(());
        if commits {
            committed = member.commit().await.map_err(failed(what));
        }
        if was_member && !member.is_member() {
            let line = format!("{what}: the group has rebalanced, and will read them again");
            committed = Err(Failure::Request { code: PARTLY_DONE, line });
        }
        member.leave().await;
        committed
    }
}

pub async fn run(session: Session, mut arguments: Arguments) -> Result<(), Failure> {
    if arguments.regex {
        arguments.topics = Patterns::parse(&arguments.topics)?.names(&session.admin).await?;
    }

    if let Some(group) = arguments.group.as_ref().filter(|_| arguments.share) {
        return share::run(session, &arguments, group).await;
    }

    let mut filter = arguments.filter.as_deref().map(Filter::new);
    if arguments.group.is_some() && filter.as_ref().is_some_and(|filter| filter.is_bare_text) {
        let line = "--where is no expression, and the group would commit all that it skips. To search for a text, quote it: --where '\"Smith\"'";
        return Err(Failure::Usage(line.to_owned()));
    }

    let mut decoding = arguments.decoding(&session).await?;
    let Session { client, mut output, .. } = session;
    let mut gaps = Gaps::default();
    let Opened { mut source, held_back } = arguments.open(client, &mut gaps).await?;
    let mut stop = StopSignals::listen()
        .map_err(|error| Failure::Other(format!("signals cannot be caught: {error}")))?;
    let mut remaining = arguments.count.unwrap_or(u64::MAX);
    let mut interruption = Ok(());
    let done = loop {
        if remaining == 0 || source.is_at_end() {
            break Ok(());
        }
        let polled = tokio::select! {
            biased;
            signal = stop.next_signal() => {
                interruption = arguments.outcome_of(signal);
                break Ok(());
            }
            polled = source.poll(remaining) => polled,
        };
        gaps.add_missed(source.consumer());

        let what = || format!("reading {} stopped", arguments.topics.join(", "));
        // Every returned record that matches is printed, because the commit covers all of them.
        let shown = match polled {
            Ok(records) => Shown::all(records, decoding.as_mut()).await,
            Err(error) => Err(failed(&source.stopped_at().unwrap_or_else(what))(error)),
        };
        let mut records = match shown {
            Ok(records) => records,
            Err(failure) => break Err(failure),
        };
        if let Some(Err(error)) = filter.as_mut().map(|filter| filter.apply(&mut records)) {
            break Err(Failure::Other(format!("{}: {error}", what())));
        }
        if records.is_empty() {
            continue;
        }
        remaining -= records.len() as u64;
        let text = render(&records, &arguments.format, output.json);
        output = match source.print(output, text).await {
            Ok(output) => output,
            Err(failure) => break Err(failure),
        };
    };

    // Who has got the records of `--count` misses none behind them.
    if remaining > 0 {
        held_back.into_iter().for_each(|cause| gaps.add(cause));
    }
    if let Some(filter) = filter {
        filter.undecoded().into_iter().for_each(|cause| gaps.add(cause));
        filter.finish();
    }
    let closed = source.close(done.is_ok()).await;
    done.and(closed).and(interruption).and(gaps.finish())
}

fn render(records: &[Shown], format: &RecordFormat, is_json: bool) -> Vec<u8> {
    let mut text = Vec::new();
    for shown in records {
        if is_json {
            serde_json::to_writer(&mut text, &JsonRecord::new(&shown.consumed))
                .expect("a Vec takes it");
            shown.decoded.append_to_object(&mut text);
            text.push(b'\n');
        } else {
            format.write(&shown.visible(), &mut text);
        }
    }
    text
}

impl Arguments {
    async fn decoding(&self, session: &Session) -> Result<Option<Decoding>, Failure> {
        if !self.decode {
            return Ok(None);
        }
        Ok(Some(Decoding::new(self.registry.open(session).await?)))
    }

    async fn open(&self, mut client: Client<TokioEnv>, gaps: &mut Gaps) -> Result<Opened, Failure> {
        ends::check_order(self.start(), self.end())?;
        let reset = match (self.start(), self.end(), &self.group) {
            (Target::Skip(_), _, Some(_)) | (_, Target::Skip(_), Some(_)) => {
                let line = "+N cannot count from the offsets of a group here. To skip records, run \
                    `ottla group seek GROUP --to +N`; to print N records, use --count";
                return Err(Failure::Usage(line.to_owned()));
            }
            (Target::Position(position), ..) => position,
            (Target::Skip(_), ..) => Position::Start,
        };

        let (mut assigned, mut ends) = (Vec::new(), Positions::new());
        let mut held_back = Vec::new();
        for name in &self.topics {
            let what = format!("no records of topic '{name}'");
            let topic = client.retry(async |client| client.topic(name).await).await;
            has_partitions(&what, &topic.map_err(failed(&what))?, self.partitions())?;

            let bounds = client.retry(async |client| Bounds::find(client, self, name).await).await;
            let bounds = bounds.map_err(failed(&what))?;
            for each in [self.start(), self.end()] {
                position::check_is_no_time(each, bounds.log_ends.values().map(|end| end.0))?;
            }
            match bounds.held_back() {
                Some(line) if self.has_end() => held_back.push(line),
                Some(line) => output::warn(&line),
                None => {}
            }

            let Bounds { topic, starts, ends: topic_ends, .. } = bounds;
            self.check_range(name, &starts, gaps);
            ends.extend(topic_ends.into_iter().map(|(index, end)| ((topic.id, index), end)));
            assigned.push((topic, starts));
        }
        let mut source = match &self.group {
            Some(group) => {
                Source::Member(GroupConsumer::new(client, group, self.topics.clone(), reset))
            }
            None => {
                let mut consumer = Consumer::new(client);
                consumer.assign(assigned);
                Source::Alone(consumer)
            }
        };
        if self.uncommitted {
            source.consumer().read_uncommitted();
        }
        if self.has_end() {
            source.consumer().stop_at(ends);
        }
        Ok(Opened { source, held_back })
    }

    /// An offset before the start of a log asks for records that have been deleted.
    fn check_range(&self, topic: &str, starts: &PartitionOffsets, gaps: &mut Gaps) {
        let (Target::Position(Position::At(wanted)), None) = (self.start(), &self.group) else {
            return;
        };
        for (partition, start) in starts.iter().filter(|(_, start)| **start != wanted) {
            if *start > wanted {
                gaps.add_deleted(topic, *partition, wanted.0..start.0);
                continue;
            }
            output::warn(&format!(
                "offset {wanted} is out of range in {topic}-{partition}: reading from its end, \
                 offset {start}"
            ));
        }
    }

    fn has_end(&self) -> bool {
        self.exit_at_end || self.until.is_some()
    }

    /// A signal is the ordinary way to stop a command without an end. It cuts any other one short.
    fn outcome_of(&self, (name, code): (&str, i32)) -> Result<(), Failure> {
        if !self.has_end() {
            return Ok(());
        }

        let line = format!("interrupted by {name} before the end: the output is incomplete");
        Err(Failure::Request { code: code as u8, line })
    }

    fn start(&self) -> Target {
        if self.from_beginning { Target::Position(Position::Start) } else { self.offset }
    }

    fn end(&self) -> Target {
        self.until.unwrap_or(Target::Position(Position::End))
    }

    fn partitions(&self) -> Partitions<'_> {
        (!self.partition.is_empty()).then_some(&self.partition[..])
    }
}
