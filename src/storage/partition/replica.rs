//! One replica of one partition: its leader, its committed records, and what has to happen next.
//!
//! Pure, with its submodules.
//! Events come in through `on_*`, what must happen goes out as [`Effect`]s, which the partition
//! executes in order. `leader` knows how far the other replicas are, `isr` which of them are in sync,
//! `follower` what this one fetches, `confirmation` whether it can be trusted after a restart. A partition on a
//! single broker uses the same code, with one replica.
//!
//! Invariants, checked after every event:
//!   high_watermark <= log_end, durable_end <= log_end
//!   the high watermark falls only by a truncation
//!   with fewer than `min.insync.replicas` in sync, the high watermark does not move (KIP-966 needs this)

use std::time::Duration;

use ottla_base::types::{BrokerEpoch, Instant, LeaderEpoch, NodeId, Offset};
use ottla_config::tables::topic::TopicConfig;
use ottla_metadata::topic::PartitionRegistration;
use serde::{Deserialize, Serialize};

use self::confirmation::{LastStop, LogTip, UnconfirmedLeader};
use crate::log::epochs::LeaderEpochs;
use crate::partition::follower::{Follower, ReplicaFetch, ReplicaFetchResult};
use crate::partition::isr::IsrChange;
use crate::partition::leader::{FollowerAck, FollowerState, Leader};

pub mod confirmation;

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub struct Replica {
    local_id: NodeId,
    role: Role,
    leader_epoch: LeaderEpoch,
    /// The number of changes of the partition in the metadata log.
    partition_epoch: i32,
    config: ReplicaConfig,
    /// The next offset to assign.
    log_end: Offset,
    /// Everything below survives a power loss.
    durable_end: Offset,
    /// Everything below is on every in-sync replica. Consumers read no further.
    high_watermark: Offset,
    /// The new start of the log, until it is in a checkpoint. Deleted records must not come back after a
    /// power loss.
    pending_log_start: Option<Offset>,
    /// Set from a restart until it is known that this replica lacks no committed record.
    unconfirmed: Option<LastStop>,
    /// A leader does not move its high watermark now (`partition/cut`).
    pub(super) is_held: bool,
}

#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
enum Role {
    Leader(Leader),
    Unconfirmed(Box<UnconfirmedLeader>),
    Follower(Follower),
    /// The partition has no leader, or it is not known yet.
    Leaderless,
}

/// The topic's options that decide when records count.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct ReplicaConfig {
    min_insync_replicas: usize,
    flush_messages: i64,
    flush_ms: i64,
    allows_unclean: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Begin this leader epoch at the end of the log, because this replica leads now.
    BeginEpoch(LeaderEpoch),
    /// Forget the last leader epoch if it has no records, because this replica follows now.
    ForgetEmptyEpoch,
    /// Make the log durable, then call `on_durable`.
    Flush,
    /// The same, but it may wait for other records for this time.
    FlushWithin(Duration),
    /// Consumers may read below this offset.
    HighWatermark(Offset),
    /// Wake the tasks that wait for this partition.
    Wake,
    /// Delete the records below this offset.
    RaiseLogStart(Offset),
    /// Ask the controller for the in-sync set that `isr_proposal` names.
    AlterPartition,
    /// Append the records that the leader sent, then call `on_appended`.
    Append,
    /// Remove everything from this offset on, durably, then call `on_truncated`.
    Truncate(Offset),
    /// Remove everything, durably, go on at this offset, then call `on_truncated`.
    TruncateFullyAndStartAt(Offset),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeadershipError {
    #[error("not the leader in epoch {}", .0.0)]
    NotLeader(LeaderEpoch),
    #[error("the request's epoch {} is older than {}", requested.0, current.0)]
    FencedEpoch { requested: LeaderEpoch, current: LeaderEpoch },
    #[error("the request's epoch {} is newer than {}", requested.0, current.0)]
    UnknownEpoch { requested: LeaderEpoch, current: LeaderEpoch },
    #[error("{isr_len} replicas in sync, {isr_min} needed")]
    NotEnoughReplicas { isr_len: usize, isr_min: usize },
    #[error("{isr_len} replicas in sync, {isr_min} needed; the records were appended")]
    NotEnoughReplicasAfterAppend { isr_len: usize, isr_min: usize },
    #[error("the leader knows no replica of this partition on broker {}", .0.0)]
    UnknownReplica(NodeId),
    #[error("broker {} has restarted since it sent this request", .0.0)]
    StaleBroker(NodeId),
}

