//! The `min.insync.replicas` that the controller stores by itself. Pure.
//!
//! Leaders and controllers of all releases, and Kafka's, must agree on that number. So a derived
//! value is stored like a chosen one, with a mark, and gives way to whatever an operator writes:
//!
//! - A topic with three replicas gets 2, unless an operator has chosen a value for the topic or
//!   for the brokers. A topic with fewer replicas takes writes while one of them is away.
//! - Eligible leader replicas (KIP-966) need one value for all brokers, which hides those of the
//!   nodes' files. That value follows the files, unless an operator has set it at run time.
//!
//! A topic gets its value when it is created and when its replication factor changes. So an
//! upgrade leaves the existing topics alone, and a topic that grows takes writes while it is copied.

use std::collections::BTreeSet;

use crate::config::alter::Changes;
use crate::config::replicas::{
    DERIVED_ONE, DERIVED_TWO, FULL_FACTOR, MIN_ISR, MIN_ISR_OF_FILES, NOT_OF_FILES, is_derived,
    own_factor_option,
};
use crate::controller::configs;
use crate::controller::context::Context;
use crate::controller::features::MIN_ISR_IN_FILE;
use crate::metadata::image::{ConfigResource, MetadataImage};
use crate::protocol::messages::MetadataRecord;
use crate::types::TopicId;
use crate::types::cold::ColdCollect;

#[cfg(test)]
mod tests;

/// The facts about a cluster that decide the derived value of its topics.
#[derive(Clone, Copy, Debug)]
pub struct MinIsrRule {
    pub brokers: usize,
    /// An operator has chosen the value for topics without one of their own.
    pub is_default_chosen: bool,
}

/// Where the stored value of all brokers comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Files,
    Operator,
    /// Kafka or an earlier release has stored it, or it is the first value of the cluster.
    Unknown,
}

impl MinIsrRule {
    pub(super) fn of(context: &Context<'_>) -> MinIsrRule {
        let stored = MinIsrRule::of_stored(context.image);
        let is_default_chosen = stored.is_default_chosen || in_files(context).is_some();
        MinIsrRule { is_default_chosen, ..stored }
    }

    /// The rule by the stored options alone, without the nodes' files.
    pub fn of_stored(image: &MetadataImage) -> MinIsrRule {
        let mut brokers = image.brokers.keys().map(|id| ConfigResource::broker(*id));
        let is_default_chosen = origin(image) == Origin::Operator
            || of_all_brokers(image, MIN_ISR).is_some_and(|stored| stored > 1)
            || brokers.any(|broker| image.config(&broker).contains_key(MIN_ISR));
        MinIsrRule { brokers: image.brokers.len(), is_default_chosen }
    }

    /// The value for a topic that has just got so many replicas.
    ///
    /// A derived 1 changes no write. It tells `replication_factor` that one replica was a choice,
    /// or that two were all that the cluster could give.
    pub fn derive(self, replicas: usize) -> Option<&'static str> {
        match replicas {
            1 => (self.brokers > 1).then_some(DERIVED_ONE),
            _ if self.is_default_chosen => None,
            2 => (self.brokers == 2).then_some(DERIVED_ONE),
            _ => Some(DERIVED_TWO),
        }
    }

    /// The value that the topic `name` stores in place of `stored`, after its replication factor has
    /// changed to `replicas`.
    pub fn after_resize<'a>(
        self,
        name: &str,
        stored: Option<&'a str>,
        replicas: usize,
    ) -> Option<&'a str> {
        // Earlier releases and their chart have stored a plain 1 for the own topics of a small cluster.
        let is_outgrown =
            own_factor_option(name).is_some() && stored == Some("1") && replicas >= FULL_FACTOR;
        match stored {
            Some(value) if !is_derived(MIN_ISR, value) && !is_outgrown => stored,
            _ => self.derive(replicas),
        }
    }
}

/// Completes the `changes` that an operator requests for `resource`.
pub(super) fn complete_changes(
    context: &Context<'_>,
    resource: &ConfigResource,
    changes: &mut Changes,
) {
    let Some(requested) = changes.get(MIN_ISR) else { return };

    if *resource == ConfigResource::all_brokers() {
        let origin = requested.as_ref().map(|_| NOT_OF_FILES.to_owned());
        changes.insert(MIN_ISR_OF_FILES.to_owned(), origin);
        return;
    }
    if resource.kind != ConfigResource::TOPIC || requested.is_some() {
        return;
    }

    // A topic returns to the derived value when its own one is removed. AlterConfigs removes all
    // options that it does not name, and its sender knows nothing of a derived one.
    let image = context.image;
    let Some(topic) = image.topic(&resource.name) else { return };
    let Some(stored) = image.topic_config(&topic.name, MIN_ISR) else { return };
    let value = match topic.replication_factor() {
        _ if is_derived(MIN_ISR, stored) => Some(stored),
        replicas @ FULL_FACTOR.. => MinIsrRule::of(context).derive(replicas),
        _ => None,
    };
    changes.insert(MIN_ISR.to_owned(), value.map(str::to_owned));
}

