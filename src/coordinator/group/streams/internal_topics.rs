//! The creation of a topology's internal topics. The broker asks the controller in the name of a member, for one
//! member of a group at a time.

use std::collections::BTreeMap;

use ottla_base::types::Instant;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};

use crate::group::streams::Streams;
use crate::group::streams::status::some_of;
use crate::group::streams::topology::internal_topics;
use crate::group::{GroupContext, Groups};

const RETRY_MS: u64 = 1000;

#[derive(Clone, Debug, Default)]
pub(super) struct Creation {
    is_running: bool,
    retry_at: Option<Instant>,
    /// What the controller said to the last attempt.
    pub failure: Option<String>,
}

impl Groups {
    /// If there are any, the result must come back to `on_internal_topics_created`.
    pub fn take_internal_topics(
        &mut self,
        id: &str,
        ctx: &GroupContext<'_>,
    ) -> Vec<CreatableTopic> {
        let Some((group, _)) = self.assigned::<Streams>(id) else { return Vec::new() };
        let Streams { topology: Some(topology), layout: Some((_, layout)), creation, .. } =
            &mut group.kind
        else {
            return Vec::new();
        };
        if layout.missing.is_empty() || creation.is_running || creation.retry_at > Some(ctx.now) {
            return Vec::new();
        }
        creation.is_running = true;
        let all = topology.subtopologies().iter().flat_map(internal_topics);
        let missing: BTreeMap<_, _> = all
            .filter(|it| layout.missing.contains(&it.name))
            .map(|it| (&it.name, it))
            .cold_collect();
        let creatable = missing.into_values().map(|topic| {
            let options = topic.topic_configs.iter().cloned();
            let configs =
                options.map(|it| CreatableTopicConfig { name: it.key, value: Some(it.value) });
            CreatableTopic {
                name: topic.name.clone(),
                num_partitions: layout.counts.get(&topic.name).copied().unwrap_or(0),
                // The two messages have different numbers for the cluster's default.
                replication_factor: if topic.replication_factor == 0 {
                    -1
                } else {
                    topic.replication_factor
                },
                configs: configs.collect(),
                ..CreatableTopic::default()
            }
        });
        creatable.collect()
    }

    pub fn on_internal_topics_created(
        &mut self,
        id: &str,
        failures: &[String],
        ctx: &GroupContext<'_>,
    ) {
        if let Some((group, _)) = self.assigned::<Streams>(id) {
            let failure = (!failures.is_empty()).then(|| some_of(failures));
            group.kind.creation =
                Creation { is_running: false, retry_at: Some(ctx.after_ms(RETRY_MS)), failure };
        }
    }
}