/// A new in-sync set that the leader proposes to the controller.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct IsrProposal {
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: i32,
    /// The members with the broker epochs of their fetches, so that a broker that has restarted since is
    /// detected. `None` for this broker, and for brokers with old versions.
    pub isr: Vec<(NodeId, Option<BrokerEpoch>)>,
    /// Set if this replica should lead instead, because it has records that the leader may have lost.
    pub successor: Option<NodeId>,
}

/// The result of an [`IsrProposal`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum IsrProposalResult {
    /// The state of the partition at the controller.
    Committed { leader_epoch: LeaderEpoch, partition_epoch: i32, isr: Vec<NodeId> },
    /// The proposal was not applied, and never will be: OPERATION_NOT_ATTEMPTED, INELIGIBLE_REPLICA.
    NotApplied,
    /// The controller has a newer state, which this replica will read in the metadata log.
    Outdated,
    /// It is unknown whether the proposal was applied.
    Unknown,
}

impl IsrProposal {
    /// Whether both proposals change the same members. Broker epochs may differ, because a member may have
    /// restarted.
    fn is_same_change(&self, other: &IsrProposal) -> bool {
        let ids =
            |proposal: &IsrProposal| proposal.isr.iter().map(|(id, _)| *id).collect::<Vec<_>>();
        self.leader_epoch == other.leader_epoch
            && self.partition_epoch == other.partition_epoch
            && ids(self) == ids(other)
            && self.successor == other.successor
    }
}

impl Replica {
    /// A replica whose log was just opened. All its records are durable, because recovery syncs them.
    pub fn new(
        local_id: NodeId,
        config: &TopicConfig,
        high_watermark: Offset,
        log_end: Offset,
    ) -> Replica {
        Replica {
            local_id,
            role: Role::Leaderless,
            leader_epoch: LeaderEpoch(-1),
            partition_epoch: -1,
            config: ReplicaConfig::new(config),
            log_end,
            durable_end: log_end,
            high_watermark: high_watermark.min(log_end),
            pending_log_start: None,
            unconfirmed: None,
            is_held: false,
        }
    }

    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    pub fn log_end(&self) -> Offset {
        self.log_end
    }

    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Whether this replica leads, or will as soon as it is confirmed.
    pub fn is_elected(&self) -> bool {
        matches!(self.role, Role::Leader(_) | Role::Unconfirmed(_))
    }

