//! The operator of a queue: writes its records and changes its group. When the faults are over it waits until the
//! `worker`s have drained the queue, and compares the log and the dead letters with the model.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::probe::Event;
use ottla_base::types::cold::{ColdCollect, ColdFromIter};
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_client::fetch::{EARLIEST, FetchOptions, LATEST};
use ottla_client::{CallError, Client, Topic, check_error_code};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::record::Record;
use ottla_sim_invariants::queues::QueueModel;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::library::SHARE_GROUPS;
use ottla_sim_plan::queue::{
    BACKOFF_MS_MAX, GROUP, LETTERS_TOPIC, LOCK_MS, QueuePlan, QueueStep, TOPIC,
};
use ottla_sim_world::history::HistoryEvent;

use self::requests::Group;
use self::writer::Writer;
use super::calm::{News, PACE};
use super::{RETRY, Workload};

pub mod requests;
pub(super) mod worker;
mod writer;

const DELIVERY_LIMIT: i16 = 5;
const DRAIN_MAX: Duration = Duration::from_secs(75);
const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;
/// How long the members get to leave the group.
const LEAVE_WAIT: Duration = Duration::from_secs(3);

/// What the clients of the queue share.
#[derive(Default)]
pub(super) struct QueueState {
    models: BTreeMap<TopicIdPartition, QueueModel>,
    /// By group and partition.
    library_models: BTreeMap<(String, i32), QueueModel>,
    /// The highest of any replica.
    log_starts: BTreeMap<TopicIdPartition, i64>,
    /// Set when the topics and the options of the group exist.
    topic: Option<Topic>,
    must_leave: bool,
    is_drained: bool,
    /// Batches, by their numbers, which are the values of their records. Nobody has asked to commit the first kind,
    /// and the second may have been aborted.
    uncommitted: BTreeSet<Bytes>,
    unconfirmed: BTreeSet<Bytes>,
}

impl QueueState {
    /// The highest high watermark of any replica.
    pub fn committed_end(&self, id: TopicIdPartition) -> i64 {
        self.models.get(&id).map_or(0, |model| model.high_watermark)
    }
}

impl Workload {
    pub fn observe_queue(&self, event: &Event) {
        match event {
            _ if self.plan.queue.is_none() => {}
            Event::HighWatermark { topic, partition, offset, .. } => {
                let models = &mut self.queue().models;
                let known = &mut models.entry((*topic, *partition)).or_default().high_watermark;
                *known = offset.0.max(*known);
            }
            Event::LogStartMoved { topic, partition, start, .. }
            | Event::LogOpened { topic, partition, start, .. } => {
                let starts = &mut self.queue().log_starts;
                let known = starts.entry((*topic, *partition)).or_default();
                *known = start.0.max(*known);
            }
            Event::Share { group, topic, partition, epoch, what } if group == GROUP => {
                self.check_queue((*topic, *partition), |model| {
                    model.backoff_ms = self.plan.queue.as_ref().map_or(0, |queue| queue.backoff_ms);
                    model.observe(epoch.0, what)
                });
            }
            Event::Share { group, topic, partition, epoch, what }
                if SHARE_GROUPS.contains(&&**group) =>
            {
                let end = self.queue().committed_end((*topic, *partition));
                let verdict = {
                    let models = &mut self.queue().library_models;
                    let model = models.entry((group.clone(), *partition)).or_default();
                    model.high_watermark = end;
                    model.observe(epoch.0, what)
                };
                if let Err(Violation { invariant, evidence }) = verdict {
                    self.broken(invariant, format!("{group}, partition {partition}: {evidence}"));
                }
            }
            _ => {}
        }
    }

    fn check_queue(
        &self,
        id: TopicIdPartition,
        check: impl FnOnce(&mut QueueModel) -> Result<(), Violation>,
    ) {
        let verdict = check(self.queue().models.entry(id).or_default());
        if let Err(Violation { invariant, evidence }) = verdict {
            self.broken(invariant, format!("{TOPIC}-{}: {evidence}", id.1));
        }
    }
}

