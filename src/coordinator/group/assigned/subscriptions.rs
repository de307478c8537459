//! What the members of a group subscribe to.
//!
//! Members with equal subscriptions share one, and each topic has a count of its subscribers. So a member that
//! comes or goes costs its own subscription at most, however large the group is.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::sync::Arc;

use ottla_base::limits::steps;
use ottla_base::types::TopicId;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::map::MapVersion;
use ottla_metadata::topic::Topic;
use ottla_protocol::messages::consumer_group_regular_expression_value::ConsumerGroupRegularExpressionValue as Resolved;
use ottla_protocol::wire::Text;
use siphasher::sip::SipHasher13;

use crate::group::size;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subscription {
    /// In ascending order.
    pub names: Vec<Text>,
    pub regex: Option<Text>,
}

#[derive(Clone, Debug, Default)]
pub struct Subscriptions {
    /// How many members have each subscription.
    members: BTreeMap<Arc<Subscription>, usize>,
    /// How many subscriptions and resolved expressions name each topic.
    topics: BTreeMap<Text, usize>,
    /// How many subscriptions have each regular expression.
    regexes: BTreeMap<Text, usize>,
    /// The topics that match regular expressions, in ascending order.
    resolved: BTreeMap<Text, Arc<Resolved>>,
    /// The expressions in use whose topics are not known yet.
    unresolved: BTreeSet<Text>,
    summary: Option<KnownSummary>,
}

/// Of the subscribed topics that exist. It is a sum, so one topic can be added or taken away.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Changes when one of them comes, goes or gets partitions.
    pub hash: u64,
    pub partitions: usize,
}

/// A summary, and what it was computed from. An idle group may stay for a week, so this must not
/// keep the topics of the cluster in memory.
#[derive(Clone, Debug)]
struct KnownSummary {
    topics: MapVersion<TopicId, Arc<Topic>>,
    summary: Summary,
    /// The names that were subscribed or given up since, and that `summary` does not reflect yet.
    changed: BTreeSet<Text>,
}

impl KnownSummary {
    /// A second change of a name undoes the first.
    fn on_changed(&mut self, name: &Text) {
        if !self.changed.remove(name) {
            self.changed.insert(name.clone());
        }
    }
}

impl Summary {
    fn of_topic(image: &MetadataImage, name: &str) -> Summary {
        steps::count();
        let Some(topic) = image.topic(name) else { return Summary::default() };

        let mut hasher = SipHasher13::new();
        hasher.write(&topic.id.0);
        hasher.write_u64(topic.partitions.len() as u64);
        Summary { hash: hasher.finish(), partitions: topic.partitions.len() }
    }

    fn add(&mut self, topic: Summary) {
        self.hash = self.hash.wrapping_add(topic.hash);
        self.partitions += topic.partitions;
    }

    fn remove(&mut self, topic: Summary) {
        self.hash = self.hash.wrapping_sub(topic.hash);
        self.partitions -= topic.partitions;
    }
}

impl Subscription {
    pub fn new(mut names: Vec<Text>, regex: Option<&Text>) -> Subscription {
        names.sort_unstable();
        names.dedup();
        Subscription { names, regex: regex.filter(|regex| !regex.is_empty()).cloned() }
    }
}

impl Subscriptions {
    /// Counts a member. Returns the subscription that it shares with its equals.
    pub fn add(&mut self, subscription: &Subscription) -> Arc<Subscription> {
        let shared = match self.members.get_key_value(subscription) {
            Some((shared, _)) => shared.clone(),
            None => {
                let names = self.add_topics(&subscription.names);
                let regex = subscription.regex.as_ref().map(Text::detach);
                if let Some(regex) = &regex {
                    *self.regexes.entry(regex.clone()).or_default() += 1;
                    self.update_unresolved(regex);
                }
                Arc::new(Subscription { names, regex })
            }
        };
        *self.members.entry(shared.clone()).or_default() += 1;
        shared
    }

    pub fn remove(&mut self, subscription: &Arc<Subscription>) {
        if !release(&mut self.members, subscription) {
            return;
        }
        self.remove_topics(&subscription.names);
        if let Some(regex) = &subscription.regex {
            release(&mut self.regexes, regex);
            self.update_unresolved(regex);
        }
    }

    /// Sets or forgets the topics of a regular expression.
    pub fn resolve(&mut self, regex: &Text, resolved: Option<Resolved>) {
        let before = match resolved {
            Some(mut resolved) => {
                resolved.topics.sort_unstable();
                resolved.topics = self.add_topics(&resolved.topics);
                self.resolved.insert(regex.detach(), Arc::new(resolved))
            }
            None => self.resolved.remove(regex),
        };
        before.inspect(|before| self.remove_topics(&before.topics));
        self.update_unresolved(regex);
    }

    fn update_unresolved(&mut self, regex: &Text) {
        if self.is_used(regex) && !self.resolved.contains_key(regex) {
            self.unresolved.insert(regex.detach());
        } else {
            self.unresolved.remove(regex);
        }
    }

