//! Reads the topics of transactions, as a consumer of committed records or of all. Two readers do it all the
//! time, and one when all is over.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_client::aborted::AbortedTransactions;
use ottla_client::consumer::READ_COMMITTED;
use ottla_client::fetch::{FetchOptions, FetchTarget, LATEST, fetched_partitions};
use ottla_client::fetch_session::request_without_session;
use ottla_client::{CallError, Client, Topic};
use ottla_protocol::records::batch::Batch;
use ottla_sim_invariants::Invariant;
use ottla_sim_world::history::HistoryEvent;

use super::balances::BalanceReader;
use super::producer::TransactionalProducer;
use super::{PARTITIONS, copies, copy, group, originals};
use crate::calm::ReadingGoal;
use crate::{RETRY, Workload};

/// No client waits: the readers ask one partition after the other.
const FETCH: FetchOptions = FetchOptions { wait_ms_max: 0, bytes_min: 0, bytes_max: 16 << 10 };

const DECOMPRESSED_BYTES_MAX: usize = 1 << 20;

/// Between two rounds of a reader, and after how many it begins anew.
const PAUSE: Duration = Duration::from_millis(300);
const ROUNDS_MAX: u32 = 60;

/// Nobody writes any more, and all brokers are up: within this the last open transaction must have ended.
/// Its timeout is shorter, and so is the interval in which coordinators look for it.
const END_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    Committed,
    All,
}

/// The records of one batch.
pub struct ReadBatch {
    pub partition: u32,
    pub records: Vec<u64>,
}

pub struct TopicReader<'a> {
    workload: &'a Workload,
    name: &'a str,
    pub topic: &'a str,
    next: BTreeMap<u32, Offset>,
    /// Part of the last reading.
    is_last: bool,
}

impl<'a> TopicReader<'a> {
    pub fn new(workload: &'a Workload, name: &'a str, topic: &'a str) -> TopicReader<'a> {
        let first = workload.plan.first_values.offset(topic);
        let next = (0..PARTITIONS).map(|partition| (partition, first)).cold_collect();
        TopicReader { workload, name, topic, next, is_last: false }
    }

    pub fn seek(&mut self, offsets: &BTreeMap<u32, i64>) {
        // A partition without a committed offset has 0.
        let first = self.workload.plan.first_values.offset(self.topic);
        let position = |(partition, offset): (&u32, &i64)| (*partition, first.max(Offset(*offset)));
        self.next = offsets.iter().map(position).cold_collect();
    }

    /// Of the next record of each partition.
    pub fn positions(&self) -> BTreeMap<u32, i64> {
        self.next.iter().map(|(partition, offset)| (*partition, offset.0)).cold_collect()
    }

    /// Asks each partition once.
    pub async fn read<E: Env>(
        &mut self,
        client: &mut Client<E>,
        visibility: Visibility,
    ) -> Result<Vec<ReadBatch>, CallError> {
        let topic = client.topic(self.topic).await?;
        let mut read = vec![];
        // Positions move only when all has arrived, so that nothing is read and then forgotten.
        let mut next = self.next.clone();
        for (&partition, at) in &mut next {
            read.extend(self.read_partition(client, &topic, partition, at, visibility).await?);
        }
        self.next = next;
        Ok(read)
    }

    async fn read_partition<E: Env>(
        &self,
        client: &mut Client<E>,
        topic: &Topic,
        partition: u32,
        next: &mut Offset,
        visibility: Visibility,
    ) -> Result<Vec<ReadBatch>, CallError> {
        let leader = topic.leaders.get(partition as usize).ok_or(CallError::IncompleteResponse)?;
        let wanted = [FetchTarget::new(topic, partition, *next)];
        let mut request = request_without_session(&wanted, &FETCH);
        if visibility == Visibility::Committed {
            request.isolation_level = READ_COMMITTED;
        }
        let answer = client.call(*leader, &request).await?;
        ottla_client::check_error_code(answer.error_code)?;
        let fetched = fetched_partitions(answer, &wanted).pop();
        let fetched = fetched.ok_or(CallError::IncompleteResponse)?.fetched;
        let fetched = fetched.map_err(|code| CallError::ErrorResponse { code })?;
        let mut aborted = AbortedTransactions::new(&fetched.aborted);
        let mut read = vec![];
        for batch in fetched.batches()? {
            let from = *next;
            *next = batch.header().next_offset().max(from);
            let is_visible = visibility == Visibility::All || aborted.is_committed(batch.header());
            if batch.header().is_control() || !is_visible {
                continue;
            }
            let (base, records) = numbers(&batch, from)?;
            self.workload.add(
                self.name,
                HistoryEvent::ReadTransactions {
                    topic: self.topic.to_string(),
                    partition,
                    committed: visibility == Visibility::Committed,
                    base,
                    records: records.clone(),
                    last: self.is_last,
                },
            );
            read.push(ReadBatch { partition, records });
        }
        Ok(read)
    }
}

/// The records of a batch from `from` on, and the offset of the first.
fn numbers(batch: &Batch, from: Offset) -> Result<(i64, Vec<u64>), CallError> {
    let (mut first, mut numbers) = (None, vec![]);
    for record in batch.records(DECOMPRESSED_BYTES_MAX) {
        let record = record?;
        let offset = batch.header().offset_of(&record);
        if offset < from {
            continue;
        }
        first.get_or_insert(offset.0);
        let text = record.value.as_deref().and_then(|value| std::str::from_utf8(value).ok());
        let number = text.and_then(|text| text.split('/').next()?.parse().ok());
        // A record without a number is one that nobody sent.
        numbers.push(number.unwrap_or(u64::MAX));
    }
    Ok((first.unwrap_or(from.0), numbers))
}

/// Reads all there is, again and again.
pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, visibility: Visibility) {
    workload.wait_for_topics(env).await;
    let mut client = workload.client(env, name);
    let topics = [originals(&workload.plan), copies(&workload.plan)];
    let mut goal = ReadingGoal::default();
    while !workload.is_load_over() {
        let mut readers = topics.each_ref().map(|topic| TopicReader::new(workload, name, topic));
        let mut balances = BalanceReader::default();
        for round in 0.. {
            if workload.is_load_over() || (round >= ROUNDS_MAX && !workload.is_calm()) {
                break;
            }
            let before = positions(workload, &readers);
            for reader in &mut readers {
                if let Err(error) = reader.read(&mut client, visibility).await {
                    workload.note(name, format!("is told: {error}"));
                }
            }
            if visibility == Visibility::Committed {
                match balances.read(&mut client, workload).await {
                    Ok(true) => balances = BalanceReader::default(),
                    Ok(false) => {}
                    Err(error) => workload.note(name, format!("is told: {error}")),
                }
            }

            // A reader of committed records reaches its goal only if the last stable offsets move on.
            let after = positions(workload, &readers);
            let is_behind = workload.is_calm() && !goal.on_read(workload, name, &after);
            if !is_behind || after == before {
                workload.pause(env, PAUSE).await;
            }
        }
    }
}

