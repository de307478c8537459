//! The cluster, as the user of one request sees it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use ottla_admin::{Admin, Error, Limits, Transport, cluster, offsets};
use ottla_base::types::Instant;
use ottla_base::types::cold::ColdCollect;
use ottla_broker::api::console::{Answer, CLIENT_ID, Call, Frame};
use ottla_broker::api::table::Api;
use ottla_client::CallError;
use ottla_client::any_request::{AnyRequest, AnyResponse};
use ottla_client::envelope::Caller;
use ottla_client::offsets::Isolation;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::metadata_response::{MetadataResponse, MetadataResponseTopic};
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::{DecodeError, Request, Text};
use ottla_security::acl::{CLUSTER_NAME, Operation, ResourceType};
use ottla_security::budget::{ConsoleMemory, Spender};
use ottla_security::principal::Principal;

use super::memory::{Account, Allowance};
use super::problem::{Outcome, Problem, check, only};
use super::{Backend, Boxed};

/// A page does without a broker that takes longer.
const READ_TIME_MAX: Duration = Duration::from_secs(3);
/// The `timeout_ms` of requests that change something.
pub(super) const CHANGE_MS: i32 = 15_000;
/// Of a longer pause the rest follows the next request.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A page keeps an answer in about so many forms: as it came, as `admin` has it, and as its rows.
const COPIES: usize = 4;
/// A fetch of this size is dropped before the next one, and so is not charged.
const FETCH_BYTES_FREE: usize = 2 << 20;

/// A topic and a partition.
pub(super) type Place = (Text, i32);
/// The leader of each place, or -1.
pub(super) type Leaders = BTreeMap<Place, i32>;

#[derive(Clone)]
pub(super) struct Cluster {
    pub backend: Arc<dyn Backend>,
    pub memory: Arc<Allowance>,
    caller: Caller,
    /// Brokers that have not answered. They are not waited for twice.
    silent: Arc<Mutex<BTreeMap<i32, String>>>,
}

impl Cluster {
    /// `charged` is the memory of all requests of this node.
    pub fn new(
        backend: Arc<dyn Backend>,
        user: &Principal,
        host: IpAddr,
        charged: Arc<Account>,
    ) -> Cluster {
        let caller = Caller::new(user, host, Some(Text::from(CLIENT_ID)));
        let is_operator =
            backend.allows(&caller, Operation::Describe, ResourceType::Cluster, CLUSTER_NAME);
        let limits = ConsoleMemory::of_user(is_operator);
        let memory = Arc::new(Allowance::new(limits, charged));
        Cluster { backend, memory, caller, silent: Arc::default() }
    }

    /// For a part of a page that frees its memory again, and itself says what it had to leave out.
    pub fn for_part(&self) -> Cluster {
        Cluster { memory: Arc::new(self.memory.part()), ..self.clone() }
    }

    /// Retries nothing: a page says what is missing, and is loaded again.
    pub fn admin(&self) -> Admin {
        let change = Duration::from_millis(CHANGE_MS as u64) + READ_TIME_MAX;
        Admin::over(
            Arc::new(self.clone()),
            Limits { read: READ_TIME_MAX, change, retry: Duration::ZERO },
        )
    }

    pub fn spender(&self) -> Spender {
        Spender::of(&self.caller.principal(), self.caller.address)
    }

    pub fn may_describe(&self) -> bool {
        self.allows(Operation::Describe, ResourceType::Cluster, CLUSTER_NAME)
    }

    pub fn allows(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        self.backend.allows(&self.caller, operation, kind, name)
    }

    /// A line for each broker that has not answered.
    pub fn warnings(&self) -> Vec<String> {
        self.silent().values().cloned().collect()
    }

