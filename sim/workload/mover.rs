//! Moves partitions to other brokers, takes moves back and asks for elections while everything else goes on,
//! as an administrator does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::ColdCollect;
use ottla_client::{CallError, Client, check_error_code};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use ottla_protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use ottla_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use ottla_protocol::messages::list_partition_reassignments_response::OngoingPartitionReassignment;
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::wire::Text;
use ottla_sim_invariants::Invariant::DescriptionsMatchCluster;
use ottla_sim_plan::{DATA_DIR, Move, PlannedMove, SECOND_DIR};
use ottla_sim_world::world::id_of;

use super::transact::{copies, originals};
use super::{Role, Workload};

mod can_stop;
mod commands;

/// The types of ElectLeaders.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

const TIMEOUT_MS: i32 = 5000;
/// A request that took this long may have been forwarded twice, and the first copy may still arrive.
const REPEATED_AFTER: Duration = Duration::from_millis(500);

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str) {
    workload.wait_for_topics(env).await;
    let begun = env.clock().now();
    let mut mover = Mover {
        workload,
        name,
        client: workload.client(env, name),
        moved: BTreeMap::new(),
        drained: BTreeSet::new(),
    };
    for planned in &workload.plan.moves {
        env.clock().sleep_until(begun.after(Duration::from_millis(planned.at_ms))).await;
        if workload.is_healed() {
            break;
        }
        if let Err(error) = mover.step(env.clock(), planned).await {
            workload.back_off(env, name, &error).await;
        }
    }

    Box::pin(mover.lift_late_cordons(env.clock())).await;
}

struct Mover<'a, E: Env> {
    workload: &'a Workload,
    name: &'a str,
    client: Client<E>,
    /// Nobody else moves any. With the targets of requests that may still be on their way.
    moved: BTreeMap<(Text, i32), Vec<Vec<i32>>>,
    /// The nodes that a drain has tried to cordon.
    drained: BTreeSet<usize>,
}

