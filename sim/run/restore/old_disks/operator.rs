//! What an operator sees of a copied cluster: its health check, and its records.

use std::time::Duration;

use bytes::Bytes;
use ottla_admin::Admin;
use ottla_admin::health::Health;
use ottla_admin::health::trouble::{Kind, Trouble};
use ottla_admin::survey::Survey;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::TopicIdPartition;
use ottla_client::fetch::{EARLIEST, FetchOptions};
use ottla_client::{Client, ClientOptions, Topic};
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::wire::{Records, Text};
use ottla_sim_check::stored_records::{ServedLog, StoredRecords};
use ottla_sim_plan::Plan;

use super::Outcome;
use crate::broker;

/// Records that may arrive before the brokers have reached the store, and those that come afterwards.
pub(super) const EARLY: &[u8] = b"early";
pub(super) const LATE: &[u8] = b"late";

const REMEDY: &str = "--accept-older-cluster";
/// A broker names no more partitions in its report.
const NAMED_MAX: usize = 10;
const ATTEMPTS: usize = 30;
const RETRY: Duration = Duration::from_secs(1);
const WRITE_PAUSE: Duration = Duration::from_millis(700);
const FETCH: FetchOptions = FetchOptions { wait_ms_max: 500, bytes_min: 1, bytes_max: 1 << 20 };

pub(super) struct Operator {
    client: Client<DynEnv>,
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

impl Operator {
    pub fn new(env: &DynEnv, plan: &Plan) -> Operator {
        let options = ClientOptions { bootstrap: broker::addresses(plan), ..Default::default() };
        Operator { client: Client::new(env.clone(), options) }
    }

    pub fn env(&self) -> &DynEnv {
        self.client.env()
    }

    /// Writes to all partitions for ever, and ignores the results.
    pub async fn write(mut self, value: &'static [u8]) {
        loop {
            for topic in self.client.topics().await.unwrap_or_default() {
                for (index, &leader) in (0..).zip(&topic.leaders) {
                    if leader.is_some() && !topic.name.starts_with("__") {
                        let request = self.produce_request(&topic, index, value);
                        let _ = self.client.call_within(leader, &request, RETRY).await;
                    }
                }
            }
            self.env().clock().sleep(WRITE_PAUSE).await;
        }
    }

    pub async fn is_refused(&self) -> Outcome<bool> {
        let asks_for_remedy = |trouble: &Trouble| {
            trouble.kind == Kind::StoreUnusable && trouble.detail.contains(REMEDY)
        };
        Ok(self.troubles().await?.iter().any(asks_for_remedy))
    }

    pub async fn wait_until_accepted(&self) -> Outcome {
        for _ in 0..ATTEMPTS {
            self.env().clock().sleep(RETRY).await;
            if !self.is_refused().await? {
                return Ok(());
            }
        }
        Err(format!("{REMEDY} has no effect"))
    }

    pub async fn count_served(mut self, records: StoredRecords) -> Outcome<usize> {
        let mut count = 0;
        for id in records.partitions() {
            let mut outcome = self.is_served(&records, id).await;
            // The health check may be a moment behind, and a read may meet an election.
            for _ in 0..ATTEMPTS {
                if outcome.is_err() {
                    self.env().clock().sleep(RETRY).await;
                    outcome = self.is_served(&records, id).await;
                }
            }
            count += usize::from(outcome?);
        }
        Ok(count)
    }

    /// False if the cluster does not know the partition, or its health check has the reason.
    async fn is_served(&mut self, records: &StoredRecords, id: TopicIdPartition) -> Outcome<bool> {
        let topics = self.client.topics().await.map_err(text)?;
        let Some(topic) = topics.into_iter().find(|topic| topic.id == id.0) else {
            return Ok(false);
        };
        if topic.leaders.get(id.1 as usize).is_none_or(Option::is_none) {
            return Ok(false);
        }

        let is_early = |batch: &Batch| {
            let first = batch.records(1 << 24).next().and_then(Result::ok);
            first.and_then(|record| record.value).is_none_or(|value| value != LATE)
        };
        let read = self.read(&topic, id.1 as u32).await;
        let Err(evidence) = read.and_then(|log| records.check_served(id, &log, is_early)) else {
            return Ok(true);
        };

        let name = format!(" {}-{}: ", topic.name, id.1);
        let troubles = self.troubles().await?;
        let damage =
            Vec::from_iter(troubles.iter().filter(|trouble| trouble.kind == Kind::StoreDamaged));
        match damage.len() >= NAMED_MAX
            || damage.iter().any(|trouble| trouble.detail.contains(&name))
        {
            true => Ok(false),
            false => Err(format!("partition{name}{evidence}; the health check has {troubles:?}")),
        }
    }

    async fn read(&mut self, topic: &Topic, index: u32) -> Outcome<ServedLog> {
        let listed = self.client.list_offset(topic, index, EARLIEST).await.map_err(text)?;
        let mut log = ServedLog { start: listed.ok_or("it has no start")?.offset, batches: vec![] };

        let mut empty_fetches = 0;
        while empty_fetches < ATTEMPTS {
            let next = log.batches.last().map_or(log.start, |last| last.next_offset());
            let fetched = self.client.fetch(topic, index, next, &FETCH).await.map_err(text)?;
            if next >= fetched.high_watermark {
                return Ok(log);
            }

            let batches = fetched.batches().map_err(text)?;
            empty_fetches = if batches.is_empty() { empty_fetches + 1 } else { 0 };
            log.batches.extend(batches);
        }
        Err("its records do not come".to_string())
    }

    /// Waits until all brokers report.
    async fn troubles(&self) -> Outcome<Vec<Trouble>> {
        let admin = Admin::new(&self.client);
        let is_complete = |health: &Health| {
            health
                .troubles
                .iter()
                .all(|trouble| ![Kind::Quorum, Kind::BrokerDown].contains(&trouble.kind))
        };

        let mut last = String::new();
        for _ in 0..ATTEMPTS {
            match async { Health::check(&admin, Survey::take(&admin).await?).await }.await {
                Ok(health) if is_complete(&health) => return Ok(health.troubles),
                Ok(health) => last = format!("{:?}", health.troubles),
                Err(error) => last = error.to_string(),
            }
            admin.sleep(RETRY).await;
        }
        Err(format!("the health check stays at {last}"))
    }

    fn produce_request(&self, topic: &Topic, index: i32, value: &'static [u8]) -> ProduceRequest {
        let value = Some(Bytes::from_static(value));
        let mut batch = BatchBuilder::new(BatchOptions::default());
        let timestamp_ms = self.env().clock().wall_ms();
        batch.push(NewRecord { timestamp_ms, key: value.clone(), value, ..NewRecord::default() });

        let records = Some(Records::Bytes(batch.build()));
        let topic_data = vec![TopicProduceData {
            name: Text::new(&topic.name),
            topic_id: topic.id,
            partition_data: vec![PartitionProduceData { index, records }],
        }];
        ProduceRequest { acks: 1, timeout_ms: 500, topic_data, ..ProduceRequest::default() }
    }
}
