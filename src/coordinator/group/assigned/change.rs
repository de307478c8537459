//! The records of a group, whatever its kind, and how they change it. Compaction leaves them in any order.

use std::collections::BTreeSet;

use ottla_protocol::wire::{EncodeError, Text};

use crate::group::assigned::reconcile::CurrentAssignment;
use crate::group::assigned::{AssignedGroup, FIRST_EPOCH, Member, Protocol};
use crate::runtime::Record;

/// One record of a group. Without a value it deletes its key.
#[derive(Clone, Debug)]
pub enum Change<P: Protocol> {
    Epoch(Option<(i32, P::Inputs)>),
    Member(Text, Option<P::Metadata>),
    /// The epoch of the targets, and when they were computed.
    TargetEpoch(Option<(i32, i64)>),
    /// What a member is to have.
    Target(Text, Option<BTreeSet<P::Unit>>),
    /// What it has.
    Current(Text, Option<CurrentAssignment<P::Unit>>),
    /// Only this kind of group has it.
    Own(P::Key, Option<P::Value>),
}

impl<P: Protocol> Change<P> {
    pub fn target_epoch(epoch: i32, assigned_at_ms: i64) -> Self {
        Change::TargetEpoch(Some((epoch, assigned_at_ms)))
    }

    pub fn is_deletion(&self) -> bool {
        match self {
            Change::Epoch(value) => value.is_none(),
            Change::Member(_, value) => value.is_none(),
            Change::TargetEpoch(value) => value.is_none(),
            Change::Target(_, value) => value.is_none(),
            Change::Current(_, value) => value.is_none(),
            Change::Own(_, value) => value.is_none(),
        }
    }

    pub fn encode(&self, group_id: &Text) -> Result<Record, EncodeError> {
        P::encode(self, group_id.clone())
    }
}

impl<P: Protocol> AssignedGroup<P> {
    /// Takes over what a record says. The group has memory of its own for it.
    pub fn apply(&mut self, change: Change<P>) {
        match change {
            Change::Epoch(value) => {
                (self.epoch, self.inputs) = value.unwrap_or((FIRST_EPOCH, P::Inputs::default()));
            }
            Change::TargetEpoch(value) => {
                (self.assignment_epoch, self.assigned_at_ms) = value.unwrap_or((FIRST_EPOCH, 0));
            }
            Change::Member(id, Some(about)) => self.set_member(&id, about),
            Change::Member(id, None) => self.remove_member(&id),
            Change::Target(id, Some(target)) => {
                self.targets.insert(self.shared_id(&id), target);
            }
            Change::Target(id, None) => {
                self.targets.remove(&id);
            }
            Change::Current(id, current) => {
                // After compaction it may come before the record of its member.
                if current.is_some() || self.members.contains_key(&id) {
                    self.set_current(&id, current.unwrap_or_default());
                }
            }
            Change::Own(key, value) => self.kind.set(&key, value),
        }
    }

    fn set_member(&mut self, id: &Text, about: P::Metadata) {
        let id = self.shared_id(id);
        // It is added before the old one is removed, so that what both have stays in place.
        let (about, subscription) = self.kind.add_member(about);
        let current = self.take_member(&id).map(|before| before.current).unwrap_or_default();
        self.instances.extend(P::instance_id(&about).map(|it| (it.clone(), id.clone())));
        self.members.insert(id, Box::new(Member { about, subscription, current }));
    }

    /// Takes a member out of all counts. It still holds what it was assigned.
    fn take_member(&mut self, id: &Text) -> Option<Box<Member<P>>> {
        let member = self.members.remove(id)?;
        self.kind.remove_member(&member);
        // Another member may have taken the instance id over.
        if let Some(instance) = P::instance_id(&member.about)
            && self.instances.get(instance) == Some(id)
        {
            self.instances.remove(instance);
        }
        Some(member)
    }

    fn remove_member(&mut self, id: &Text) {
        if self.members.contains_key(id) {
            self.set_current(id, CurrentAssignment::default());
            self.take_member(id);
        }
    }

    fn set_current(&mut self, id: &Text, current: CurrentAssignment<P::Unit>) {
        if !self.members.contains_key(id) {
            self.set_member(id, P::empty_metadata());
        }
        let id = self.shared_id(id);
        let member = self.members.get_mut(&id).expect("it is a member now");
        let before = std::mem::replace(&mut member.current, current);
        before.held().for_each(|unit| self.kind.set_held(&id, unit, false));
        member.current.held().for_each(|unit| self.kind.set_held(&id, unit, true));
    }

    /// What the log has at the key of `change`.
    pub(super) fn known(&self, change: &Change<P>) -> Change<P> {
        let member = |id| self.members.get::<Text>(id);
        match change {
            Change::Epoch(_) => Change::Epoch(Some((self.epoch, self.inputs.clone()))),
            Change::TargetEpoch(_) => {
                Change::target_epoch(self.assignment_epoch, self.assigned_at_ms)
            }
            Change::Member(id, _) => Change::Member(id.clone(), member(id).map(|it| it.metadata())),
            Change::Target(id, _) => Change::Target(id.clone(), self.targets.get(id).cloned()),
            Change::Current(id, _) => {
                Change::Current(id.clone(), member(id).map(|it| it.current.clone()))
            }
            Change::Own(key, _) => Change::Own(key.clone(), self.kind.get(key)),
        }
    }

    /// In the order that Kafka's coordinator insists on.
    fn tombstones(&self) -> Vec<Change<P>> {
        let mut records = Vec::new();
        records.extend(self.members.keys().map(|id| Change::Current(id.clone(), None)));
        records.extend(self.targets.keys().map(|id| Change::Target(id.clone(), None)));
        records.push(Change::TargetEpoch(None));
        records.extend(self.members.keys().map(|id| Change::Member(id.clone(), None)));
        records.extend(self.kind.keys().into_iter().map(|key| Change::Own(key, None)));
        records.push(Change::Epoch(None));
        records
    }

    /// The records that delete the group.
    pub fn deletion(&self) -> Result<Vec<Record>, EncodeError> {
        self.tombstones().iter().map(|it| it.encode(&self.id)).collect()
    }

    /// All that the log says of the group, for checks of a replay.
    pub fn records(&self) -> Vec<String> {
        self.tombstones().iter().map(|it| format!("{:?}", self.known(it))).collect()
    }
}
