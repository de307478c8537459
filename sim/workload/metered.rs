//! A client that writes and reads the guarded topic as fast as its quota lets it, and ignores the pauses that it is
//! given. `invariants/quotas.rs` judges each response. In between it asks for what no ACL allows it.

use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::connection::Connection;
use ottla_client::{CallError, Client, Topic, check_error_code};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_groups_request::DescribeGroupsRequest;
use ottla_protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::wire::Records;
use ottla_sim_invariants::cases::Rule;
use ottla_sim_invariants::quotas::{Charge, Ledger, Mute};
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::logins::MeteredRequest;
use ottla_sim_plan::tenants::GUARDED_TOPIC;
use ottla_sim_world::history::HistoryEvent;
use ottla_sim_world::world::node_of;

use super::tenant::produce_request;
use super::{CALL_MS_MAX, RETRY, Workload};

const VALUE: [u8; 1000] = [7; 1000];
/// What a request or a response has beside its records.
const FRAME_BYTES_MAX: u64 = 200;
const BYTES_MAX: u64 = VALUE.len() as u64 + 2 * FRAME_BYTES_MAX;
const LIMIT: Duration = Duration::from_millis(CALL_MS_MAX);

struct Metered<'a, E: Env> {
    workload: &'a Workload,
    name: &'a str,
    client: Client<E>,
    produced: Ledger,
    fetched: Ledger,
    /// Of its last record.
    offset: i64,
}

struct Leader<E: Env> {
    topic: Topic,
    node: usize,
    connection: Connection<E>,
    mute: Option<Mute>,
}

struct Answer {
    record_bytes: u64,
    throttle_time_ms: i32,
    error_code: i16,
}

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str) {
    let plan = workload.plan.logins.as_ref().expect("only such a plan has this client");
    if !workload.logins().contains_key(name) {
        return;
    }
    let ledger = || Ledger::new(plan.bytes_per_second(), workload.plan.quota_burst());
    let mut metered = Metered {
        workload,
        name,
        client: workload.client(env, name),
        produced: ledger(),
        fetched: ledger(),
        offset: 0,
    };

    let mut leader = None;
    for step in plan.steps.iter().take_while(|_| !workload.is_healed()) {
        env.clock().sleep(Duration::from_millis(step.after_ms)).await;
        match metered.step(leader.take(), step.request).await {
            Ok(same) => leader = Some(same),
            Err(error) => {
                workload.note(name, format!("{step:?}: {error}"));
                env.clock().sleep(RETRY).await;
            }
        }
    }
}

