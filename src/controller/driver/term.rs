//! The time in which this node is the active controller: one epoch of the quorum.
//!
//! A request is decided as of the time at which it entered the queue. The controller has read all
//! heartbeats up to that time, and none after it. By the clock, all brokers would seem silent after
//! a long decision: none could be elected, and the next heartbeat of each would need a look at its
//! partitions, which could take so long that they all seem silent again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::clock::Clock;
use ottla_base::env::counter::Counter;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::types::{BrokerEpoch, Instant, LeaderEpoch, NodeId, Offset};
use ottla_client::envelope::Caller;
use ottla_config::layers::Layers;
use ottla_metadata::authorizer::{Access, Authorizer};
use ottla_metadata::image::Provenance;
use ottla_metadata::record::{MetadataVersion, encode};
use ottla_metadata::replay::Replay;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use tracing::{debug, info, warn};

use crate::broker_heartbeat::{self, Suspect};
use crate::context::{Context, FirstValues, Rng, Settings};
use crate::driver::StartError;
use crate::heartbeat_scans::HeartbeatScans;
use crate::mutation_quota::{MutationQuota, OverQuota};
use crate::periodic::PeriodicTasks;
use crate::quorum::driver::{LedEpoch, Quorum};
use crate::quorum::raft::voter_changes::KRaftVersion;
use crate::request::{ControllerError, ControllerResult, Operation, Requester};
use crate::sessions::Sessions;
use crate::topic_index::TopicIndex;
use crate::topics::BATCH_RECORDS_MAX;
use crate::{audited, min_isr};

/// On a full disk, the second half of a decision is tried again after this pause.
pub(super) const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for other brokers that end at the same time, and the pause before suspects are checked
/// again.
const SUSPECT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub struct Term {
    led: LedEpoch,
    /// Contains every decision, also those that are not committed yet.
    replay: Replay,
    layers: Layers,
    rng: Rng,
    first_values: FirstValues,
    mutations: MutationQuota,
    scans: HeartbeatScans,
    index: TopicIndex,
    /// The other voters of the quorum, as of the last request.
    other_voters: Vec<NodeId>,
    authorizer: Arc<Authorizer>,
    /// Decisions that are not committed yet, oldest first.
    pending: VecDeque<PendingBatch>,
    sessions: Sessions,
    /// The time as of which the last decision was made. It never goes back, so a broker that one
    /// decision has missed also counts as missed at its next heartbeat, which makes up for that.
    decided_as_of: Instant,
    tasks: PeriodicTasks,
    /// Brokers whose processes seem to have ended, and the time to check them.
    suspects: Vec<Suspect>,
    check_suspects_at: Option<Instant>,
}

/// A batch that is not committed yet, and the requests that wait for it.
pub struct PendingBatch {
    /// The state after this batch.
    pub replay: Replay,
    pub operations: Vec<Box<dyn Operation>>,
}

impl Term {
    pub fn new(
        env: &DynEnv,
        led: LedEpoch,
        replay: Replay,
        settings: &Settings,
        session_timeout: Duration,
        authorizer: Arc<Authorizer>,
    ) -> Term {
        let now = env.clock().now();
        Term {
            led,
            layers: settings.layers_at(replay.image()),
            sessions: Sessions::new(settings.node, session_timeout, replay.image(), now),
            decided_as_of: now,
            tasks: PeriodicTasks::new(settings, |bound| env.duration(bound), now),
            suspects: vec![],
            check_suspects_at: None,
            replay,
            rng: Rng::new(env.random_u64()),
            first_values: FirstValues {
                leader_epoch: env.first_value(Counter::LeaderEpoch) as i32,
                partition_epoch: env.first_value(Counter::PartitionEpoch) as i32,
                producer_id: env.first_value(Counter::ProducerId),
            },
            mutations: MutationQuota::new(&settings.layers),
            scans: HeartbeatScans::default(),
            index: TopicIndex::default(),
            other_voters: Vec::new(),
            pending: VecDeque::new(),
            authorizer,
        }
    }

    pub fn led(&self) -> LedEpoch {
        self.led
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.led.epoch
    }

    /// Whether all decisions are committed.
    pub fn is_settled(&self) -> bool {
        self.pending.is_empty()
    }

    /// Steps over the records that the quorum has appended itself, such as a change of the voters.
    pub fn follow_quorum(&mut self, env: &DynEnv, quorum: &Quorum) {
        let epoch = self.led.epoch;
        let Some(end) = quorum.led_end(epoch).filter(|&end| end > self.replay.end()) else {
            return;
        };
        self.replay.set_provenance(Provenance { end, epoch, timestamp_ms: env.clock().wall_ms() });
        self.pending.push_back(PendingBatch { replay: self.replay.clone(), operations: vec![] });
    }

