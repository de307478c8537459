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

use ottla_base::types::TopicId;
use ottla_base::types::cold::ColdCollect;
use ottla_config::checks::alter::Changes;
use ottla_config::values::replicas::{
    FULL_FACTOR, MIN_ISR, MIN_ISR_OF_FILES, NOT_OF_FILES, derived, is_derived, own_factor_option,
};
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_protocol::messages::MetadataRecord;

use crate::configs;
use crate::context::Context;
use crate::features::MIN_ISR_IN_FILE;

#[cfg(test)]
mod tests;

/// The facts about a cluster that decide the derived value of its topics.
#[derive(Clone, Copy, Debug)]
pub struct MinIsrRule {
    pub brokers: usize,
    /// The value that an operator has chosen for topics without one of their own.
    pub chosen: Option<usize>,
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
    pub(crate) fn of(context: &Context<'_>) -> MinIsrRule {
        MinIsrRule::new(context.image, in_own_file(context))
    }

    /// `in_own_file` is the value that the controller was started with.
    pub fn new(image: &MetadataImage, in_own_file: Option<usize>) -> MinIsrRule {
        // Only a cluster without eligible leader replicas can have values of single brokers.
        let brokers = image.brokers.keys().map(|id| ConfigResource::broker(*id));
        let of_single_brokers = brokers.filter_map(|broker| stored(image, &broker, MIN_ISR)).max();

        let chosen = of_single_brokers.or_else(|| chosen_for_all(image, in_own_file));
        MinIsrRule { brokers: image.brokers.len(), chosen }
    }

    /// The value for a topic that has just got so many replicas.
    ///
    /// With fewer than three replicas, the value changes no write. It tells `replication_factor` that
    /// one replica was a choice, or that two were all that the cluster could give.
    pub fn derive(self, replicas: usize) -> Option<String> {
        let is_marked = match replicas {
            1 => self.brokers > 1,
            2 => self.brokers == 2,
            _ => true,
        };
        self.for_marked_topic(replicas).filter(|_| is_marked)
    }

    /// The value that a topic with a derived one must have now.
    fn for_marked_topic(self, replicas: usize) -> Option<String> {
        let min_isr = match (replicas, self.chosen) {
            (1, _) | (2, None) => 1,
            (2, Some(chosen)) => chosen,
            (_, None) => 2,
            // The mark stays, so that the topic needs two again when the files lose their 1.
            (_, Some(1)) => 1,
            (_, Some(_)) => return None,
        };
        Some(derived(min_isr))
    }

    /// The value that the topic `name` stores in place of `stored`, after its replication factor has
    /// changed to `replicas`.
    pub fn after_resize(self, name: &str, stored: Option<&str>, replicas: usize) -> Option<String> {
        // The own topics of a cluster get a plain value at their creation, for the size of that time.
        let is_for_other_size = own_factor_option(name).is_some()
            && matches!((stored, replicas), (Some("1"), FULL_FACTOR..) | (Some("2"), 2));
        match stored {
            Some(value) if !is_derived(MIN_ISR, value) && !is_for_other_size => {
                Some(value.to_owned())
            }
            _ => self.derive(replicas),
        }
    }
}

/// Completes the `changes` that an operator requests for `resource`.
pub(crate) fn complete_changes(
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
        _ if is_derived(MIN_ISR, stored) => Some(stored.to_owned()),
        replicas @ FULL_FACTOR.. => MinIsrRule::of(context).derive(replicas),
        _ => None,
    };
    changes.insert(MIN_ISR.to_owned(), value);
}

/// Whether `follow_decision` may have records for a decision that has this one.
pub(crate) fn is_affected_by(record: &MetadataRecord) -> bool {
    reassigned_topic(record).is_some() || may_change_choice(record)
}

/// The records that must follow the `decided` ones, which have turned `before` into the image of
/// `context`.
pub(crate) fn follow_decision(
    context: &Context<'_>,
    before: &MetadataImage,
    decided: &[MetadataRecord],
) -> Vec<MetadataRecord> {
    if !decided.iter().any(may_change_choice) {
        let reassigned = decided.iter().filter_map(reassigned_topic).cold_collect();
        return follow_resizes(context, before, &reassigned);
    }

    // Most registrations change no choice, and need no look at the topics.
    if MinIsrRule::new(before, in_own_file(context)).chosen == MinIsrRule::of(context).chosen {
        return configs::own_changes(context, Vec::from_iter(change_to_files(context)));
    }
    follow_choice(context)
}

