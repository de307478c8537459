//! Share groups as work queues: how many records wait, are locked, delayed or dead, and how old the first one is.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_base::types::Instant;
use ottla_base::types::cold::ColdCollect;
use ottla_client::CallError;
use ottla_protocol::messages::envelope_request::EnvelopeRequest;
use ottla_protocol::messages::envelope_response::EnvelopeResponse;
use ottla_protocol::queue::{IN_FLIGHT_MARK, InFlight};
use serde::Serialize;

use self::letters::Letters;
use super::cluster::PartitionId;
use super::groups::progress::{self, GroupProgress, Progress};
use super::groups::{Kind, description};
use super::logs::Logs;
use super::{Admin, Error, check};

pub mod letters;

/// A share group, as its coordinator knows it.
pub struct Queue {
    pub members: usize,
    coordinator: i32,
    progress: GroupProgress,
}

pub struct Status {
    pub members: usize,
    pub topics: Vec<String>,
    pub counts: Counts,
    pub partitions: Vec<PartitionStatus>,
    /// `None` if their topic is unknown.
    pub letters: Option<Letters>,
    pub gaps: Vec<Gap>,
    /// Why the queue stands still, if its dead letters cannot be written.
    pub standstill: Option<String>,
}

#[derive(Serialize)]
pub struct PartitionStatus {
    pub topic: String,
    pub partition: i32,
    #[serde(flatten)]
    pub counts: Counts,
}

#[derive(Clone, Copy, Default, Serialize)]
pub struct Counts {
    pub waiting: Option<u64>,
    pub locked: Option<u64>,
    pub delayed: Option<u64>,
    pub dead: Option<u64>,
    /// The records that were given up, and wait for their dead letter.
    pub unwritten: Option<u64>,
    /// Also `None` if no record is unfinished.
    pub oldest_ms: Option<u64>,
}

/// Why some numbers are unknown.
pub struct Gap {
    pub what: String,
    pub error: Error,
}

/// Asks the brokers about one queue.
struct Survey<'a> {
    admin: &'a Admin,
    name: &'a str,
    gaps: Vec<Gap>,
    /// Whether the queue has topics that the user may not describe.
    has_hidden_topics: bool,
}

impl Queue {
    pub async fn find(admin: &Admin, name: &str) -> Result<Queue, Error> {
        let group = description::describe(admin, name).await?;
        if group.kind != Kind::Share {
            let kind = group.kind.name();
            return Err(Error::NotFound(format!(
                "it is a {kind} group, and no share group. `ottla group lag` shows it"
            )));
        }

        let progress = progress::of_group(admin, &group).await?;
        Ok(Queue { members: group.members.len(), coordinator: group.coordinator, progress })
    }

    pub fn topics(&self) -> Vec<String> {
        let mut topics = Vec::from_iter(self.progress.keys().map(|(topic, _)| topic.clone()));
        topics.dedup();
        topics
    }
}

/// The dead letters and the ages take reading records, which ends at `deadline`.
pub async fn measure(
    admin: &Admin,
    name: &str,
    deadline: Option<Instant>,
) -> Result<Status, Error> {
    let queue = Queue::find(admin, name).await?;
    let topics = queue.topics();
    let mut logs = Logs::open(admin, &topics, deadline).await?;

    let mut survey = Survey { admin, name, gaps: Vec::new(), has_hidden_topics: false };
    let in_flight = survey.in_flight(&queue, &logs).await;

    let mut partitions = Vec::new();
    let mut knows_all_ages = true;
    for (id @ (topic, partition), progress) in &queue.progress {
        let mut counts = Counts::default();
        let mut oldest = None;
        if let Some(log) = survey.known(&format!("{topic}-{partition}"), logs.range(id)) {
            counts = in_flight
                .get(id)
                .map_or(counts, |held| Counts::of(held, unfinished(progress, &log)));
            let found = oldest_time(&mut logs, id, progress, log).await;
            oldest = survey.known(&format!("the oldest record of {topic}-{partition}"), found);
        }

        knows_all_ages &= oldest.is_some();
        counts.oldest_ms =
            oldest.flatten().map(|time_ms| (admin.wall_ms() - time_ms).max(0) as u64);
        partitions.push(PartitionStatus { topic: topic.clone(), partition: *partition, counts });
    }

    let letters = survey.letters(&queue, deadline).await;
    for (row, id) in partitions.iter_mut().zip(queue.progress.keys()) {
        row.counts.dead = letters.as_ref().and_then(|letters| letters.count(id));
    }

    let mut counts = Counts::total(&partitions);
    let others = letters.as_ref().and_then(Letters::count_others);
    counts.dead = counts.dead.zip(others).map(|(own, others)| own + others);
    counts.oldest_ms.take_if(|_| !knows_all_ages);
    if survey.has_hidden_topics {
        let refusal = Error::NotAllowed("its totals need Describe on all of them".to_owned());
        counts = survey.known("some of its topics", Err(refusal)).unwrap_or_default();
    }

    let is_waiting = partitions.iter().any(|row| row.counts.unwritten > Some(0));
    let mut standstill = None;
    if let Some(topic) = letters.as_ref().and_then(Letters::topic).filter(|_| is_waiting) {
        standstill = letters::obstacle(admin, name, topic).await;
    }

    let gaps = survey.gaps;
    Ok(Status { members: queue.members, topics, counts, partitions, letters, gaps, standstill })
}