    /// Notes which brokers still have the connection of their heartbeats.
    pub fn follow_connections(&mut self, is_connected: impl Fn((NodeId, BrokerEpoch)) -> bool) {
        self.sessions.follow_connections(is_connected);
    }

    /// Removes and returns the oldest batch, if it is committed.
    pub fn next_committed(&mut self, end: Offset) -> Option<PendingBatch> {
        let is_committed = self.pending.front().is_some_and(|first| first.replay.end() <= end);
        is_committed.then(|| self.pending.pop_front()).flatten()
    }

    /// Ends the term. The pending requests fail, although their records may still be committed.
    pub fn end(self, error: &ControllerError) {
        let operations = self.pending.into_iter().flat_map(|pending| pending.operations);
        operations.for_each(|operation| operation.fail(error.clone()));
    }

    /// The next time for periodic work.
    pub fn next_wake(&self, settings: &Settings) -> Option<Instant> {
        let task = self.tasks.next(self.replay.image(), settings);
        self.sessions.next_end().into_iter().chain(task).chain(self.check_suspects_at).min()
    }

    /// Does the periodic work: fences brokers whose sessions have ended, checks suspects, and runs the
    /// other tasks.
    pub async fn on_wake(
        &mut self,
        env: &DynEnv,
        quorum: &Quorum,
        settings: &Settings,
    ) -> Result<(), StartError> {
        let now = env.clock().now();
        self.decided_as_of = now;

        let silent = self.sessions.take_ended(now);
        let context = self.context(settings, env.clock(), quorum.kraft_version());
        let records = broker_heartbeat::fence(&context, &silent);
        if !records.is_empty() {
            let brokers: Vec<String> = silent.iter().map(|id| id.0.to_string()).collect();
            info!(brokers = %brokers.join(","), "fenced: no heartbeat came in time");
            match self.append_all(env, quorum, settings, &records).await {
                Err(StartError::Quorum(error)) if error.is_disk_full() => {
                    self.sessions.extend(&silent, now);
                }
                done => done?,
            }
        }
        if self.check_suspects_at.is_some_and(|at| at <= now) {
            self.check_suspects(env, quorum, settings).await?;
        }
        let (context, tasks) = self.split(settings, env.clock(), quorum.kraft_version());
        let records = tasks.run(&context);
        // On a full disk these tasks are skipped until their next time, except for elections.
        self.tasks.on_appended(now);
        match self.append_all(env, quorum, settings, &records).await {
            Err(StartError::Quorum(error)) if error.is_disk_full() => {
                self.tasks.on_elections_lost(now);
                Ok(())
            }
            done => done,
        }
    }

    /// Called when the process of a broker seems to have ended. Others may end at the same time, so the
    /// decision comes a moment later.
    pub fn on_broker_lost(&mut self, (broker, epoch): (NodeId, BrokerEpoch), now: Instant) {
        if !self.suspects.iter().any(|it| (it.broker, it.epoch) == (broker, epoch)) {
            self.suspects.push(Suspect { broker, epoch, since: now });
        }
        self.check_suspects_at.get_or_insert(now.after(SUSPECT_CHECK_INTERVAL));
    }

    async fn check_suspects(
        &mut self,
        env: &DynEnv,
        quorum: &Quorum,
        settings: &Settings,
    ) -> Result<(), StartError> {
        let now = env.clock().now();
        let mut suspects = std::mem::take(&mut self.suspects);
        let context = self.context(settings, env.clock(), quorum.kraft_version());
        suspects.retain(|suspect| broker_heartbeat::is_dead(&context, suspect));
        let records = broker_heartbeat::fence_dead(&context, &suspects);
        self.check_suspects_at = (!suspects.is_empty()).then(|| now.after(SUSPECT_CHECK_INTERVAL));
        if !records.is_empty() {
            let brokers: Vec<String> = suspects.iter().map(|it| it.broker.0.to_string()).collect();
            info!(brokers = %brokers.join(","), "fenced: their processes have ended, or no node hears them");
        }
        self.suspects = suspects;
        match self.append_all(env, quorum, settings, &records).await {
            Err(StartError::Quorum(error)) if error.is_disk_full() => Ok(()),
            done => done,
        }
    }

