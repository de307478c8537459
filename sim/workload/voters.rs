//! Takes their votes from controllers, as an administrator does. They ask for them again by themselves.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_admin::survey::Survey;
use ottla_admin::voters::Voter;
use ottla_admin::{Admin, Error};
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::{CallError, Client, check_error_code};
use ottla_protocol::messages::add_raft_voter_request::Listener;
use ottla_protocol::messages::describe_quorum_request::{
    DescribeQuorumRequest, PartitionData, TopicData,
};
use ottla_protocol::messages::describe_quorum_response::PartitionData as Described;
use ottla_protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use ottla_protocol::wire::Text;
use ottla_sim_invariants::Invariant::DescriptionsMatchCluster;
use ottla_sim_plan::CONTROLLER_PORT;
use ottla_sim_world::net::address_of;
use ottla_sim_world::world::id_of;

use super::Workload;

/// With fewer voters none is removed: the others may be down for long.
const VOTERS_MIN: usize = 3;

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str) {
    let begun = env.clock().now();
    let mut client = workload.client(env, name);
    for change in workload.plan.voter_changes.iter().filter(|change| !change.loses_disk) {
        env.clock().sleep_until(begun.after(Duration::from_millis(change.at_ms))).await;
        if workload.is_healed() {
            return;
        }
        if !workload.plan.operations.is_empty() {
            let outcome =
                Box::pin(remove_and_add(workload, &Admin::new(&client), change.node)).await;
            workload.note(name, format!("removes and adds voter {}: {outcome:?}", change.node));
            continue;
        }
        match remove(&mut client, change.node as i32 + 1).await {
            Ok(code) => workload.note(name, format!("takes the vote of {}: {code:?}", change.node)),
            Err(error) => workload.back_off(env, name, &error).await,
        }
    }
}

/// The code of the commands. An addition races with the controller's own request for a vote.
async fn remove_and_add(workload: &Workload, admin: &Admin, node: usize) -> Result<(), Error> {
    let id = id_of(node).0;
    let survey = Survey::take(admin).await?;
    if survey.voters().len() >= VOTERS_MIN {
        let voter = Voter::removable(&survey, id)?;
        judge(workload, voter.remove(admin), |voters| !voters.contains(&node)).await?;

        let other = (node + 1) % workload.plan.nodes.len();
        if voter.add(admin, listeners_of(other)).await.is_ok() {
            let evidence = format!("node {node} gets a vote at the address of node {other}");
            workload.broken(DescriptionsMatchCluster, evidence);
        }
    }

    let voter = Voter::addable(&Survey::take(admin).await?, id)?;
    judge(workload, voter.add(admin, listeners_of(node)), |voters| voters.contains(&node)).await
}

/// A change that succeeds must have been made by some leader meanwhile. It may be undone already.
async fn judge(
    workload: &Workload,
    change: impl Future<Output = Result<(), Error>>,
    is_done: impl Fn(&BTreeSet<usize>) -> bool,
) -> Result<(), Error> {
    let earlier = workload.harness.voters_of_leaders().len();
    change.await?;

    let since = workload.harness.voters_of_leaders().split_off(earlier);
    if !since.iter().any(is_done) {
        let evidence = format!("a change of the voters succeeds, and they were only {since:?}");
        workload.broken(DescriptionsMatchCluster, evidence);
    }
    Ok(())
}

fn listeners_of(node: usize) -> Vec<Listener> {
    let host = address_of(node).to_string().into();
    vec![Listener { name: "CONTROLLER".into(), host, port: CONTROLLER_PORT }]
}

/// The quorum, as its leader describes it.
pub async fn describe<E: Env>(client: &mut Client<E>) -> Result<Described, CallError> {
    let topic_name = Text::new("__cluster_metadata");
    let partitions = vec![PartitionData { partition_index: 0 }];
    let topics = vec![TopicData { topic_name, partitions }];
    let described = client.call(None, &DescribeQuorumRequest { topics }).await?;
    let mut partitions = described.topics.into_iter().flat_map(|topic| topic.partitions);
    let partition = partitions.next().ok_or(CallError::IncompleteResponse)?;
    check_error_code(partition.error_code).map(|()| partition)
}

/// Returns the error code. `None`: the node has no vote, or is needed.
pub async fn remove<E: Env>(client: &mut Client<E>, id: i32) -> Result<Option<i16>, CallError> {
    let voters = describe(client).await?.current_voters;
    let found = voters.iter().find(|voter| voter.replica_id == id);
    let Some(voter) = found.filter(|_| voters.len() >= VOTERS_MIN) else {
        return Ok(None);
    };
    let request = RemoveRaftVoterRequest {
        cluster_id: None,
        voter_id: id,
        voter_directory_id: voter.replica_directory_id,
    };
    Ok(Some(client.call(None, &request).await?.error_code))
}