    /// Whether this replica leads, and there is no other that could take over.
    pub fn leads_alone(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.replica_count() == 1)
    }

    pub fn followed_leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => Some(follower.leader),
            _ => None,
        }
    }

    /// Whether the truncation that followed from `fetch` is still pending.
    pub fn is_truncating(&self, fetch: &ReplicaFetch) -> bool {
        let is_current = fetch.leader_epoch == self.leader_epoch;
        is_current && matches!(&self.role, Role::Follower(follower) if follower.is_truncating())
    }

    /// Whether the high watermark may be lower than that of an earlier leader (KIP-207).
    pub fn is_behind_epoch_start(&self) -> bool {
        self.uncommitted_epoch_start().is_some()
    }

    /// While the high watermark is behind the start of this leader's epoch: that start.
    pub fn uncommitted_epoch_start(&self) -> Option<Offset> {
        let Role::Leader(leader) = &self.role else { return None };
        Some(leader.epoch_start_offset()).filter(|start| self.high_watermark < *start)
    }

    /// The end of the records that this replica may acknowledge.
    pub fn acked_end(&self) -> Offset {
        if self.counts_unflushed() { self.log_end } else { self.durable_end }
    }

    /// Whether a producer with acks=1 gets its answer at `acked_end`, as in Kafka. Otherwise it waits for
    /// the high watermark, because the next leader may lack all records above that.
    ///
    /// A topic with relaxed syncs has chosen speed. With too few replicas in sync the high watermark
    /// stands still, and acks=1 is how a producer chooses to write all the same.
    pub fn may_answer_early(&self) -> bool {
        self.counts_unflushed() || self.check_isr().is_err()
    }

    /// Whether records count when they are written, not only when they are synced (`flush.messages` above
    /// 1).
    pub fn counts_unflushed(&self) -> bool {
        self.config.flush_messages > 1
    }

    /// Checks that this replica leads, in the leader epoch `requested` (-1 for any).
    pub fn check_leader(&self, requested: LeaderEpoch) -> Result<(), LeadershipError> {
        self.check_epoch(requested)?;
        let current = self.leader_epoch;
        if self.is_leader() { Ok(()) } else { Err(LeadershipError::NotLeader(current)) }
    }

    /// Checks that a consumer may read this replica, whether it leads or not. A log that has lost its end would
    /// make the consumer reset its offset.
    pub fn check_confirmed(&self, requested: LeaderEpoch) -> Result<(), LeadershipError> {
        self.check_epoch(requested)?;
        self.unconfirmed.map_or(Ok(()), |_| Err(LeadershipError::NotLeader(self.leader_epoch)))
    }

    /// Checks that the request is for the current leader epoch (-1 for any).
    pub fn check_epoch(&self, requested: LeaderEpoch) -> Result<(), LeadershipError> {
        let current = self.leader_epoch;
        match requested {
            LeaderEpoch(-1) => Ok(()),
            requested if requested < current => {
                Err(LeadershipError::FencedEpoch { requested, current })
            }
            requested if requested > current => {
                Err(LeadershipError::UnknownEpoch { requested, current })
            }
            _ => Ok(()),
        }
    }

    /// Checks that enough replicas are in sync for a write with acks=all.
    pub fn check_isr(&self) -> Result<(), LeadershipError> {
        let Role::Leader(leader) = &self.role else { return Ok(()) };
        let (isr_len, isr_min) = (leader.isr().committed().len(), self.isr_min(leader));
        if isr_len < isr_min {
            return Err(LeadershipError::NotEnoughReplicas { isr_len, isr_min });
        }
        Ok(())
    }

    /// The same check for records that every in-sync replica has: there may be fewer replicas than at the
    /// append.
    pub fn check_isr_after_append(&self) -> Result<(), LeadershipError> {
        let Role::Leader(leader) = &self.role else { return Ok(()) };
        let (isr_len, isr_min) = (leader.isr().maximal_len(), self.isr_min(leader));
        if isr_len < isr_min {
            return Err(LeadershipError::NotEnoughReplicasAfterAppend { isr_len, isr_min });
        }
        Ok(())
    }

    fn isr_min(&self, leader: &Leader) -> usize {
        self.config.min_insync_replicas.min(leader.replica_count())
    }

    /// To be called when the metadata log has a new leader, in-sync set or replicas. Older states are
    /// ignored. `active` returns the epochs of brokers that are neither fenced nor shutting down.
    pub fn on_registration(
        &mut self,
        registration: &PartitionRegistration,
        active: impl Fn(NodeId) -> Option<BrokerEpoch>,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        // The epoch may be equal if the leader has it from the controller's response, which does not have
        // the replicas.
        if registration.partition_epoch < self.partition_epoch {
            return;
        }
        assert!(
            registration.leader_epoch >= self.leader_epoch,
            "a newer partition epoch never has an older leader epoch"
        );
        let is_new_epoch = registration.leader_epoch > self.leader_epoch;
        let is_new_isr = registration.partition_epoch > self.partition_epoch;
        self.partition_epoch = registration.partition_epoch;
        self.leader_epoch = registration.leader_epoch;
        self.confirm_by_metadata(registration);
        let mut shows_records = is_new_epoch;
        match (&mut self.role, registration.leader) {
            (Role::Leader(leader), Some(id)) if id == self.local_id && !is_new_epoch => {
                if is_new_isr {
                    leader.isr_mut().on_committed(&registration.isr);
                }
                leader.set_followers(self.local_id, &registration.replicas, active, now);
            }
            (Role::Follower(follower), Some(id)) if id == follower.leader && !is_new_epoch => {}
            (_, Some(id)) if id == self.local_id => {
                let leader = Leader::new(self.local_id, registration, active, self.log_end, now);
                shows_records = self.unconfirmed.is_none();
                if shows_records {
                    self.role = Role::Leader(leader);
                    effects.push(Effect::BeginEpoch(self.leader_epoch));
                } else {
                    let news = (is_new_epoch, is_new_isr);
                    self.role = self.unconfirmed_leader(leader, registration, news, now);
                }
            }
            (_, Some(id)) => {
                self.role = Role::Follower(Follower::new(id));
                effects.push(Effect::ForgetEmptyEpoch);
            }
            (_, None) => self.role = Role::Leaderless,
        }
        if !self.advance(effects) && shows_records {
            // Consumers may read up to this offset for now.
            effects.push(Effect::HighWatermark(self.high_watermark));
        }
        effects.push(Effect::Wake);
    }

    /// Brokers were registered, fenced or unfenced.
    pub fn on_brokers(
        &mut self,
        active: impl Fn(NodeId) -> Option<BrokerEpoch>,
        effects: &mut Vec<Effect>,
    ) {
        match &mut self.role {
            Role::Leader(leader) => {
                // Its fetches leave the partition out until it is woken.
                let has_new_candidate = leader.has_new_candidate(&active);
                leader.on_brokers(active);
                if self.advance(effects) || has_new_candidate {
                    effects.push(Effect::Wake);
                }
            }
            Role::Unconfirmed(waiting) => waiting.leader.on_brokers(active),
            Role::Follower(_) | Role::Leaderless => {}
        }
    }

    /// To be called when the options have changed. With stricter options, unsynced records do not count any
    /// more. The high watermark does not move back, because consumers may have read up to it.
    pub fn on_configured(&mut self, config: &TopicConfig, effects: &mut Vec<Effect>) {
        self.config = ReplicaConfig::new(config);
        self.flush_if_due(false, effects);
        self.advance(effects);
        effects.push(Effect::Wake);
    }

    /// To be called when records were written up to `end`. `log_wants_flush` is set if the log needs a
    /// flush anyway.
    pub fn on_appended(
        &mut self,
        end: Offset,
        log_wants_flush: bool,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        assert!(end >= self.log_end, "an append never shortens the log");
        if let Role::Leader(leader) = &mut self.role {
            leader.on_appended(self.log_end, now);
        }
        self.log_end = end;
        self.flush_if_due(log_wants_flush, effects);
        if self.counts_unflushed() {
            self.on_acked(effects);
        } else if matches!(&self.role, Role::Leader(leader) if leader.replica_count() > 1) {
            // Followers can fetch and sync the records while this broker syncs them.
            effects.push(Effect::Wake);
        }
    }

    /// To be called when everything below `end` is durable.
    pub fn on_durable(&mut self, end: Offset, effects: &mut Vec<Effect>) {
        assert!(end <= self.log_end, "the disk synced what we never wrote");
        if end > self.durable_end {
            self.durable_end = end;
            self.on_acked(effects);
        }
    }

    /// More records are acknowledged by this replica. An early answer to a producer waits for that.
    fn on_acked(&mut self, effects: &mut Vec<Effect>) {
        self.advance(effects);
        self.follow_log_start();
        effects.push(Effect::Wake);
    }

    fn flush_if_due(&self, log_wants_flush: bool, effects: &mut Vec<Effect>) {
        let unflushed = self.log_end.0 - self.durable_end.0;
        if unflushed >= self.config.flush_messages || log_wants_flush {
            effects.push(Effect::Flush);
        } else if unflushed > 0 && self.config.flush_ms < i64::MAX {
            let wait = Duration::from_millis(self.config.flush_ms.max(0) as u64);
            effects.push(Effect::FlushWithin(wait));
        }
    }

    pub(super) fn advance_and_wake(&mut self, effects: &mut Vec<Effect>) {
        if self.advance(effects) {
            effects.push(Effect::Wake);
        }
    }

    /// Moves the high watermark as far as it may go.
    fn advance(&mut self, effects: &mut Vec<Effect>) -> bool {
        let end = match &self.role {
            Role::Leader(_) if self.is_held => self.high_watermark,
            Role::Leader(leader) if self.check_isr().is_ok() => {
                leader.replicated_end(self.acked_end())
            }
            Role::Follower(follower) => follower.leader_high_watermark.min(self.log_end),
            Role::Leader(_) | Role::Unconfirmed(_) | Role::Leaderless => self.high_watermark,
        };
        let advances = end > self.high_watermark;
        if advances {
            self.high_watermark = end;
            effects.push(Effect::HighWatermark(end));
        }
        assert!(self.high_watermark <= self.log_end);
        assert!(self.durable_end <= self.log_end);
        advances
    }
}

