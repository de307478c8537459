//! The operator of the Streams application. After the faults it waits until the group, its members, its topics and
//! its log all say the same.

use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::{CallError, Client, check_error_code};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest;
use ottla_protocol::messages::streams_group_describe_response::{
    DescribedGroup, KeyValue, Member, Subtopology, TaskIds, TopicInfo, Topology,
};
use ottla_protocol::messages::streams_group_heartbeat_request as request;
use ottla_protocol::messages::streams_group_heartbeat_response::{
    Endpoint, EndpointToPartitions, TopicPartition,
};
use ottla_sim_invariants::Invariant;
use ottla_sim_invariants::streams::check_description;
use ottla_sim_plan::streams::StreamsPlan;
use ottla_sim_world::history::HistoryEvent;

use super::model::Model;
use super::replay;
use crate::Workload;
use crate::inspect::NOT_ASKED;
use crate::inspect::group::GROUP_OPERATIONS;

const PAUSE: Duration = Duration::from_millis(700);
const UNKNOWN_TOPIC: ErrorCode = ErrorCode::UnknownTopicOrPartition;

pub async fn run<E: Env>(
    env: &E,
    workload: &Workload,
    name: &str,
    model: &Model,
    plan: &StreamsPlan,
) {
    let mut operator = Operator { workload, model, plan, client: workload.client(env, name) };
    let mut deletions = plan.deletions.iter().peekable();
    for round in 0.. {
        env.clock().sleep(PAUSE).await;
        match operator.look(round % 3 != 0).await {
            Ok(None) => break,
            Ok(Some(what)) => workload.note(name, format!("waits for {what}")),
            Err(error) => workload.note(name, format!("is told: {error}")),
        }
        let is_due = |it: &&(u64, _)| !workload.is_healed() && it.0 * 1_000_000 <= workload.now();
        if let Some(topic) =
            deletions.next_if(is_due).and_then(|it| model.counts.keys().cycle().nth(it.1))
        {
            let result = operator.client.delete_topic(topic).await;
            workload.note(name, format!("deletes {topic}: {result:?}"));
        }
    }
    workload.add(name, HistoryEvent::Compared { action: "tasks".to_string() });
    workload.application().is_done = true;
}

struct Operator<'a, E: Env> {
    workload: &'a Workload,
    model: &'a Model,
    plan: &'a StreamsPlan,
    client: Client<E>,
}

