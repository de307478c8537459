//! How many replicas a topic gets if nobody says, and which topics have fewer than that. Pure.
//!
//! A cluster keeps as many copies as it has brokers, up to three. A broker counts whether it runs
//! or not, so that a topic never gets fewer copies because of the moment at which it was created.

use std::collections::BTreeSet;

use ottla_base::types::NodeId;
use ottla_base::types::cold::ColdCollect;
use ottla_config::layers::Layers;
use ottla_config::values::replicas::{FACTOR, FULL_FACTOR, MIN_ISR, is_derived, own_factor_option};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::record::MetadataVersion;
use ottla_metadata::topic::Topic;

use crate::features::ALSO_BROKER;

#[cfg(test)]
mod tests;

/// Why a topic has fewer replicas than its cluster could give it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FewReplicas {
    /// Nobody has chosen so few. The topic is older than some of the brokers, or than this rule.
    Unintended { wanted: usize },
    /// Somebody has chosen to keep the topic once.
    KeptOnce,
}

/// The replication factor of a new topic, unless an option or the request has one.
pub fn by_default(image: &MetadataImage, other_voters: &[NodeId], layers: &Layers) -> usize {
    let brokers = image.brokers.len() + awaited_brokers(image, other_voters, layers);
    brokers.clamp(1, FULL_FACTOR)
}

/// The nodes of the quorum that have not registered a broker, and may still do so.
fn awaited_brokers(image: &MetadataImage, other_voters: &[NodeId], layers: &Layers) -> usize {
    // Without registrations, a node that is only a controller would be awaited for ever.
    if !MetadataVersion::of(image).has_controller_registration() {
        return 0;
    }

    let may_be_broker = |id: &NodeId| {
        image.controllers.get(id).is_none_or(|known| known.features.contains_key(ALSO_BROKER))
    };
    let voters = other_voters.iter().filter(|id| image.broker(**id).is_none());
    let awaited_voters = voters.filter(|id| may_be_broker(id)).count();

    // The first node of a dynamic quorum knows the others only as its bootstrap servers.
    let known: BTreeSet<&NodeId> = image.controllers.keys().chain(other_voters).cold_collect();
    awaited_voters + layers.bootstrap_server_count().saturating_sub(known.len().max(1))
}

/// `None` if `topic` has the replicas that it should have among so many `brokers`. `layers` has the
/// replication factors that an operator has set.
pub fn few_replicas(
    image: &MetadataImage,
    topic: &Topic,
    brokers: usize,
    layers: &Layers,
) -> Option<FewReplicas> {
    let replicas = topic.replication_factor();
    let possible = brokers.min(FULL_FACTOR);
    if replicas >= possible {
        return None;
    }

    let own_option = own_factor_option(&topic.name);
    let chosen = layers.chosen_replicas(own_option.unwrap_or(FACTOR));
    let wanted = chosen.map_or(possible, |factor| factor.min(possible));
    let minimum = image.topic_config(&topic.name, MIN_ISR);
    let is_marked = minimum.is_some_and(|value| is_derived(MIN_ISR, value));

    // One replica is Kafka's default, so it counts as a choice only with evidence: the minimum of 1
    // that the controller or the operator has stored. Two are no default but that of a cluster of
    // two brokers, whose controller leaves its derived minimum as the evidence. See `min_isr`.
    let is_unintended = match replicas {
        _ if own_option.is_some() => !is_marked || replicas > 1,
        1 => minimum.and_then(|value| value.trim().parse().ok()) != Some(1),
        _ => is_marked,
    };
    if replicas < wanted && is_unintended {
        return Some(FewReplicas::Unintended { wanted });
    }
    (replicas == 1).then_some(FewReplicas::KeptOnce)
}
