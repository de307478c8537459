//! Says in words what changed between two images, and why: the lines of the event log. Pure.
//!
//! Records carry no reasons, so each reason is read from the state of the brokers in both images. Every node can
//! therefore tell the same story.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use ottla_base::types::NodeId;
use ottla_base::types::cold::ColdCollect;

use crate::delta::{MetadataDelta, PartitionChange};
use crate::image::{BrokerRegistration, ConfigResource, MetadataImage};
use crate::topic::{PartitionRegistration, Topic};

#[cfg(test)]
mod tests;

/// More partitions of one topic that change for the same reason share a line.
const PARTITION_LINES_MAX: usize = 8;
/// The names that a summary lists.
const NAMES_MAX: usize = 5;
const VALUE_CHARS_MAX: usize = 200;

/// One line of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub what: &'static str,
    /// The field that `name` goes into: `partition`, `topic`, `broker` and so on.
    pub subject: Subject,
    pub name: String,
    /// How many subjects the line stands for.
    pub count: usize,
    pub from: Option<String>,
    pub to: Option<String>,
    pub why: Option<String>,
    /// Records may be lost, or cannot be read.
    pub is_warning: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Broker,
    Controller,
    Feature,
    Topic,
    Option,
    Partition,
}

impl Event {
    fn new(what: &'static str, subject: Subject, name: impl Display) -> Event {
        let name = name.to_string();
        Event { what, subject, name, count: 1, from: None, to: None, why: None, is_warning: false }
    }

    fn change(self, from: impl Display, to: impl Display) -> Event {
        Event { from: Some(from.to_string()), to: Some(to.to_string()), ..self }
    }

    fn to(self, to: impl Display) -> Event {
        Event { to: Some(to.to_string()), ..self }
    }

    fn why(self, why: impl Into<String>) -> Event {
        Event { why: Some(why.into()), ..self }
    }
}

/// The events between two images. If they need more than `lines_max` lines, events of the same kind and reason
/// share one.
pub fn between(old: &MetadataImage, new: &MetadataImage, lines_max: usize) -> Vec<Event> {
    let (delta, images) = (MetadataDelta::between(old, new), Images { old, new });
    let mut events = Vec::new();
    for &id in &delta.brokers_changed {
        broker_events(id, old.broker(id), new.broker(id), &mut events);
    }
    images.controller_events(&mut events);
    images.feature_events(&mut events);
    for topic in &delta.topics_removed {
        events.push(Event::new("topic deleted", Subject::Topic, &topic.name));
    }
    events.extend(delta.topics_added.iter().map(|topic| created(topic)));
    for resource in &delta.configs_changed {
        images.option_events(resource, &mut events);
    }
    for changes in delta.partitions_changed.chunk_by(|a, b| a.topic.id == b.topic.id) {
        images.topic_events(changes, &mut events);
    }
    if events.len() > lines_max { merge(events, 1) } else { events }
}

/// Replaces more than `kept_max` events of the same kind and reason by one. The order of the kinds stays.
fn merge(events: Vec<Event>, kept_max: usize) -> Vec<Event> {
    let (mut groups, mut places) = (Vec::<Vec<Event>>::new(), BTreeMap::new());
    for event in events {
        let at = *places.entry((event.what, event.why.clone())).or_insert(groups.len());
        groups.resize_with(groups.len().max(at + 1), Vec::new);
        groups[at].push(event);
    }
    let lines =
        |group: Vec<Event>| if group.len() > kept_max { vec![summary(&group)] } else { group };
    groups.into_iter().flat_map(lines).collect()
}

fn summary(group: &[Event]) -> Event {
    let first = &group[0];
    let names = group.iter().flat_map(|event| event.name.split(", ")).filter(|name| *name != "...");
    let mut names: Vec<&str> = names.take(NAMES_MAX).collect();
    let count = group.iter().map(|event| event.count).sum();
    if count > names.len() {
        names.push("...");
    }
    let common = |value: fn(&Event) -> &Option<String>| {
        value(first).clone().filter(|_| group.iter().all(|other| value(other) == value(first)))
    };
    let (from, to) = (common(|it| &it.from), common(|it| &it.to));
    Event { name: names.join(", "), count, from, to, ..first.clone() }
}

fn created(topic: &Topic) -> Event {
    let replicas = topic.partitions.values().next().map_or(0, |it| it.replicas.len());
    let shape = format!("{} partitions, replication factor {replicas}", topic.partition_count());
    Event::new("topic created", Subject::Topic, &topic.name).to(shape)
}

