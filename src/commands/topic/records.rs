//! `ottla topic offsets`, `sizes` and `trim`: what the logs of topics hold.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ottla_admin::cluster::{self, Partition};
use ottla_admin::disks::LogDirs;
use ottla_admin::offsets::Target;
use ottla_admin::words::{examples, plural};
use ottla_admin::{Admin, options};
use ottla_base::types::Offset;
use ottla_base::types::cold::ColdSort;
use ottla_client::offsets::{Isolation, PartitionOffsets, Position};
use ottla_client::{CallError, Topic};
use ottla_config::values::mirror;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::wire::Text;
use serde::Serialize;

use crate::escape::visible;
use crate::failure::Failure;
use crate::log_dirs::take_tally;
use crate::partitions::{self, Selection, selection};
use crate::position::{self, target};
use crate::refusal::{NO_ANSWER, OrFail, Tally, failed, has_partitions, refused};
use crate::session::{Caution, Session};
use crate::table::size;

const TRIM_EXAMPLES: &str = "\
Examples:
  ottla topic trim orders --before @-7d --dry-run
  ottla topic trim orders:0,3 --before end --yes";

/// A description does not wait longer for the sizes.
const SIZES_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Args, Clone, Debug)]
pub struct Offsets {
    /// The partitions to show
    #[arg(required = true, value_name = "TOPIC[:N,...]", value_parser = selection)]
    topics: Vec<Selection>,
    /// Also show the offset at this position, such as @2026-01-31T08:00 or @-1h
    #[arg(long, value_name = "POSITION", value_parser = target, allow_hyphen_values = true)]
    at: Option<Target>,
}

#[derive(Args, Clone, Debug)]
pub struct Sizes {
    /// The topics to show [default: all]
    #[arg(value_name = "TOPIC[:N,...]", value_parser = selection)]
    topics: Vec<Selection>,
    /// A row for each partition
    #[arg(short, long)]
    partitions: bool,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = [TRIM_EXAMPLES, position::HELP].join("\n\n"))]
pub struct Trim {
    /// The partitions to trim
    #[arg(value_name = "TOPIC[:N,...]", value_parser = selection)]
    topic: Selection,
    /// The first record to keep; see below
    #[arg(long, value_name = "POSITION", value_parser = target, allow_hyphen_values = true)]
    before: Target,
    #[command(flatten)]
    caution: Caution,
}

#[derive(Serialize)]
struct Range {
    topic: String,
    partition: u32,
    start_offset: i64,
    /// The high watermark.
    end_offset: i64,
    /// At the position that was asked for.
    offset: Option<i64>,
}

#[derive(Default, Serialize)]
struct Size<'a> {
    topic: &'a str,
    partition: Option<i32>,
    /// Of the largest replica of each partition.
    size_bytes: u64,
    all_replicas_bytes: u64,
    /// What the two sums leave out.
    unknown_partitions: usize,
    unknown_replicas: usize,
}

#[derive(Serialize)]
struct Trimmed<'a> {
    topic: &'a str,
    partition: u32,
    from: i64,
    to: i64,
}

async fn ranges(
    session: &mut Session,
    selected: &Selection,
    at: Option<Target>,
    what: &str,
) -> Result<(Topic, Vec<Range>), Failure> {
    let (name, wanted) = (&selected.topic, selected.partitions.as_deref());
    let topic = session.client.retry(async |client| client.topic(name).await).await;
    has_partitions(what, &topic.map_err(failed(what))?, wanted)?;
    let found = session.client.retry(async |client| {
        let (topic, mut offsets) = (client.topic(name).await?, Vec::<PartitionOffsets>::new());
        for each in [Position::Start, Position::End].map(Target::Position).into_iter().chain(at) {
            let isolation = Isolation::ReadUncommitted;
            offsets.push(position::resolve(client, (&topic, wanted), each, None, isolation).await?);
        }
        Ok((topic, offsets))
    });
    let (topic, offsets) = found.await.map_err(failed(what))?;
    if let Some(at) = at {
        position::check_is_no_time(at, offsets[1].values().map(|end| end.0))?;
    }

    let get = |which: usize, partition| Some(offsets.get(which)?.get(&partition)?.0);
    let rows = offsets[0].iter().map(|(&partition, start)| Range {
        topic: name.clone(),
        partition,
        start_offset: start.0,
        end_offset: get(1, partition).unwrap_or(start.0),
        offset: get(2, partition),
    });
    Ok((topic, rows.collect()))
}

impl Offsets {
    pub async fn run(self, mut session: Session) -> Result<(), Failure> {
        let (mut rows, mut tally) = (Vec::new(), Tally::default());
        for selected in &self.topics {
            let what = format!("the offsets of topic '{}' are unknown", selected.topic);
            let found = ranges(&mut session, selected, self.at, &what).await;
            tally.add(found.map(|(_, found)| rows.extend(found)));
        }
        let columns = ["topic", "partition", "start_offset", "end_offset", "offset"];
        session.output.rows(&columns[..4 + usize::from(self.at.is_some())], &rows)?;
        tally.finish()
    }
}

async fn log_dirs(admin: &Admin, all: &[Partition]) -> Result<LogDirs, ottla_admin::Error> {
    let mut brokers = cluster::active_ids(admin).await?;
    brokers.retain(|node| all.iter().any(|partition| partition.replicas.contains(node)));
    Ok(LogDirs::describe(admin, &brokers, None).await)
}

impl Size<'_> {
    fn add(&mut self, partition: &Partition, dirs: &LogDirs) {
        let known = dirs.sizes.get(&partition.id()).cloned().unwrap_or_default();

        self.size_bytes += known.values().copied().max().unwrap_or(0);
        self.all_replicas_bytes += known.values().sum::<u64>();
        self.unknown_partitions += usize::from(known.is_empty());
        self.unknown_replicas +=
            partition.replicas.iter().filter(|&node| !known.contains_key(node)).count();
    }
}

