//! The options of streams groups: the broker's, and those that a group has of its own.

use ottla_metadata::image::{ConfigResource, MetadataImage};

use crate::group::assigned::settings::{MembershipConfig, number};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamsConfig {
    pub membership: MembershipConfig,
    pub initial_rebalance_delay_ms: i32,
    pub standby_replicas: i32,
}

impl StreamsConfig {
    pub(super) fn initial_delay_ms(&self, group_id: &str, image: &MetadataImage) -> u64 {
        let own = own(group_id, "streams.initial.rebalance.delay.ms", image);
        number(own, self.initial_rebalance_delay_ms) as u64
    }

    pub(super) fn standbys(&self, group_id: &str, image: &MetadataImage) -> usize {
        number(own(group_id, "streams.num.standby.replicas", image), self.standby_replicas) as usize
    }
}

/// The client tags that each member of a group should have. `default`: those of the broker.
pub(super) fn required_tags<'a>(
    group_id: &str,
    image: &'a MetadataImage,
    default: &'a [String],
) -> Vec<&'a str> {
    match own(group_id, "streams.rack.aware.assignment.tags", image) {
        Some(list) => list.split(',').map(str::trim).filter(|tag| !tag.is_empty()).collect(),
        None => default.iter().map(String::as_str).collect(),
    }
}

fn own<'a>(group_id: &str, name: &str, image: &'a MetadataImage) -> Option<&'a str> {
    image.config(&ConfigResource::new(ConfigResource::GROUP, group_id)).get(name).map(|it| &**it)
}
