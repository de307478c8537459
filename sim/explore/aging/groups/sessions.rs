//! Knows which members must stay in the group, and which must be gone.
//!
//! Many events extend a session, so the model has bounds: a member stays for a session timeout
//! after an event that surely extends its session, and goes that long after the last one that may.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::group::assignor::decode_subscription;
use ottla_coordinator::group::assigned::reconcile::{PartitionSet, partition_set};
use ottla_coordinator::group::consumer::assignor::Assignor;
use ottla_coordinator::group::kind::GroupKind;
use ottla_protocol::wire::Text;

use super::{GROUP, REBALANCE_MS, SESSION_MS, TOPICS, Walk};
use crate::aging::{Verdict, ensure};

/// The group, as the coordinator describes it.
#[derive(Debug, Default)]
pub struct Described {
    pub exists: bool,
    pub is_consumer: bool,
    pub is_empty: bool,
    pub state: &'static str,
    /// That of a classic group.
    generation: i32,
    /// A static member has come back with other topics in this generation. As in Kafka, the group
    /// counts them from the next generation or the next load on.
    pub has_uncounted_topics: bool,
    pub members: BTreeMap<Text, Member>,
}

#[derive(Debug, Default)]
pub struct Member {
    instance: Option<Text>,
    pub epoch: i32,
    pub topics: BTreeSet<String>,
    pub has_regex: bool,
    /// Its partitions in a consumer group, also those that it is to give up.
    pub held: PartitionSet,
}

#[derive(Debug)]
pub struct Session {
    /// The session was surely extended then.
    heard_ms: i64,
    /// Nothing can have extended it later.
    named_ms: i64,
    /// Since then the member may owe a step of a rebalance.
    behind_since_ms: Option<i64>,
    /// Since then it has surely kept partitions beyond this assignment.
    revoking: Option<(i64, PartitionSet)>,
    /// Its epoch before the current one, if this coordinator has raised it.
    previous_epoch: Option<i32>,
}

impl Described {
    fn topics(&self) -> BTreeSet<&String> {
        self.members.values().flat_map(|member| &member.topics).collect()
    }

    pub fn is_rebalancing(&self) -> bool {
        self.exists && !self.is_consumer && !self.is_empty && self.state != "Stable"
    }
}

impl Member {
    pub fn wanted_topics(&self) -> impl Iterator<Item = &str> {
        self.topics.iter().map(String::as_str).chain(self.has_regex.then_some(TOPICS[0]))
    }
}

impl Session {
    fn new(now_ms: i64) -> Session {
        Session {
            heard_ms: now_ms,
            named_ms: now_ms,
            behind_since_ms: Some(now_ms),
            revoking: None,
            previous_epoch: None,
        }
    }
}