/// The records that must follow the `decided` ones, which have turned `before` into the image of
/// `context`.
pub(super) fn follow_decision(
    context: &Context<'_>,
    before: &MetadataImage,
    decided: &[MetadataRecord],
) -> Vec<MetadataRecord> {
    if decided.iter().any(changes_choice) {
        return follow_choice(context);
    }
    let reassigned = decided.iter().filter_map(reassigned_topic).cold_collect();
    follow_resizes(context, before, &reassigned)
}

/// Whether `follow_decision` may have records for a decision that has this one.
pub(super) fn is_affected_by(record: &MetadataRecord) -> bool {
    reassigned_topic(record).is_some() || changes_choice(record)
}

fn reassigned_topic(record: &MetadataRecord) -> Option<TopicId> {
    let MetadataRecord::PartitionChange(change) = record else { return None };
    (change.replicas.is_some() || change.adding_replicas.is_some()).then_some(change.topic_id)
}

fn changes_choice(record: &MetadataRecord) -> bool {
    match record {
        MetadataRecord::RegisterBroker(_) | MetadataRecord::UnregisterBroker(_) => true,
        MetadataRecord::Config(config) => {
            config.resource_type == ConfigResource::BROKER && &*config.name == MIN_ISR
        }
        _ => false,
    }
}

/// The records that put the value of an operator in force: that of the files replaces an older one
/// of all brokers, and the topics lose their derived values.
pub(super) fn follow_choice(context: &Context<'_>) -> Vec<MetadataRecord> {
    let image = context.image;
    let mut changes = Vec::from_iter(change_to_files(context));

    if MinIsrRule::of(context).is_default_chosen {
        for (resource, options) in image.configs.iter() {
            let is_marked = options.get(MIN_ISR).is_some_and(|value| is_derived(MIN_ISR, value));
            let topic =
                image.topic(&resource.name).filter(|_| resource.kind == ConfigResource::TOPIC);
            // The value of a topic with one replica overrides nothing.
            if is_marked && topic.is_some_and(|topic| topic.replication_factor() > 1) {
                changes.push((resource.clone(), Changes::from([(MIN_ISR.to_owned(), None)])));
            }
        }
    }
    configs::own_changes(context, changes)
}

/// `None` if the stored value of all brokers stays. It also stays when the files lose the option,
/// because the existing topics rely on it.
fn change_to_files(context: &Context<'_>) -> Option<(ConfigResource, Changes)> {
    let stored = of_all_brokers(context.image, MIN_ISR)?;
    let wanted = in_files(context)?;

    let follows_files = match origin(context.image) {
        Origin::Files => true,
        Origin::Operator => false,
        // A value above that of the files was set at run time, as when a single node has grown.
        Origin::Unknown => wanted >= stored,
    };
    let changes =
        [MIN_ISR, MIN_ISR_OF_FILES].map(|name| (name.to_owned(), Some(wanted.to_string())));
    follows_files.then(|| (ConfigResource::all_brokers(), Changes::from(changes)))
}

fn follow_resizes(
    context: &Context<'_>,
    before: &MetadataImage,
    reassigned: &BTreeSet<TopicId>,
) -> Vec<MetadataRecord> {
    let rule = MinIsrRule::of(context);

    let mut changes = Vec::new();
    for &id in reassigned {
        let Some(topic) = context.image.topic_by_id(id) else { continue };
        let name = &*topic.name;
        let replicas = topic.replication_factor();
        if before.topic_by_id(id).is_some_and(|old| old.replication_factor() == replicas) {
            continue;
        }

        let stored = context.image.topic_config(name, MIN_ISR);
        let value = rule.after_resize(name, stored, replicas);
        if value != stored {
            let change = Changes::from([(MIN_ISR.to_owned(), value.map(str::to_owned))]);
            changes.push((ConfigResource::topic(name), change));
        }
    }
    configs::own_changes(context, changes)
}

/// The highest value that a registered broker or this controller was started with. So a rolling
/// restart raises the value with its first node, and lowers it with its last one.
fn in_files(context: &Context<'_>) -> Option<usize> {
    let registered = context
        .image
        .brokers
        .values()
        .filter_map(|broker| usize::try_from(broker.features.get(MIN_ISR_IN_FILE)?.max).ok());
    registered.chain(context.settings.layers.chosen_replicas(MIN_ISR)).max()
}

fn origin(image: &MetadataImage) -> Origin {
    match of_all_brokers(image, MIN_ISR_OF_FILES) {
        None => Origin::Unknown,
        // A controller that does not know the key leaves it behind when an operator sets the value.
        of_files if of_files == of_all_brokers(image, MIN_ISR) => Origin::Files,
        Some(_) => Origin::Operator,
    }
}

fn of_all_brokers(image: &MetadataImage, name: &str) -> Option<usize> {
    image.config(&ConfigResource::all_brokers()).get(name)?.trim().parse().ok()
}