fn positions(workload: &Workload, readers: &[TopicReader<'_>]) -> Vec<(TopicIdPartition, Offset)> {
    let image = workload.harness.committed_image();
    let mut positions = Vec::new();
    for reader in readers {
        let Some(topic) = image.topic(reader.topic) else { continue };
        positions.extend(reader.next.iter().map(|(index, at)| ((topic.id, *index as i32), *at)));
    }
    positions
}

/// Everything once more, when nobody writes any more.
pub async fn read_last<E: Env>(env: &E, workload: &Workload, name: &str) {
    let plan = &workload.plan;
    let mut client = workload.client(env, name);
    let topics = [originals(plan), copies(plan)];
    for topic in &topics {
        for visibility in [Visibility::All, Visibility::Committed] {
            let mut reader = TopicReader::new(workload, name, topic);
            reader.is_last = true;
            let until = env.clock().now().after(END_MAX);
            while !is_at_end(env, workload, &mut client, &mut reader, visibility).await {
                if env.clock().now() > until && visibility == Visibility::Committed {
                    let evidence = format!(
                        "{topic} is stable up to {:?} only, {END_MAX:?} after the last producer has gone",
                        reader.positions()
                    );
                    return workload.broken(Invariant::TransactionsEnd, evidence);
                }
            }
        }
    }
    let (mut balances, until) = (BalanceReader::default(), env.clock().now().after(END_MAX));
    loop {
        let before = balances.position;
        match balances.read(&mut client, workload).await {
            Ok(true) => break,
            Ok(false) if balances.position != before => {}
            stuck if env.clock().now() > until => {
                let evidence = format!("the balances are stable up to {before:?} only: {stuck:?}");
                return workload.broken(Invariant::TransactionsEnd, evidence);
            }
            _ => env.clock().sleep(RETRY).await,
        }
    }
    if plan.transactors.iter().any(|it| it.copies) {
        let mut asking = TransactionalProducer::new(env, workload, name, name, 0, 1);
        let (group, topic) = (group(plan), &topics[0]);
        if let Ok(offsets) = copy::committed_offsets(&mut asking, &group, topic).await {
            let (topic, offsets) = (topic.to_string(), offsets.into_iter().collect());
            workload.add(name, HistoryEvent::OffsetsCommitted { topic, offsets });
        }
    }
}

/// Reads on.
async fn is_at_end<E: Env>(
    env: &E,
    workload: &Workload,
    client: &mut Client<E>,
    reader: &mut TopicReader<'_>,
    visibility: Visibility,
) -> bool {
    let before = reader.positions();
    let mut read_on = async || -> Result<bool, CallError> {
        reader.read(client, visibility).await?;
        let topic = client.topic(reader.topic).await?;
        for (partition, position) in reader.positions() {
            let end = client.list_offset(&topic, partition, LATEST).await?;
            if end.ok_or(CallError::IncompleteResponse)?.offset.0 > position {
                return Ok(false);
            }
        }
        Ok(true)
    };
    match read_on().await {
        Ok(true) => return true,
        Ok(false) if reader.positions() != before => return false,
        Ok(false) => {}
        Err(error) => workload.note(reader.name, format!("is told: {error}")),
    }
    env.clock().sleep(RETRY).await;
    false
}
