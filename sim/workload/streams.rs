//! A Kafka Streams application without records: its `member`s, and an `operator` who creates and deletes its topics
//! and compares all descriptions. `model` knows the topology, and `replay` reads the group from its log.

use std::collections::BTreeMap;
use std::sync::MutexGuard;

use ottla_base::env::Env;
use ottla_protocol::messages::streams_group_describe_response::Member;
use ottla_protocol::messages::streams_group_heartbeat_response::EndpointToPartitions;
use ottla_sim_invariants::Violation;
use ottla_sim_invariants::streams::StreamsChecker;

use self::model::Model;
use super::Workload;

mod member;
mod model;
mod operator;
mod replay;

/// What the clients of the application share.
#[derive(Default)]
pub struct Application {
    checker: StreamsChecker,
    /// How each member expects to be described, and the endpoints that it knows.
    views: BTreeMap<String, (Member, Vec<EndpointToPartitions>)>,
    /// The operator has seen the group at rest after the faults.
    is_done: bool,
}

/// The operator comes after the members.
pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, index: usize) {
    workload.wait_for_topics(env).await;
    let plan = workload.plan.streams.as_ref().expect("it has a client");
    let model = &Model::new(plan, &workload.plan);
    match plan.members.get(index) {
        Some(member) => member::run(env, workload, name, model, member).await,
        None => operator::run(env, workload, name, model, plan).await,
    }
}

impl Workload {
    fn application(&self) -> MutexGuard<'_, Application> {
        self.streams.lock().expect("nobody panics with it")
    }

    fn check_streams(&self, verdict: Result<(), Violation>) {
        if let Err(violation) = verdict {
            self.harness.broken(violation);
        }
    }
}
