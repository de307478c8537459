//! Sets the application up, and writes its records.

use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_client::producer::{Producer, ProducerOptions};
use ottla_client::queue::letters::DeadLetters;
use ottla_client::{CallError, Client, check_error_code};
use ottla_config::values::store::TIERED;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_client_quotas_request::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use ottla_protocol::records::build::NewRecord;
use ottla_protocol::records::record::Header;
use ottla_sim_plan::library::{PARTITIONS, PlannedWrite, SHARE_GROUPS, TOPIC};

use super::{Application, LETTERS_TOPIC, MEMBER, NAME};
use crate::queue::requests::Group;

/// The topic has these options of the queue's topic, and deletes nothing.
const OF_TIERS: [&str; 4] = [TIERED, "local.retention.bytes", "local.retention.ms", "segment.ms"];

impl Application {
    /// The topic comes last, so a broker that knows it knows all.
    pub(super) async fn prepare(&self, client: &mut Client<DynEnv>) -> Result<(), CallError> {
        // A broker cannot tell a broken network from a broken worker, so under faults some attempts are lost.
        let (limit, lock_ms) = if self.is_calm() { ("2", "4000") } else { ("10", "15000") };
        let options = [
            ("share.auto.offset.reset", "earliest"),
            ("share.delivery.count.limit", limit),
            ("share.record.lock.duration.ms", lock_ms),
        ];
        for id in SHARE_GROUPS {
            Group { client, id, topic: TOPIC }.configure(&options).await?;
        }
        set_quota(client, self.plan().bytes_per_second).await?;

        // Clocks jump by days.
        let lasting =
            [("retention.ms", "-1"), ("message.timestamp.after.max.ms", "9223372036854775807")];
        let of_queue = self.workload.plan.queue.iter().flat_map(|queue| &queue.configs);
        let tiers = of_queue
            .map(|(name, value)| (&**name, &**value))
            .filter(|(name, _)| OF_TIERS.contains(name));
        let tiered = Vec::from_iter(tiers.chain(lasting));

        let journal = format!("{LETTERS_TOPIC}.redriven");
        for (name, partitions, options) in [
            (LETTERS_TOPIC, 1, &lasting[..]),
            (&journal, 1, &lasting),
            (TOPIC, PARTITIONS, &tiered),
        ] {
            match client.create_topic(name, partitions as i32, options).await {
                Ok(_) | Err(CallError::ErrorResponse { code: ErrorCode::TopicAlreadyExists }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Each batch is sent once. The log says afterwards which of them exist.
    pub(super) async fn write_all(&self) {
        let clock = self.env.clock();
        for (number, write) in self.plan().writes.iter().enumerate() {
            clock.sleep(Duration::from_millis(write.pause_ms)).await;
            if self.workload.is_healed() {
                return;
            }

            let mut done = self.write(number, write).await;
            if let Some(ms) = write.redrive_ms {
                tokio::select! {
                    biased;
                    redriven = Box::pin(redrive(self.workload.client(&self.env, NAME))) => done = redriven,
                    () = clock.sleep(Duration::from_millis(ms)) => {}
                }
            }
            if let Err(error) = done {
                self.back_off(&error).await;
            }
        }
    }

    async fn write(&self, number: usize, write: &PlannedWrite) -> Result<(), CallError> {
        let mut place = (TOPIC, write.partition);
        let mut headers = Vec::new();
        if write.redrive_ms.is_some() {
            place = (LETTERS_TOPIC, 0);
            let origin = [
                ("group", SHARE_GROUPS[0]),
                ("topic", TOPIC),
                ("partition", &write.partition.to_string()),
                ("offset", "0"),
                ("transactional", "false"),
            ];
            headers.extend(origin.map(|(name, value)| Header {
                key: format!("__dlq.errors.{name}").into(),
                value: Some(value.to_owned().into()),
            }));
        }
        let records = Vec::from_iter((0..write.records.max(1)).map(|index| NewRecord {
            timestamp_ms: self.env.clock().wall_ms(),
            key: None,
            value: Some(format!("task {number}.{index}").into()),
            headers: headers.clone(),
        }));

        let (name, partition) = place;
        let options = ProducerOptions {
            idempotent: false,
            attempts_max: 1,
            delivery_timeout_ms: 5000,
            ..ProducerOptions::default()
        };
        let mut producer = Producer::new(self.workload.client(&self.env, NAME), options);
        let topic = producer.client().topic(name).await?;
        let mut requests = [vec![producer.build_batch(&topic, partition, records)]];
        producer.deliver(&mut requests).await;
        Ok(())
    }
}

pub(super) async fn set_quota(
    client: &mut Client<DynEnv>,
    bytes_per_second: Option<u32>,
) -> Result<(), CallError> {
    let entity =
        vec![EntityData { entity_type: "client-id".into(), entity_name: Some(MEMBER.into()) }];
    let ops = vec![OpData {
        key: "consumer_byte_rate".into(),
        value: bytes_per_second.unwrap_or(0).into(),
        remove: bytes_per_second.is_none(),
    }];
    let request =
        AlterClientQuotasRequest { entries: vec![EntryData { entity, ops }], validate_only: false };

    let response = client.call(None, &request).await?;
    response.entries.iter().try_for_each(|entry| check_error_code(entry.error_code))
}

pub(super) async fn redrive(client: Client<DynEnv>) -> Result<(), CallError> {
    let letters = DeadLetters::open(client, SHARE_GROUPS[0], LETTERS_TOPIC).await?;
    let mut letters = letters.ok_or(CallError::IncompleteResponse)?;
    while let Some(page) = letters.next_page().await? {
        letters.send_back(page).await?.into_iter().try_for_each(|batch| batch.outcome)?;
    }
    Ok(())
}