    fn silent(&self) -> std::sync::MutexGuard<'_, BTreeMap<i32, String>> {
        self.silent.lock().expect("nothing panics while it holds them")
    }

    pub async fn send(&self, node: Option<i32>, call: Call) -> Outcome<Answer> {
        self.send_within(node, call, READ_TIME_MAX).await
    }

    pub async fn send_within(
        &self,
        node: Option<i32>,
        call: Call,
        limit: Duration,
    ) -> Outcome<Answer> {
        Ok(self.deliver(node, call, limit).await?)
    }

    async fn deliver(
        &self,
        node: Option<i32>,
        call: Call,
        limit: Duration,
    ) -> Result<Answer, Error> {
        if let Some(line) = node.and_then(|node| self.silent().get(&node).cloned()) {
            return Err(Error::Unavailable(line));
        }
        // A call to this node may never wait, and a long search would keep the thread.
        self.backend.yield_now().await;
        let sent = tokio::select! {
            biased;
            sent = self.backend.send(node, &self.caller, call) => sent,
            () = self.backend.sleep(limit) => Err(CallError::Io(std::io::ErrorKind::TimedOut.into())),
        };
        let reply = sent.map_err(|error| match Error::of_call(node, error) {
            Error::Call { node: Some(node), source } => {
                let line = Problem::of_call(Some(node), source).line;
                self.silent().insert(node, line.clone());
                Error::Unavailable(line)
            }
            error if error.is(ErrorCode::MessageTooLarge) => self.memory.refuse(),
            other => other,
        })?;
        if reply.pause_ms > 0 {
            self.backend.sleep(Duration::from_millis(reply.pause_ms as u64).min(PAUSE_MAX)).await;
        }
        Ok(reply.answer)
    }

    fn decode_charged(
        &self,
        request: &dyn AnyRequest,
        frame: Bytes,
        version: i16,
    ) -> Result<AnyResponse, Error> {
        let frame_bytes = frame.len();
        let budget = (self.memory.remaining() / COPIES).saturating_sub(frame_bytes);
        let mut reader = Reader::with_budget(frame, budget);

        let response =
            request.read_response(&mut reader, version).map_err(|error| match error {
                DecodeError::Budget { .. } => self.memory.refuse(),
                error => CallError::from(error).into(),
            })?;

        let decoded_bytes = budget - reader.budget();
        self.memory.charge(COPIES * (frame_bytes + decoded_bytes))?;
        Ok(response)
    }

    /// Sends a request that only reads, to `node` or to any broker.
    pub async fn call<R: Request>(&self, node: Option<i32>, request: &R) -> Outcome<R::Response> {
        Ok(self.admin().call(node, request).await?)
    }

    pub async fn change<R: Request>(&self, node: Option<i32>, request: &R) -> Outcome<R::Response> {
        Ok(self.admin().change(node, request).await?)
    }

    /// Without `names`, all topics that the user may see.
    pub async fn metadata(&self, names: Option<Vec<Text>>) -> Outcome<MetadataResponse> {
        let names = names.map(|names| Vec::from_iter(names.iter().map(Text::to_string)));
        Ok(cluster::metadata(&self.admin(), names.as_deref()).await?)
    }

    pub async fn brokers(&self) -> Outcome<Vec<i32>> {
        Ok(cluster::active_ids(&self.admin()).await?)
    }

    pub async fn topic(&self, name: &str) -> Outcome<MetadataResponseTopic> {
        let topic = only(self.metadata(Some(vec![Text::new(name)])).await?.topics)?;
        check(topic.error_code, None).map(|()| topic)
    }

    /// The offsets at a timestamp of ListOffsets; -1 where all records are older. Places whose leader does not
    /// answer are left out.
    pub async fn offsets(
        &self,
        leaders: &Leaders,
        timestamp: i64,
        read_committed: bool,
    ) -> BTreeMap<Place, i64> {
        let mut led = offsets::ByLeader::new();
        for ((topic, index), leader) in leaders.iter().filter(|(_, leader)| **leader >= 0) {
            led.entry(*leader).or_default().push((topic.to_string(), *index));
        }

        let isolation =
            if read_committed { Isolation::ReadCommitted } else { Isolation::ReadUncommitted };
        let found = offsets::list(&self.admin(), &led, timestamp, isolation).await.offsets;
        found
            .into_iter()
            .map(|((topic, index), offset)| ((Text::from(topic), index), offset))
            .cold_collect()
    }
}

impl Transport for Cluster {
    fn exchange<'a>(
        &'a self,
        node: Option<i32>,
        request: &'a dyn AnyRequest,
        limit: Duration,
    ) -> Boxed<'a, Result<AnyResponse, Error>> {
        let version = match request.api() {
            // The last versions that name topics.
            ApiKey::Produce => 12,
            ApiKey::OffsetCommit | ApiKey::OffsetFetch => 9,
            api => *Api::find(api.code()).expect("a console sends what is served").versions.end(),
        };

        Box::pin(async move {
            let failed = |error: CallError| Error::of_call(node, error);
            let call = Call::Kafka(Frame(self.caller.encode(request, version).map_err(failed)?));

            let Answer::Kafka(Frame(frame)) = self.deliver(node, call, limit).await? else {
                return Err(failed(CallError::IncompleteResponse));
            };

            // A change has been made by now, so its response must not be refused.
            let only_reads = limit <= READ_TIME_MAX;
            if request.api() == ApiKey::Fetch {
                self.memory.charge(frame.len().saturating_sub(FETCH_BYTES_FREE))?;
            } else if only_reads {
                return self.decode_charged(request, frame, version);
            }
            request.decode_response(frame, version).map_err(|error| failed(error.into()))
        })
    }

    fn has_connected(&self) -> bool {
        true
    }

    fn now(&self) -> Instant {
        self.backend.now()
    }

    fn wall_ms(&self) -> i64 {
        self.backend.now_ms()
    }

    fn sleep(&self, time: Duration) -> Boxed<'_, ()> {
        self.backend.sleep(time)
    }

    fn charge(&self, bytes: usize) -> Result<(), Error> {
        self.memory.charge(bytes)
    }

    fn batch_bytes_max(&self) -> usize {
        self.memory.limits.batch
    }
}

pub(super) fn leaders_of(topics: &[MetadataResponseTopic]) -> Leaders {
    let mut leaders = Leaders::new();
    for topic in topics {
        let name = topic.name.clone().unwrap_or_default();
        leaders.extend(
            topic.partitions.iter().map(|it| ((name.clone(), it.partition_index), it.leader_id)),
        );
    }
    leaders
}