/// The leader's side.
impl Replica {
    /// Checks that the follower may fetch from this replica. This comes before its log is compared with
    /// ours.
    pub fn check_follower(
        &self,
        replica: NodeId,
        broker_epoch: Option<BrokerEpoch>,
        leader_epoch: LeaderEpoch,
    ) -> Result<(), LeadershipError> {
        self.check_leader(leader_epoch)?;
        let Role::Leader(leader) = &self.role else { unreachable!("it was just checked") };
        if !leader.has_follower(replica) {
            return Err(LeadershipError::UnknownReplica(replica));
        }
        if broker_epoch.is_some_and(|epoch| leader.is_stale(replica, epoch)) {
            return Err(LeadershipError::StaleBroker(replica));
        }
        Ok(())
    }

    /// To be called before each `on_follower_fetch`. An impaired follower joins the ISR only if that is too small
    /// without it.
    pub(crate) fn on_follower_health(&mut self, id: NodeId, is_impaired: bool) {
        let is_kept_out = is_impaired && self.check_isr().is_ok();
        if let Role::Leader(leader) = &mut self.role {
            leader.keep_out(id, is_kept_out);
        }
    }

    /// To be called before `on_registration`. A follower that the controller removes may have a disk that hangs,
    /// and never say so. It is kept out until its next fetch.
    pub(crate) fn on_isr_from_controller(&mut self, registration: &PartitionRegistration) {
        if let Role::Leader(leader) = &mut self.role
            && registration.partition_epoch > self.partition_epoch
        {
            let mut removed = leader.isr().committed().to_vec();
            removed.retain(|id| !registration.isr.contains(id));
            removed.into_iter().for_each(|id| leader.keep_out(id, true));
        }
    }