impl Walk<'_> {
    fn describe(&self) -> Described {
        let Some(group) = self.timed.machine().get(GROUP) else {
            return Described { is_empty: true, ..Described::default() };
        };
        let mut described = Described {
            exists: true,
            is_empty: group.is_empty(),
            state: group.state_name(),
            ..Described::default()
        };

        if let GroupKind::Consumer(consumer) = &group.kind {
            described.is_consumer = true;
            for member in consumer.describe(&self.timed.image, Assignor::Uniform).members {
                let held = member.assignment.topic_partitions.iter();
                let found = Member {
                    instance: member.instance_id,
                    epoch: member.member_epoch,
                    topics: member.subscribed_topic_names.iter().map(Text::to_string).collect(),
                    has_regex: member.subscribed_topic_regex.is_some_and(|regex| !regex.is_empty()),
                    held: partition_set(held.map(|topic| (topic.topic_id, &topic.partitions))),
                };
                described.members.insert(member.member_id, found);
            }
        } else if let Some(record) = group.classic().map(|classic| classic.to_record()) {
            described.generation = record.generation;
            for member in record.members {
                let found = Member {
                    instance: member.group_instance_id,
                    epoch: record.generation,
                    topics: decode_subscription(&member.subscription).unwrap_or_default(),
                    ..Member::default()
                };
                described.members.insert(member.member_id, found);
            }
        }
        described
    }

    fn change_session(&mut self, id: &Text, change: impl FnOnce(&mut Session, i64)) {
        if let Some(session) = self.sessions.get_mut(id) {
            change(session, self.timed.wall_ms);
        }
    }

    /// A request or a response names the member.
    pub(super) fn on_request(&mut self, id: &Text) {
        self.change_session(id, |session, now_ms| session.named_ms = now_ms);
    }

    pub(super) fn on_heard(&mut self, id: &Text) {
        self.change_session(id, |session, now_ms| session.heard_ms = now_ms);
    }

    pub(super) fn on_behind(&mut self, id: &Text) {
        self.change_session(id, |session, now_ms| {
            session.behind_since_ms.get_or_insert(now_ms);
        });
    }

    pub(super) fn on_synced(&mut self, id: &Text) {
        self.change_session(id, |session, _| session.behind_since_ms = None);
        if !self.described.is_consumer {
            self.on_heard(id);
        }
    }

    /// A member of the consumer protocol has reported `owned`, and was `told` its assignment.
    pub(super) fn on_assigned(
        &mut self,
        id: &Text,
        owned: &PartitionSet,
        told: Option<&PartitionSet>,
    ) {
        let held = told.and_then(|_| self.describe().members.remove(id)).map(|member| member.held);
        self.change_session(id, |session, now_ms| {
            if owned.is_empty() || told.is_some_and(|told| owned.is_subset(told)) {
                session.behind_since_ms = None;
            } else {
                session.behind_since_ms.get_or_insert(now_ms);
            }

            session.revoking.take_if(|(_, assigned)| {
                let is_kept = owned.difference(assigned).next().is_some();
                !is_kept || told.is_some_and(|told| told != assigned)
            });
            if let Some((told, _)) = told.zip(held).filter(|(told, held)| !held.is_subset(told)) {
                session.revoking.get_or_insert((now_ms, told.clone()));
            }
        });
    }

    /// A member that has missed a response may be one epoch behind, and no more.
    pub(super) fn may_have_epoch(&self, id: &Text, epoch: i32) -> bool {
        let Some(member) = self.described.members.get(id) else { return false };
        let previous = self.sessions.get(id).and_then(|session| session.previous_epoch);
        epoch == member.epoch || epoch < member.epoch && previous.is_none_or(|known| known == epoch)
    }

    pub(super) fn on_left(&mut self, id: &Text) -> Verdict {
        self.sessions.remove(id);
        ensure(!self.describe().members.contains_key(id), || format!("{id} has left, and stays"))
    }

    /// The next coordinator begins all sessions and rebalance timeouts again.
    pub(super) fn on_loaded(&mut self) {
        let now_ms = self.timed.wall_ms;
        let loaded = self.describe();
        let mut before = std::mem::take(&mut self.sessions);

        for id in loaded.members.keys() {
            let revoking = before.remove(id).and_then(|session| session.revoking);
            let revoking = revoking.map(|(_, assigned)| (now_ms, assigned));
            self.sessions.insert(id.clone(), Session { revoking, ..Session::new(now_ms) });
        }

        let has_gone_back = self.described.is_rebalancing() || !self.described.exists;
        self.described = loaded;
        self.on_offsets_loaded(has_gone_back);
    }

    pub(super) fn compare_members(&mut self) -> Verdict {
        let now_ms = self.timed.wall_ms;
        let mut after = self.describe();
        after.has_uncounted_topics = !after.is_consumer
            && !self.described.is_consumer
            && after.generation == self.described.generation
            && (self.described.has_uncounted_topics || after.topics() != self.described.topics());

        let before = std::mem::replace(&mut self.described, after);
        let group = &self.described;

        let is_new_type = before.is_consumer != group.is_consumer;
        if group.is_empty && (!before.is_empty || is_new_type && before.exists && group.exists) {
            self.offsets.empty_since_ms = now_ms;
        }

        for (id, session) in self.sessions.extract_if(.., |id, _| !group.members.contains_key(id)) {
            let instance = &before.members[&id].instance;
            let is_replaced = instance.is_some()
                && group.members.values().any(|other| other.instance == *instance);
            let is_late = now_ms - session.heard_ms >= SESSION_MS
                || session
                    .behind_since_ms
                    .is_some_and(|since_ms| now_ms - since_ms >= REBALANCE_MS);

            ensure(is_replaced || is_late, || format!("{id} is removed at {now_ms}: {session:?}"))?;
            self.trace.count("expired members", usize::from(!is_replaced));
        }

        let mut held = BTreeSet::new();
        for (id, member) in &group.members {
            let session = self.sessions.entry(id.clone()).or_insert_with(|| Session::new(now_ms));
            let earlier_epoch = before.members.get(id).map(|earlier| earlier.epoch);
            if earlier_epoch != Some(member.epoch) {
                session.previous_epoch = earlier_epoch;
            }

            let is_new_generation = before.generation != group.generation;
            if group.is_rebalancing() || before.is_rebalancing() || is_new_generation || is_new_type
            {
                session.named_ms = now_ms;
            }
            if group.is_rebalancing() {
                session.behind_since_ms.get_or_insert(now_ms);
            }

            let is_late = now_ms - session.named_ms > SESSION_MS
                || session
                    .revoking
                    .as_ref()
                    .is_some_and(|(since_ms, _)| now_ms - since_ms > REBALANCE_MS);
            ensure(!is_late, || format!("{id} is still a member at {now_ms}: {session:?}"))?;

            let is_alone = member.held.iter().all(|partition| held.insert(partition));
            ensure(is_alone, || format!("{id} holds a partition of another member"))?;
        }

        let instances = Vec::from_iter(group.members.values().flat_map(|member| &member.instance));
        ensure(BTreeSet::from_iter(&instances).len() == instances.len(), || {
            format!("two members have one instance id: {group:?}")
        })
    }
}