/// The records that put the present choice of the operator in force: the value of the files replaces
/// an older one of all brokers, and the derived values of the topics give way.
pub(crate) fn follow_choice(context: &Context<'_>) -> Vec<MetadataRecord> {
    let image = context.image;
    let rule = MinIsrRule::of(context);
    let mut changes = Vec::from_iter(change_to_files(context));

    for (resource, options) in image.configs.iter() {
        if resource.kind == ConfigResource::TOPIC
            && let Some(stored) = options.get(MIN_ISR).filter(|value| is_derived(MIN_ISR, value))
            && let Some(topic) = image.topic(&resource.name)
        {
            let value = rule.for_marked_topic(topic.replication_factor());
            changes.extend(change_of_topic(&topic.name, Some(stored), value));
        }
    }
    configs::own_changes(context, changes)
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
        let replicas = topic.replication_factor();
        if before.topic_by_id(id).is_some_and(|old| old.replication_factor() == replicas) {
            continue;
        }

        let stored = context.image.topic_config(&topic.name, MIN_ISR);
        let value = rule.after_resize(&topic.name, stored, replicas);
        changes.extend(change_of_topic(&topic.name, stored, value));
    }
    configs::own_changes(context, changes)
}

fn reassigned_topic(record: &MetadataRecord) -> Option<TopicId> {
    let MetadataRecord::PartitionChange(change) = record else { return None };
    (change.replicas.is_some() || change.adding_replicas.is_some()).then_some(change.topic_id)
}

fn may_change_choice(record: &MetadataRecord) -> bool {
    match record {
        MetadataRecord::RegisterBroker(_) | MetadataRecord::UnregisterBroker(_) => true,
        // An operator who sets the value that is stored already changes only its origin.
        MetadataRecord::Config(config) => {
            config.resource_type == ConfigResource::BROKER
                && [MIN_ISR, MIN_ISR_OF_FILES].contains(&&*config.name)
        }
        _ => false,
    }
}

fn change_of_topic(
    name: &str,
    stored: Option<&str>,
    value: Option<String>,
) -> Option<(ConfigResource, Changes)> {
    let is_new = value.as_deref() != stored;
    is_new.then(|| (ConfigResource::topic(name), Changes::from([(MIN_ISR.to_owned(), value)])))
}

/// `None` unless the files decide the stored value of all brokers.
fn change_to_files(context: &Context<'_>) -> Option<(ConfigResource, Changes)> {
    let image = context.image;
    let all = ConfigResource::all_brokers();
    let stored = stored(image, &all, MIN_ISR)?;
    let wanted = in_files(image, in_own_file(context)).max()?;
    if origin(image) == Origin::Operator
        || chosen_for_all(image, in_own_file(context)) != Some(wanted)
    {
        return None;
    }

    // Kafka and earlier releases show the origin as an unknown option, so it is stored only when the
    // files may be about to lower the value. Brokers show that by disagreeing for a while. The file
    // of a node that is only a controller changes without such a sign.
    let roles = context.settings.layers.startup("process.roles");
    let is_only_controller = roles.is_some_and(|roles| !roles.value.contains("broker"));
    let is_settled = in_files(image, in_own_file(context)).all(|value| value == stored)
        && !(is_only_controller && in_own_file(context).is_some());

    let changes =
        [MIN_ISR, MIN_ISR_OF_FILES].map(|name| (name.to_owned(), Some(wanted.to_string())));
    (!is_settled).then(|| (all, Changes::from(changes)))
}

/// The value that an operator has chosen for all brokers, in the files or at run time.
fn chosen_for_all(image: &MetadataImage, in_own_file: Option<usize>) -> Option<usize> {
    // A rolling restart raises the highest value with its first node, and lowers it with its last one.
    let in_files = in_files(image, in_own_file).max();
    let Some(stored) = stored(image, &ConfigResource::all_brokers(), MIN_ISR) else {
        return in_files;
    };

    match (origin(image), in_files) {
        (Origin::Operator, _) => Some(stored),
        (Origin::Files, Some(in_files)) => Some(in_files),
        // A value above that of the files was set at run time, as when a single node has grown.
        (Origin::Unknown, Some(in_files)) => Some(in_files.max(stored)),
        // A value stays when the files lose it, because the existing topics rely on it. A 1 is what
        // every cluster begins with.
        (Origin::Files | Origin::Unknown, None) => (stored > 1).then_some(stored),
    }
}

/// The values that the registered brokers and the controller were started with.
fn in_files(image: &MetadataImage, in_own_file: Option<usize>) -> impl Iterator<Item = usize> {
    let registered =
        image.brokers.values().filter_map(|broker| broker.features.get(MIN_ISR_IN_FILE));
    registered.filter_map(|range| usize::try_from(range.max).ok()).chain(in_own_file)
}

fn in_own_file(context: &Context<'_>) -> Option<usize> {
    context.settings.layers.chosen_replicas(MIN_ISR)
}

fn origin(image: &MetadataImage) -> Origin {
    let all = ConfigResource::all_brokers();
    match stored(image, &all, MIN_ISR_OF_FILES) {
        None => Origin::Unknown,
        // A controller that does not know the key leaves it behind when an operator sets the value.
        of_files if of_files == stored(image, &all, MIN_ISR) => Origin::Files,
        Some(_) => Origin::Operator,
    }
}

fn stored(image: &MetadataImage, resource: &ConfigResource, name: &str) -> Option<usize> {
    image.config(resource).get(name)?.trim().parse().ok()
}