impl<E: Env> Mover<'_, E> {
    async fn step(&mut self, clock: &E::Clock, planned: &PlannedMove) -> Result<(), CallError> {
        let topics = &self.workload.plan.topics;
        let topic = Text::new(&topics[planned.topic % topics.len()].name);
        match &planned.what {
            Move::To { brokers } => {
                let target = self.target(&topic, planned.partition, brokers).await?;
                let begun = clock.now();
                let result = self.reassign(&topic, planned.partition, Some(&target)).await;
                let late = self.moved.entry((topic.clone(), planned.partition)).or_default();
                if result.is_err() || clock.now().since(begun) >= REPEATED_AFTER {
                    late.push(target.clone());
                }
                self.workload.note(self.name, format!("{topic} to {target:?}: {result:?}"));
                if result? {
                    self.check_listed(&topic, planned.partition, &target).await?;
                }
            }
            Move::ToExactly { brokers } => {
                let target: Vec<i32> = brokers.iter().map(|node| *node as i32 + 1).collect();
                self.moved
                    .entry((topic.clone(), planned.partition))
                    .or_default()
                    .push(target.clone());
                let result = self.reassign(&topic, planned.partition, Some(&target)).await;
                self.workload.note(self.name, format!("{topic} to {target:?}: {result:?}"));
            }
            Move::Cancel => {
                let result = self.reassign(&topic, planned.partition, None).await;
                self.workload.note(self.name, format!("{topic} stays: {result:?}"));
            }
            Move::ByCommand { command, within_ms } => {
                self.command(clock, command, Duration::from_millis(*within_ms)).await;
            }
            Move::AskToStop => self.ask_to_stop(clock).await,
            Move::Elect => self.elect(PREFERRED, None).await?,
            Move::ElectUnclean => {
                let wanted = TopicPartitions { topic, partitions: vec![planned.partition] };
                self.elect(UNCLEAN, Some(vec![wanted])).await?;
            }
            Move::Unregister { node } => Box::pin(self.unregister(id_of(*node))).await,
            Move::ToDirectory { second } => {
                let dir = if *second { SECOND_DIR } else { DATA_DIR };
                let code = self.relocate(&topic, planned.partition, dir).await?;
                self.workload.note(self.name, format!("{topic} to {dir}: {code:?}"));
            }
        }
        Ok(())
    }

    /// As many of `brokers` as the partition has replicas.
    async fn target(
        &mut self,
        topic: &Text,
        partition: i32,
        brokers: &[usize],
    ) -> Result<Vec<i32>, CallError> {
        let asked = MetadataRequestTopic { name: Some(topic.clone()), ..Default::default() };
        let request = MetadataRequest {
            topics: Some(vec![asked]),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let answer = self.client.call(None, &request).await?;
        let topic = answer.topics.first().ok_or(CallError::IncompleteResponse)?;
        check_error_code(topic.error_code)?;
        let found = topic.partitions.iter().find(|it| it.partition_index == partition);
        let found = found.ok_or(CallError::IncompleteResponse)?;
        let count = found.replica_nodes.len();
        Ok(brokers.iter().take(count).map(|node| *node as i32 + 1).collect())
    }

    /// Returns whether there is something to be done. `None` takes back what is under way.
    async fn reassign(
        &mut self,
        topic: &Text,
        partition_index: i32,
        replicas: Option<&[i32]>,
    ) -> Result<bool, CallError> {
        let replicas = replicas.map(<[i32]>::to_vec);
        let partitions = vec![ReassignablePartition { partition_index, replicas }];
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: TIMEOUT_MS,
            topics: vec![ReassignableTopic { name: topic.clone(), partitions }],
            ..AlterPartitionReassignmentsRequest::default()
        };
        let answer = self.client.call(None, &request).await?;
        check_error_code(answer.error_code)?;
        let partitions = answer.responses.iter().flat_map(|topic| &topic.partitions);
        let code = partitions.map(|it| it.error_code).next();
        let code = code.ok_or(CallError::IncompleteResponse)?;
        if code == ErrorCode::NoReassignmentInProgress.code() {
            return Ok(false);
        }
        check_error_code(code).map(|()| true)
    }

    /// What is still under way must fit what was asked for.
    async fn check_listed(
        &mut self,
        topic: &Text,
        partition: i32,
        target: &[i32],
    ) -> Result<(), CallError> {
        let request = ListPartitionReassignmentsRequest { timeout_ms: TIMEOUT_MS, topics: None };
        let answer = self.client.call(None, &request).await?;
        check_error_code(answer.error_code)?;
        let of_topic = answer.topics.iter().filter(|it| it.name == *topic);
        let found = of_topic.flat_map(|topic| &topic.partitions);
        let found: Vec<_> = found.filter(|it| it.partition_index == partition).collect();
        // The client of a lasting fault moves topics of its own.
        let others = answer.topics.iter().filter(|it| !it.name.starts_with("lasting-"));
        let listed = others.flat_map(|topic| {
            topic.partitions.iter().map(|it| (topic.name.clone(), it.partition_index))
        });
        let is_known = { listed }.all(|partition| self.moved.contains_key(&partition));
        let late = &self.moved[&(topic.clone(), partition)];
        let is_asked = |listed| fits(listed, target) || late.iter().any(|late| fits(listed, late));
        let fits = found.len() < 2 && found.into_iter().all(is_asked);
        if !(is_known && fits) {
            let evidence = format!("{topic}-{partition} is to move to {target:?}: {answer:?}");
            self.workload.broken(DescriptionsMatchCluster, evidence);
        }
        Ok(())
    }

    /// Moves the leader's replica to another log directory, and with it the broker's replicas of compacted topics
    /// and of transactions.
    async fn relocate(
        &mut self,
        topic: &Text,
        partition: i32,
        dir: &str,
    ) -> Result<Option<i16>, CallError> {
        let found = self.client.topic(topic).await?;
        let leader = found.leaders.get(partition as usize).copied().flatten();
        let Some(leader) = leader else { return Ok(None) };
        let (name, partitions) = (topic.clone(), vec![partition]);
        let mut topics = vec![AlterReplicaLogDirTopic { name, partitions }];
        let plan = &self.workload.plan;
        let tables = (0..plan.tables.len()).map(|index| Role::Table(index).to_string());
        let internal = ["__consumer_offsets", "__transaction_state"].map(str::to_string);
        // Those that do not exist are refused.
        for name in tables.chain(internal).chain([originals(plan), copies(plan)]) {
            let (name, partitions) = (Text::new(&name), vec![0, 1, 2]);
            topics.push(AlterReplicaLogDirTopic { name, partitions });
        }
        let dirs = vec![AlterReplicaLogDir { path: Text::new(dir), topics }];
        let answer = self.client.call(Some(leader), &AlterReplicaLogDirsRequest { dirs }).await?;
        let result = answer.results.iter().find(|result| result.topic_name == *topic);
        Ok(result.and_then(|result| result.partitions.first()).map(|it| it.error_code))
    }

    async fn elect(
        &mut self,
        election_type: i8,
        topic_partitions: Option<Vec<TopicPartitions>>,
    ) -> Result<(), CallError> {
        let request =
            ElectLeadersRequest { election_type, topic_partitions, timeout_ms: TIMEOUT_MS };
        let answer = self.client.call(None, &request).await?;
        check_error_code(answer.error_code)?;
        let results = answer.replica_election_results.iter();
        let elected = results.flat_map(|topic| &topic.partition_result);
        let elected = elected.filter(|it| it.error_code == 0).count();
        self.workload.note(self.name, format!("has {elected} leaders elected"));
        Ok(())
    }
}

/// The replicas are those of the target and those that go.
fn fits(listed: &OngoingPartitionReassignment, target: &[i32]) -> bool {
    let set = |ids: &[i32]| ids.iter().copied().cold_collect::<BTreeSet<i32>>();
    let (replicas, target) = (set(&listed.replicas), set(target));
    let (adding, removing) = (set(&listed.adding_replicas), set(&listed.removing_replicas));
    let stays_in_doubt = adding.is_empty() && removing.is_empty();
    !stays_in_doubt
        && adding.is_subset(&target)
        && removing == &replicas - &target
        && replicas.is_superset(&target)
}
