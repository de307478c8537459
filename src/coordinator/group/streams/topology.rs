//! The topology of a Streams application: its subtopologies, and the topics that connect them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::streams_group_heartbeat_request as request;
use ottla_protocol::messages::streams_group_topology_value::{
    CopartitionGroup, StreamsGroupTopologyValue, Subtopology, TopicConfig, TopicInfo,
};
use ottla_protocol::wire::Text;

use crate::group::{GroupError, size};

/// Of the memory that one topology takes. It also bounds the time for which it occupies its coordinator.
const BYTES_MAX: usize = 16 << 20;

#[derive(Debug, PartialEq)]
pub struct Topology {
    /// The subtopologies are in the order of their ids.
    pub(super) value: StreamsGroupTopologyValue,
    /// For each input topic, the indexes of the subtopologies that read it.
    readers: BTreeMap<Text, Vec<usize>>,
    pub(super) size_bytes: usize,
}

impl Topology {
    pub(super) fn new(mut value: StreamsGroupTopologyValue) -> Topology {
        value.subtopologies.cold_sort_by(|a, b| a.subtopology_id.cmp(&b.subtopology_id));
        let mut readers: BTreeMap<Text, Vec<usize>> = BTreeMap::new();
        for (index, subtopology) in value.subtopologies.iter().enumerate() {
            inputs(subtopology).for_each(|it| readers.entry(it.clone()).or_default().push(index));
        }
        Topology { size_bytes: value.subtopologies.iter().map(size_bytes).sum(), value, readers }
    }

    /// With memory of its own.
    pub fn from_request(topology: &request::Topology) -> Topology {
        let subtopologies = topology.subtopologies.iter().map(|it| {
            let groups = it.copartition_groups.iter().cloned().map(|group| CopartitionGroup {
                source_topics: group.source_topics,
                source_topic_regex: group.source_topic_regex,
                repartition_source_topics: group.repartition_source_topics,
            });
            Subtopology {
                subtopology_id: it.subtopology_id.detach(),
                source_topics: it.source_topics.iter().map(Text::detach).collect(),
                source_topic_regex: it.source_topic_regex.iter().map(Text::detach).collect(),
                state_changelog_topics: it.state_changelog_topics.iter().map(topic_info).collect(),
                repartition_sink_topics: it
                    .repartition_sink_topics
                    .iter()
                    .map(Text::detach)
                    .collect(),
                repartition_source_topics: it
                    .repartition_source_topics
                    .iter()
                    .map(topic_info)
                    .collect(),
                copartition_groups: groups.collect(),
            }
        });
        Topology::new(StreamsGroupTopologyValue {
            epoch: topology.epoch,
            subtopologies: subtopologies.collect(),
        })
    }

    /// Whether it could ever run, whatever topics the cluster has.
    pub fn check(&self) -> Result<(), GroupError> {
        let invalid = |what: &str| Err(GroupError::new(ErrorCode::StreamsInvalidTopology, what));
        let all = self.subtopologies();
        if all.iter().any(|it| !it.source_topic_regex.is_empty()) {
            return Err(GroupError::invalid(
                "Source topics must be named: patterns are not supported.",
            ));
        }
        if self.value.epoch < 0 {
            return invalid("The topology epoch is negative.");
        }
        if self.size_bytes > BYTES_MAX {
            return invalid(&format!("The topology takes more than {BYTES_MAX} bytes of memory."));
        }
        let counts = self.repartition_counts(|_| 1);
        for (index, it) in all.iter().enumerate() {
            let mut copartitioned =
                it.copartition_groups.iter().flat_map(|group| members(it, group));
            let defect = if index > 0 && all[index - 1].subtopology_id == it.subtopology_id {
                "is defined twice"
            } else if inputs(it).next().is_none() {
                "has no source topic"
            } else if it.state_changelog_topics.iter().any(|topic| topic.partitions != 0) {
                "has a changelog topic with a number of partitions"
            } else if it.repartition_source_topics.iter().any(|topic| topic.partitions < 0) {
                "has a repartition topic with a negative number of partitions"
            } else if it.repartition_source_topics.iter().any(|it| !counts.contains_key(&it.name)) {
                "reads a repartition topic that no source topic leads to"
            } else if copartitioned.any(|topic| topic.is_none()) {
                "has a copartition group with a topic that it does not read"
            } else {
                continue;
            };
            return invalid(&format!("Subtopology {:.255} {defect}.", it.subtopology_id.as_str()));
        }
        Ok(())
    }

