//! The share coordinator: the durable state of the share partitions in one partition of `__share_group_state`.
//! Pure, with its submodules.
//!
//! The group coordinator initializes and deletes a state. The leader of the data partition reads it once, which
//! fences earlier leaders, and then writes changes. The topic is not compacted, because an update is a difference.
//! Instead all states get a snapshot from time to time, and the log before these is deleted.

use std::collections::BTreeMap;
use std::fmt;

use ottla_base::types::{Offset, TopicId};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use self::record::ShareRecord;
use self::state::{Epochs, NO_LEADER, ShareState, Summary};
use crate::delivery::stored::{StoredState, UNSET};
use crate::memory::Growth;
use crate::runtime::{Context, Record, ReplayError, StateMachine, WriteError};

pub mod record;
pub mod state;
#[cfg(test)]
mod tests;

pub const TOPIC: &str = "__share_group_state";
/// Level 1 turns share groups on, level 2 dead letters.
pub const FEATURE: &str = "share.version";

/// Of one state. More than a window can have, and few enough for a snapshot below 1 MiB.
const RANGES_MAX: usize = 45_000;
/// Estimates of memory.
const STATE_BYTES: usize = 600;
const RANGE_BYTES: usize = 48;

pub type ShareContext<'a> = Context<'a, ShareStates>;

/// Names a share partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareKey {
    pub group: Text,
    pub topic: TopicId,
    pub partition: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareStateConfig {
    pub updates_per_snapshot: u32,
    pub prune_interval_ms: u64,
}

#[derive(Clone, Debug, Default)]
pub struct ShareStates {
    by_key: BTreeMap<ShareKey, ShareState>,
    is_pruning_due: bool,
    /// Where the last snapshots of all states begin and end.
    snapshots: (Offset, Offset),
}

impl ShareKey {
    /// Reads the key of FindCoordinator. The group may have colons, too.
    pub fn parse(text: &str) -> Option<ShareKey> {
        let (rest, partition) = text.rsplit_once(':')?;
        let (group, topic) = rest.rsplit_once(':').filter(|(group, _)| !group.trim().is_empty())?;
        let (topic, partition) = (TopicId::parse(topic)?, partition.parse().ok()?);
        Some(ShareKey { group: Text::new(group), topic, partition })
    }
}

/// The hash of this text chooses the coordinator.
impl fmt::Display for ShareKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.group, self.topic, self.partition)
    }
}

impl StateMachine for ShareStates {
    type Response = ();
    /// The only one is for pruning.
    type Timer = ();
    type Config = ShareStateConfig;

    fn replay(&mut self, _at: Offset, record: Record) -> Result<(), ReplayError> {
        let (key, record) = record::decode(record)?;
        self.apply(&key, record);
        Ok(())
    }

    fn on_loaded(&mut self, ctx: &mut ShareContext<'_>) {
        ctx.schedule(ctx.after_ms(ctx.config.prune_interval_ms), ());
    }

    fn on_timer(&mut self, (): (), ctx: &mut ShareContext<'_>) {
        self.is_pruning_due = true;
        ctx.schedule(ctx.after_ms(ctx.config.prune_interval_ms), ());
    }

    fn size_bytes(&self) -> usize {
        let sizes = self.by_key.iter().map(|(key, it)| (key.group.len(), it.stored.range_count()));
        sizes.map(|(name, ranges)| STATE_BYTES + name + ranges * RANGE_BYTES).sum()
    }

    fn has_work(&self) -> bool {
        self.is_pruning_due
    }
}

/// A request that succeeds has appended a record, unless the log has its effect already. So a coordinator that
/// does not know of its successor confirms nothing new (decision 0034).
impl ShareStates {
    pub fn get(&self, key: &ShareKey) -> Option<&ShareState> {
        self.by_key.get(key)
    }

    /// Creates or resets a state. A repetition of the last request keeps what was delivered since.
    pub fn initialize(
        &mut self,
        key: &ShareKey,
        (state_epoch, start): (i32, i64),
        ctx: &mut ShareContext<'_>,
    ) -> Result<(), ErrorCode> {
        let new = ShareState::new(state_epoch, start);
        let state = match self.get(key) {
            _ if state_epoch < 0 => return Err(ErrorCode::InvalidRequest),
            Some(it) if state_epoch < it.epochs.state => return Err(ErrorCode::FencedStateEpoch),
            Some(it) if state_epoch == it.epochs.state && [UNSET, it.initial].contains(&start) => {
                // A repetition: the state was created with these values.
                it.next_snapshot()
            }
            Some(it) => ShareState { snapshot_epoch: it.snapshot_epoch.wrapping_add(1), ..new },
            None => {
                let growth = Growth { bytes: STATE_BYTES + key.group.len(), is_new: true };
                ctx.reserve(growth).map(|()| new).map_err(WriteError::code)?
            }
        };
        self.append(key, ShareRecord::Snapshot(state), ctx)
    }

