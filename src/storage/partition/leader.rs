//! The state of a leader: how far each follower is, and which of them are in sync.
//!
//! Pure, as all of the replica. A follower that fetches from an offset has every record before it. The high
//! watermark waits for all replicas that are in sync or may be, and also for those that will join soon.
//! Otherwise a busy partition could prevent them from ever joining.

use std::time::Duration;

use ottla_base::types::{BrokerEpoch, Instant, LeaderEpoch, NodeId, Offset};
use ottla_metadata::topic::PartitionRegistration;
use serde::{Deserialize, Serialize};

use crate::partition::isr::Isr;

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub struct Leader {
    isr: Isr,
    /// The other replicas, in the order of the assignment.
    followers: Vec<FollowerProgress>,
    /// The end of this replica's log when it became the leader.
    epoch_start_offset: Offset,
}

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
struct FollowerProgress {
    id: NodeId,
    /// The broker epoch in the metadata. `None` while the broker is fenced or shuts down.
    active_epoch: Option<BrokerEpoch>,
    /// The broker epoch in the last fetch.
    fetched_epoch: Option<BrokerEpoch>,
    /// The last fetch in this leader epoch, if there is one.
    fetched: Option<Fetched>,
    /// When the follower last had all records.
    caught_up_at: Option<Instant>,
    /// Whether the follower was caught up at its last fetch, or at the last periodic check.
    is_caught_up: bool,
    /// Its disk is impaired, so it does not join the ISR, and the high watermark does not wait for that.
    is_kept_out: bool,
}

/// The last fetch of a follower.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Fetched {
    end: Offset,
    durable_end: Offset,
    /// The last acknowledgement between two fetches. It may have overtaken the fetch up to there.
    announced_end: Offset,
    log_start: Offset,
    goal: Goal,
}

/// The end of the leader's log at some fetch. A follower that reaches it was caught up at that time.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Goal {
    end: Offset,
    at: Instant,
}

/// A member of the ISR has this fraction of `replica.lag.time.max.ms` to reach a goal. Kafka gives
/// it one fetch, so producers with many batches in flight push out a follower that is only a moment
/// behind. With the whole time, one slow follower could hold them back for ever.
const GOAL_TIME_PARTS: u32 = 4;

/// The state of a follower, from its fetch. The caller has checked that its log does not diverge from ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerState {
    pub replica: NodeId,
    /// `None` in old versions, which do not send it.
    pub broker_epoch: Option<BrokerEpoch>,
    pub fetch_offset: Offset,
    /// Everything below is as durable as the follower is set to make it. At most `fetch_offset`.
    pub durable_end: Offset,
    pub log_start: Offset,
}

/// The follower has synced its log up to `end` since it sent its last fetch.
#[derive(Clone, Copy, Debug)]
pub struct FollowerAck {
    pub replica: NodeId,
    pub broker_epoch: BrokerEpoch,
    pub leader_epoch: LeaderEpoch,
    pub end: Offset,
}

impl Leader {
    pub fn new(
        local_id: NodeId,
        registration: &PartitionRegistration,
        active: impl Fn(NodeId) -> Option<BrokerEpoch>,
        log_end: Offset,
        now: Instant,
    ) -> Leader {
        let mut leader = Leader {
            isr: Isr::new(&registration.isr),
            followers: Vec::new(),
            epoch_start_offset: log_end,
        };
        leader.set_followers(local_id, &registration.replicas, active, now);
        leader
    }

    pub fn set_followers(
        &mut self,
        local_id: NodeId,
        replicas: &[NodeId],
        active: impl Fn(NodeId) -> Option<BrokerEpoch>,
        now: Instant,
    ) {
        let known = std::mem::take(&mut self.followers);
        let others = replicas.iter().copied().filter(|&id| id != local_id);
        self.followers = others
            .map(|id| {
                let known = known.iter().find(|follower| follower.id == id).cloned();
                let mut follower = known.unwrap_or_else(|| {
                    // Members of the ISR count as caught up at first. Other replicas have to catch up
                    // before they can join.
                    let is_member = self.isr.committed().contains(&id);
                    FollowerProgress {
                        id,
                        active_epoch: None,
                        fetched_epoch: None,
                        fetched: None,
                        caught_up_at: is_member.then_some(now),
                        is_caught_up: is_member,
                        is_kept_out: false,
                    }
                });
                follower.set_active_epoch(active(id), &self.isr);
                follower
            })
            .collect();
    }

