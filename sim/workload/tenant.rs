//! A client that logs in by SCRAM and uses the guarded topic, at any broker, while its password, ACLs and quotas
//! change. `invariants/access.rs` judges each login and each response.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{LeaderEpoch, Offset};
use ottla_client::fetch::{FetchOptions, FetchTarget};
use ottla_client::fetch_session::FetchSession;
use ottla_client::security::ClientSecurity;
use ottla_client::{CallError, Client, ClientOptions, Topic, check_error_code};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::wire::Records;
use ottla_security::acl::Operation;
use ottla_sim_invariants::Violation;
use ottla_sim_invariants::access::Candidates;
use ottla_sim_plan::tenants::{
    GUARDED_TOPIC, LOGIN_PORT, TenantRequest, TenantStep, password_text, user_name,
};
use ottla_sim_world::history::HistoryEvent;
use ottla_sim_world::net::address_of;

use super::{CALL_MS_MAX, RETRY, Workload};

/// A fetch waits this long, so that changes meet it.
const FETCH_WAIT_MS: u32 = 300;

struct Tenant<'a, E: Env> {
    env: &'a E,
    workload: &'a Workload,
    index: usize,
    topic: Topic,
    password: u8,
    /// By node. Each has one connection, which has logged in.
    sessions: BTreeMap<usize, Session<E>>,
}

struct Session<E: Env> {
    client: Client<E>,
    fetches: FetchSession,
}

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, index: usize) {
    workload.wait_for_topics(env).await;
    let mut super_user = workload.client(env, name);
    let topic = loop {
        match super_user.topic(GUARDED_TOPIC).await {
            Ok(topic) => break topic,
            Err(_) if workload.is_healed() => return,
            Err(_) => env.clock().sleep(RETRY).await,
        }
    };
    drop(super_user);
    let mut tenant = Tenant { env, workload, index, topic, password: 0, sessions: BTreeMap::new() };
    for step in workload.plan.tenants[index].steps.iter().take_while(|_| !workload.is_healed()) {
        env.clock().sleep(Duration::from_millis(step.after_ms)).await;
        match tenant.step(step).await {
            Ok(None) => {}
            Ok(Some(outcome)) => {
                workload.note(name, format!("{step:?}: {outcome}"));
                workload.add(name, HistoryEvent::Compared { action: outcome.to_string() });
            }
            Err(violation) => workload.harness.broken(violation),
        }
    }
}

impl<E: Env> Tenant<'_, E> {
    /// Returns what was judged, if there was a response.
    async fn step(&mut self, step: &TenantStep) -> Result<Option<&'static str>, Violation> {
        let (user, harness) = (user_name(self.index), &self.workload.harness);
        if let Some(password) = step.password {
            self.password = password;
            self.sessions.remove(&step.node);
        }
        let mut session = match self.sessions.remove(&step.node) {
            Some(session) => session,
            None => {
                let (since, password) =
                    (harness.published(step.node), password_text(self.index, self.password));
                let session = self.log_in(step.node, &password).await;
                let candidates = Candidates(harness.access_images(since));
                match session {
                    Ok(session) => {
                        candidates.check_login(&user, &password, true).map(|()| session)?
                    }
                    Err(error) if error.is_rejected() => {
                        candidates.check_login(&user, &password, false)?;
                        self.password ^= 1;
                        return Ok(Some("login refused"));
                    }
                    Err(_) => return Ok(None),
                }
            }
        };
        let since = harness.published(step.node);
        let result = session.send(step.request, &self.topic).await;
        if matches!(result, Ok(()) | Err(CallError::ErrorResponse { .. })) {
            self.sessions.insert(step.node, session);
        }
        let is_served = match result {
            Ok(()) => true,
            Err(CallError::ErrorResponse { code: ErrorCode::TopicAuthorizationFailed }) => false,
            Err(_) => return Ok(None),
        };
        let candidates = Candidates(harness.access_images(since));
        candidates.check_request(&user, operation(step.request), is_served)?;
        Ok(Some(if is_served { "request allowed" } else { "request denied" }))
    }

    async fn log_in(&self, node: usize, password: &str) -> Result<Session<E>, CallError> {
        let user = user_name(self.index);
        let properties = [
            ("security.protocol", "SASL_PLAINTEXT"),
            ("sasl.mechanism", "SCRAM-SHA-256"),
            ("sasl.username", &user),
            ("sasl.password", password),
        ];
        let properties = properties.map(|(key, value)| (key.to_string(), value.to_string()));
        let security = ClientSecurity::open(self.env, &properties.into()).await;
        let options = ClientOptions {
            client_id: user,
            bootstrap: vec![(address_of(node).to_string(), LOGIN_PORT)],
            request_timeout_ms: CALL_MS_MAX,
            ..ClientOptions::default()
        };
        let security = security.expect("the properties are valid");
        let mut client = Client::new(self.env.clone(), options).with_security(security);
        let connection = client.take_connection(None).await?;
        client.put_back(None, connection);
        Ok(Session { client, fetches: FetchSession::default() })
    }
}