    /// Returns the state epoch and the state. From now on no earlier leader can write.
    pub fn read(
        &mut self,
        key: &ShareKey,
        leader_epoch: i32,
        ctx: &mut ShareContext<'_>,
    ) -> Result<(i32, StoredState), ErrorCode> {
        let state = self.get(key).filter(|_| leader_epoch >= 0).ok_or(ErrorCode::InvalidRequest)?;
        if leader_epoch < state.epochs.leader {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        let read = (state.epochs.state, state.stored.clone());
        self.update(key, leader_epoch, &StoredState::new(UNSET, -1), ctx)?;
        Ok(read)
    }

    pub fn write(
        &mut self,
        key: &ShareKey,
        epochs: Epochs,
        write: &StoredState,
        ctx: &mut ShareContext<'_>,
    ) -> Result<(), ErrorCode> {
        let state = self.get(key).filter(|_| epochs.leader >= 0 && epochs.state >= 0);
        let state = state.ok_or(ErrorCode::InvalidRequest)?;
        if epochs.leader < state.epochs.leader {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        // The epochs of a group begin again when it is deleted, so they alone do not show that the writer has read
        // this state.
        if epochs.state != state.epochs.state || state.epochs.leader == NO_LEADER {
            return Err(ErrorCode::FencedStateEpoch);
        }
        if state.stored.includes(write) {
            // A repetition: the log has this write.
            return Ok(());
        }
        // Each range of a write may split one of the state.
        if state.stored.range_count() * 2 + write.range_count() * 2 > RANGES_MAX {
            let mut merged = state.stored.clone();
            merged.merge(write);
            if merged.range_count() > RANGES_MAX {
                return Err(ErrorCode::InvalidRequest);
            }
        }
        let growth = Growth { bytes: write.range_count() * RANGE_BYTES, is_new: false };
        ctx.reserve(growth).map_err(WriteError::code)?;
        self.update(key, state.epochs.leader, write, ctx)
    }

    pub fn delete(&mut self, key: &ShareKey, ctx: &mut ShareContext<'_>) -> Result<(), ErrorCode> {
        self.append(key, ShareRecord::Deletion, ctx)
    }

    pub fn summary(&self, key: &ShareKey) -> Summary {
        self.get(key).unwrap_or(&ShareState::new(0, UNSET)).summary()
    }

    /// If pruning is due: deletes the states of deleted topics, and writes snapshots of all others. Returns where
    /// the log may start once this decision is committed.
    ///
    /// That is at the snapshots of the time before. These are on the disk even if the topic's durability is relaxed.
    pub fn prune(
        &mut self,
        exists: impl Fn(TopicId) -> bool,
        ctx: &mut ShareContext<'_>,
    ) -> Option<Offset> {
        if !std::mem::take(&mut self.is_pruning_due) {
            return None;
        }
        for key in Vec::from_iter(self.by_key.keys().filter(|it| !exists(it.topic)).cloned()) {
            self.delete(&key, ctx).ok()?;
        }
        let ((start, idle_end), end) = (self.snapshots, ctx.log_end());
        if end > idle_end {
            for key in Vec::from_iter(self.by_key.keys().cloned()) {
                let snapshot = ShareRecord::Snapshot(self.by_key[&key].next_snapshot());
                self.append(&key, snapshot, ctx).ok()?;
            }
            self.snapshots = (end, ctx.log_end());
        }
        Some(start)
    }

    fn update(
        &mut self,
        key: &ShareKey,
        leader_epoch: i32,
        write: &StoredState,
        ctx: &mut ShareContext<'_>,
    ) -> Result<(), ErrorCode> {
        let state = &self.by_key[key];
        let record = if state.updates >= ctx.config.updates_per_snapshot {
            let mut snapshot = state.next_snapshot();
            snapshot.merge(leader_epoch, write);
            ShareRecord::Snapshot(snapshot)
        } else {
            // Kafka replays the start and the count of an update as they are, so a late write must not lower them.
            let mut changes = StoredState::new(state.stored.start(), state.stored.complete_count());
            changes.merge(write);
            ShareRecord::Update { snapshot_epoch: state.snapshot_epoch, leader_epoch, changes }
        };
        self.append(key, record, ctx)
    }

    fn append(
        &mut self,
        key: &ShareKey,
        record: ShareRecord,
        ctx: &mut ShareContext<'_>,
    ) -> Result<(), ErrorCode> {
        let encoded = record::encode(key, &record, ctx.wall_ms).map_err(WriteError::from);
        encoded.and_then(|it| ctx.append(vec![it])).map_err(WriteError::code)?;
        self.apply(key, record);
        Ok(())
    }

    fn apply(&mut self, key: &ShareKey, record: ShareRecord) {
        match (record, self.by_key.get_mut(key)) {
            (ShareRecord::Snapshot(snapshot), Some(state)) => state.replace(snapshot),
            (ShareRecord::Snapshot(snapshot), None) => {
                self.by_key.insert(ShareKey { group: key.group.detach(), ..*key }, snapshot);
            }
            (ShareRecord::Update { leader_epoch, changes, .. }, Some(state)) => {
                state.merge(leader_epoch, &changes);
                state.updates += 1;
            }
            // Its snapshot was pruned, so a later one follows.
            (ShareRecord::Update { .. }, None) => {}
            (ShareRecord::Deletion, _) => drop(self.by_key.remove(key)),
        }
    }
}