impl Sizes {
    pub async fn run(self, mut session: Session) -> Result<(), Failure> {
        let what = "the sizes are unknown";
        let all = partitions::selected(&session.admin, &self.topics, what).await?;
        let mut dirs = log_dirs(&session.admin, &all).await.or_fail(what)?;

        let mut sizes: BTreeMap<(&str, Option<i32>), Size<'_>> = BTreeMap::new();
        for partition in &all {
            let index = self.partitions.then_some(partition.index);
            let empty = Size { topic: &partition.topic, partition: index, ..Size::default() };
            sizes.entry((partition.topic.as_str(), index)).or_insert(empty).add(partition, &dirs);
        }
        let mut rows: Vec<_> = sizes.into_values().collect();
        rows.cold_sort_by_key(|row| Reverse(row.all_replicas_bytes));

        let mut columns = vec!["topic", "partition", "size_bytes", "all_replicas_bytes"];
        columns.retain(|column| self.partitions || *column != "partition");
        let unknown_replicas: usize = rows.iter().map(|row| row.unknown_replicas).sum();
        if unknown_replicas > 0 {
            columns.extend(["unknown_partitions", "unknown_replicas"]);
        }
        session.output.rows(&columns, &rows)?;

        let unknown = all.iter().filter(|partition| dirs.size(&partition.id()).is_none());
        let names = examples(unknown.map(Partition::name));
        let mut tally = take_tally(&mut dirs);
        if !names.is_empty() {
            let line = format!("no broker gave the size of {names}. See `ottla cluster health`");
            tally.add(Err(Failure::Request { code: NO_ANSWER, line }));
        }
        if unknown_replicas > 0 {
            let replicas = plural(unknown_replicas, "replica");
            let line = format!("the sums leave out {replicas} of unknown size");
            tally.add(Err(Failure::Request { code: NO_ANSWER, line }));
        }
        tally.finish()
    }
}

/// The id, the size and the options of each topic, for people. What the user may not see is left out.
pub async fn print_headlines(
    session: &mut Session,
    topics: &[MetadataResponseTopic],
) -> Result<(), Failure> {
    let all = cluster::of_topics(topics);
    let dirs = log_dirs(&session.admin.within(SIZES_WAIT_MAX), &all).await.unwrap_or_default();
    let known = || topics.iter().filter(|it| it.error_code == 0);
    let names = Vec::from_iter(known().filter_map(|topic| topic.name.as_deref()));
    let options = options::of_topics(&session.admin, &names, None).await.unwrap_or_default();
    for topic in known() {
        let name = topic.name.as_deref().unwrap_or_default();
        let sizes = all.iter().filter(|it| it.topic == name).map(|it| dirs.size(&it.id()));
        let mut words = vec![format!("topic {name}"), format!("id {}", topic.topic_id)];
        words.extend(sizes.sum::<Option<u64>>().map(size));
        if options.get(name).is_some_and(|own| own.contains_key(mirror::SOURCE)) {
            words.push("a mirror, which takes no records of producers".to_owned());
        }
        let set = options.get(name).into_iter().flatten().filter(|(_, option)| option.is_set);
        words.extend(set.map(|(key, option)| format!("{key}={}", option.value)));
        session.output.text(&visible(&words.join("  ")))?;
    }
    Ok(())
}

impl Trim {
    pub async fn run(self, mut session: Session) -> Result<(), Failure> {
        let name = &self.topic.topic;
        let what = format!("no records of topic '{name}' deleted");
        let (_, ranges) = ranges(&mut session, &self.topic, Some(self.before), &what).await?;
        if let Target::Position(Position::At(offset)) = self.before
            && let Some(short) = ranges.iter().find(|range| range.end_offset < offset.0)
        {
            let Range { partition, end_offset, .. } = short;
            let line =
                format!("{what}: partition {partition} ends at {end_offset}. `end` deletes all");
            return Err(Failure::Usage(line));
        }
        let rows = ranges.iter().filter_map(|range| {
            let to = range.offset.filter(|&to| to > range.start_offset)?;
            Some(Trimmed { topic: name, partition: range.partition, from: range.start_offset, to })
        });
        let (mut rows, mut tally) = (rows.collect::<Vec<_>>(), Tally::default());
        if rows.is_empty() {
            return session.output.text("there are no records before that position");
        }
        let count = plural(rows.iter().map(|row| (row.to - row.from) as usize).sum(), "record");
        if self.caution.proceeds(&session, &format!("Delete up to {count} of topic {name}?"))? {
            for row in std::mem::take(&mut rows) {
                let deleted = session.client.retry(async |client| {
                    let topic = client.topic(name).await?;
                    client.delete_records(&topic, row.partition, Some(Offset(row.to))).await
                });
                let what = format!("records of {name}-{} not deleted", row.partition);
                tally.add(
                    deleted
                        .await
                        .map(|_| rows.push(row))
                        .map_err(|error| not_trimmed(&what, error)),
                );
            }
        }
        session.output.rows(&["topic", "partition", "from", "to"], &rows)?;
        tally.finish()
    }
}

/// A response to DeleteRecords has no message, so the command supplies the reason.
fn not_trimmed(what: &str, error: CallError) -> Failure {
    match error {
        CallError::ErrorResponse { code: code @ ErrorCode::PolicyViolation } => {
            let why = "a topic with cleanup.policy=compact cannot be trimmed. Set compact,delete \
                       first, which also applies its retention";
            refused(what, code, Some(&Text::from(why)))
        }
        _ => failed(what)(error),
    }
}
