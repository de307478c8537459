//! The topology of a plan, and the numbers of its partitions and tasks, computed without the broker's code.

use std::collections::BTreeMap;

use ottla_coordinator::group::streams::task::Task;
use ottla_protocol::messages::streams_group_heartbeat_request::{
    CopartitionGroup, KeyValue, Subtopology, TopicInfo, Topology,
};
use ottla_protocol::messages::streams_group_topology_description_update_request::{
    TopologyDescription, TopologyDescriptionGlobalStore, TopologyDescriptionNode,
    TopologyDescriptionSubtopology,
};
use ottla_protocol::wire::Text;
use ottla_sim_plan::Plan;
use ottla_sim_plan::streams::StreamsPlan;

#[derive(Default)]
pub struct Model {
    pub group: Text,
    pub topology: Topology,
    /// The partitions of each topic.
    pub counts: BTreeMap<Text, i32>,
    /// Each with the standbys that it should have.
    pub tasks: BTreeMap<Task, usize>,
}

impl Model {
    pub fn new(streams: &StreamsPlan, plan: &Plan) -> Model {
        let option =
            |name| plan.options.get(name).and_then(|it: &String| it.parse().ok()).unwrap_or(0);
        let standbys: usize = option("group.streams.num.standby.replicas");
        let mut model = Model {
            group: format!("streams-{}", streams.topology_epoch).into(),
            ..Model::default()
        };
        model.topology.epoch = streams.topology_epoch;
        let mut upstream = 0;
        for (at, stage) in streams.stages.iter().enumerate() {
            let name = |kind: &str, at: usize| Text::from(format!("streams-{kind}-{at}"));
            let (key, value) = [("retention.ms", "-1"), ("max.message.bytes", "9999")][at % 2];
            let info = |kind, partitions| TopicInfo {
                name: name(kind, at),
                partitions,
                replication_factor: if at % 2 == 0 {
                    0
                } else {
                    option("default.replication.factor") as i16
                },
                topic_configs: vec![KeyValue { key: key.into(), value: value.into() }],
            };
            let mut it =
                Subtopology { subtopology_id: at.to_string().into(), ..Default::default() };
            let source = stage.source.max(i32::from(at == 0));
            if source > 0 {
                it.source_topics.push(name("source", at));
                model.counts.insert(name("source", at), source);
            }
            let mut repartition = if at > 0 && stage.fixed > 0 { stage.fixed } else { upstream };
            // A join changes its own topic, and none behind it.
            upstream = source.max(repartition);
            if at > 0 {
                if stage.joins && source > 0 && stage.fixed == 0 {
                    repartition = source;
                    it.copartition_groups.push(copartition_group(0));
                }
                it.repartition_source_topics.push(info("repartition", stage.fixed));
                model.counts.insert(name("repartition", at), repartition);
            }
            if at + 1 < streams.stages.len() {
                it.repartition_sink_topics.push(name("repartition", at + 1));
            }
            let tasks = source.max(repartition);
            if stage.has_state {
                it.state_changelog_topics.push(info("changelog", 0));
                model.counts.insert(name("changelog", at), tasks);
            }
            let standbys = if stage.has_state { standbys } else { 0 };
            model.tasks.extend((0..tasks).map(|i| ((it.subtopology_id.clone(), i), standbys)));
            model.topology.subtopologies.push(it);
        }
        model
    }

    pub fn inputs(&self, subtopology: &Text) -> impl Iterator<Item = &Text> {
        let found =
            self.topology.subtopologies.iter().filter(move |it| it.subtopology_id == *subtopology);
        found.flat_map(|it| {
            it.source_topics.iter().chain(it.repartition_source_topics.iter().map(|it| &it.name))
        })
    }

    /// The broker does not look into it.
    pub fn description(&self) -> TopologyDescription {
        let node = |number: usize| {
            let name = |kind: &str| Text::from(format!("{kind}-{number}"));
            TopologyDescriptionNode {
                name: name("node"),
                node_type: 1 + (number % 3) as i8,
                source_topics: vec![name("source")],
                sink_topic: Some(name("sink")),
                stores: vec![name("store")],
                successors: vec![name("successor")],
            }
        };
        let all = 0..self.topology.subtopologies.len();
        let subtopology = |at: usize| TopologyDescriptionSubtopology {
            subtopology_id: at.to_string().into(),
            nodes: (0..=at).map(node).collect(),
        };
        let store =
            |at| TopologyDescriptionGlobalStore { source: node(at), processor: node(at + 1) };
        TopologyDescription {
            subtopologies: all.clone().map(subtopology).collect(),
            global_stores: all.map(store).collect(),
        }
    }
}

pub fn copartition_group(index: i16) -> CopartitionGroup {
    CopartitionGroup {
        source_topics: vec![index],
        source_topic_regex: (0..index).collect(),
        repartition_source_topics: vec![index],
    }
}