    /// Brokers were registered, fenced or unfenced.
    pub fn on_brokers(&mut self, active: impl Fn(NodeId) -> Option<BrokerEpoch>) {
        for follower in &mut self.followers {
            follower.set_active_epoch(active(follower.id), &self.isr);
        }
    }

    pub(super) fn keep_out(&mut self, id: NodeId, is_kept_out: bool) {
        if let Some(follower) = self.followers.iter_mut().find(|it| it.id == id) {
            follower.is_kept_out = is_kept_out;
        }
    }

    pub(super) fn is_kept_out(&self, id: NodeId) -> bool {
        self.followers.iter().any(|follower| follower.id == id && follower.is_kept_out)
    }

    /// Whether `active` has another epoch for a follower outside the ISR, which may then join.
    pub(super) fn has_new_candidate(&self, active: impl Fn(NodeId) -> Option<BrokerEpoch>) -> bool {
        let mut outside =
            self.followers.iter().filter(|follower| !self.isr.committed().contains(&follower.id));
        outside.any(|follower| {
            active(follower.id).is_some_and(|epoch| follower.active_epoch != Some(epoch))
        })
    }

    /// Whether only a follower that is kept out could take over.
    pub(super) fn keeps_out_successor(&self) -> bool {
        let is_candidate = |follower: &FollowerProgress| {
            follower.is_kept_out && follower.is_caught_up && follower.active_epoch.is_some()
        };
        self.isr.committed().len() == 1 && self.followers.iter().any(is_candidate)
    }

    pub fn isr(&self) -> &Isr {
        &self.isr
    }

    pub fn isr_mut(&mut self) -> &mut Isr {
        &mut self.isr
    }

    pub fn epoch_start_offset(&self) -> Offset {
        self.epoch_start_offset
    }

    pub fn replica_count(&self) -> usize {
        self.followers.len() + 1
    }

    pub fn has_follower(&self, id: NodeId) -> bool {
        self.followers.iter().any(|follower| follower.id == id)
    }

    /// Whether the broker of this follower is neither fenced nor shutting down.
    pub fn is_active(&self, id: NodeId) -> bool {
        self.followers.iter().any(|follower| follower.id == id && follower.active_epoch.is_some())
    }

    /// No follower could fetch before `now`, so no member lags yet.
    pub fn begin_serving(&mut self, now: Instant) {
        for follower in self.followers.iter_mut().filter(|it| it.caught_up_at.is_some()) {
            follower.caught_up_at = Some(now);
        }
    }

    /// Returns whether the follower is a member that has lost committed records. Only the first fetch of a
    /// process shows that: a later one may have been overtaken on its way.
    pub fn on_fetch_below_high_watermark(
        &mut self,
        id: NodeId,
        broker_epoch: Option<BrokerEpoch>,
    ) -> bool {
        let known = self.followers.iter_mut().find(|follower| follower.id == id);
        let Some(follower) = known.filter(|_| self.isr.committed().contains(&id)) else {
            return false;
        };
        if follower.fetched.is_none() || follower.fetched_epoch != broker_epoch {
            (follower.fetched, follower.caught_up_at, follower.is_caught_up) = (None, None, false);
        }
        follower.caught_up_at.is_none()
    }

    /// Whether the fetch is from an earlier incarnation of the broker.
    pub fn is_stale(&self, replica: NodeId, broker_epoch: BrokerEpoch) -> bool {
        let follower = self.followers.iter().find(|follower| follower.id == replica);
        follower
            .and_then(|follower| follower.active_epoch)
            .is_some_and(|known| known > broker_epoch)
    }

    /// The broker epoch to name when `id` is proposed as a member.
    pub fn proposed_epoch(&self, id: NodeId) -> Option<BrokerEpoch> {
        match self.isr.joining() {
            Some((joining, broker_epoch)) if joining == id => broker_epoch,
            _ => self.followers.iter().find(|follower| follower.id == id)?.fetched_epoch,
        }
    }