impl<E: Env> Operator<'_, E> {
    /// Returns what is not as it should be in the end.
    async fn look(&mut self, in_full: bool) -> Result<Option<&'static str>, CallError> {
        let group = self.describe(in_full).await?;
        self.workload.check_streams(check_description(&group, &self.model.tasks));
        if !self.has_topics().await? || !self.workload.is_load_over() || !in_full {
            return Ok(Some("the topics, and the end of the faults"));
        }
        if let Some(what) = self.difference(&group) {
            return Ok(Some(what));
        }
        let is_stored = replay::check(self.workload, &mut self.client, &group).await?;
        Ok((!is_stored).then_some("a log that says the same"))
    }

    async fn describe(&mut self, in_full: bool) -> Result<DescribedGroup, CallError> {
        let request = StreamsGroupDescribeRequest {
            group_ids: vec![self.model.group.clone()],
            include_authorized_operations: in_full,
            include_topology_description: in_full,
        };
        let node = self.client.coordinator(&self.model.group).await?;
        let group = self
            .client
            .call(Some(node), &request)
            .await?
            .groups
            .pop()
            .ok_or(CallError::IncompleteResponse)?;
        check_error_code(group.error_code)?;
        let (status, is_same) = match &group.topology_description {
            // The request and the response have types of their own, with the same names.
            Some(it) => (3, format!("{it:?}") == format!("{:?}", self.model.description())),
            None => (i8::from(in_full), true),
        };
        let operations = if in_full { GROUP_OPERATIONS } else { NOT_ASKED };
        if !is_same
            || (group.topology_description_status, group.authorized_operations)
                != (status, operations)
            || (&group.group_id, group.assignor_name.as_deref())
                != (&self.model.group, Some("sticky"))
        {
            self.workload.broken(Invariant::DescriptionsMatchCluster, format!("{group:?}"));
        }
        Ok(group)
    }

    /// Creates the sources that are missing. The others are the broker's business.
    async fn has_topics(&mut self) -> Result<bool, CallError> {
        let mut has_all = true;
        for (name, &count) in &self.model.counts {
            match self.client.topic(name).await.map(|topic| topic.leaders.len()) {
                Ok(found) if found == count as usize => {}
                Ok(found) => {
                    let evidence = format!("{name} has {found} partitions instead of {count}");
                    self.workload.broken(Invariant::InternalTopicsFitTopology, evidence);
                }
                Err(CallError::ErrorResponse { code: UNKNOWN_TOPIC }) => {
                    has_all = false;
                    if name.contains("source") {
                        self.client.create_topic(name, count, &[]).await?;
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(has_all)
    }

    fn difference(&self, group: &DescribedGroup) -> Option<&'static str> {
        let views = &self.workload.application().views;
        let members =
            group.members.iter().map(|it| Member { client_host: "".into(), ..it.clone() });
        let endpoints: Vec<_> = group.members.iter().filter_map(|it| self.endpoint(it)).collect();
        // A request for it may get lost, and the next one comes much later.
        let is_described = group.topology_description.is_some()
            || !self.workload.plan.faults.is_empty()
            || self.plan.members.iter().all(|it| it.version == 0);
        let conditions = [
            (group.group_state == "Stable", "a stable group"),
            (group.members.len() == self.plan.members.len(), "all members"),
            (members.eq(views.values().map(|it| it.0.clone())), "members that agree"),
            (views.values().all(|it| it.1 == endpoints), "members that know all endpoints"),
            (group.topology == Some(self.topology()), "the topology"),
            (is_described, "the description of the topology"),
        ];
        conditions.into_iter().find(|it| !it.0).map(|it| it.1)
    }

    fn endpoint(&self, member: &Member) -> Option<EndpointToPartitions> {
        let partitions = |tasks: &[TaskIds]| {
            let topics = tasks
                .iter()
                .flat_map(|it| self.model.inputs(&it.subtopology_id).map(move |topic| (topic, it)));
            let topics = topics.map(|(topic, tasks)| {
                let existing = tasks.partitions.iter().filter(|&&it| it < self.model.counts[topic]);
                TopicPartition { topic: topic.clone(), partitions: existing.copied().collect() }
            });
            topics.filter(|it| !it.partitions.is_empty()).collect()
        };
        member.user_endpoint.clone().map(|it| EndpointToPartitions {
            user_endpoint: Endpoint { host: it.host, port: it.port },
            active_partitions: partitions(&member.assignment.active_tasks),
            standby_partitions: partitions(&member.assignment.standby_tasks),
        })
    }

    fn topology(&self) -> Topology {
        let option = |request::KeyValue { key, value }| KeyValue { key, value };
        let info = |it: request::TopicInfo| TopicInfo {
            partitions: self.model.counts[&it.name],
            name: it.name,
            replication_factor: it.replication_factor,
            topic_configs: it.topic_configs.into_iter().map(option).collect(),
        };
        let subtopologies =
            self.model.topology.subtopologies.iter().cloned().map(|it| Subtopology {
                subtopology_id: it.subtopology_id,
                source_topics: it.source_topics,
                repartition_sink_topics: it.repartition_sink_topics,
                state_changelog_topics: it.state_changelog_topics.into_iter().map(info).collect(),
                repartition_source_topics: it
                    .repartition_source_topics
                    .into_iter()
                    .map(info)
                    .collect(),
            });
        Topology { epoch: self.model.topology.epoch, subtopologies: Some(subtopologies.collect()) }
    }
}