impl<E: Env> Metered<'_, E> {
    async fn step(
        &mut self,
        leader: Option<Leader<E>>,
        request: MeteredRequest,
    ) -> Result<Leader<E>, CallError> {
        let mut leader = match leader {
            Some(leader) => leader,
            None => self.connect().await?,
        };

        let harness = &self.workload.harness;
        let published = harness.published(leader.node);
        let sent_at = Duration::from_nanos(self.workload.now());
        let (answer, ledger) = match request {
            MeteredRequest::Produce => (self.produce(&mut leader).await, &mut self.produced),
            MeteredRequest::Fetch => (leader.fetch(self.offset).await, &mut self.fetched),
            MeteredRequest::Forbidden => {
                self.try_forbidden(&mut leader.connection).await?;
                return Ok(leader);
            }
        };
        let answer = answer.inspect_err(|_| ledger.on_unanswered(BYTES_MAX))?;

        let answered_at = Duration::from_nanos(self.workload.now());
        let charge = Charge {
            sent_at,
            answered_at,
            bytes: answer.record_bytes..=answer.record_bytes + FRAME_BYTES_MAX,
        };
        let pause = Duration::from_millis(answer.throttle_time_ms as u64);
        let report = |Violation { invariant, evidence }| {
            let evidence = format!("broker-{} gives {} {evidence}", leader.node, self.name);
            self.workload.broken(invariant, evidence);
        };
        if let Some(mute) = &leader.mute
            && self.workload.judges(Rule::QuotaPause, mute.is_excused(harness.quotas_changed()))
            && let Err(violation) = mute.check(answered_at)
        {
            report(violation);
        }
        leader.mute = Mute::new(&charge, pause, published);
        if let Err(violation) = ledger.on_answered(charge, pause) {
            report(violation);
        }

        let action = if pause.is_zero() { "within quota" } else { "above quota" }.to_string();
        self.workload.add(self.name, HistoryEvent::Compared { action });
        check_error_code(answer.error_code).map(|()| leader)
    }

    async fn connect(&mut self) -> Result<Leader<E>, CallError> {
        let topic = self.client.topic(GUARDED_TOPIC).await?;
        let leaderless = CallError::ErrorResponse { code: ErrorCode::LeaderNotAvailable };
        let id = topic.leaders.first().copied().flatten().ok_or(leaderless)?;
        let connection = self.client.take_connection(Some(id)).await?;

        self.produced.on_connected();
        self.fetched.on_connected();
        Ok(Leader { topic, node: node_of(id), connection, mute: None })
    }

    async fn produce(&mut self, leader: &mut Leader<E>) -> Result<Answer, CallError> {
        let request = produce_request(&leader.topic, &VALUE, self.client.env().clock().wall_ms());
        let response = leader.connection.call(&request, LIMIT).await?;
        let partition =
            response.responses.iter().flat_map(|topic| &topic.partition_responses).next();
        let partition = partition.ok_or(CallError::IncompleteResponse)?;
        self.offset = self.offset.max(partition.base_offset);
        Ok(Answer {
            record_bytes: VALUE.len() as u64,
            throttle_time_ms: response.throttle_time_ms,
            error_code: partition.error_code,
        })
    }

    async fn try_forbidden(&mut self, connection: &mut Connection<E>) -> Result<(), CallError> {
        let group = DescribeGroupsRequest { groups: vec!["members".into()], ..Default::default() };
        let transaction = InitProducerIdRequest {
            transactional_id: Some("forbidden".into()),
            transaction_timeout_ms: 1000,
            ..Default::default()
        };
        let codes = [
            connection
                .call(&group, LIMIT)
                .await?
                .groups
                .first()
                .map_or(0, |group| group.error_code),
            connection.call(&transaction, LIMIT).await?.error_code,
            connection.call(&DescribeLogDirsRequest::default(), LIMIT).await?.error_code,
        ];

        let refusals = [
            ErrorCode::GroupAuthorizationFailed,
            ErrorCode::TransactionalIdAuthorizationFailed,
            ErrorCode::ClusterAuthorizationFailed,
        ];
        if codes != refusals.map(ErrorCode::code) {
            let evidence = format!(
                "without rights, a group, a transactional id and the cluster give {codes:?}"
            );
            self.workload.broken(Invariant::AccessFollowsAcls, evidence);
        }
        Ok(())
    }
}

impl<E: Env> Leader<E> {
    /// Gets one batch at most.
    async fn fetch(&mut self, fetch_offset: i64) -> Result<Answer, CallError> {
        let partitions =
            vec![FetchPartition { fetch_offset, partition_max_bytes: 1, ..Default::default() }];
        let topics =
            vec![FetchTopic { topic: GUARDED_TOPIC.into(), topic_id: self.topic.id, partitions }];
        let response = self
            .connection
            .call(&FetchRequest { topics, session_epoch: -1, ..Default::default() }, LIMIT)
            .await?;

        let partition = response.responses.iter().flat_map(|topic| &topic.partitions).next();
        let record_bytes = match partition.and_then(|partition| partition.records.as_ref()) {
            Some(Records::Bytes(bytes)) => bytes.len() as u64,
            _ => 0,
        };
        let error_code = partition.map_or(response.error_code, |partition| partition.error_code);
        Ok(Answer { record_bytes, throttle_time_ms: response.throttle_time_ms, error_code })
    }
}
