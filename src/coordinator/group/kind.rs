//! The kinds of groups. An id belongs to one kind at a time, and the offsets stay when the kind changes.

use std::sync::Arc;

use ottla_metadata::image::MetadataImage;
use ottla_protocol::wire::{EncodeError, Text};

use crate::group::assigned::change::Change;
use crate::group::assigned::{AssignedGroup, Protocol};
use crate::group::classic::ClassicGroup;
use crate::group::consumer::ConsumerGroup;
use crate::group::share::ShareGroup;
use crate::group::streams::StreamsGroup;
use crate::group::{Group, GroupContext, GroupError, GroupTimer, Groups, record};
use crate::runtime::Record;

#[derive(Clone)]
pub enum GroupKind {
    /// Its leader assigns. A group that only has offsets is an empty one of these.
    Classic(Box<ClassicGroup>),
    /// Some of its members may still speak the classic protocol.
    Consumer(Box<ConsumerGroup>),
    Share(Box<ShareGroup>),
    Streams(Box<StreamsGroup>),
}

/// A match with one arm for a classic group, and one for an `AssignedGroup` of any protocol.
macro_rules! by_kind {
    ($kind:expr, $classic:pat => $if_classic:expr, $group:ident => $if_assigned:expr $(,)?) => {
        match $kind {
            GroupKind::Classic($classic) => $if_classic,
            GroupKind::Consumer($group) => $if_assigned,
            GroupKind::Share($group) => $if_assigned,
            GroupKind::Streams($group) => $if_assigned,
        }
    };
}

impl GroupKind {
    pub(super) fn empty(id: &Text, now_ms: i64) -> GroupKind {
        GroupKind::Classic(Box::new(ClassicGroup::new(id.clone(), now_ms)))
    }
}

impl Group {
    pub fn classic(&self) -> Option<&ClassicGroup> {
        if let GroupKind::Classic(group) = &self.kind { Some(group) } else { None }
    }

    pub fn type_name(&self) -> &'static str {
        by_kind!(&self.kind, _ => "classic", it => it.type_name())
    }

    pub fn state_name(&self) -> &'static str {
        by_kind!(&self.kind, it => it.state().name(), it => it.state().name())
    }

    pub fn member_count(&self) -> usize {
        by_kind!(&self.kind, it => it.members.len(), it => it.members.len())
    }

    pub fn is_empty(&self) -> bool {
        by_kind!(&self.kind, it => it.is_empty(), it => it.is_empty())
    }

    /// Whether offsets of `topic` are in use.
    pub fn is_subscribed(&self, topic: &str) -> bool {
        by_kind!(&self.kind, it => it.is_subscribed(topic), it => it.is_subscribed(topic))
    }

    /// The records that delete all of the group but its offsets.
    pub(super) fn deletion(&self) -> Result<Vec<Record>, EncodeError> {
        by_kind!(&self.kind, _ => Ok(vec![record::group_deletion(&self.id)?]), it => it.deletion())
    }

    pub(super) fn on_loaded(&mut self, image: &MetadataImage, ctx: &mut GroupContext<'_>) {
        by_kind!(&mut self.kind, it => it.on_loaded(ctx), it => it.on_loaded(image, ctx));
        if let GroupKind::Streams(streams) = &mut self.kind {
            streams.restart_endpoint_epoch(ctx.log_end());
        }
        if let GroupKind::Consumer(consumers) = &mut self.kind {
            consumers.doubt_confirmations();
        }
    }
}

impl Groups {
    pub(super) fn classic(&mut self, id: &str) -> Option<&mut ClassicGroup> {
        let kind = &mut self.groups.get_mut(id)?.kind;
        if let GroupKind::Classic(group) = kind { Some(group) } else { None }
    }

    /// The group, if it is of this kind, and the topics that it needs.
    pub(super) fn assigned<P: Protocol>(
        &mut self,
        id: &str,
    ) -> Option<(&mut AssignedGroup<P>, Arc<MetadataImage>)> {
        let group = P::of(&mut self.groups.get_mut(id)?.kind)?;
        Some((group, self.image.clone().unwrap_or_default()))
    }

    pub(super) fn find<P: Protocol>(
        &mut self,
        id: &str,
    ) -> Result<&mut AssignedGroup<P>, GroupError> {
        let group = self.groups.get_mut(id).ok_or_else(|| GroupError::missing(id))?;
        P::of(&mut group.kind).ok_or_else(|| GroupError::other_kind(id, P::NAME))
    }

    pub(super) fn kind_of(&self, id: &str) -> Result<&GroupKind, GroupError> {
        self.groups.get(id).map(|group| &group.kind).ok_or_else(|| GroupError::missing(id))
    }

    /// Adds a group whose first records are in the log. It may take the place of a classic one.
    pub(super) fn install<P: Protocol>(
        &mut self,
        mut group: AssignedGroup<P>,
        image: &MetadataImage,
        ctx: &mut GroupContext<'_>,
    ) {
        if let Some(classic) = self.classic(&group.id) {
            classic.end(ctx);
        }
        group.on_loaded(image, ctx);
        let place = self.group_or_new(&group.id, ctx.wall_ms);
        place.kind = P::into_kind(group);
    }

    /// The last record with a value decides the kind: compaction may have removed the tombstones of the kind before.
    pub(super) fn replay_change<P: Protocol>(&mut self, id: &Text, change: Change<P>) {
        let is_known = self.groups.get_mut(id).is_some_and(|it| P::of(&mut it.kind).is_some());
        if !is_known && change.is_deletion() {
            return;
        }
        if matches!(change, Change::Epoch(None)) {
            return self.replay_end(id);
        }
        let group = self.group_or_new(id, 0);
        if !is_known {
            group.kind = P::into_kind(AssignedGroup::new(group.id.clone()));
        }
        P::of(&mut group.kind).expect("it is of this kind now").apply(change);
    }

    /// A group was deleted, or changes its kind. In the second case its offsets stay valid.
    pub(super) fn replay_end(&mut self, id: &Text) {
        let group = self.groups.get_mut(id).expect("the caller has found it");
        group.kind = GroupKind::empty(&group.id, 0);
        if group.offsets.is_empty() && group.pending.is_empty() {
            self.groups.remove(id);
        }
    }

    pub(super) fn on_member_timer(
        &mut self,
        (group_id, id): (&Text, &Text),
        timer: &GroupTimer,
        ctx: &mut GroupContext<'_>,
    ) {
        let image = self.image();
        let Some(group) = self.groups.get_mut(group_id) else { return };
        by_kind!(
            &mut group.kind,
            // The other timer is left from the consumer group that it was until just now.
            it => if matches!(timer, GroupTimer::Session(..)) {
                it.on_session_end(id, ctx);
            },
            it => if it.on_member_timer(id, timer, &image, ctx) {
                self.after_member_event(group_id, ctx);
            },
        );
    }
}
