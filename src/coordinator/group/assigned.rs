//! A group for which the coordinator assigns, and whose members move to their targets one by one (KIP-848).
//! Consumer, share and streams groups are such groups. A [`Protocol`] has what they differ in.
//!
//! `epoch` counts the changes of members, subscriptions and topics. `assignment_epoch` is the one that the
//! targets were computed for, and a member has that of the target it has reached.
//!
//! The stored state changes only by [`AssignedGroup::apply`], with the records that the log gets, too. `draft`
//! rolls changes back when the log refuses them, `membership` has the sessions, `target` computes the targets,
//! and `reconcile` moves a member towards its own.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use ottla_metadata::image::MetadataImage;
use ottla_protocol::wire::{EncodeError, Text};

use self::change::Change;
use self::membership::MemberAlarms;
use self::reconcile::CurrentAssignment;
use self::settings::GroupSettings;
use self::target::Assignment;
use crate::group::job::JobSlot;
use crate::group::kind::GroupKind;
use crate::group::{GroupConfig, GroupContext};
use crate::runtime::Record;

pub mod change;
pub mod commits;
pub mod draft;
pub mod membership;
pub mod pools;
pub mod reconcile;
pub mod settings;
pub mod subscriptions;
pub mod target;

/// The epochs of a group that has no record of them yet.
const FIRST_EPOCH: i32 = 1;

/// One kind of group. A value is the state that only groups of this kind have.
pub trait Protocol: Clone + Debug + Default + 'static {
    /// The type of the group, as ListGroups names it.
    const NAME: &'static str;
    /// Whether members take turns with what is assigned. If not, they never wait, and the group is always stable.
    const IS_EXCLUSIVE: bool = true;

    /// What is assigned: a partition, or a task in a role.
    type Unit: Clone + Debug + Ord + Send;
    /// The value of a member's record.
    type Metadata: Clone + Debug + PartialEq;
    /// The part of that record which equal members share.
    type Subscription: Clone + Debug;
    /// What the targets depend on, beside the members. It is stored with the epoch, and a change raises that.
    type Inputs: Clone + Debug + Default + PartialEq;
    /// The key and the value of the records that only this kind has.
    type Key: Clone + Debug;
    type Value: Clone + Debug;

    fn of(kind: &mut GroupKind) -> Option<&mut AssignedGroup<Self>>;
    fn into_kind(group: AssignedGroup<Self>) -> GroupKind;
    fn encode(change: &Change<Self>, group_id: Text) -> Result<Record, EncodeError>;

    fn keys(&self) -> Vec<Self::Key>;
    fn get(&self, key: &Self::Key) -> Option<Self::Value>;
    fn set(&mut self, key: &Self::Key, value: Option<Self::Value>);

    /// Of a member that has said nothing yet.
    fn empty_metadata() -> Self::Metadata;
    /// Counts a member, and returns its record in memory that the group owns.
    fn add_member(&mut self, about: Self::Metadata) -> (Self::Metadata, Self::Subscription);
    fn remove_member(&mut self, member: &Member<Self>);
    /// Puts together what `add_member` has split.
    fn metadata(member: &Member<Self>) -> Self::Metadata;
    fn instance_id(about: &Self::Metadata) -> Option<&Text>;
    fn rebalance_timeout_ms(about: &Self::Metadata) -> i32;
    /// Only members that speak the classic protocol choose their own.
    fn classic_session_timeout_ms(_about: &Self::Metadata) -> Option<u64> {
        None
    }
    /// The record that nobody needs now that a member has given up this subscription.
    fn unused_key(&self, _subscription: &Self::Subscription) -> Option<Self::Key> {
        None
    }
    /// The log has taken the removal of a member.
    fn on_removed(_group: &mut AssignedGroup<Self>, _id: &Text, _ctx: &mut GroupContext<'_>) {}

    /// A member has got `unit`, or has given it up.
    fn set_held(&mut self, id: &Text, unit: &Self::Unit, is_held: bool);
    /// Whether the other members let this one have `unit`.
    fn is_free(group: &AssignedGroup<Self>, id: &Text, unit: &Self::Unit) -> bool;
    /// Whether a member still wants a part of its target.
    fn is_wanted(&self, member: &Member<Self>, unit: &Self::Unit, image: &MetadataImage) -> bool;

    fn settings(
        group: &AssignedGroup<Self>,
        image: &MetadataImage,
        config: &GroupConfig,
    ) -> GroupSettings;
    fn inputs(
        group: &mut AssignedGroup<Self>,
        image: &MetadataImage,
        config: &GroupConfig,
    ) -> Self::Inputs;
    fn is_ready(&self, _inputs: &Self::Inputs) -> bool {
        true
    }
    fn can_assign(&self, _inputs: &Self::Inputs) -> bool {
        true
    }
    /// How much there is to assign.
    fn unit_count(&mut self, image: &MetadataImage) -> usize;
    fn assignment(
        group: &AssignedGroup<Self>,
        image: Arc<MetadataImage>,
        config: &GroupConfig,
    ) -> Assignment<Self::Unit>;
}