    /// Handles the fetch of a follower whose log does not diverge from ours: it has every record before the
    /// offset.
    pub fn on_follower_fetch(
        &mut self,
        fetch: &FollowerState,
        lag_max: Duration,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        assert!(fetch.fetch_offset <= self.log_end, "its log agrees with ours");
        let (log_end, high_watermark) = (self.log_end, self.high_watermark);
        let Role::Leader(leader) = &mut self.role else { return };
        let low_watermark = leader.low_watermark(Offset(i64::MAX));
        let goes_back = leader.fetch_offset(fetch.replica) > Some(fetch.fetch_offset);
        leader.on_fetch(fetch, log_end, lag_max, now);
        // DeleteRecords may wait for this replica. And after a late fetch its session must tell its offset again.
        if leader.low_watermark(Offset(i64::MAX)) > low_watermark || goes_back {
            effects.push(Effect::Wake);
        }
        // The follower is proposed as a member before the high watermark moves past it.
        if leader.may_join(fetch.replica, high_watermark) {
            leader.isr_mut().propose(IsrChange::Expand(fetch.replica, fetch.broker_epoch));
            effects.push(Effect::AlterPartition);
        }
        self.advance_and_wake(effects);
    }

    /// Handles an acknowledgement that comes between two fetches.
    pub(super) fn on_follower_durable(&mut self, ack: &FollowerAck, effects: &mut Vec<Effect>) {
        if let Role::Leader(leader) = &mut self.role
            && ack.leader_epoch == self.leader_epoch
        {
            leader.on_durable(ack);
            self.advance_and_wake(effects);
        }
    }

    /// To be called every half `replica.lag.time.max.ms`. Proposes to remove members that have fallen
    /// behind.
    pub fn on_tick(&mut self, lag_max: Duration, now: Instant, effects: &mut Vec<Effect>) {
        self.on_unconfirmed_tick(lag_max / 2, now, effects);
        let Role::Leader(leader) = &mut self.role else { return };
        let late = leader.on_tick(self.log_end, lag_max, now);
        if !late.is_empty() && !leader.isr().is_pending() {
            leader.isr_mut().propose(IsrChange::Shrink(late));
            effects.push(Effect::AlterPartition);
        }
        self.advance_and_wake(effects);
    }

