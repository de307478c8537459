//! What the members of a group subscribe to.
//!
//! Members with equal subscriptions share one, and each topic has a count of its subscribers. So a member that
//! comes or goes costs its own subscription at most, however large the group is.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::sync::Arc;

use siphasher::sip::SipHasher13;

use crate::group::size;
use crate::metadata::image::MetadataImage;
use crate::metadata::map::CowMap;
use crate::metadata::topic::Topic;
use crate::protocol::messages::consumer_group_regular_expression_value::ConsumerGroupRegularExpressionValue as Resolved;
use crate::protocol::wire::Text;
use crate::types::{TopicId, steps};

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

/// A summary, and the topics of the cluster that it was computed with.
#[derive(Clone, Debug)]
struct KnownSummary {
    ids: CowMap<Arc<str>, TopicId>,
    topics: CowMap<TopicId, Arc<Topic>>,
    summary: Summary,
}

impl KnownSummary {
    fn of_topic(&self, name: &str) -> Summary {
        steps::count();
        let topic = self.ids.get(name).and_then(|id| self.topics.get(id));
        let Some(topic) = topic else { return Summary::default() };
        let mut hasher = SipHasher13::new();
        hasher.write(&topic.id.0);
        hasher.write_u64(topic.partitions.len() as u64);
        Summary { hash: hasher.finish(), partitions: topic.partitions.len() }
    }

    fn add(&mut self, name: &str) {
        let Summary { hash, partitions } = self.of_topic(name);
        self.summary.hash = self.summary.hash.wrapping_add(hash);
        self.summary.partitions += partitions;
    }

    fn remove(&mut self, name: &str) {
        let Summary { hash, partitions } = self.of_topic(name);
        self.summary.hash = self.summary.hash.wrapping_sub(hash);
        self.summary.partitions -= partitions;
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
            if let (None, Some(summary)) = (&known, &mut self.summary) {
                summary.add(name);
            }
            let name = known.unwrap_or_else(|| name.detach());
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
                summary.remove(name);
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

    /// Takes time only after a topic of the cluster has changed.
    pub fn summary(&mut self, image: &MetadataImage) -> Summary {
        if let Some(known) = self.summary.as_ref().filter(|it| it.topics.is_same(&image.topics)) {
            return known.summary;
        }
        let (ids, topics) = (image.topic_ids.clone(), image.topics.clone());
        let mut known = KnownSummary { ids, topics, summary: Summary::default() };
        self.topics.keys().for_each(|name| known.add(name));
        self.summary.insert(known).summary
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
