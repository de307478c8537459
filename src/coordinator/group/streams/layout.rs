//! A topology applied to the topics of the cluster: how many tasks and internal partitions it has, or why it cannot run.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::ColdCollect;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::streams_group_heartbeat_response::Status;
use ottla_protocol::wire::Text;

use crate::group::streams::status::{StatusCode, some_of, status};
use crate::group::streams::topology::{Topology, inputs, internal_topics, members};

/// Of all subtopologies together. It bounds the tasks, which must fit into the record of a single member.
const INPUT_PARTITIONS_MAX: i64 = 100_000;

#[derive(Debug, Default)]
pub(super) struct Layout {
    /// The number of tasks of each subtopology, in their order.
    pub tasks: Vec<i32>,
    /// The number of partitions that each internal topic must have.
    pub counts: BTreeMap<Text, i32>,
    /// The internal topics that are to be created.
    pub missing: BTreeSet<Text>,
    /// Why no task can be assigned.
    pub problem: Option<Status>,
}

impl Layout {
    pub fn new(topology: &Topology, image: &MetadataImage) -> Layout {
        let mut layout = Layout::default();
        layout.problem = layout.compute(topology, image).err();
        layout
    }

    pub fn task_count(&self) -> usize {
        self.tasks.iter().map(|&count| count as usize).sum()
    }

    fn compute(&mut self, topology: &Topology, image: &MetadataImage) -> Result<(), Status> {
        let all = topology.subtopologies();
        let sources = all.iter().flat_map(|it| &it.source_topics);
        let missing: BTreeSet<&Text> =
            sources.filter(|it| image.topic(it).is_none()).cold_collect();
        if !missing.is_empty() {
            let detail = format!("Source topics {} are missing.", some_of(missing));
            return Err(status(StatusCode::MissingSourceTopics, detail));
        }
        self.counts = topology.repartition_counts(|name| self.count(name, image));
        let fixed = topology.fixed_counts();
        for it in all {
            for group in &it.copartition_groups {
                self.copartition(&members(it, group).flatten().cold_collect(), &fixed, image)?;
            }
        }
        let total: i64 =
            all.iter().flat_map(inputs).map(|it| i64::from(self.count(it, image))).sum();
        if total > INPUT_PARTITIONS_MAX {
            return Err(mismatch(format!(
                "The topology reads {total} partitions; the limit is {INPUT_PARTITIONS_MAX}."
            )));
        }
        let largest = |it| inputs(it).map(|name| self.count(name, image)).max().unwrap_or(0);
        self.tasks = all.iter().map(largest).collect();
        for (it, &tasks) in all.iter().zip(&self.tasks) {
            self.counts.extend(it.state_changelog_topics.iter().map(|it| (it.name.clone(), tasks)));
        }
        let names = || all.iter().flat_map(internal_topics).map(|topic| &topic.name);
        for (name, &wanted) in names().filter_map(|name| self.counts.get_key_value(name)) {
            let found = self.count(name, image);
            if found != wanted {
                return Err(mismatch(format!(
                    "Internal topic {name} has {found} partitions, and needs {wanted}."
                )));
            }
        }
        self.missing = names().filter(|name| image.topic(name).is_none()).cloned().cold_collect();
        if self.missing.is_empty() {
            return Ok(());
        }
        let detail = format!("Internal topics are missing: {}", some_of(&self.missing));
        Err(status(StatusCode::MissingInternalTopics, detail))
    }

    /// Of a topic as it is, or else as it is going to be.
    fn count(&self, name: &str, image: &MetadataImage) -> i32 {
        let existing = image.topic(name).map(|topic| topic.partition_count());
        existing.or_else(|| self.counts.get(name).copied()).unwrap_or(0)
    }

    /// Topics that are joined need equal numbers of partitions. Those that have no say follow the others.
    fn copartition(
        &mut self,
        topics: &BTreeSet<&Text>,
        fixed: &BTreeMap<Text, i32>,
        image: &MetadataImage,
    ) -> Result<(), Status> {
        let counts = topics.iter().map(|&name| (name, self.count(name, image)));
        let (flexible, given): (Vec<_>, Vec<_>) = counts
            .partition(|&(name, _)| self.counts.contains_key(name) && !fixed.contains_key(name));
        if let Some([(a, of_a), (b, of_b)]) = given.windows(2).find(|it| it[0].1 != it[1].1) {
            return Err(mismatch(format!(
                "Topics {a} and {b} are joined, but have {of_a} and {of_b} partitions."
            )));
        }
        if let Some(&(_, count)) = given.first().or(flexible.iter().max_by_key(|it| it.1)) {
            self.counts.extend(flexible.iter().map(|&(name, _)| (name.clone(), count)));
        }
        Ok(())
    }
}

fn mismatch(detail: String) -> Status {
    status(StatusCode::IncorrectlyPartitionedTopics, detail)
}
