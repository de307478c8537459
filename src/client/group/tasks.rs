//! The partitions that the members of a streams group read.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::{ColdCollect, ColdFromIter};
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::messages::streams_group_describe_response::{DescribedGroup, Member};
use ottla_protocol::wire::Text;

/// The source and repartition topics of each subtopology.
pub struct Inputs<'a>(BTreeMap<&'a Text, Vec<&'a Text>>);

impl Inputs<'_> {
    pub fn of(group: &DescribedGroup) -> Inputs<'_> {
        let all = group.topology.iter().flat_map(|it| it.subtopologies.iter().flatten());
        let inputs = all.map(|it| {
            let internal = it.repartition_source_topics.iter().map(|topic| &topic.name);
            (&it.subtopology_id, it.source_topics.iter().chain(internal).collect())
        });
        Inputs(inputs.cold_collect())
    }

    pub fn topics(&self) -> Vec<Text> {
        BTreeSet::cold_from_iter(self.0.values().flatten().copied()).into_iter().cloned().collect()
    }

    /// The most that `partitions` can find. A topology may name a topic many times.
    pub fn partitions_max(&self, member: &Member) -> usize {
        let counts = member.assignment.active_tasks.iter().map(|tasks| {
            self.0.get(&tasks.subtopology_id).map_or(0, Vec::len) * tasks.partitions.len()
        });
        counts.sum()
    }

    /// Those of the member's active tasks. One of the `topics` may have fewer partitions than there are tasks.
    pub fn partitions(
        &self,
        member: &Member,
        topics: &[MetadataResponseTopic],
    ) -> BTreeMap<Text, Vec<i32>> {
        let mut found = BTreeMap::<Text, Vec<i32>>::new();
        for tasks in &member.assignment.active_tasks {
            for &name in self.0.get(&tasks.subtopology_id).into_iter().flatten() {
                let topic = topics.iter().find(|it| it.name.as_ref() == Some(name));
                let count = topic.map_or(0, |it| it.partitions.len() as i32);
                for &index in tasks.partitions.iter().filter(|&&index| index < count) {
                    found.entry(name.clone()).or_default().push(index);
                }
            }
        }
        found
    }
}