fn broker_events(
    id: NodeId,
    old: Option<&Arc<BrokerRegistration>>,
    new: Option<&Arc<BrokerRegistration>>,
    events: &mut Vec<Event>,
) {
    let event = |what| Event::new(what, Subject::Broker, id.0);
    let Some(new) = new else { return events.push(event("broker unregistered")) };
    let same_process = old.filter(|old| old.epoch == new.epoch);
    if same_process.is_none() {
        let why = if old.is_some() { "it has restarted" } else { "it is new" };
        events.push(event("broker registered").to(new.addresses()).why(why));
    }
    let was_leaving = same_process.is_some_and(|old| old.in_controlled_shutdown);
    if new.in_controlled_shutdown && !was_leaving {
        events.push(event("broker is shutting down"));
    }
    match (same_process.is_none_or(|old| old.fenced), new.fenced) {
        (true, false) => events.push(event("broker unfenced").why("it has the metadata")),
        (false, true) if new.in_controlled_shutdown => {
            events.push(event("broker fenced").why("controlled shutdown"));
        }
        (false, true) => events.push(event("broker fenced").why("it has stopped or is silent")),
        _ => {}
    }
    let Some(old) = same_process else { return };
    let (had, has) = (old.directories.len(), new.directories.len());
    if has < had {
        events.push(Event {
            is_warning: true,
            ..event("broker lost a log directory").change(had, has)
        });
    }
    let cordoned = |it: &BrokerRegistration| it.cordoned_directories.as_ref().map_or(0, Vec::len);
    if cordoned(old) != cordoned(new) {
        events.push(event("cordoned log directories changed").change(cordoned(old), cordoned(new)));
    }
}

#[derive(Clone, Copy)]
struct Images<'a> {
    old: &'a MetadataImage,
    new: &'a MetadataImage,
}

