//! A client that keeps a table in a compacted topic: it writes values and tombstones, reads the topic from
//! the start, and must find the latest value of each key.

use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::Offset;
use ottla_client::fetch::{EARLIEST, FetchOptions, LATEST};
use ottla_client::producer::batch::Outcome;
use ottla_client::producer::{Producer, ProducerOptions};
use ottla_client::{CallError, Topic};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::build::NewRecord;
use ottla_protocol::records::record::{Header, Record};
use ottla_sim_invariants::Violation;
use ottla_sim_invariants::cases::Rule;
use ottla_sim_invariants::causes::Standing;
use ottla_sim_invariants::tables::{TableChecker, TableReading, WriteOutcome};
use ottla_sim_plan::tables::{TableAction, TablePlan};
use ottla_sim_world::history::HistoryEvent;

use super::{RETRY, Workload, topic_label};

/// Small, so that reading takes several requests.
const FETCH: FetchOptions = FetchOptions { wait_ms_max: 100, bytes_min: 1, bytes_max: 2000 };

/// Of the record that a header names.
const NUMBER: &[u8] = b"number";

const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, index: usize) {
    if workload.plan.producers_expire() {
        // A write that is repeated may come back with an old value.
        return;
    }
    workload.wait_for_topics(env).await;
    let plan = &workload.plan.tables[index];
    let options = ProducerOptions {
        retry_backoff_ms: RETRY.as_millis() as u64,
        delivery_timeout_ms: 60_000,
        ..ProducerOptions::default()
    };
    let producer = Producer::new(workload.client(env, name), options);
    let stay = tombstones_stay(workload, plan);
    let partitions = (0..plan.partitions).map(|_| TableChecker::new(stay)).collect();
    let mut table = Table { env, workload, name, plan, producer, partitions };
    let topic = table.create_topic().await;
    for step in &plan.steps {
        env.clock().sleep(Duration::from_millis(step.after_ms)).await;
        if workload.is_healed() {
            break;
        }
        match &step.action {
            TableAction::Put { keys, value_bytes } => {
                table.write(&topic, step.partition, keys, Some(*value_bytes)).await;
            }
            TableAction::Delete { keys } => {
                table.write(&topic, step.partition, keys, None).await;
            }
            TableAction::Read { pause_ms } => {
                let pause = Duration::from_millis(*pause_ms);
                if let Err(error) = table.read(&topic.name, step.partition, pause).await {
                    workload.back_off(env, name, &error).await;
                }
            }
        }
    }
    while !workload.is_healed() {
        env.clock().sleep(RETRY).await;
    }
    for partition in 0..plan.partitions {
        while let Err(error) = table.read(&topic.name, partition, Duration::ZERO).await {
            workload.back_off(env, name, &error).await;
        }
    }
}

/// The broker goes by its own clock, which may be a twentieth too fast.
fn tombstones_stay(workload: &Workload, plan: &TablePlan) -> Option<Duration> {
    if workload.plan.has_wall_jumps() {
        return None;
    }
    let stay_ms = plan.configs.get("delete.retention.ms")?.parse().ok()?;
    Some(Duration::from_millis(stay_ms))
}

struct Table<'a, E: Env> {
    env: &'a E,
    workload: &'a Workload,
    name: &'a str,
    plan: &'a TablePlan,
    producer: Producer<E>,
    partitions: Vec<TableChecker>,
}