/// Repeats a step until it succeeds.
macro_rules! insist {
    ($operator:ident, $step:expr) => {
        loop {
            match Box::pin($step).await {
                Ok(done) => break done,
                Err(error) => $operator.back_off(&error).await,
            }
        }
    };
}

struct Operator<'a, E: Env> {
    env: &'a E,
    workload: &'a Workload,
    name: &'a str,
    plan: &'a QueuePlan,
    client: Client<E>,
    writer: Writer,
    limit_min: i16,
}

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str) {
    let plan = workload.plan.queue.as_ref().expect("the role comes from it");
    workload.wait_for_topics(env).await;
    let (client, writer) = (workload.client(env, name), Writer::default());
    let mut it = Operator { env, workload, name, plan, client, writer, limit_min: DELIVERY_LIMIT };
    let topic = insist!(it, it.prepare());
    workload.queue().topic = Some(topic);
    for &(pause_ms, step) in &plan.steps {
        workload.pause(env, Duration::from_millis(pause_ms)).await;
        if workload.is_healed() {
            break;
        }
        let done = Box::pin(it.step(step)).await;
        workload.queue().must_leave = false;
        workload.note(name, format!("{step:?}: {done:?}"));
        if let Err(error) = done {
            it.back_off(&error).await;
        }
    }
    while !workload.is_healed() {
        env.clock().sleep(RETRY).await;
    }
    // This aborts a transaction that is still open.
    insist!(it, it.writer.init(&mut it.client));
    while workload.is_calm() {
        match Box::pin(it.keep_up()).await {
            Ok(()) => workload.report(name, News::Advanced),
            Err(error) => it.back_off(&error).await,
        }
    }
    if !plan.workers.is_empty() {
        Box::pin(it.wait_until_drained()).await;
    }
    workload.queue().is_drained = true;
    insist!(it, it.compare());
    it.count("queue");
}