    pub(super) fn subtopologies(&self) -> &[Subtopology] {
        &self.value.subtopologies
    }

    pub(super) fn position(&self, id: &Text) -> Option<usize> {
        self.subtopologies().binary_search_by(|it| it.subtopology_id.cmp(id)).ok()
    }

    /// Kafka Streams lets only one subtopology read a topic.
    pub(super) fn reader_of(&self, topic: &str) -> Option<&Subtopology> {
        self.readers.get(topic).map(|readers| &self.subtopologies()[readers[0]])
    }

    /// All topics that it names.
    pub fn topics(&self) -> BTreeSet<&Text> {
        self.subtopologies().iter().flat_map(topics).cold_collect()
    }

    /// A repartition topic without a number of partitions gets the largest one that leads to it. The largest numbers
    /// are passed on first, so each subtopology is visited once, also in a cycle.
    pub(super) fn repartition_counts(
        &self,
        of_source: impl Fn(&str) -> i32,
    ) -> BTreeMap<Text, i32> {
        let all = self.subtopologies();
        let mut counts = self.fixed_counts();
        let sources = all.iter().flat_map(|it| &it.source_topics).map(|it| (of_source(it), it));
        let known = sources.chain(counts.iter().map(|(name, &count)| (count, name)));
        let known: BTreeSet<_> =
            known.map(|(count, name)| (Reverse(count), name.clone())).cold_collect();
        let mut is_visited = vec![false; all.len()];
        for (Reverse(count), origin) in &known {
            let mut pending = vec![origin];
            while let Some(topic) = pending.pop() {
                let readers = self.readers.get(topic).into_iter().flatten();
                let new = readers.filter(|&&it| !std::mem::replace(&mut is_visited[it], true));
                for sink in new.flat_map(|&it| &all[it].repartition_sink_topics) {
                    if !counts.contains_key(sink) {
                        counts.insert(sink.clone(), *count);
                        pending.push(sink);
                    }
                }
            }
        }
        counts
    }

    /// The repartition topics whose number of partitions the application has chosen.
    pub(super) fn fixed_counts(&self) -> BTreeMap<Text, i32> {
        let topics = self.subtopologies().iter().flat_map(|it| &it.repartition_source_topics);
        topics
            .filter(|it| it.partitions > 0)
            .map(|it| (it.name.clone(), it.partitions))
            .cold_collect()
    }
}

pub(super) fn inputs(it: &Subtopology) -> impl Iterator<Item = &Text> {
    it.source_topics.iter().chain(it.repartition_source_topics.iter().map(|topic| &topic.name))
}

/// The topics that the broker creates.
pub(super) fn internal_topics(it: &Subtopology) -> impl Iterator<Item = &TopicInfo> {
    it.repartition_source_topics.iter().chain(&it.state_changelog_topics)
}

/// The topics of a copartition group. `None` for an index that is out of range.
pub(super) fn members<'a>(
    it: &'a Subtopology,
    group: &'a CopartitionGroup,
) -> impl Iterator<Item = Option<&'a Text>> {
    let internal =
        |&at: &i16| it.repartition_source_topics.get(at as usize).map(|topic| &topic.name);
    let sources = group.source_topics.iter().map(|&at| it.source_topics.get(at as usize));
    sources.chain(group.repartition_source_topics.iter().map(internal))
}

fn topics(it: &Subtopology) -> impl Iterator<Item = &Text> {
    let internal = internal_topics(it).map(|topic| &topic.name);
    it.source_topics.iter().chain(&it.repartition_sink_topics).chain(internal)
}

fn size_bytes(it: &Subtopology) -> usize {
    let options = internal_topics(it).flat_map(|topic| &topic.topic_configs);
    let groups = it.copartition_groups.iter();
    let entries =
        groups.map(|group| 1 + members(it, group).count() + group.source_topic_regex.len());
    size::of_names(topics(it).chain([&it.subtopology_id]))
        + options.map(|it| size::of_names([&it.key]) + it.value.len()).sum::<usize>()
        + size::ENTRY_BYTES * entries.sum::<usize>()
}

fn topic_info(topic: &request::TopicInfo) -> TopicInfo {
    let option =
        |it: &request::KeyValue| TopicConfig { key: it.key.detach(), value: it.value.detach() };
    TopicInfo {
        name: topic.name.detach(),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        topic_configs: topic.topic_configs.iter().map(option).collect(),
    }
}