    pub(super) fn keeps_out_successor(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.keeps_out_successor())
    }

    /// Whether a follower fetches again only after a truncation.
    pub fn must_truncate(&self) -> bool {
        matches!(&self.role, Role::Follower(follower) if follower.is_truncating())
    }

    /// Whether `on_tick` changes nothing, at whatever time, until another event comes.
    pub fn ignores_ticks(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => leader.ignores_ticks(self.log_end),
            Role::Unconfirmed(_) => false,
            Role::Follower(_) | Role::Leaderless => true,
        }
    }

    /// Whether a leader knows no more about the in-sync set than the metadata of `partition_epoch` says.
    pub fn is_isr_settled(&self, partition_epoch: i32) -> bool {
        let Role::Leader(leader) = &self.role else { return true };
        !leader.isr().is_pending() && self.partition_epoch <= partition_epoch
    }

    /// The in-sync set that the controller has not confirmed yet.
    pub fn isr_proposal(&self) -> Option<IsrProposal> {
        let leader = match &self.role {
            Role::Leader(leader) => leader,
            Role::Unconfirmed(waiting) => return waiting.proposal(self),
            Role::Follower(_) | Role::Leaderless => return None,
        };
        let isr = leader.isr().proposed()?;
        let isr = isr.into_iter().map(|id| (id, leader.proposed_epoch(id))).collect();
        let (leader_epoch, partition_epoch) = (self.leader_epoch, self.partition_epoch);
        Some(IsrProposal { leader_epoch, partition_epoch, isr, successor: None })
    }

    pub fn on_isr_proposal_result(
        &mut self,
        proposal: &IsrProposal,
        result: &IsrProposalResult,
        effects: &mut Vec<Effect>,
    ) {
        if !self.isr_proposal().is_some_and(|current| current.is_same_change(proposal)) {
            return;
        }
        let Role::Leader(leader) = &mut self.role else {
            return self.on_successor_result(result, effects);
        };
        match result {
            IsrProposalResult::Committed { leader_epoch, partition_epoch, isr }
                if *leader_epoch == self.leader_epoch
                    && *partition_epoch >= self.partition_epoch =>
            {
                self.partition_epoch = *partition_epoch;
                leader.isr_mut().on_committed(isr);
            }
            // The proposal remains pending until the metadata log has the result.
            IsrProposalResult::Committed { .. } | IsrProposalResult::Outdated => {}
            IsrProposalResult::NotApplied => leader.isr_mut().on_not_applied(),
            IsrProposalResult::Unknown => effects.push(Effect::AlterPartition),
        }
        self.advance_and_wake(effects);
    }

    /// Whether the replica on this broker is in sync.
    pub fn is_in_sync(&self, id: NodeId) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.isr().committed().contains(&id))
    }

    /// Whether the same fetch could make the follower a member. If not, a `Wake` comes before that changes.
    pub(super) fn may_admit(&self, id: NodeId, is_impaired: bool) -> bool {
        let Role::Leader(leader) = &self.role else { return true };
        let stays_out = is_impaired && leader.is_kept_out(id) && self.check_isr().is_ok();
        !self.is_in_sync(id) && leader.is_active(id) && !stays_out
    }

    /// Whether a follower whose empty log is at `end` may begin again earlier. Not if an election relies on that end: the
    /// follower is in the ISR, or may be eligible because the ISR is too small.
    pub(super) fn may_rewind(&self, id: NodeId, end: Offset, knows_store: bool) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let has_diverged = end > leader.epoch_start_offset();
        !leader.isr().may_contain(id) && (has_diverged || (knows_store && self.check_isr().is_ok()))
    }

    /// The follower that a consumer should read instead of this leader, from `offset` on.
    pub fn nearest_replica(
        &self,
        offset: Offset,
        is_near: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        match &self.role {
            Role::Leader(leader) => leader.nearest_replica(offset, is_near),
            _ => None,
        }
    }

    /// The lowest log start of all live replicas. DeleteRecords waits for it.
    pub fn low_watermark(&self, log_start: Offset) -> Offset {
        match &self.role {
            Role::Leader(leader) => leader.low_watermark(log_start),
            _ => log_start,
        }
    }
}

/// The follower's side.
impl Replica {
    /// Begins a fetch. `None` if another effect must be executed first.
    pub fn begin_fetch(
        &mut self,
        log_start: Offset,
        epochs: &LeaderEpochs,
        now: Instant,
    ) -> Option<ReplicaFetch> {
        self.begin_fetch_with(false, log_start, epochs, now)
    }