impl Images<'_> {
    fn controller_events(self, events: &mut Vec<Event>) {
        let Images { old, new } = self;
        for (id, controller) in &new.controllers {
            if old.controllers.get(id).is_none_or(|it| it.incarnation != controller.incarnation) {
                events.push(Event::new("controller registered", Subject::Controller, id.0));
            }
        }
        for id in old.controllers.keys().filter(|id| !new.controllers.contains_key(id)) {
            events.push(Event::new("controller unregistered", Subject::Controller, id.0));
        }
    }

    fn feature_events(self, events: &mut Vec<Event>) {
        let Images { old, new } = self;
        for name in old.features.keys().chain(new.features.keys()).cold_collect::<BTreeSet<_>>() {
            let (from, to) = (old.feature(name), new.feature(name));
            if from != to {
                events.push(
                    Event::new("feature level changed", Subject::Feature, name).change(from, to),
                );
            }
        }
    }

    fn option_events(self, resource: &ConfigResource, events: &mut Vec<Event>) {
        let name = &resource.name;
        let owner = match resource.kind {
            ConfigResource::TOPIC if self.new.topic(name).is_none() => return,
            ConfigResource::TOPIC => format!("topic {name}"),
            ConfigResource::BROKER if name.is_empty() => "all brokers".to_owned(),
            ConfigResource::BROKER => format!("broker {name}"),
            ConfigResource::GROUP => format!("group {}", shortened(name)),
            _ => format!("subscription {}", shortened(name)),
        };
        let (old, new) = (self.old.stored_config(resource), self.new.stored_config(resource));
        for key in old.keys().chain(new.keys()).cold_collect::<BTreeSet<_>>() {
            // The value of an unknown key may be a secret.
            let option = resource.owner().and_then(|owner| owner.option(key));
            let shown = |value: Option<&Arc<str>>| match value {
                None => "(default)".to_owned(),
                Some(value) if option.is_some_and(|it| !it.is_sensitive()) => shortened(value),
                Some(_) => "(hidden)".to_owned(),
            };
            if old.get(key) != new.get(key) {
                let name = format!("{} of {owner}", shortened(key));
                let event = Event::new("option changed", Subject::Option, name);
                events.push(event.change(shown(old.get(key)), shown(new.get(key))));
            }
        }
    }

    /// `changes` are those of one topic.
    fn topic_events(self, changes: &[PartitionChange], events: &mut Vec<Event>) {
        let topic = &changes[0].topic;
        let added = changes.iter().filter(|change| change.old.is_none()).count();
        if added > 0 {
            let count = topic.partitions.len();
            let event = Event::new("partitions added", Subject::Topic, &topic.name);
            events.push(event.change(count - added, count));
        }
        let mut lines = Vec::new();
        for PartitionChange { index, old, new, .. } in changes {
            let Some(old) = old else { continue };
            let event =
                |what| Event::new(what, Subject::Partition, format!("{}-{index}", topic.name));
            lines.extend(replicas_event(old, new, event));
            lines.extend(self.leader_event(old, new, event));
            lines.extend(self.isr_events(old, new, event));
        }
        events.extend(merge(lines, PARTITION_LINES_MAX));
    }

    fn leader_event(
        self,
        old: &PartitionRegistration,
        new: &PartitionRegistration,
        event: impl Fn(&'static str) -> Event,
    ) -> Option<Event> {
        if old.leader == new.leader {
            let gives_up_peers = old.awaits_peer() && new.complete_replicas().count() == 1;
            return gives_up_peers.then(|| Event {
                is_warning: true,
                ..event("leader waits no more")
                    .why("the other replicas were given up: records may be lost".to_owned())
            });
        }
        let is_unclean =
            new.leader.is_some_and(|leader| !old.complete_replicas().any(|it| it == leader))
                && new.leader_recovery_state != old.leader_recovery_state;
        let why = match old.leader {
            _ if is_unclean => "unclean election: records may be lost".to_owned(),
            None => "a replica is available again".to_owned(),
            Some(was) => self.absence(was, new).unwrap_or_else(|| match new.isr.contains(&was) {
                true if new.leader == new.replicas.first().copied() => {
                    "preferred leader".to_owned()
                }
                true => "election".to_owned(),
                false => format!("the replica on broker {} has failed", was.0),
            }),
        };
        let name = |leader: Option<NodeId>| leader.map_or("none".to_owned(), |id| id.0.to_string());
        let what = if new.leader.is_some() { "leader changed" } else { "partition has no leader" };
        // A broker that is stopped on purpose takes the partitions that only it has with it.
        let is_planned = old
            .leader
            .and_then(|id| self.new.broker(id))
            .is_some_and(|it| it.in_controlled_shutdown);
        let is_warning =
            is_unclean || (new.leader.is_none() && new.replicas.len() > 1 && !is_planned);
        Some(Event {
            is_warning,
            ..event(what).change(name(old.leader), name(new.leader)).why(why)
        })
    }

    fn isr_events(
        self,
        old: &PartitionRegistration,
        new: &PartitionRegistration,
        event: impl Fn(&'static str) -> Event,
    ) -> Vec<Event> {
        let event = |what, reasons: Vec<String>| {
            let event = || event(what).change(ids(&old.isr), ids(&new.isr)).why(reasons.join(", "));
            (!reasons.is_empty()).then(event)
        };
        let fell_behind =
            |id: NodeId| format!("the replica on broker {} is behind or has failed", id.0);
        let removed = old.isr.iter().filter(|id| !new.isr.contains(id));
        let removed = removed.map(|&id| self.absence(id, new).unwrap_or_else(|| fell_behind(id)));
        let joined = new.isr.iter().filter(|id| !old.isr.contains(id));
        let joined = joined.map(|id| format!("broker {} has caught up", id.0));
        let events =
            [event("ISR shrank", removed.collect()), event("ISR expanded", joined.collect())];
        events.into_iter().flatten().collect()
    }

    /// Why a broker cannot serve this partition, if the images show it.
    fn absence(self, id: NodeId, partition: &PartitionRegistration) -> Option<String> {
        let state = match (self.old.broker(id), self.new.broker(id)) {
            _ if !partition.replicas.contains(&id) => "is no longer a replica",
            (_, None) => "is unregistered",
            (Some(old), Some(new)) if old.epoch != new.epoch => "has restarted",
            (_, Some(new)) if new.in_controlled_shutdown => "is shutting down",
            (_, Some(new)) if new.fenced => "is fenced",
            (Some(old), Some(new)) if new.directories.len() < old.directories.len() => {
                "has lost a log directory"
            }
            _ => return None,
        };
        Some(format!("broker {} {state}", id.0))
    }
}

fn replicas_event(
    old: &PartitionRegistration,
    new: &PartitionRegistration,
    event: impl Fn(&'static str) -> Event,
) -> Option<Event> {
    let target = |partition: &PartitionRegistration| -> Vec<NodeId> {
        let stays = |id: &NodeId| !partition.removing_replicas.contains(id);
        partition.replicas.iter().copied().filter(stays).collect()
    };
    let what = match (old.is_reassigning(), new.is_reassigning()) {
        (_, true) if target(old) != target(new) => "reassignment started",
        (true, false) if target(old) == new.replicas => "reassignment completed",
        (true, false) => "reassignment cancelled",
        (false, false) if old.replicas != new.replicas => "replicas changed",
        _ => return None,
    };
    Some(event(what).change(ids(&old.replicas), ids(&target(new))))
}

fn ids(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(|id| id.0.to_string()).collect();
    format!("[{}]", ids.join(","))
}

fn shortened(text: &str) -> String {
    match text.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}