#[derive(Clone, Debug)]
pub struct AssignedGroup<P: Protocol> {
    pub id: Text,
    pub(super) epoch: i32,
    pub(super) inputs: P::Inputs,
    pub(super) assignment_epoch: i32,
    /// When the targets were computed; in an empty group, when its last member left. 0: not known.
    pub(super) assigned_at_ms: i64,
    /// Boxed, because a node of the map has room for eleven, and most groups are smaller.
    pub(super) members: BTreeMap<Text, Box<Member<P>>>,
    /// What each member is to have.
    pub(super) targets: BTreeMap<Text, BTreeSet<P::Unit>>,
    /// Static members' ids by their instance ids.
    pub(super) instances: BTreeMap<Text, Text>,
    pub(super) alarms: BTreeMap<Text, MemberAlarms>,
    pub(super) job: JobSlot,
    pub(super) kind: P,
}

#[derive(Clone, Debug)]
pub struct Member<P: Protocol> {
    /// What it said of itself, as the log has it, but without its subscription.
    pub(super) about: P::Metadata,
    pub(super) subscription: P::Subscription,
    pub(super) current: CurrentAssignment<P::Unit>,
}

impl<P: Protocol> Member<P> {
    /// The value of its record.
    pub fn metadata(&self) -> P::Metadata {
        P::metadata(self)
    }
}

/// The state that the log tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    Empty,
    /// The topics of a streams group are missing, or do not fit its topology.
    NotReady,
    /// The targets are out of date.
    Assigning,
    /// Some members have not reached their targets.
    Reconciling,
    Stable,
}

impl GroupState {
    pub fn name(self) -> &'static str {
        match self {
            GroupState::Empty => "Empty",
            GroupState::NotReady => "NotReady",
            GroupState::Assigning => "Assigning",
            GroupState::Reconciling => "Reconciling",
            GroupState::Stable => "Stable",
        }
    }
}

impl<P: Protocol> AssignedGroup<P> {
    pub fn new(id: Text) -> Self {
        AssignedGroup {
            id,
            epoch: FIRST_EPOCH,
            inputs: P::Inputs::default(),
            assignment_epoch: FIRST_EPOCH,
            assigned_at_ms: 0,
            members: BTreeMap::new(),
            targets: BTreeMap::new(),
            instances: BTreeMap::new(),
            alarms: BTreeMap::new(),
            job: JobSlot::default(),
            kind: P::default(),
        }
    }

    pub fn type_name(&self) -> &'static str {
        P::NAME
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub fn state(&self) -> GroupState {
        if self.members.is_empty() {
            GroupState::Empty
        } else if !P::IS_EXCLUSIVE {
            GroupState::Stable
        } else if !self.kind.is_ready(&self.inputs) {
            GroupState::NotReady
        } else if self.epoch > self.assignment_epoch {
            GroupState::Assigning
        } else if self.members.values().all(|it| it.current.has_reached(self.assignment_epoch)) {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    /// A member id in the group's own memory. All maps share one copy.
    pub fn shared_id(&self, id: &Text) -> Text {
        self.members.get_key_value(id).map_or_else(|| id.detach(), |(known, _)| known.clone())
    }
}