    /// With `is_ahead` it does not wait for a sync, and acknowledges only `durable_end`.
    pub fn begin_fetch_with(
        &mut self,
        is_ahead: bool,
        log_start: Offset,
        epochs: &LeaderEpochs,
        now: Instant,
    ) -> Option<ReplicaFetch> {
        let acked_end = self.acked_end();
        let Role::Follower(follower) = &mut self.role else { return None };
        if acked_end != self.log_end && !is_ahead {
            return None;
        }
        follower.begin_fetch(now, |leader, number| ReplicaFetch {
            leader,
            number,
            leader_epoch: self.leader_epoch,
            fetch_offset: self.log_end,
            last_fetched_epoch: LogTip::of(log_start, self.log_end, epochs).last_epoch,
            durable_end: acked_end,
            log_start,
        })
    }

    /// Whether this follower knows that it lacks records that are committed.
    pub fn is_behind(&self) -> bool {
        self.lag() > 0
    }

    /// How many committed offsets this follower is known to lack.
    pub fn lag(&self) -> i64 {
        let Role::Follower(follower) = &self.role else { return 0 };
        (follower.leader_high_watermark.0 - self.log_end.0).max(0)
    }

    /// Handles the response of the leader. The records are appended if `Effect::Append` follows.
    pub fn on_fetch_response(
        &mut self,
        fetch: &ReplicaFetch,
        result: &ReplicaFetchResult,
        epochs: &LeaderEpochs,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        if fetch.leader_epoch != self.leader_epoch {
            return;
        }
        let Role::Follower(follower) = &mut self.role else { return };
        let result = &follower.unless_incomparable(fetch, *result, self.high_watermark);
        let is_current = follower.on_response(fetch, result, epochs, now, effects);
        if is_current && result.shows_complete_log(fetch) {
            self.unconfirmed = None;
        }
        if is_current && matches!(result, ReplicaFetchResult::Records { .. }) {
            self.advance_and_wake(effects);
            self.follow_log_start();
        }
    }

    /// Deletes what the leader has deleted, as far as it is committed and synced here. A checkpoint
    /// of a later start would name records that a power cut takes, as if the disk had lost them.
    fn follow_log_start(&mut self) {
        let Role::Follower(follower) = &self.role else { return };
        let start = follower.leader_log_start.min(self.high_watermark).min(self.acked_end());
        self.pending_log_start =
            self.pending_log_start.max(Some(start).filter(|start| *start > follower.log_start));
    }

    /// To be called when the log was truncated. It may end earlier than requested, because batches are
    /// removed as a whole. Nothing is appended before the truncation is durable.
    pub fn on_truncated(&mut self, start: Offset, end: Offset, effects: &mut Vec<Effect>) {
        assert!(start <= end, "a log ends where it starts, or later");
        (self.log_end, self.durable_end) = (end, self.durable_end.min(end));
        self.high_watermark = self.high_watermark.clamp(start, end);
        self.pending_log_start = self.pending_log_start.filter(|start| *start <= end);
        if let Role::Follower(follower) = &mut self.role {
            follower.on_truncated();
        }
        self.advance(effects);
        effects.push(Effect::Wake);
    }
}

/// Where the log starts.
impl Replica {
    /// Handles DeleteRecords up to `to`. Returns the new start of the log, which becomes valid when it is
    /// durable.
    pub fn on_delete_records(&mut self, to: Offset, log_start: Offset) -> Offset {
        assert!(to <= self.high_watermark, "only what consumers may read is ever deleted");
        if to > log_start {
            self.pending_log_start = self.pending_log_start.max(Some(to));
        }
        log_start.max(to)
    }

    pub fn pending_log_start(&self) -> Option<Offset> {
        self.pending_log_start
    }

    /// A durable checkpoint says that the log starts at `start`.
    pub fn on_log_start_checkpointed(&mut self, start: Offset, effects: &mut Vec<Effect>) {
        // While the checkpoint was written, more records may have been deleted.
        let Some(pending) = self.pending_log_start else { return };
        self.pending_log_start = Some(pending).filter(|pending| *pending > start);
        if let Role::Follower(follower) = &mut self.role {
            follower.log_start = follower.log_start.max(pending.min(start));
        }
        effects.extend([Effect::RaiseLogStart(pending.min(start)), Effect::Wake]);
    }
}

impl ReplicaConfig {
    fn new(config: &TopicConfig) -> ReplicaConfig {
        ReplicaConfig {
            min_insync_replicas: usize::try_from(config.min_insync_replicas).unwrap_or(1),
            flush_messages: config.flush_messages,
            flush_ms: config.flush_ms,
            allows_unclean: config.unclean_leader_election_enable,
        }
    }
}

#[cfg(test)]
mod tests;