impl<E: Env> Operator<'_, E> {
    fn group(&mut self) -> Group<'_, E> {
        Group { client: &mut self.client, id: GROUP, topic: TOPIC }
    }

    fn count(&self, what: &str) {
        self.workload.add(self.name, HistoryEvent::Compared { action: what.to_string() });
    }

    /// The next client begins with another broker: this one may be cut off.
    async fn back_off(&mut self, error: &CallError) {
        self.workload.note(self.name, format!("is told: {error}"));
        self.client = self.workload.client(self.env, self.name);
        self.env.clock().sleep(RETRY).await;
    }

    /// The options come first, so a broker that knows the topic knows them.
    async fn prepare(&mut self) -> Result<Topic, CallError> {
        let plan = self.plan;
        let isolation = if plan.read_committed { "read_committed" } else { "read_uncommitted" };
        let options = [
            ("share.auto.offset.reset", &*plan.offset_reset),
            ("share.isolation.level", isolation),
            ("share.record.lock.duration.ms", &LOCK_MS.to_string()),
            ("share.partition.max.record.locks", "100"),
            (
                "errors.deadletterqueue.topic.name",
                if plan.has_dead_letters { LETTERS_TOPIC } else { "" },
            ),
            ("errors.deadletterqueue.copy.record.enable", &plan.copies_records.to_string()),
        ];
        self.group().configure(&options).await?;
        if plan.backoff_ms > 0 {
            let first = ("share.retry.backoff.ms", &*plan.backoff_ms.to_string());
            let max = ("share.retry.backoff.max.ms", &*BACKOFF_MS_MAX.to_string());
            self.group().configure(&[first, max]).await?;
        }
        let of_letters =
            vec![("errors.deadletterqueue.group.enable", "true"), ("retention.ms", "-1")];
        let of_jobs = Vec::from_iter(plan.configs.iter().map(|it| (&it.0[..], &it.1[..])));
        for (name, count, mut configs) in
            [(LETTERS_TOPIC, 2, of_letters), (TOPIC, plan.partitions, of_jobs)]
        {
            // Clocks jump by days.
            configs.push(("message.timestamp.after.max.ms", "9223372036854775807"));
            match self.client.create_topic(name, count as i32, &configs).await {
                Ok(_) | Err(CallError::ErrorResponse { code: ErrorCode::TopicAlreadyExists }) => {}
                Err(error) => return Err(error),
            }
        }
        self.client.topic(TOPIC).await
    }

    async fn step(&mut self, step: QueueStep) -> Result<(), CallError> {
        let topic = &self.client.topic(TOPIC).await?;
        match step {
            QueueStep::Write { partition, records } => {
                self.writer.write(&mut self.client, (topic, partition), records, None).await
            }
            QueueStep::Transact { partition, records, open_ms, commits } => {
                let Operator { writer, client, workload, env, .. } = self;
                let (producer, value) = (writer.begin(client).await?, writer.next_value());
                workload.queue().uncommitted.insert(value.clone());
                workload.queue().unconfirmed.insert(value.clone());
                writer.write(client, (topic, partition), records, Some(producer)).await?;
                env.clock().sleep(Duration::from_millis(open_ms)).await;
                workload.queue().uncommitted.retain(|it| !commits || *it != value);
                writer.end(client, producer, commits).await?;
                workload.queue().unconfirmed.retain(|it| !commits || *it != value);
                Ok(())
            }
            QueueStep::DeleteRecords { partition, kept } => {
                let before = self.offset(topic, partition, LATEST).await? - i64::from(kept);
                let before = Some(Offset(before.max(0)));
                self.client.delete_records(topic, partition, before).await.map(drop)
            }
            QueueStep::SetLimits { deliveries, locks } => {
                self.limit_min = self.limit_min.min(deliveries.into());
                let limit = ("share.delivery.count.limit", &*deliveries.to_string());
                let locks = ("share.partition.max.record.locks", &*locks.to_string());
                self.group().configure(&[limit, locks]).await
            }
            QueueStep::Reset { partition, back } => {
                let start = self.offset(topic, partition, LATEST).await? - i64::from(back);
                self.empty_group().await;
                self.group().reset(partition as i32, start.max(0)).await?;
                self.count("queue reset");
                Ok(())
            }
            QueueStep::DeleteOffsets => {
                self.empty_group().await;
                self.group().delete_offsets().await
            }
        }
    }

    async fn empty_group(&mut self) {
        self.workload.queue().must_leave = true;
        self.env.clock().sleep(LEAVE_WAIT).await;
    }

    async fn offset(&mut self, topic: &Topic, index: u32, place: i64) -> Result<i64, CallError> {
        let found = self.client.list_offset(topic, index, place).await?;
        Ok(found.ok_or(CallError::IncompleteResponse)?.offset.0)
    }

    fn committed_end(&self, topic: &Topic, index: u32) -> i64 {
        let first = self.workload.plan.first_values.offset(&topic.name);
        self.workload.queue().committed_end((topic.id, index as i32)).max(first.0)
    }

    /// Writes a record to each partition, and waits until the group has stored that it is done with it.
    async fn keep_up(&mut self) -> Result<(), CallError> {
        let topic = &self.client.topic(TOPIC).await?;
        for index in 0..self.plan.partitions {
            self.writer.write(&mut self.client, (topic, index), 1, None).await?;
        }

        let ends = (0..self.plan.partitions).map(|index| self.committed_end(topic, index));
        let ends: Vec<_> = ends.collect();
        loop {
            self.env.clock().sleep(PACE).await;
            if !self.workload.is_calm() || self.plan.workers.is_empty() {
                return Ok(());
            }

            let found = self.group().offsets(None).await?;
            let is_done = |((start, _), end): (&(i64, i64), &i64)| start >= end;
            if found.len() == ends.len() && found.iter().zip(&ends).all(is_done) {
                return Ok(());
            }
        }
    }

    /// The members fetch only what is assigned to them, so every partition must be.
    async fn wait_until_drained(&mut self) {
        let topic = self.workload.queue().topic.clone().expect("it was prepared");
        let (deadline, count) = (self.env.clock().now().after(DRAIN_MAX), self.plan.partitions);
        loop {
            let found = self.group().offsets(None).await;
            let wanted = Vec::from_iter((0..count).map(|it| (self.committed_end(&topic, it), 0)));
            if found.as_ref().is_ok_and(|found| *found == wanted) {
                return;
            }
            if self.env.clock().now() > deadline {
                let evidence = format!("the start offsets and lags are {found:?}, not {wanted:?}");
                return self.workload.broken(Invariant::QueueDrains, evidence);
            }
            self.client = self.workload.client(self.env, self.name);
            self.env.clock().sleep(5 * RETRY).await;
        }
    }

    async fn compare(&mut self) -> Result<(), CallError> {
        let (jobs, dead) =
            (self.client.topic(TOPIC).await?, self.client.topic(LETTERS_TOPIC).await?);
        for index in 0..self.plan.partitions {
            let mut records = self.read(&jobs, index).await?;
            let mut letters = BTreeSet::new();
            for letter in self.read(&dead, index % 2).await?.into_values() {
                if number(&letter, "partition") == Some(index.into()) {
                    let offset = number(&letter, "offset").unwrap_or(-1);
                    self.check_copy(&letter, records.get(&offset));
                    letters.insert(offset);
                }
            }
            if self.plan.read_committed {
                let unconfirmed = &self.workload.queue().unconfirmed;
                records
                    .retain(|_, it| it.value.as_ref().is_none_or(|it| !unconfirmed.contains(it)));
            }
            let (records, letters) = (records.into_keys().cold_collect(), Some(&letters));
            let letters = letters.filter(|_| self.plan.has_dead_letters);
            let check = |it: &mut QueueModel| it.check_log(&records, letters, self.limit_min);
            self.workload.check_queue((jobs.id, index as i32), check);
        }
        Ok(())
    }

    fn check_copy(&self, letter: &Record, source: Option<&Record>) {
        let Some(source) = source.filter(|_| self.plan.copies_records) else { return };
        let parts = |it: &Record| (it.key.clone(), it.value.clone(), it.headers.iter().next());
        if parts(letter) != parts(source) {
            let evidence = format!("the dead letter {letter:?} is no copy of {source:?}");
            self.workload.broken(Invariant::DeadLettersComplete, evidence);
        }
        self.count("dead letter");
    }

    /// The records that no replica can have deleted or compacted.
    async fn read(
        &mut self,
        topic: &Topic,
        index: u32,
    ) -> Result<BTreeMap<i64, Record>, CallError> {
        let (mut at, mut records) = (self.offset(topic, index, EARLIEST).await?, BTreeMap::new());
        while at < self.committed_end(topic, index) {
            let fetched =
                self.client.fetch(topic, index, Offset(at), &FetchOptions::default()).await?;
            let batches = fetched.batches()?;
            at = batches.last().ok_or(CallError::IncompleteResponse)?.next_offset().0;
            for batch in batches.iter().filter(|it| !it.is_control()) {
                for record in batch.records(DECOMPRESSED_BYTES_MAX) {
                    let record = record?;
                    records.insert(batch.offset_of(&record).0, record);
                }
            }
        }
        let queue = self.workload.queue();
        let start = queue.log_starts.get(&(topic.id, index as i32)).copied().unwrap_or(0);
        let policy = self.plan.configs.get("cleanup.policy").filter(|_| topic.name == TOPIC);
        if policy.is_some_and(|it| it.contains("compact")) {
            let latest =
                BTreeMap::cold_from_iter(records.iter().map(|(at, it)| (it.key.clone(), *at)));
            let may_be_aborted =
                |it: &Record| it.value.iter().any(|it| queue.unconfirmed.contains(it));
            records.retain(|at, it| latest[&it.key] == *at && !may_be_aborted(it));
        }
        Ok(records.split_off(&start))
    }
}

fn number(letter: &Record, name: &str) -> Option<i64> {
    let header = letter.headers.iter().find(|it| it.key == format!("__dlq.errors.{name}"))?;
    std::str::from_utf8(&header.value?).ok()?.parse().ok()
}

fn check_codes(codes: impl IntoIterator<Item = i16>) -> Result<(), CallError> {
    codes.into_iter().try_for_each(check_error_code)
}
