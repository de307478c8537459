//! Reads a topic of a restored cluster as a consumer with read_committed does.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use ottla_admin::Admin;
use ottla_admin::cluster::{self, Partition};
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{NodeId, Offset, TopicIdPartition};
use ottla_client::aborted::AbortedTransactions;
use ottla_client::consumer::READ_COMMITTED;
use ottla_client::fetch::{EARLIEST, FetchOptions, FetchTarget, LATEST, fetched_partitions};
use ottla_client::fetch_session::request_without_session;
use ottla_client::{CallError, Client, ClientOptions, Topic};
use ottla_protocol::records::record::Headers;
use ottla_sim_invariants::Violation;
use ottla_sim_world::world::client_program;

use super::{SecondCluster, inconsistent};
use crate::broker;

const RETRY: Duration = Duration::from_millis(500);
const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Record {
    pub offset: Offset,
    timestamp_ms: i64,
    key: Option<Bytes>,
    value: Option<Bytes>,
    headers: Headers,
}

/// The records of each partition.
pub(super) type Contents = BTreeMap<i32, Vec<Record>>;

impl SecondCluster {
    /// Runs `work` on a host of its own. Its future need not be `Send`, as those of commands are not.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        name: &str,
        work: impl AsyncFnOnce(Client<DynEnv>) -> Result<T, String> + Clone + Send + Sync + 'static,
    ) -> Result<T, Violation> {
        let options =
            ClientOptions { bootstrap: broker::addresses(&self.plan), ..ClientOptions::default() };
        let answer = Arc::new(Mutex::new(None));

        let slot = answer.clone();
        let program = client_program(move |env| {
            let client = Client::new(env, options.clone()).with_failover();
            let work = work.clone();
            let slot = slot.clone();
            async move {
                let task = madsim::task::spawn_local(Box::pin(work(client)));
                *slot.lock().unwrap() = Some(task.await.expect("nobody aborts it"));
            }
        });
        self.run_client(name, program).await?;

        answer.lock().unwrap().take().expect("the client has ended").map_err(inconsistent)
    }

    /// Fails if a transaction stays open, because the reading then never ends.
    pub(super) async fn read(&self, topic: &str) -> Result<Contents, Violation> {
        let name = topic.to_owned();

        let reading = async move |mut client: Client<DynEnv>| loop {
            match read_topic(&mut client, &name).await {
                Ok(contents) => return Ok(contents),
                Err(_) => client.env().clock().sleep(RETRY).await,
            }
        };
        self.ask(&format!("the reader of committed records in {topic}"), reading).await
    }

    /// The ends of all partitions that have a leader. Only those that `lost` alone has may lack one.
    pub(super) async fn ends(
        &self,
        lost: NodeId,
    ) -> Result<BTreeMap<TopicIdPartition, Offset>, Violation> {
        let listing = async move |mut client: Client<DynEnv>| loop {
            let is_settled = |partition: &Partition| {
                partition.leader.is_some() || partition.replicas == [lost.0]
            };
            let described = cluster::partitions(&Admin::new(&client), None).await;
            if described.is_ok_and(|all| all.iter().all(is_settled))
                && let Ok(ends) = list_ends(&mut client).await
            {
                return Ok(ends);
            }
            client.env().clock().sleep(RETRY).await;
        };
        self.ask("the reader of all ends", listing).await
    }
}

async fn list_ends(
    client: &mut Client<DynEnv>,
) -> Result<BTreeMap<TopicIdPartition, Offset>, CallError> {
    let mut ends = BTreeMap::new();
    for topic in client.topics().await? {
        for (index, _) in (0..).zip(&topic.leaders).filter(|(_, leader)| leader.is_some()) {
            let end = client.list_offset(&topic, index, LATEST).await?;
            ends.insert((topic.id, index as i32), end.ok_or(CallError::IncompleteResponse)?.offset);
        }
    }
    Ok(ends)
}

async fn read_topic(client: &mut Client<DynEnv>, name: &str) -> Result<Contents, CallError> {
    let topic = client.topic(name).await?;

    let mut contents = Contents::new();
    for index in 0..topic.leaders.len() as u32 {
        contents.insert(index as i32, read_partition(client, &topic, index).await?);
    }
    Ok(contents)
}

async fn read_partition(
    client: &mut Client<DynEnv>,
    topic: &Topic,
    index: u32,
) -> Result<Vec<Record>, CallError> {
    let start = client.list_offset(topic, index, EARLIEST).await?;
    let start = start.ok_or(CallError::IncompleteResponse)?.offset;
    let end = client.list_offset(topic, index, LATEST).await?;
    let end = end.ok_or(CallError::IncompleteResponse)?.offset;

    let mut records = Vec::new();
    let mut next = start;
    while next < end {
        let wanted = [FetchTarget::new(topic, index, next)];
        let mut request = request_without_session(&wanted, &FetchOptions::default());
        request.isolation_level = READ_COMMITTED;
        let response = client.call(topic.leaders[index as usize], &request).await?;
        let served = fetched_partitions(response, &wanted).pop();
        let fetched = served.ok_or(CallError::IncompleteResponse)?.fetched;
        let fetched = fetched.map_err(|code| CallError::ErrorResponse { code })?;

        let mut aborted = AbortedTransactions::new(&fetched.aborted);
        for batch in fetched.batches()? {
            next = batch.next_offset();
            if !aborted.is_committed(batch.header()) || batch.is_control() {
                continue;
            }
            for record in batch.records(DECOMPRESSED_BYTES_MAX) {
                let record = record?;
                records.push(Record {
                    offset: batch.offset_of(&record),
                    timestamp_ms: batch.timestamp_ms_of(&record),
                    key: record.key,
                    value: record.value,
                    headers: record.headers,
                });
            }
        }
    }

    records.retain(|record| record.offset >= start);
    Ok(records)
}