impl Survey<'_> {
    /// Of each partition whose leader answers.
    async fn in_flight(
        &mut self,
        queue: &Queue,
        logs: &Logs<'_>,
    ) -> BTreeMap<PartitionId, InFlight> {
        let request_data = [IN_FLIGHT_MARK, self.name.as_bytes()].concat().into();
        let request = EnvelopeRequest { request_data, ..EnvelopeRequest::default() };
        let leaders = queue.progress.keys().filter_map(|id| logs.leader(id));
        let brokers: BTreeSet<i32> = leaders.chain([queue.coordinator]).cold_collect();
        let requests = Vec::from_iter(brokers.into_iter().map(|broker| (broker, request.clone())));
        let responses = self.admin.call_each(requests).await;

        let mut all = BTreeMap::new();
        for (broker, response) in responses {
            let what = format!("the locks of broker {broker}");
            let Some(mut held) = self.known(&what, response.and_then(read_in_flight)) else {
                continue;
            };

            // The coordinator tells of hidden topics by an entry without a name.
            self.has_hidden_topics |= held.keys().any(|(topic, _)| topic.is_empty());

            let led = queue.progress.keys().filter(|id| logs.leader(id) == Some(broker));
            all.extend(led.map(|id| (id.clone(), held.remove(id).unwrap_or_default())));
        }
        all
    }

    async fn letters(&mut self, queue: &Queue, deadline: Option<Instant>) -> Option<Letters> {
        const WHAT: &str = "its dead letters";

        let topic = letters::topic_of(self.admin, self.name).await;
        let mut letters = Letters::new(self.known(WHAT, topic)?, queue);

        let read = letters.read(self.admin, self.name, deadline).await;
        letters.is_complete = self.known(WHAT, read).is_some();
        Some(letters)
    }

    fn known<T>(&mut self, part: &str, result: Result<T, Error>) -> Option<T> {
        // Each partition may have a gap, and the name of a group may have 32 KiB.
        let what = format!("queue '{:.255}' is shown without {part}", self.name);
        result.map_err(|error| self.gaps.push(Gap { what, error })).ok()
    }
}

fn read_in_flight(response: EnvelopeResponse) -> Result<BTreeMap<PartitionId, InFlight>, Error> {
    check(response.error_code, None)?;
    let all: Vec<InFlight> = serde_json::from_slice(&response.response_data.unwrap_or_default())
        .or(Err(CallError::IncompleteResponse))?;
    Ok(all.into_iter().map(|held| ((held.topic.clone(), held.partition), held)).cold_collect())
}

/// The lag includes records that were deleted since the last fetch.
fn unfinished(progress: &Progress, log: &Range<i64>) -> Option<u64> {
    progress.share_lag.map(|lag| lag.min(log.end - log.start) as u64)
}

async fn oldest_time(
    logs: &mut Logs<'_>,
    id: &PartitionId,
    progress: &Progress,
    log: Range<i64>,
) -> Result<Option<i64>, Error> {
    let has_unfinished = unfinished(progress, &log) > Some(0);
    let Some(start) = progress.offset.filter(|_| has_unfinished) else { return Ok(None) };

    let time_ms = logs.first_timestamp_ms(id, start.max(log.start)..log.end).await?;
    Ok(time_ms.filter(|ms| *ms >= 0))
}

impl Counts {
    /// Without the letters that are written.
    fn of(held: &InFlight, unfinished: Option<u64>) -> Counts {
        Counts {
            waiting: unfinished
                .map(|all| all.saturating_sub(held.locked + held.delayed + held.awaiting_letter)),
            locked: Some(held.locked),
            delayed: Some(held.delayed),
            dead: None,
            unwritten: Some(held.awaiting_letter),
            oldest_ms: None,
        }
    }

    fn total(rows: &[PartitionStatus]) -> Counts {
        let sum =
            |count: fn(&Counts) -> Option<u64>| rows.iter().map(|row| count(&row.counts)).sum();
        Counts {
            waiting: sum(|counts| counts.waiting),
            locked: sum(|counts| counts.locked),
            delayed: sum(|counts| counts.delayed),
            dead: sum(|counts| counts.dead),
            unwritten: sum(|counts| counts.unwritten),
            oldest_ms: rows.iter().filter_map(|row| row.counts.oldest_ms).max(),
        }
    }
}
