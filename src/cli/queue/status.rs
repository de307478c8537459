//! `ottla queue list` and `describe`. A number that cannot be found is left empty, and an error says why.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla::client::group::share_offsets::ShareProgress;
use ottla::client::queue::letters::DeadLetters;
use ottla::client::{CallError, Client, Topic, read_topic};
use ottla::env::tokio::TokioEnv;
use ottla::protocol::error::ErrorCode;
use ottla::protocol::queue::InFlight;
use ottla::types::{NodeId, Offset};
use serde::Serialize;

use super::Queue;
use crate::cli::failure::Failure;
use crate::cli::group::list_share_groups;
use crate::cli::position::now_ms;
use crate::cli::refusal::{Tally, failed};
use crate::cli::session::Session;

const COUNTS: [&str; 5] = ["waiting", "locked", "delayed", "dead", "oldest"];

#[derive(Serialize)]
struct GroupRow {
    group: String,
    members: usize,
    topics: Vec<String>,
    #[serde(flatten)]
    counts: Counts,
    #[serde(skip)]
    partitions: Vec<PartitionRow>,
}

#[derive(Serialize)]
struct PartitionRow {
    group: String,
    topic: String,
    partition: u32,
    #[serde(flatten)]
    counts: Counts,
}

#[derive(Default, Serialize)]
struct Counts {
    waiting: Option<u64>,
    locked: Option<u64>,
    delayed: Option<u64>,
    dead: Option<u64>,
    oldest_ms: Option<u64>,
    /// The same for people.
    oldest: Option<String>,
}

/// Asks the brokers about one group.
struct Survey<'a> {
    client: &'a mut Client<TokioEnv>,
    tally: &'a mut Tally,
    group: &'a str,
    in_flight: BTreeMap<NodeId, Option<Vec<InFlight>>>,
    letters: Option<LetterCounts>,
}

/// By the topic and the partition of their records.
type LetterCounts = BTreeMap<(String, u32), u64>;

pub async fn list(mut session: Session) -> Result<(), Failure> {
    let (names, mut tally) = list_share_groups(&mut session.client).await?;
    let rows = measure_all(&mut session.client, &names, &mut tally).await;

    session.output.rows(&[&["group", "members"][..], &COUNTS, &["topics"]].concat(), &rows)?;
    tally.finish()
}

pub async fn describe(mut session: Session, names: &[String]) -> Result<(), Failure> {
    let mut tally = Tally::default();
    let groups = measure_all(&mut session.client, names, &mut tally).await;
    let rows = Vec::from_iter(groups.into_iter().flat_map(|group| group.partitions));

    session.output.rows(&[&["group", "topic", "partition"][..], &COUNTS].concat(), &rows)?;
    tally.finish()
}

async fn measure_all(
    client: &mut Client<TokioEnv>,
    names: &[String],
    tally: &mut Tally,
) -> Vec<GroupRow> {
    let mut rows = Vec::new();
    for group in names {
        let survey = Survey { client, tally, group, in_flight: BTreeMap::new(), letters: None };
        let measured = survey.measure().await;
        tally.add(measured.map(|row| rows.push(row)));
    }
    rows
}

