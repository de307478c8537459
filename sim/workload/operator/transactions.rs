//! The commands that end transactions, or must respect them.

use std::sync::Arc;

use ottla_admin::cluster::{self, Partition};
use ottla_admin::coordinators::Coordinators;
use ottla_admin::transactions::{self, hanging};
use ottla_admin::{Admin, Error, check, only};
use ottla_base::env::erased::DynEnv;
use ottla_base::types::ProducerId;
use ottla_client::queue::letters::DeadLetters;
use ottla_client::shared::SharedClient;
use ottla_client::{CallError, Client, ClientOptions};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::queue::header;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_protocol::records::record::Header;
use ottla_protocol::wire::Text;

use super::{Case, Proof, SET_UP_LIMITS, TIMEOUT_MS, TOPIC, create_topic};
use crate::Workload;

/// With later versions a Produce adds its partition to the transaction (KIP-890).
const PRODUCE_WITHOUT_ADDING: i16 = 11;

/// Where a record was appended.
struct Written {
    partition: Partition,
    offset: i64,
}

pub(super) fn old_client(env: &DynEnv, workload: &Workload, name: &str) -> Client<DynEnv> {
    let versions_max = [(ApiKey::Produce, PRODUCE_WITHOUT_ADDING)].into();
    workload.client_with(env, name, ClientOptions { versions_max, ..ClientOptions::default() })
}

impl Case {
    pub(super) async fn abort_transaction(&self) -> Result<Proof, Error> {
        self.begin_transaction().await?;

        let open = transactions::describe(&self.admin, &self.name).await?;
        transactions::abort(&self.admin, &open).await?;
        Ok(Proof::Asked(|case| Box::pin(case.is_aborted())))
    }

    /// The coordinator knows this transaction, so the right result is a refusal.
    pub(super) async fn abort_hanging(&self) -> Result<Proof, Error> {
        let Written { partition, offset } = self.begin_transaction().await?;

        match hanging::at(&self.admin, &partition, offset).await {
            Err(Error::Conflict(_)) => Ok(Proof::Verdict { is_right: true }),
            found => {
                hanging::Hanging::abort(&found?, &self.admin).await?;
                Ok(Proof::Verdict { is_right: false })
            }
        }
    }

    /// The coordinator has never heard of this transaction, so only the command can end it.
    pub(super) async fn abort_orphan(&self) -> Result<Proof, Error> {
        create_topic(&self.set_up, &self.name).await?;
        let old_client = SharedClient::new(&self.client.lock().unwrap());
        let unverified = Admin::over(Arc::new(old_client), SET_UP_LIMITS);
        let producer = Some(self.init_producer().await?);
        let written = self.write(&unverified, &self.name, producer, vec![]).await?;

        let found = hanging::at(&self.admin, &written.partition, written.offset).await?;
        found.abort(&self.admin).await?;
        Ok(Proof::Asked(|case| Box::pin(case.is_orphan_aborted())))
    }

    /// A worker has rejected a record whose transaction is open or aborted, and never commits.
    pub(super) async fn redrive_uncommitted(&self) -> Result<Proof, Error> {
        create_topic(&self.set_up, &self.name).await?;
        let Written { offset, .. } = self.begin_transaction().await?;
        if self.number % 2 == 0 {
            let open = transactions::describe(&self.admin, &self.name).await?;
            transactions::abort(&self.admin, &open).await?;
        }

        let origin = [
            (header::GROUP, self.name.clone()),
            (header::TOPIC, TOPIC.to_owned()),
            (header::PARTITION, 0.to_string()),
            (header::OFFSET, offset.to_string()),
        ];
        let headers =
            origin.map(|(key, value)| Header { key: key.into(), value: Some(value.into()) });
        self.write(&self.set_up, &self.name, None, headers.into()).await?;

        // The futures of a redrive are not `Send`.
        let client = self.client.lock().unwrap().duplicate();
        let task = madsim::task::spawn_local(Box::pin(redrive(client, self.name.clone())));
        let is_sent = task.await.expect("nobody aborts it")?;
        Ok(Proof::Verdict { is_right: !is_sent })
    }

    async fn is_orphan_aborted(&self) -> Result<bool, Error> {
        let names = [self.name.clone()];
        let partition = only(cluster::partitions(&self.admin, Some(&names)).await?)?;

        match hanging::at(&self.admin, &partition, 0).await {
            Err(Error::NotFound(_)) => Ok(true),
            found => found.map(|_| false),
        }
    }

    async fn is_aborted(&self) -> Result<bool, Error> {
        match transactions::describe(&self.admin, &self.name).await {
            // A clock that jumps lets the id expire.
            Err(error) if error.is(ErrorCode::TransactionalIdNotFound) => Ok(true),
            described => Ok(matches!(described?.state.as_str(), "Empty" | "CompleteAbort")),
        }
    }

    async fn begin_transaction(&self) -> Result<Written, Error> {
        let producer = Some(self.init_producer().await?);
        self.write(&self.set_up, TOPIC, producer, vec![]).await
    }

    async fn init_producer(&self) -> Result<Producer, Error> {
        let init = InitProducerIdRequest {
            transactional_id: Some(Text::new(&self.name)),
            transaction_timeout_ms: TIMEOUT_MS,
            ..InitProducerIdRequest::default()
        };
        let initializing =
            Coordinators::Transactions.submit(&self.set_up, &self.name, &init, |given| {
                check(given.error_code, None)?;
                Ok(Producer {
                    id: ProducerId(given.producer_id),
                    epoch: given.producer_epoch,
                    base_sequence: 0,
                })
            });
        initializing.await
    }

    /// Appends one record, which is transactional if it has a producer.
    async fn write(
        &self,
        admin: &Admin,
        topic: &str,
        producer: Option<Producer>,
        headers: Vec<Header>,
    ) -> Result<Written, Error> {
        let transactional_id = producer.map(|_| Text::new(&self.name));
        let mut batch = BatchBuilder::new(BatchOptions {
            producer,
            transactional: producer.is_some(),
            ..BatchOptions::default()
        });
        batch.push(NewRecord {
            timestamp_ms: admin.wall_ms(),
            key: None,
            value: Some(self.name.clone().into()),
            headers,
        });
        let partition_data =
            vec![PartitionProduceData { index: 0, records: Some(batch.build().into()) }];

        let names = [topic.to_owned()];
        let topic_id = only(cluster::metadata(admin, Some(&names)).await?.topics)?.topic_id;
        let partition = only(cluster::partitions(admin, Some(&names)).await?)?;
        let topic_data =
            vec![TopicProduceData { name: Text::new(topic), topic_id, partition_data }];
        let request =
            ProduceRequest { transactional_id, acks: -1, timeout_ms: TIMEOUT_MS, topic_data };

        let response = admin.change(partition.leader, &request).await?;
        let written = only(only(response.responses)?.partition_responses)?;
        check(written.error_code, None)?;
        Ok(Written { partition, offset: written.base_offset })
    }
}

/// Returns whether the one letter of the group and topic `name` has gone back.
async fn redrive(client: Client<DynEnv>, name: String) -> Result<bool, CallError> {
    let letters = DeadLetters::open(client, &name, &name).await?;
    let mut letters = letters.ok_or(CallError::IncompleteResponse)?;
    let page = letters.next_page().await?.ok_or(CallError::IncompleteResponse)?;

    let redriven = letters.send_back(page).await?.pop().ok_or(CallError::IncompleteResponse)?;
    match redriven.outcome {
        Err(_) if letters.obstacle(&redriven.letters[0]).is_some() => Ok(false),
        outcome => outcome.map(|()| true),
    }
}