impl<E: Env> Table<'_, E> {
    async fn create_topic(&mut self) -> Topic {
        let configs: Vec<(&str, &str)> =
            self.plan.configs.iter().map(|(name, value)| (&name[..], &value[..])).collect();
        let partitions = self.plan.partitions as i32;
        loop {
            let client = self.producer.client();
            let created = client.create_topic(self.name, partitions, &configs).await;
            let found = match created {
                Ok(_) | Err(CallError::ErrorResponse { code: ErrorCode::TopicAlreadyExists }) => {
                    client.topic(self.name).await
                }
                Err(error) => Err(error),
            };
            match found {
                Ok(topic) => return topic,
                Err(error) => self.workload.back_off(self.env, self.name, &error).await,
            }
        }
    }

    /// One batch: values of so many bytes, or tombstones.
    async fn write(
        &mut self,
        topic: &Topic,
        partition: u32,
        keys: &[u32],
        value_bytes: Option<u32>,
    ) {
        while let Err(error) = self.producer.init_producer_id().await {
            self.workload.back_off(self.env, self.name, &error).await;
        }
        let table = &mut self.partitions[partition as usize];
        let timestamp_ms = self.env.clock().wall_ms();
        let mut numbers = vec![];
        let records = keys.iter().map(|&key| {
            let number = table.on_write(key, value_bytes.is_none());
            numbers.push(number);
            let header = Header {
                key: Bytes::from_static(NUMBER),
                value: Some(Bytes::from(number.to_string())),
            };
            NewRecord {
                timestamp_ms,
                key: Some(Bytes::from(key.to_string())),
                value: value_bytes.map(|len| Bytes::from(vec![b'.'; len as usize])),
                headers: vec![header],
            }
        });
        let records = records.collect();
        let mut requests = vec![vec![self.producer.build_batch(topic, partition, records)]];
        self.producer.deliver(&mut requests).await;
        let outcome = requests[0][0].outcome();
        self.workload.note(self.name, format!("records {numbers:?} to {partition}: {outcome:?}"));
        let table = &mut self.partitions[partition as usize];
        for (at, number) in (0..).zip(numbers) {
            table.on_outcome(
                number,
                match outcome {
                    Some(Outcome::Acknowledged { base, .. }) => {
                        WriteOutcome::Stored { offset: base.map(|base| base.0 + at) }
                    }
                    Some(Outcome::Failed { .. }) => WriteOutcome::NotStored,
                    Some(Outcome::Unknown { .. }) | None => WriteOutcome::Unknown,
                },
            );
        }
    }

    /// Reads a partition, again if its retention deletes the next records meanwhile.
    async fn read(
        &mut self,
        topic: &str,
        partition: u32,
        pause: Duration,
    ) -> Result<(), CallError> {
        let deletes =
            self.plan.configs.get("cleanup.policy").is_some_and(|it| it.contains("delete"));
        loop {
            match self.read_once(topic, partition, pause).await {
                Err(CallError::ErrorResponse { code: ErrorCode::OffsetOutOfRange }) if deletes => {}
                read => return read,
            }
        }
    }

    /// From start to end. After an error it begins anew: another replica may lack other tombstones.
    async fn read_once(
        &mut self,
        topic: &str,
        partition: u32,
        pause: Duration,
    ) -> Result<(), CallError> {
        let begun = self.workload.now();
        let client = self.producer.client();
        let topic = client.topic(topic).await?;
        let end = client.list_offset(&topic, partition, LATEST).await?;
        let end = end.ok_or(CallError::IncompleteResponse)?.offset;
        // A former leader that is cut off tells of its old end, as in Kafka. If the records are really
        // lost, the last reading never ends, or one after further writes misses them.
        let leader = self.workload.standing(self.name, (&topic_label(&topic), partition), begun);
        let is_excused = !self.workload.judges(Rule::TableEnd, leader == Standing::Outdated);
        if is_excused && self.partitions[partition as usize].has_stored_from(end.0) {
            return Err(CallError::IncompleteResponse);
        }
        let start = client.list_offset(&topic, partition, EARLIEST).await?;
        let mut position = start.ok_or(CallError::IncompleteResponse)?.offset;
        let (mut reading, mut start) = (TableReading::default(), position);
        while position < end {
            let client = self.producer.client();
            let fetched = client.fetch(&topic, partition, position, &FETCH).await?;
            start = start.max(fetched.log_start);
            let batches = fetched.batches().map_err(|_| CallError::IncompleteResponse)?;
            for batch in batches {
                for record in batch.records(DECOMPRESSED_BYTES_MAX) {
                    let record = record.map_err(|_| CallError::IncompleteResponse)?;
                    let offset = batch.offset_of(&record);
                    if offset >= position {
                        self.on_record(&mut reading, partition, offset, &record);
                    }
                }
                position = batch.header().next_offset().max(position);
            }
            // The time after healing is the broker's. A log is long where a clock that went back
            // holds up compaction, and the pauses alone would use that time up.
            let pause = if self.workload.is_healed() { Duration::ZERO } else { pause };
            self.env.clock().sleep(pause).await;
        }
        let took = Duration::from_nanos(self.workload.now() - begun);
        let verdict = self.partitions[partition as usize].on_end(&reading, start.0, took);
        self.check(partition, verdict);
        self.workload.add(self.name, HistoryEvent::Compared { action: "table".to_string() });
        Ok(())
    }

    fn on_record(
        &self,
        reading: &mut TableReading,
        partition: u32,
        offset: Offset,
        record: &Record,
    ) {
        let number = record.headers.iter().find(|header| header.key[..] == *NUMBER);
        let number = number.and_then(|header| parse(header.value.as_ref()?));
        let key = record.key.as_ref().and_then(parse);
        let table = &self.partitions[partition as usize];
        let read = table.on_read(
            reading,
            offset.0,
            key.map(|key| key as u32),
            number,
            record.value.is_none(),
        );
        self.check(partition, read);
    }

    fn check(&self, partition: u32, verdict: Result<(), Violation>) {
        if let Err(Violation { invariant, evidence }) = verdict {
            self.workload.broken(invariant, format!("{}-{partition}: {evidence}", self.name));
        }
    }
}

fn parse(text: &Bytes) -> Option<usize> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