impl Survey<'_> {
    async fn measure(mut self) -> Result<GroupRow, Failure> {
        let what = format!("queue '{}' not described", self.group);
        let queue = Queue::find(self.client, self.group, &what).await?;
        let topics = queue.topics();
        let (described, logs) =
            self.client.describe_with_ranges(Some(&topics)).await.map_err(failed(&what))?;
        let described = Vec::from_iter(described.iter().filter_map(|topic| read_topic(topic).ok()));

        let letters = self.count_letters().await;
        self.letters = self.known("its dead letters", letters);

        let mut partitions = Vec::new();
        for ((name, index), progress) in queue.offsets {
            let key = (name.to_string(), index as u32);
            let topic = described.iter().find(|topic| topic.name == key.0);
            let led = topic
                .zip(logs.known.get(&key))
                .ok_or(CallError::ErrorResponse { code: ErrorCode::LeaderNotAvailable });
            let counts = match self.known(&format!("{name}-{index}"), led) {
                Some((topic, log)) => self.count(topic, key.1, log, progress).await,
                None => Counts::default(),
            };
            partitions.push(PartitionRow {
                group: self.group.to_owned(),
                topic: key.0,
                partition: key.1,
                counts,
            });
        }
        Ok(GroupRow {
            group: self.group.to_owned(),
            members: queue.members,
            topics,
            counts: Counts::total(&partitions),
            partitions,
        })
    }

    async fn count(
        &mut self,
        topic: &Topic,
        partition: u32,
        log: &Range<Offset>,
        progress: ShareProgress,
    ) -> Counts {
        let mut counts = Counts::default();
        // The lag includes records that were deleted since the last fetch.
        let unfinished = progress.lag.map(|lag| lag.min(log.end.0 - log.start.0) as u64);

        if let Some(InFlight { locked, delayed, awaiting_letter, .. }) =
            self.in_flight(topic, partition).await
        {
            let written = self.letters.as_ref().map(|letters| {
                letters.get(&(topic.name.clone(), partition)).map_or(0, |count| *count)
            });
            counts.waiting =
                unfinished.map(|all| all.saturating_sub(locked + delayed + awaiting_letter));
            counts.locked = Some(locked);
            counts.delayed = Some(delayed);
            counts.dead = written.map(|written| written + awaiting_letter);
        }

        if let (Some(start), Some(1..)) = (progress.start_offset, unfinished) {
            let first =
                self.client.first_record(topic, partition, start.max(log.start.0)..log.end.0).await;
            let first =
                self.known(&format!("the oldest record of {}-{partition}", topic.name), first);
            let stamped = first.flatten().filter(|record| record.timestamp_ms >= 0);
            counts.oldest_ms = stamped.map(|record| (now_ms() - record.timestamp_ms).max(0) as u64);
            counts.oldest = counts.oldest_ms.map(age);
        }
        counts
    }

    async fn in_flight(&mut self, topic: &Topic, partition: u32) -> Option<InFlight> {
        let leader = (*topic.leaders.get(partition as usize)?)?;
        let all = match self.in_flight.remove(&leader) {
            Some(known) => known,
            None => {
                let all = self.client.in_flight(leader, self.group).await;
                self.known(
                    &format!("the locks of broker {}, which must be newer than 0.2.0", leader.0),
                    all,
                )
            }
        };

        let all = self.in_flight.entry(leader).or_insert(all).as_ref()?;
        let own = all
            .iter()
            .find(|other| other.topic == topic.name && other.partition == partition as i32);
        Some(own.cloned().unwrap_or_default())
    }

    async fn count_letters(&mut self) -> Result<LetterCounts, CallError> {
        let mut counts = LetterCounts::new();
        if let Some(topic) = self.client.dead_letter_topic(self.group).await?
            && let Some(mut letters) =
                DeadLetters::open(self.client.duplicate(), self.group, &topic).await?
        {
            while let Some(page) = letters.next_page().await? {
                for letter in page {
                    *counts.entry((letter.origin.topic, letter.origin.partition)).or_default() += 1;
                }
            }
        }
        Ok(counts)
    }

    fn known<T>(&mut self, part: &str, result: Result<T, CallError>) -> Option<T> {
        let what = format!("queue '{}' is shown without {part}", self.group);
        result.map_err(|error| self.tally.add(Err(failed(&what)(error)))).ok()
    }
}

impl Counts {
    fn total(rows: &[PartitionRow]) -> Counts {
        let sum =
            |count: fn(&Counts) -> Option<u64>| rows.iter().map(|row| count(&row.counts)).sum();
        let oldest_ms = rows.iter().filter_map(|row| row.counts.oldest_ms).max();
        Counts {
            waiting: sum(|counts| counts.waiting),
            locked: sum(|counts| counts.locked),
            delayed: sum(|counts| counts.delayed),
            dead: sum(|counts| counts.dead),
            oldest_ms,
            oldest: oldest_ms.map(age),
        }
    }
}

/// In the largest unit of which it has two.
fn age(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ 120..7200 => format!("{}m", seconds / 60),
        seconds @ 7200..172_800 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}