    /// Returns the names in memory that the group owns, with one copy of each.
    fn add_topics(&mut self, names: &[Text]) -> Vec<Text> {
        let add = |name: &Text| {
            let known = self.topics.get_key_value(name).map(|(known, _)| known.clone());
            let is_new = known.is_none();
            let name = known.unwrap_or_else(|| name.detach());
            if is_new && let Some(summary) = &mut self.summary {
                summary.on_changed(&name);
            }
            *self.topics.entry(name.clone()).or_default() += 1;
            name
        };
        names.iter().map(add).collect()
    }

    fn remove_topics(&mut self, names: &[Text]) {
        for name in names {
            if release(&mut self.topics, name)
                && let Some(summary) = &mut self.summary
            {
                summary.on_changed(name);
            }
        }
    }

    /// Whether any member subscribes to the topic.
    pub fn contains(&self, topic: &str) -> bool {
        self.topics.contains_key(topic)
    }

    /// The topics of all members.
    pub fn topics(&self) -> impl Iterator<Item = &Text> {
        self.topics.keys()
    }

    pub fn is_used(&self, regex: &Text) -> bool {
        self.regexes.contains_key(regex)
    }

    /// The regular expressions that are in use.
    pub fn regexes(&self) -> impl ExactSizeIterator<Item = &Text> {
        self.regexes.keys()
    }

    pub fn resolved(&self) -> &BTreeMap<Text, Arc<Resolved>> {
        &self.resolved
    }

    pub fn unresolved(&self) -> &BTreeSet<Text> {
        &self.unresolved
    }

    pub fn resolved_for(&self, subscription: &Subscription) -> Option<&Arc<Resolved>> {
        self.resolved.get(subscription.regex.as_ref()?)
    }

    /// The names that the regular expression of a subscription has matched.
    pub fn matched(&self, subscription: &Subscription) -> &[Text] {
        self.resolved_for(subscription).map_or(&[], |resolved| &resolved.topics)
    }

    pub fn covers(&self, subscription: &Subscription, topic: &str) -> bool {
        steps::count();
        let has = |names: &[Text]| names.binary_search_by(|name| (**name).cmp(topic)).is_ok();
        has(&subscription.names) || has(self.matched(subscription))
    }

    /// Whether two subscriptions stand for the same names of topics.
    pub fn are_equivalent(&self, one: &Subscription, other: &Subscription) -> bool {
        let is_within = |inner: &Subscription, outer: &Subscription| {
            inner.names.iter().chain(self.matched(inner)).all(|name| self.covers(outer, name))
        };
        one == other || is_within(one, other) && is_within(other, one)
    }

    /// Looks at all subscribed topics only after a topic of the cluster has changed.
    pub fn summary(&mut self, image: &MetadataImage) -> Summary {
        let current = self.summary.as_mut().filter(|known| image.topics.has_version(&known.topics));
        if let Some(known) = current {
            for name in std::mem::take(&mut known.changed) {
                let topic = Summary::of_topic(image, &name);
                match self.topics.contains_key(&name) {
                    true => known.summary.add(topic),
                    false => known.summary.remove(topic),
                }
            }
            return known.summary;
        }

        let mut summary = Summary::default();
        self.topics.keys().for_each(|name| summary.add(Summary::of_topic(image, name)));

        let topics = image.topics.version();
        self.summary = Some(KnownSummary { topics, summary, changed: BTreeSet::new() });
        summary
    }

    pub fn size_bytes(&self) -> usize {
        let named = self.members.keys().map(|it| it.names.len());
        let matched = self.resolved.values().map(|it| it.topics.len());
        size::of_names(self.topics.keys().chain(self.regexes.keys()))
            + size_of::<Text>() * named.chain(matched).sum::<usize>()
    }
}

/// Counts one user less. Returns whether it was the last one.
fn release<K: Ord>(users: &mut BTreeMap<K, usize>, key: &K) -> bool {
    let count = users.get_mut(key).expect("each user was added");
    *count -= 1;
    *count == 0 && users.remove(key).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::consumer::tests::image;

    #[test]
    fn a_summary_that_follows_the_members_is_that_of_their_topics() {
        let topics =
            [("a", TopicId([1; 16]), 1), ("b", TopicId([2; 16]), 2), ("c", TopicId([3; 16]), 4)];
        let cluster = image(&topics);
        let of = |names: &[&str]| {
            Subscription::new(names.iter().map(|name| Text::new(name)).collect(), None)
        };
        let mut followed = Subscriptions::default();
        let first = followed.add(&of(&["a", "b"]));
        assert_eq!(followed.summary(&cluster).partitions, 3);

        followed.remove(&first);
        followed.add(&of(&["b", "c", "unknown"]));

        let summary = followed.summary(&cluster);
        assert_eq!(summary.partitions, 6);
        assert_eq!(summary, followed.summary(&image(&topics)), "another image is read in full");
    }
}