    fn context<'a>(
        &'a mut self,
        settings: &'a Settings,
        clock: &impl Clock,
        kraft_version: KRaftVersion,
    ) -> Context<'a> {
        self.split(settings, clock, kraft_version).0
    }

    fn split<'a>(
        &'a mut self,
        settings: &'a Settings,
        clock: &impl Clock,
        kraft_version: KRaftVersion,
    ) -> (Context<'a>, &'a mut PeriodicTasks) {
        self.index.follow(self.replay.image());

        let context = Context {
            caller: None,
            access: Access::ALL,
            has_authorizer: self.authorizer.is_enabled(),
            image: self.replay.image(),
            index: &self.index,
            next_offset: self.replay.end(),
            settings,
            layers: &self.layers,
            sessions: &self.sessions,
            now: self.decided_as_of,
            wall_ms: clock.wall_ms(),
            mutations: &mut self.mutations,
            scans: &mut self.scans,
            kraft_version,
            other_voters: &self.other_voters,
            rng: &mut self.rng,
            first_values: self.first_values,
        };
        (context, &mut self.tasks)
    }

    pub async fn on_operation(
        &mut self,
        env: &DynEnv,
        quorum: &Quorum,
        settings: &Settings,
        mut operation: Box<dyn Operation>,
    ) -> Result<(), StartError> {
        let (api, now) = (operation.api(), env.clock().now());
        self.decided_as_of = self.decided_as_of.max(operation.queued_at());

        let requester = operation.requester();
        let access = match self.authorize(requester.as_ref(), api, now) {
            Ok(access) => access,
            Err(code) => {
                operation.fail(ControllerError::Refused { code });
                return Ok(());
            }
        };
        let heartbeat = operation.heartbeat();
        let heartbeat = heartbeat.as_ref();
        if operation.deadline() <= now {
            // The heartbeat counts all the same, because it is this controller that was slow, not the
            // broker.
            heartbeat.inspect(|heartbeat| self.sessions.on_heartbeat(heartbeat, now));
            heartbeat.inspect(|_| self.tasks.on_elections_lost(now));
            operation.fail(ControllerError::TimedOut { api });
            return Ok(());
        }
        let caller = requester.as_ref().map(|it| &*it.caller);
        self.other_voters = quorum.other_voters().iter().map(|voter| voter.id).collect();
        self.mutations.begin(requester.as_ref().map_or(OverQuota::Refuse, |it| it.over_quota));
        let mut context = self.context(settings, env.clock(), quorum.kraft_version());
        (context.caller, context.access) = (caller, access);
        let ControllerResult { records, warning, kraft_version, .. } =
            operation.decide(&mut context);
        if let Some(heartbeat) = heartbeat {
            self.sessions.on_heartbeat(heartbeat, now);
            self.lose_silent_brokers(heartbeat.broker, now);
        }
        if let Some(why) = warning {
            warn!(%api, why, "refused");
        }
        debug!(%api, caller = caller.map(tracing::field::display), records = records.len(), "decided");
        if creates_partitions(&records) && !quorum.has_free_space() {
            operation.fail(ControllerError::DiskFull);
            return Ok(());
        }
        if let Some(level) = kraft_version {
            if let Err(error) = quorum.raise_kraft_version(level) {
                warn!(%error, "kraft.version is not raised");
                operation.fail(ControllerError::NotController);
                return Ok(());
            }
            self.follow_quorum(env, quorum);
        }
        if records.is_empty() {
            // The response may depend on decisions that are not committed yet, so it waits for them.
            match self.pending.back_mut() {
                Some(last) => last.operations.push(operation),
                None => operation.complete(self.replay.end()),
            }
            return Ok(());
        }
        match self.append_for(caller, (env, quorum, settings), &records).await {
            Ok(()) => {
                let last = self.pending.back_mut().expect("it was just appended");
                last.operations.push(operation);
                Ok(())
            }
            Err(StartError::Quorum(error)) if error.is_disk_full() => {
                heartbeat.inspect(|_| self.tasks.on_elections_lost(now));
                operation.fail(ControllerError::DiskFull);
                Ok(())
            }
            Err(error) => {
                operation.fail(ControllerError::NotController);
                Err(error)
            }
        }
    }

    /// To be called after a heartbeat of `reporter`, which may be the last one to miss a broker.
    fn lose_silent_brokers(&mut self, reporter: NodeId, now: Instant) {
        for silent in self.sessions.silent_for_all(reporter, self.decided_as_of) {
            self.on_broker_lost(silent, now);
        }
    }

    /// Judges by the ACLs of all decisions so far. A response waits until those are committed.
    fn authorize(
        &self,
        requester: Option<&Requester>,
        api: ApiKey,
        now: Instant,
    ) -> Result<Access, ErrorCode> {
        let Some(Requester { caller, required, .. }) = requester else { return Ok(Access::ALL) };
        let access =
            self.authorizer.access((&caller.principal(), caller.address), api.name(), || now);
        let access = access.with_acls(&self.replay.image().acls);
        required.map_or(Ok(()), |operation| access.check_cluster(operation)).map(|()| access)
    }

    /// Appends the controller's own records.
    pub async fn append_all(
        &mut self,
        env: &DynEnv,
        quorum: &Quorum,
        settings: &Settings,
        records: &[MetadataRecord],
    ) -> Result<(), StartError> {
        self.append_for(None, (env, quorum, settings), records).await
    }

    /// Stores the `min.insync.replicas` of the nodes' files, which may have changed while another
    /// controller was active.
    pub async fn follow_files(
        &mut self,
        env: &DynEnv,
        quorum: &Quorum,
        settings: &Settings,
    ) -> Result<(), StartError> {
        let context = self.context(settings, env.clock(), quorum.kraft_version());
        let records = min_isr::follow_choice(&context);
        match self.append_all(env, quorum, settings, &records).await {
            // A full disk must not keep the controller from deleting topics. The next registration of a
            // broker brings the same records.
            Err(StartError::Quorum(error)) if error.is_disk_full() => Ok(()),
            done => done,
        }
    }

    /// Appends a decision, and the changes of `min.insync.replicas` that follow from it. If the disk is
    /// full at the first batch, nothing has changed, and this returns the error.
    async fn append_for(
        &mut self,
        caller: Option<&Caller>,
        (env, quorum, settings): (&DynEnv, &Quorum, &Settings),
        records: &[MetadataRecord],
    ) -> Result<(), StartError> {
        let before = records.iter().any(min_isr::is_affected_by).then(|| self.replay.clone());
        self.append_batches(caller, (env, quorum, settings), records).await?;
        let Some(before) = before else { return Ok(()) };

        let context = self.context(settings, env.clock(), quorum.kraft_version());
        let following = min_isr::follow_decision(&context, before.image(), records);
        loop {
            match self.append_batches(None, (env, quorum, settings), &following).await {
                Err(StartError::Quorum(error)) if error.is_disk_full() => {
                    env.clock().sleep(DISK_FULL_RETRY_INTERVAL).await;
                }
                done => return done,
            }
        }
    }

    /// Appends the records in batches of bounded size. If the disk is full at the first batch, nothing has
    /// changed, and this returns the error. If it is full at a later one, this waits for space, because
    /// half a decision is not allowed.
    async fn append_batches(
        &mut self,
        caller: Option<&Caller>,
        (env, quorum, settings): (&DynEnv, &Quorum, &Settings),
        records: &[MetadataRecord],
    ) -> Result<(), StartError> {
        // Each change of a partition is valid by itself. Other decisions are refused unless they fit one batch.
        let changes_partitions =
            records.iter().any(|record| matches!(record, MetadataRecord::PartitionChange(_)));
        let records_max = match changes_partitions {
            true => env.fit(Bound::ElectionRecords, records.len()),
            false => BATCH_RECORDS_MAX,
        };

        for (nth, batch) in records.chunks(records_max).enumerate() {
            let changes = audited::changes(batch, self.replay.image());
            loop {
                match self.append(env, quorum, settings, batch) {
                    Ok(()) => break,
                    Err(StartError::Quorum(error)) if nth > 0 && error.is_disk_full() => {
                        env.clock().sleep(DISK_FULL_RETRY_INTERVAL).await;
                    }
                    Err(error) => return Err(error),
                }
            }
            // Not only at the commit: the next controller may commit the records, and knows no caller.
            for (offset, change) in changes {
                change.write(caller.map(|it| (it.principal(), it.address)), offset);
            }
        }
        Ok(())
    }

    fn append(
        &mut self,
        env: &DynEnv,
        quorum: &Quorum,
        settings: &Settings,
        records: &[MetadataRecord],
    ) -> Result<(), StartError> {
        let level = MetadataVersion::of(self.replay.image());
        let values = records.iter().map(|record| encode(record, level));
        let values: Vec<Bytes> = values.collect::<Result<_, _>>()?;
        let base = self.replay.end();
        let mut next = self.replay.clone();
        for (at, value) in (base.0..).map(Offset).zip(&values) {
            next.replay_value(value.clone(), at)?;
        }
        let epoch = self.led.epoch;
        let end = quorum.append(epoch, values)?;
        assert_eq!(end, base.plus(records.len() as u64), "only the controller writes in its epoch");
        next.set_provenance(Provenance { end, epoch, timestamp_ms: env.clock().wall_ms() });
        let touched_configs = next.image().configs != self.replay.image().configs;
        self.replay = next;
        if touched_configs {
            self.layers = settings.layers_at(self.replay.image());
        }
        let now = env.clock().now();
        self.sessions.follow(self.replay.image(), now);
        self.tasks.on_appended(now);
        let in_order = self.pending.back().is_none_or(|last| last.replay.end() < end);
        assert!(in_order, "batches are committed in the order of their offsets");
        self.pending.push_back(PendingBatch { replay: self.replay.clone(), operations: vec![] });
        Ok(())
    }
}

/// New partitions need disk space for their logs. Other decisions are allowed on a full disk,
/// because they may free space.
fn creates_partitions(records: &[MetadataRecord]) -> bool {
    records.iter().any(|record| matches!(record, MetadataRecord::Partition(_)))
}
