//! Deletes old offsets, those of deleted topics, and a group with its last offset.
//!
//! The retention time of an offset begins with its commit, and again when the group loses its last member.
//! Offsets do not expire while a member is subscribed to their topic, or while a transaction may change them.
//!
//! A group whose records the log refuses does not stop the others. The refusal is logged, and the work is repeated.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::Offset;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::wire::Text;

use crate::group::classic::State;
use crate::group::kind::GroupKind;
use crate::group::offsets::{CommittedOffset, Offsets};
use crate::group::{Group, GroupContext, GroupTimer, Groups};
use crate::runtime::WriteError;

const DELETION_RETRY_MS: u64 = 5000;

impl Groups {
    /// Returns whether the log has taken all deletions.
    pub(super) fn expire_offsets(&mut self, ctx: &mut GroupContext<'_>) -> bool {
        self.uncommitted.forget_committed(ctx.high_watermark());
        let mut is_complete = true;
        for id in self.groups.keys().cloned().collect::<Vec<Text>>() {
            is_complete &= self.expire_offsets_of(&id, ctx).is_ok();
            is_complete &= self.forget_deleted_share_topics(&id, ctx).is_ok();
        }
        is_complete
    }

    fn expire_offsets_of(
        &mut self,
        id: &Text,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), WriteError> {
        if self.image.as_ref().is_some_and(|image| image.is_retention_paused()) {
            return Ok(());
        }

        let group = self.groups.get_mut(id).expect("it is one of them");
        let Some(start_ms) = group.retention_start_ms(ctx)? else { return Ok(()) };
        let is_old = |offset: &CommittedOffset| {
            let since = offset.committed_ms.max(start_ms);
            let expires = since.saturating_add(ctx.config.offsets_retention_ms);
            ctx.wall_ms >= offset.expires_ms.unwrap_or(expires)
        };
        let expired = group.offsets.iter().filter(|(topic, partition, offset)| {
            is_old(offset)
                && !group.is_subscribed(topic)
                && !group.pending.contains(topic, *partition)
        });
        let expired: Vec<(Text, i32)> = expired.map(|(topic, i, _)| (topic.clone(), i)).collect();
        self.delete_offsets(id, &expired, ctx)?;
        let group = &self.groups[id];
        let is_unused = group.offsets.is_empty()
            && group.pending.is_empty()
            && group.is_empty()
            && group.classic().is_none_or(|classic| classic.pending_joins.is_empty());
        if is_unused {
            self.delete_group(id, "it is empty and has no offsets", ctx)
        } else {
            Ok(())
        }
    }

    /// Deletes the offsets of topics that were deleted.
    pub fn on_topics_deleted(&mut self, topics: &[Text], ctx: &mut GroupContext<'_>) {
        let is_waiting = !self.deleted_topics.is_empty();
        self.deleted_topics.extend(topics.iter().map(|topic| (topic.clone(), ctx.log_end())));
        if !is_waiting {
            self.delete_offsets_of_deleted_topics(ctx);
        }
    }

    pub(super) fn delete_offsets_of_deleted_topics(&mut self, ctx: &mut GroupContext<'_>) {
        let found = self.groups.iter().filter_map(|(id, group)| {
            let all = group.pending.all().chain([&group.offsets]);
            let deleted: BTreeSet<(Text, i32)> =
                all.flat_map(|offsets| of_topics(offsets, &self.deleted_topics)).cold_collect();
            (!deleted.is_empty()).then(|| (id.clone(), Vec::from_iter(deleted)))
        });
        let mut is_complete = true;
        for (id, deleted) in found.collect::<Vec<_>>() {
            is_complete &= self.delete_offsets(&id, &deleted, ctx).is_ok();
        }
        if is_complete {
            self.deleted_topics.clear();
        } else {
            ctx.schedule(ctx.after_ms(DELETION_RETRY_MS), GroupTimer::DeletedTopics);
        }
    }
}

/// The partitions of deleted topics that have offsets. A later offset belongs to a new topic of the same name.
fn of_topics(offsets: &Offsets, deleted: &BTreeMap<Text, Offset>) -> Vec<(Text, i32)> {
    // Either side may have thousands of topics.
    let names: Vec<&Text> = match offsets.topics().len() < deleted.len() {
        true => offsets.topics().map(|(topic, _)| topic).collect(),
        false => deleted.keys().collect(),
    };
    let of_topic = |topic: &Text| {
        let (partitions, end) = (offsets.of_topic(topic)?, deleted.get(topic)?);
        let earlier = partitions.iter().filter(|(_, offset)| offset.at < *end);
        Some(earlier.map(|(&partition, _)| (topic.clone(), partition)).collect::<Vec<_>>())
    };
    names.into_iter().filter_map(of_topic).flatten().collect()
}

impl Group {
    /// The retention of no offset begins earlier. `None`: the members may use any offset.
    fn retention_start_ms(
        &mut self,
        ctx: &mut GroupContext<'_>,
    ) -> Result<Option<i64>, WriteError> {
        const WITH_THE_COMMIT: i64 = i64::MIN;
        let classic = match &mut self.kind {
            GroupKind::Classic(classic) => classic,
            GroupKind::Consumer(it) => {
                return Ok(it.empty_since_ms(ctx)?.or(Some(WITH_THE_COMMIT)));
            }
            GroupKind::Streams(it) => return Ok(it.empty_since_ms(ctx)?.or(Some(WITH_THE_COMMIT))),
            // It never expires.
            GroupKind::Share(_) => return Ok(None),
        };
        Ok(match (classic.state(), &classic.protocol_type) {
            // The group never had members.
            (_, None) => Some(WITH_THE_COMMIT),
            (State::Empty, Some(_)) => classic.state_since_ms.or(Some(WITH_THE_COMMIT)),
            (State::Stable, Some(_)) if classic.subscribed.is_some() => Some(WITH_THE_COMMIT),
            _ => None,
        })
    }
}