    /// The offset of the last fetch of `id`.
    pub fn fetch_offset(&self, id: NodeId) -> Option<Offset> {
        Some(self.followers.iter().find(|follower| follower.id == id)?.fetched?.end)
    }

    /// The offset up to which all required replicas have the records. `local_end` is the end of this
    /// replica.
    pub fn replicated_end(&self, local_end: Offset) -> Offset {
        let mut end = local_end;
        for follower in &self.followers {
            if self.isr.may_contain(follower.id) || follower.is_joining() {
                end = end.min(follower.acked_end());
            }
        }
        end
    }

    /// The lowest log start of all live replicas. Below it all records are deleted (DeleteRecords).
    pub fn low_watermark(&self, local_start: Offset) -> Offset {
        let active = self.followers.iter().filter(|follower| follower.active_epoch.is_some());
        let start =
            |follower: &FollowerProgress| follower.fetched.map_or(Offset(0), |it| it.log_start);
        active.map(start).fold(local_start, Offset::min)
    }

    pub fn on_fetch(
        &mut self,
        fetch: &FollowerState,
        log_end: Offset,
        lag_max: Duration,
        now: Instant,
    ) {
        let known = self.followers.iter_mut().find(|follower| follower.id == fetch.replica);
        if let Some(follower) = known {
            // The high watermark waits for a replica that is about to join, so that one must be near.
            let is_member = self.isr.committed().contains(&follower.id);
            let goal_time = if is_member { lag_max / GOAL_TIME_PARTS } else { Duration::ZERO };

            follower.on_fetch(fetch, Goal { end: log_end, at: now }, goal_time);
            follower.is_caught_up = follower.has_caught_up(log_end, lag_max, now);
        }
    }

    /// An acknowledgement counts only as far as a fetch of the same process has shown its log to
    /// agree with ours.
    pub(super) fn on_durable(&mut self, ack: &FollowerAck) {
        let &FollowerAck { replica, broker_epoch, end, .. } = ack;
        let known = self.followers.iter_mut().find(|follower| follower.id == replica);
        let same_process = known.filter(|follower| follower.fetched_epoch == Some(broker_epoch));
        if let Some(fetched) = same_process.and_then(|follower| follower.fetched.as_mut()) {
            fetched.announced_end = end;
            fetched.durable_end = fetched.durable_end.max(end.min(fetched.end));
        }
    }

    /// Whether the replica may be proposed as a member: it has all records that may be committed, including
    /// those that an earlier leader has committed without the knowledge of this one.
    pub fn may_join(&self, id: NodeId, high_watermark: Offset) -> bool {
        let Some(follower) = self.followers.iter().find(|it| it.id == id) else { return false };
        let end = follower.acked_end();
        !self.isr.is_pending()
            && !self.isr.may_contain(id)
            && follower.is_eligible()
            && end >= high_watermark.max(self.epoch_start_offset)
    }

    /// The in-sync follower that a consumer should read from `offset` on, among those that `is_near`
    /// accepts: the one with the most records, and then the one that was caught up last (KIP-392).
    pub fn nearest_replica(
        &self,
        offset: Offset,
        is_near: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let has_offset = |follower: &&FollowerProgress| {
            let range = follower.fetched.map(|fetched| fetched.log_start..=fetched.end);
            range.is_some_and(|range| range.contains(&offset))
        };
        let members = self.followers.iter().filter(|it| self.isr.committed().contains(&it.id));
        let near = members.filter(has_offset).filter(|follower| is_near(follower.id));
        let order = |it: &&FollowerProgress| (it.fetched.map(|it| it.end), it.caught_up_at, it.id);
        near.max_by_key(order).map(|follower| follower.id)
    }

    /// To be called when records were appended at `base`. A member that has everything before them begins
    /// to lag now, however long ago it said so: its fetches leave out an idle partition.
    pub fn on_appended(&mut self, base: Offset, now: Instant) {
        for follower in &mut self.followers {
            if follower.fetched.is_some_and(|it| it.durable_end == base)
                && self.isr.may_contain(follower.id)
            {
                follower.caught_up_at = Some(now);
            }
        }
    }