fn operation(request: TenantRequest) -> Operation {
    match request {
        TenantRequest::Produce => Operation::Write,
        TenantRequest::Fetch => Operation::Read,
        TenantRequest::Metadata => Operation::Describe,
        TenantRequest::DescribeConfigs => Operation::DescribeConfigs,
        TenantRequest::AlterConfigs => Operation::AlterConfigs,
    }
}

impl<E: Env> Session<E> {
    async fn send(&mut self, request: TenantRequest, topic: &Topic) -> Result<(), CallError> {
        match request {
            TenantRequest::Produce => self.produce(topic).await,
            TenantRequest::Fetch => self.fetch(topic).await,
            TenantRequest::Metadata => {
                let name = Some(GUARDED_TOPIC.into());
                let request = MetadataRequest {
                    topics: Some(vec![MetadataRequestTopic { name, ..Default::default() }]),
                    allow_auto_topic_creation: false,
                    ..MetadataRequest::default()
                };
                let topics = self.client.call(None, &request).await?.topics;
                check_error_code(topics.first().ok_or(CallError::IncompleteResponse)?.error_code)
            }
            TenantRequest::DescribeConfigs => {
                self.client.topic_configs(GUARDED_TOPIC).await.map(drop)
            }
            TenantRequest::AlterConfigs => {
                let change = ("max.message.bytes".to_string(), Some("1000000".to_string()));
                self.client.alter_topic(GUARDED_TOPIC, &[change].into()).await
            }
        }
    }

    async fn produce(&mut self, topic: &Topic) -> Result<(), CallError> {
        let request = produce_request(topic, &[7; 300], self.client.env().clock().wall_ms());
        let response = self.client.call(None, &request).await?;
        let mut partitions = response.responses.iter().flat_map(|it| &it.partition_responses);
        check_error_code(partitions.next().ok_or(CallError::IncompleteResponse)?.error_code)
    }

    /// In a session, which leaves out a partition without news.
    async fn fetch(&mut self, topic: &Topic) -> Result<(), CallError> {
        let wanted =
            FetchTarget { leader_epoch: LeaderEpoch(-1), ..FetchTarget::new(topic, 0, Offset(0)) };
        let options =
            FetchOptions { wait_ms_max: FETCH_WAIT_MS, bytes_min: u32::MAX / 2, bytes_max: 1000 };
        let session = Some(&mut self.fetches);
        let mut partitions =
            self.client.fetch_partitions(None, &[wanted], &options, session).await?;
        let fetched = partitions.pop().ok_or(CallError::IncompleteResponse)?.fetched;
        fetched.map(drop).map_err(|code| CallError::ErrorResponse { code })
    }
}

/// One record for the guarded topic.
pub(super) fn produce_request(topic: &Topic, value: &[u8], timestamp_ms: i64) -> ProduceRequest {
    let value = Some(Bytes::copy_from_slice(value));
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(NewRecord { timestamp_ms, key: None, value, headers: vec![] });
    let records = Some(Records::from(batch.build()));
    let data = TopicProduceData {
        name: topic.name.clone().into(),
        topic_id: topic.id,
        partition_data: vec![PartitionProduceData { index: 0, records }],
    };
    ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 2000, topic_data: vec![data] }
}
