//! Creates, feeds and reads the topics of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_admin::groups::{description, progress};
use ottla_admin::{Error, check, only, transactions};
use ottla_base::types::ProducerId;
use ottla_client::consumer::{ConsumedRecord, Consumer};
use ottla_client::producer::batch::Outcome;
use ottla_client::producer::{Producer, ProducerOptions};
use ottla_client::{Client, Topic, offsets};
use ottla_commands::escape::quoted;
use ottla_commands::failure::Failure;
use ottla_commands::position::now_ms;
use ottla_commands::refusal::{OrFail, not_done};
use ottla_os::TokioEnv;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::records::build::{self, BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::wire::Text;

use super::Testbed;
use crate::engine::plan::Input;
use crate::history::{Place, Position};

const BATCH_BYTES_MAX: usize = 256 << 10;
const READ_RECORDS_MAX: usize = 1_000_000;
const PAUSE: Duration = Duration::from_millis(5);
const ATTEMPTS_MAX: usize = 4000;
const UPSTREAM: &str = "ottla-chaos-upstream";
/// Kafka's numbers.
const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;
const GROUP_RESOURCE: i8 = 32;

/// Writes the input.
pub struct Feeder(Producer<TokioEnv>);

impl Testbed {
    /// Also the internal ones, so that no client of the program backs off for them.
    pub async fn create_topics(
        &self,
        names: &BTreeSet<&str>,
        partitions: u32,
    ) -> Result<Feeder, Failure> {
        let mut client = self.client.duplicate();
        for name in names {
            // An input that is a dump keeps its timestamps, which may be older than any retention.
            let options = [("retention.ms", "-1")];
            let created = client.create_topic(name, partitions as i32, &options).await;
            let id = created.map_err(|error| not_created(name, error.into()))?;
            self.relay.with(|proxy| proxy.name_topic(id, name));
        }
        self.start_feeder(client).await.or_fail("the input cannot be written")
    }

    async fn start_feeder(&self, client: Client<TokioEnv>) -> Result<Feeder, Error> {
        self.coordinator(GROUP_KEY).await?;
        self.coordinator(TRANSACTION_KEY).await?;

        let options = ProducerOptions { retry_backoff_ms: 10, ..ProducerOptions::default() };
        let mut producer = Producer::new(client, options);
        self.soon(async || Ok(producer.init_producer_id().await?)).await?;
        Ok(Feeder(producer))
    }

    /// Retries with a short pause. A topic that a broker does not know yet is no error here.
    async fn soon<T>(
        &self,
        mut operation: impl AsyncFnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        for _ in 1..ATTEMPTS_MAX {
            match operation().await {
                Err(Error::Refused { code, .. }) if code.is_retriable() => {
                    self.admin.sleep(PAUSE).await
                }
                Err(error) if error.is_transient() => self.admin.sleep(PAUSE).await,
                outcome => return outcome,
            }
        }
        operation().await
    }

    async fn coordinator(&self, key_type: i8) -> Result<i32, Error> {
        let request = FindCoordinatorRequest {
            key_type,
            coordinator_keys: vec![UPSTREAM.into()],
            ..Default::default()
        };
        self.soon(async || {
            let found = only(self.admin.call(None, &request).await?.coordinators)?;
            check(found.error_code, None).map(|()| found.node_id)
        })
        .await
    }

    async fn topic(&self, name: &str) -> Result<Topic, Error> {
        let mut client = self.client.duplicate();
        self.soon(async || Ok(client.topic(name).await?)).await
    }

    /// Returns where each record is.
    pub async fn feed(&self, feeder: &mut Feeder, wave: &[Input]) -> Result<Vec<Position>, Error> {
        let mut positions = vec![None; wave.len()];
        for batch in batches(wave) {
            let topic = self.topic(&batch.place.topic).await?;
            let built = feeder.0.build_batch(&topic, batch.place.partition as u32, batch.records);
            let mut requests = [vec![built]];
            feeder.0.deliver(&mut requests).await;

            let base = match requests[0][0].outcome() {
                Some(Outcome::Acknowledged { base: Some(base), .. }) => base,
                Some(Outcome::Failed { code: Some(code) }) => return Err(Error::refused(code)),
                _ => {
                    return Err(Error::Unavailable(format!(
                        "{} does not take the input",
                        batch.place
                    )));
                }
            };
            for (offset, index) in (base.0..).zip(batch.indexes) {
                positions[index] = Some(Position { place: batch.place.clone(), offset });
            }
        }
        Ok(positions
            .into_iter()
            .map(|position| position.expect("each record is in a batch"))
            .collect())
    }

    /// Writes the wave in a transaction, and aborts that.
    pub async fn feed_aborted(&self, wave: &[Input]) -> Result<(), Error> {
        let transactional_id = Text::from(UPSTREAM);
        let request = InitProducerIdRequest {
            transactional_id: Some(transactional_id.clone()),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        let granted = self.soon(async || {
            let response =
                self.admin.change(Some(self.coordinator(TRANSACTION_KEY).await?), &request).await?;
            check(response.error_code, None).map(|()| response)
        });
        let granted = granted.await?;
        let producer_id = granted.producer_id;
        let producer_epoch = granted.producer_epoch;

        let mut sequences = BTreeMap::<Place, i32>::new();
        for batch in batches(wave) {
            let next = sequences.entry(batch.place.clone()).or_default();
            let producer = build::Producer {
                id: ProducerId(producer_id),
                epoch: producer_epoch,
                base_sequence: *next,
            };
            *next += batch.records.len() as i32;
            self.write_in_transaction(producer, batch).await?;
        }

        let request =
            EndTxnRequest { transactional_id, producer_id, producer_epoch, committed: false };
        self.soon(async || {
            let response =
                self.admin.change(Some(self.coordinator(TRANSACTION_KEY).await?), &request).await?;
            check(response.error_code, None)
        })
        .await
    }

    async fn write_in_transaction(
        &self,
        producer: build::Producer,
        batch: InputBatch,
    ) -> Result<(), Error> {
        let options = BatchOptions {
            producer: Some(producer),
            transactional: true,
            ..BatchOptions::default()
        };
        let mut builder = BatchBuilder::new(options);
        batch.records.into_iter().for_each(|record| builder.push(record));
        let index = batch.place.partition;
        let data = PartitionProduceData { index, records: Some(builder.build().into()) };

        self.soon(async || {
            let topic = self.topic(&batch.place.topic).await?;
            let name = Text::new(&topic.name);
            let request = ProduceRequest {
                transactional_id: Some(UPSTREAM.into()),
                acks: -1,
                timeout_ms: self.admin.timeout_ms(),
                topic_data: vec![TopicProduceData {
                    name,
                    topic_id: topic.id,
                    partition_data: vec![data.clone()],
                }],
            };
            let leader = topic.leaders[index as usize].map(|node| node.0);
            let written = only(self.admin.change(leader, &request).await?.responses)?;
            check(only(written.partition_responses)?.error_code, None)
        })
        .await
    }

    /// Its committed records, in the order of each partition.
    pub async fn read(&self, name: &str) -> Result<Vec<ConsumedRecord>, Error> {
        let topic = self.topic(name).await?;
        let mut client = self.client.duplicate();
        client.topic(name).await?;
        let starts = client.resolve(&topic, None, offsets::Position::Start).await?;
        let ends = client.resolve(&topic, None, offsets::Position::End).await?;

        let mut consumer = Consumer::new(client);
        let mut stops = BTreeMap::new();
        stops.extend(ends.into_iter().map(|(partition, end)| ((topic.id, partition), end)));
        consumer.assign(vec![(topic, starts)]);
        consumer.stop_at(stops);

        let mut records = Vec::new();
        let deadline =
            self.admin.now().after(Duration::from_millis(self.admin.timeout_ms() as u64));
        while !consumer.is_at_end() {
            if records.len() > READ_RECORDS_MAX || self.admin.now() > deadline {
                return Err(Error::Unavailable(format!("{name} is too long, or has no leader")));
            }
            records.extend(consumer.poll(PAUSE, READ_RECORDS_MAX).await?);
        }
        Ok(records)
    }

    /// The committed offsets of a group, or the start offsets of a share group.
    pub async fn offsets_of(&self, group: &str) -> Result<BTreeMap<Place, i64>, Error> {
        let mut offsets = BTreeMap::new();
        let described = match description::describe(&self.admin, group).await {
            Err(error) if error.is(ErrorCode::GroupIdNotFound) => return Ok(offsets),
            described => described?,
        };

        for ((topic, partition), reached) in progress::of_group(&self.admin, &described).await? {
            offsets.extend(reached.offset.map(|offset| (Place { topic, partition }, offset)));
        }
        Ok(offsets)
    }

    /// The ids of those that hold back readers. `None` while a coordinator does not answer.
    pub async fn open_transactions(&self) -> Option<Vec<String>> {
        let listed = transactions::list(&self.admin, None).await.ok()?.of_all_brokers().ok()?;
        let open = listed
            .into_iter()
            .filter(|each| each.state == "Ongoing" || each.state.starts_with("Prepare"));
        Some(open.map(|each| each.transactional_id).collect())
    }

    /// A share group has no setting in its clients for this, and would begin at the end.
    pub async fn start_at_earliest(&self, share_group: &str) -> Result<(), Error> {
        let config = AlterableConfig {
            name: "share.auto.offset.reset".into(),
            config_operation: 0,
            value: Some("earliest".into()),
        };
        let resource = AlterConfigsResource {
            resource_type: GROUP_RESOURCE,
            resource_name: Text::new(share_group),
            configs: vec![config],
        };

        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
        check(only(self.admin.ask(None, &request).await?.responses)?.error_code, None)
    }
}

struct InputBatch {
    place: Place,
    records: Vec<NewRecord>,
    /// Of the records in their wave.
    indexes: Vec<usize>,
    bytes: usize,
}

fn batches(wave: &[Input]) -> Vec<InputBatch> {
    let mut batches = Vec::<InputBatch>::new();
    for (index, input) in wave.iter().enumerate() {
        let place = Place { topic: input.topic.clone(), partition: input.partition as i32 };
        let record = input.raw_record();
        let bytes = record.size_bytes();

        let last = batches.iter().rposition(|batch| batch.place == place);
        let at = last
            .filter(|at| batches[*at].bytes + bytes <= BATCH_BYTES_MAX)
            .unwrap_or(batches.len());
        if at == batches.len() {
            batches.push(InputBatch { place, records: Vec::new(), indexes: Vec::new(), bytes: 0 });
        }

        let timestamp_ms = input.timestamp_ms.unwrap_or_else(now_ms);
        let headers = record.headers.to_vec();
        batches[at].records.push(NewRecord {
            timestamp_ms,
            key: record.key,
            value: record.value,
            headers,
        });
        batches[at].indexes.push(index);
        batches[at].bytes += bytes;
    }
    batches
}

/// The cluster is new, so a name that it refuses is a mistake of the user.
fn not_created(name: &str, error: Error) -> Failure {
    let what = format!("the topic {} is not created", quoted(name));
    if error.is(ErrorCode::InvalidTopicException) {
        return Failure::Usage(format!(
            "{what}: a name has up to 249 letters, digits, dots, underscores and hyphens, and \
             differs from the others in more than '.' and '_'"
        ));
    }
    not_done(&what, error)
}