    /// Whether every follower has all records, or else has fallen behind and left the in-sync set.
    pub fn ignores_ticks(&self, log_end: Offset) -> bool {
        self.followers.iter().all(|follower| match follower.fetched {
            Some(fetched) if fetched.durable_end == log_end => follower.is_caught_up,
            _ => !follower.is_caught_up && !self.isr.committed().contains(&follower.id),
        })
    }

    /// Returns the members that have fallen behind.
    pub fn on_tick(&mut self, log_end: Offset, lag_max: Duration, now: Instant) -> Vec<NodeId> {
        for follower in &mut self.followers {
            follower.is_caught_up = follower.has_caught_up(log_end, lag_max, now);
        }
        let late = self.followers.iter().filter(|follower| !follower.is_caught_up);
        late.map(|it| it.id).filter(|id| self.isr.committed().contains(id)).collect()
    }
}

impl FollowerProgress {
    /// A broker that comes back must catch up again before the high watermark waits for it.
    /// Otherwise producers would stand still while it copies all that it has missed.
    fn set_active_epoch(&mut self, epoch: Option<BrokerEpoch>, isr: &Isr) {
        let is_back = epoch.is_some() && epoch != self.active_epoch;
        if is_back && !isr.may_contain(self.id) {
            self.fetched = None;
            self.caught_up_at = None;
            self.is_caught_up = false;
        }
        self.active_epoch = epoch;
    }

    /// `newest` is the present end of the leader's log. An earlier goal stays for `goal_time`.
    fn on_fetch(&mut self, fetch: &FollowerState, newest: Goal, goal_time: Duration) {
        assert!(fetch.durable_end <= fetch.fetch_offset, "nothing unwritten is durable");

        // Under load the follower is never durable up to its goal, but it stops fetching when its
        // sync takes long.
        let earlier = self.fetched.map(|last| last.goal);
        let is_reached = |goal: &Goal| fetch.fetch_offset >= goal.end;
        let reached = [Some(newest), earlier].into_iter().flatten().find(is_reached);
        self.caught_up_at = self.caught_up_at.max(reached.map(|goal| goal.at));

        let is_open = |goal: &Goal| !is_reached(goal) && newest.at.since(goal.at) < goal_time;
        let goal = earlier.filter(is_open).unwrap_or(newest);

        // An acknowledgement may have overtaken this fetch. It never counts for a later one, nor
        // for a follower that has lost records since.
        let is_same_process = self.fetched_epoch == fetch.broker_epoch;
        let last = self.fetched.filter(|last| is_same_process && last.end <= fetch.fetch_offset);
        let announced_end =
            last.map_or(Offset(0), |last| last.announced_end.min(fetch.fetch_offset));

        self.fetched_epoch = fetch.broker_epoch;
        self.fetched = Some(Fetched {
            end: fetch.fetch_offset,
            durable_end: fetch.durable_end.max(announced_end),
            announced_end: Offset(0),
            log_start: fetch.log_start,
            goal,
        });
    }

    fn acked_end(&self) -> Offset {
        match self.fetched {
            None => Offset(0),
            // Each replica decides by its own `flush.messages` what it acknowledges.
            Some(fetched) => fetched.durable_end,
        }
    }

    fn has_caught_up(&self, leader_end: Offset, lag_max: Duration, now: Instant) -> bool {
        self.fetched.is_some_and(|fetched| fetched.durable_end == leader_end)
            || self.caught_up_at.is_some_and(|at| now.since(at) <= lag_max)
    }

    /// Whether the follower is not a member yet, but may become one soon.
    fn is_joining(&self) -> bool {
        self.is_caught_up && self.is_eligible()
    }

    /// Whether the broker is active, and has not restarted since its last fetch.
    fn is_eligible(&self) -> bool {
        let is_same = |active| self.fetched_epoch.is_none_or(|fetched| fetched == active);
        if self.is_kept_out {
            return false;
        }
        self.fetched.is_some() && self.active_epoch.is_some_and(is_same)
    }
}
