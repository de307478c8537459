//! One partition on two or three brokers: the production cores of the replicas and the decisions of the
//! production controller.
//!
//! The controller's log is taken for granted: `quorum` explores that. Each broker reads it at its own pace.
//! Time does not pass: a session may end at any moment, and a replica may be found to lag whenever it has
//! not everything. The leader answers a fetch when it has news.

use std::fmt::Write;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use ottla::config::topic::TopicConfig;
use ottla::controller::broker_heartbeat;
use ottla::controller::testing::TestController;
use ottla::log::epochs::LeaderEpochs;
use ottla::metadata::image::MetadataImage;
use ottla::metadata::topic::PartitionRegistration;
use ottla::partition::follower::{ReplicaFetch, ReplicaFetchResult};
use ottla::partition::leader::FollowerState;
use ottla::partition::replica::{Effect, IsrProposal, IsrProposalResult, LeadershipError, Replica};
use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use ottla::protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla::types::{BrokerEpoch, Instant, LeaderEpoch, NodeId, Offset};

use super::search::{Fingerprint, World};
use crate::check::partition_changes::broken_rule;

const TOPIC: &str = "t";

scope! {
    pub struct Scope {
        /// Three unless it is given. With two the search goes much deeper.
        pub brokers: u8,
        pub writes: u8,
        /// Power losses of a broker, which registers again.
        pub crashes: u8,
        /// Controlled shutdowns of a broker, which registers again.
        pub restarts: u8,
        /// Sessions of living brokers that end.
        pub fencings: u8,
        /// Looks of a leader for followers that lag.
        pub lags: u8,
        /// Controllers that take over, and have not heard any broker yet.
        pub terms: u8,
        /// Proposals whose first attempt arrives at any time after the second.
        pub repeats: u8,
        /// `min.insync.replicas`
        pub isr_min: u8,
    }
}

/// A record, by the epoch of its leader and a number that nobody else uses.
type Record = (LeaderEpoch, u8);

#[derive(Clone)]
struct Broker {
    id: NodeId,
    replica: Replica,
    now: Instant,
    log: Vec<Record>,
    epochs: LeaderEpochs,
    durable_len: usize,
    epoch: BrokerEpoch,
    /// The place of the newest metadata that it has read.
    read: usize,
    is_stopping: bool,
    fingerprint: u64,
}

#[derive(Clone, Hash)]
struct Fetch {
    from: NodeId,
    epoch: BrokerEpoch,
    fetch: ReplicaFetch,
    high_watermark: Offset,
    /// The leader has handled it, and waits for news.
    is_parked: bool,
}

/// A broker has one fetch and one proposal on their way.
#[derive(Hash)]
enum Message {
    Fetch(Fetch),
    Fetched { to: NodeId, fetch: ReplicaFetch, result: ReplicaFetchResult, records: Vec<Record> },
    Alter { from: NodeId, epoch: BrokerEpoch, proposal: IsrProposal },
    Altered { to: NodeId, proposal: IsrProposal, result: IsrProposalResult },
}

#[derive(Clone, Copy, Debug)]
pub enum Event {
    Write(u8),
    Sync(u8),
    /// The broker reads the next change of the metadata.
    Read(u8),
    Deliver(u8),
    /// A proposal is delivered, and an earlier attempt is still on its way.
    Overtake(u8),
    /// That attempt arrives. Nobody waits for its response.
    DeliverLate,
    /// The message is lost, and its sender learns that.
    Lose(u8),
    /// The leader looks for followers that lag.
    Lag(u8),
    /// The session of a living broker ends.
    Fence(u8),
    Heartbeat(u8),
    /// The broker starts again, with so many records that were not synced.
    PowerLoss {
        broker: u8,
        kept: u8,
    },
    /// From now on its heartbeats ask for a controlled shutdown.
    Stop(u8),
    /// It ends cleanly, also if it was not allowed to yet, and starts again.
    Restart(u8),
    NewTerm,
}

#[derive(Clone)]
pub struct Partition {
    scope: Scope,
    controller: Arc<TestController>,
    /// Every state of the metadata, and its fingerprint.
    metadata: Vec<(Arc<MetadataImage>, u64)>,
    brokers: Vec<Arc<Broker>>,
    messages: Vec<Arc<Message>>,
    overtaken: Option<Arc<Message>>,
    config: Arc<TopicConfig>,
    /// The records that consumers could read.
    committed: Vec<Record>,
    /// Brokers that this term has not heard.
    unheard: u8,
    writes: u8,
    crashes: u8,
    restarts: u8,
    fencings: u8,
    lags: u8,
    terms: u8,
    repeats: u8,
}

fn place(id: NodeId) -> usize {
    id.0 as usize - 1
}

impl Broker {
    fn end(&self) -> Offset {
        Offset(self.log.len() as i64)
    }

    fn append(&mut self, records: &[Record]) {
        for &(epoch, number) in records {
            self.epochs.assign(epoch, self.end());
            self.log.push((epoch, number));
        }
    }

    /// The response of a leader to a fetch.
    fn answer(&self, fetch: &ReplicaFetch) -> (ReplicaFetchResult, Vec<Record>) {
        let (log_start, log_end) = (Offset(0), self.end());
        let out_of_range = (ReplicaFetchResult::OutOfRange { log_start, log_end }, vec![]);
        if let Some(epoch) = fetch.last_fetched_epoch {
            let Some(epoch_end) = self.epochs.end_offset_for(epoch, log_end) else {
                return out_of_range;
            };
            if epoch_end.epoch < epoch || epoch_end.end < fetch.fetch_offset {
                return (ReplicaFetchResult::Diverging { epoch_end, log_start }, vec![]);
            }
        }
        if fetch.fetch_offset > log_end {
            return out_of_range;
        }
        let records = self.log[fetch.fetch_offset.0 as usize..].to_vec();
        let (high_watermark, is_empty) = (self.replica.high_watermark(), records.is_empty());
        (ReplicaFetchResult::Records { high_watermark, log_start, is_empty }, records)
    }

    /// Everything that decides what the broker does next.
    fn renew_fingerprint(&mut self) {
        let mut hash = Fingerprint::default();
        (&self.replica, &self.log).hash(&mut hash);
        for entry in self.epochs.entries() {
            hash.add(entry.epoch.0 as u64 * 100 + entry.start.0 as u64);
        }
        hash.add(self.durable_len as u64);
        hash.add(self.epoch.0 as u64);
        self.fingerprint = hash.finish();
    }
}

fn registration(image: &MetadataImage) -> &PartitionRegistration {
    let topic = image.topic(TOPIC).expect("nobody deletes it");
    topic.partition(0).expect("it has one partition")
}

impl Partition {
    pub fn new(scope: Scope) -> Partition {
        let count = if scope.brokers == 0 { 3 } else { i32::from(scope.brokers.min(7)) };
        let ids: Vec<i32> = (1..=count).collect();
        let mut controller = TestController::with_brokers(count);
        controller.create(TOPIC, &[&ids]);
        controller.configure(TOPIC, "min.insync.replicas", &scope.isr_min.to_string());
        let config =
            TopicConfig { min_insync_replicas: scope.isr_min.into(), ..TopicConfig::default() };
        let broker = |&id| {
            let epoch = BrokerEpoch(controller.epoch(id));
            Arc::new(new_broker(NodeId(id), &config, (&[], Offset(0)), epoch))
        };
        let brokers = ids.iter().map(broker).collect();
        let mut partition = Partition {
            scope,
            controller: Arc::new(controller),
            metadata: vec![],
            brokers,
            messages: vec![],
            overtaken: None,
            config: Arc::new(config),
            committed: vec![],
            unheard: 0,
            writes: 0,
            crashes: 0,
            restarts: 0,
            fencings: 0,
            lags: 0,
            terms: 0,
            repeats: 0,
        };
        partition.publish();
        for at in 0..ids.len() {
            partition.read(at, 0).expect("nothing has happened yet");
        }
        partition
    }

    /// Shows the decisions of the controller to the brokers, if there are new ones.
    fn publish(&mut self) {
        let image = &self.controller.image;
        if self.metadata.last().is_some_and(|(last, _)| last.provenance == image.provenance) {
            return;
        }
        let mut text = format!("{:?}", registration(image));
        for broker in image.brokers.values() {
            let state = (broker.epoch, broker.fenced, broker.in_controlled_shutdown);
            write!(text, "{state:?}").expect("a string takes everything");
        }
        let mut hash = Fingerprint::default();
        hash.add_text(&text);
        self.metadata.push((Arc::new(image.clone()), hash.finish()));
    }

    /// The clean election of a replica that lacks committed records would lose them.
    fn check_electable(&self) -> Result<(), String> {
        let (image, _) = self.metadata.last().expect("there is always some");
        let PartitionRegistration { leader, isr, elr, .. } = registration(image);
        if let Some(id) = leader.filter(|id| image.active_epoch(*id).is_none()) {
            return Err(format!("broker {} leads, and is fenced", id.0));
        }
        let lacks = |id: &&NodeId| !self.brokers[place(**id)].log.starts_with(&self.committed);
        let Some(id) = isr.iter().chain(elr).find(lacks) else { return Ok(()) };
        Err(format!("broker {} may lead without all committed records", id.0))
    }

    /// Checks what the controller has decided since the metadata had so many `versions`.
    fn check_changes(&self, versions: usize) -> Result<(), String> {
        let broken = self.metadata[versions - 1..].windows(2).find_map(|step| {
            let (old, new) = (&step[0].0, &step[1].0);
            broken_rule(new, registration(old), registration(new))
        });
        broken.map_or(Ok(()), |rule| Err(rule.to_string()))
    }

    /// A pending proposal holds up all later ones, so something must be on its way that ends it.
    fn check_proposals(&self) -> Result<(), String> {
        let (newest, _) = self.metadata.last().expect("there is always some");
        for broker in &self.brokers {
            let Some(proposal) = broker.replica.isr_proposal() else { continue };
            let is_sent =
                self.messages.iter().any(|it| it.requester() == broker.id && !it.is_fetch());
            if !is_sent && proposal.partition_epoch == registration(newest).partition_epoch {
                return Err(format!("broker {} waits for ever for {proposal:?}", broker.id.0));
            }
        }
        Ok(())
    }

    fn read(&mut self, at: usize, version: usize) -> Result<(), String> {
        let (image, _) = self.metadata[version].clone();
        let now = self.brokers[at].now;
        Arc::make_mut(&mut self.brokers[at]).read = version;
        self.run(at, &[], |broker, effects| {
            let active = |id| image.active_epoch(id);
            broker.replica.on_registration(registration(&image), active, now, effects);
            broker.replica.on_brokers(active, effects);
        })
    }

    /// Carries out what follows from an event at one broker, as the driver does it.
    fn run(
        &mut self,
        at: usize,
        received: &[Record],
        event: impl FnOnce(&mut Broker, &mut Vec<Effect>),
    ) -> Result<(), String> {
        let mut effects = vec![];
        let broker = Arc::make_mut(&mut self.brokers[at]);
        event(broker, &mut effects);
        let mut done = 0;
        while let Some(&effect) = effects.get(done) {
            done += 1;
            match effect {
                Effect::BeginEpoch(epoch) => {
                    let end = broker.end();
                    broker.epochs.assign(epoch, end);
                }
                Effect::ForgetEmptyEpoch => drop(broker.epochs.truncate_end(broker.end())),
                Effect::Append => {
                    broker.append(received);
                    broker.replica.on_appended(broker.end(), false, broker.now, &mut effects);
                }
                Effect::Truncate(to) => {
                    broker.log.truncate(to.0 as usize);
                    broker.epochs.truncate_end(to);
                    broker.durable_len = broker.durable_len.min(broker.log.len());
                    broker.replica.on_truncated(Offset(0), to, &mut effects);
                }
                Effect::HighWatermark(end) => {
                    let shown = &broker.log[..end.0 as usize];
                    let both = shown.len().min(self.committed.len());
                    if shown[..both] != self.committed[..both] {
                        return Err(format!("broker {} shows other records", broker.id.0));
                    }
                    self.committed.extend_from_slice(&shown[both..]);
                }
                Effect::AlterPartition => {
                    let proposal = broker.replica.isr_proposal().ok_or("no proposal to send")?;
                    let (from, epoch) = (broker.id, broker.epoch);
                    self.messages.retain(|it| it.requester() != from || it.is_fetch());
                    self.messages.push(Arc::new(Message::Alter { from, epoch, proposal }));
                }
                Effect::Flush | Effect::FlushWithin(_) | Effect::Wake => {}
                Effect::RaiseLogStart(_) | Effect::TruncateFullyAndStartAt(_) => {
                    return Err("records are deleted, and nobody asked for it".into());
                }
            }
        }
        // The driver sends the next fetch as soon as it may.
        if let Some(fetch) = broker.replica.begin_fetch(Offset(0), &broker.epochs, broker.now) {
            let (from, epoch) = (broker.id, broker.epoch);
            let high_watermark = broker.replica.high_watermark();
            self.messages.retain(|it| it.requester() != from || !it.is_fetch());
            let fetch = Fetch { from, epoch, fetch, high_watermark, is_parked: false };
            self.messages.push(Arc::new(Message::Fetch(fetch)));
        }
        broker.renew_fingerprint();
        Ok(())
    }

    fn deliver(&mut self, message: &Message) -> Result<(), String> {
        match message {
            Message::Fetch(fetch) => self.on_fetch(fetch),
            Message::Fetched { to, fetch, result, records } => {
                let now = self.brokers[place(*to)].now;
                self.run(place(*to), records, |broker, effects| {
                    broker.replica.on_fetch_response(fetch, result, &broker.epochs, now, effects);
                })
            }
            Message::Alter { from, epoch, proposal } => {
                let result = self.alter(*from, *epoch, proposal);
                let (to, proposal) = (*from, proposal.clone());
                self.messages.push(Arc::new(Message::Altered { to, proposal, result }));
                Ok(())
            }
            Message::Altered { to, proposal, result } => {
                self.run(place(*to), &[], |broker, effects| {
                    broker.replica.on_isr_proposal_result(proposal, result, effects);
                })
            }
        }
    }

    fn on_fetch(&mut self, request: &Fetch) -> Result<(), String> {
        let Fetch { from, epoch, fetch, is_parked, .. } = request;
        let at = place(fetch.leader);
        let leader = &self.brokers[at];
        let checked = leader.replica.check_follower(*from, Some(*epoch), fetch.leader_epoch);
        let is_known =
            checked.is_ok() && matches!(leader.answer(fetch).0, ReplicaFetchResult::Records { .. });
        if is_known && !is_parked {
            let state = FollowerState {
                replica: *from,
                broker_epoch: Some(*epoch),
                fetch_offset: fetch.fetch_offset,
                durable_end: fetch.durable_end,
                log_start: fetch.log_start,
            };
            let now = leader.now;
            self.run(at, &[], |broker, effects| {
                broker.replica.on_follower_fetch(&state, Duration::ZERO, now, effects);
            })?;
            if !self.has_news(request) {
                let parked = Fetch { is_parked: true, ..request.clone() };
                self.messages.push(Arc::new(Message::Fetch(parked)));
                return Ok(());
            }
        }
        let (result, records) = match checked {
            Ok(()) => self.brokers[at].answer(fetch),
            Err(LeadershipError::FencedEpoch { .. }) => (ReplicaFetchResult::FencedEpoch, vec![]),
            Err(_) => (ReplicaFetchResult::Failed { retry_after: Duration::ZERO }, vec![]),
        };
        let fetched = Message::Fetched { to: *from, fetch: *fetch, result, records };
        self.messages.push(Arc::new(fetched));
        Ok(())
    }

    /// The controller decides about a proposal, by the code that decides in production.
    fn alter(
        &mut self,
        from: NodeId,
        epoch: BrokerEpoch,
        proposal: &IsrProposal,
    ) -> IsrProposalResult {
        let member = |&(id, fetched): &(NodeId, Option<BrokerEpoch>)| {
            let known = if id == from { Some(epoch) } else { fetched };
            BrokerState { broker_id: id.0, broker_epoch: known.map_or(-1, |epoch| epoch.0) }
        };
        let partition = PartitionData {
            leader_epoch: proposal.leader_epoch.0,
            new_isr_with_epochs: proposal.isr.iter().map(member).collect(),
            partition_epoch: proposal.partition_epoch,
            ..PartitionData::default()
        };
        let controller = Arc::make_mut(&mut self.controller);
        let topic_id = controller.topic(TOPIC).id;
        let topics = vec![TopicData { topic_id, partitions: vec![partition] }];
        let request = AlterPartitionRequest { broker_id: from.0, broker_epoch: epoch.0, topics };
        let response = controller.handle(&request);
        self.publish();
        let Some(partition) = response.topics.first().map(|topic| &topic.partitions[0]) else {
            return IsrProposalResult::Unknown;
        };
        match ErrorCode::from_code(partition.error_code) {
            Some(ErrorCode::None) => IsrProposalResult::Committed {
                leader_epoch: LeaderEpoch(partition.leader_epoch),
                partition_epoch: partition.partition_epoch,
                isr: partition.isr.iter().copied().map(NodeId).collect(),
            },
            Some(ErrorCode::IneligibleReplica) => IsrProposalResult::NotApplied,
            Some(ErrorCode::NotController) => IsrProposalResult::Unknown,
            _ => IsrProposalResult::Outdated,
        }
    }

    /// `kept`: the unsynced records that a power loss has left. `None` after a clean stop.
    fn restart(&mut self, at: usize, kept: Option<usize>) -> Result<(), String> {
        let before = self.brokers[at].clone();
        let id = before.id;
        self.messages.retain(|message| message.requester() != id);
        let controller = Arc::make_mut(&mut self.controller);
        let mut request = TestController::registration_of(id.0, 1 + self.metadata.len() as u8);
        // After a crash the checkpoint may be as old as the log.
        let mut high_watermark = Offset(0);
        if kept.is_none() {
            request.previous_broker_epoch = before.epoch.0;
            high_watermark = before.replica.high_watermark();
        }
        let registered = controller.handle(&request);
        if registered.error_code != 0 {
            return Err(format!("broker {} may not register: {}", id.0, registered.error_code));
        }
        self.publish();
        let log = &before.log[..kept.map_or(before.log.len(), |kept| before.durable_len + kept)];
        let epoch = BrokerEpoch(registered.broker_epoch);
        self.brokers[at] = Arc::new(new_broker(id, &self.config, (log, high_watermark), epoch));
        // It opens its logs when it has read its own registration.
        self.read(at, self.metadata.len() - 1)
    }

    fn stop(&mut self, at: usize) {
        self.restarts += 1;
        Arc::make_mut(&mut self.brokers[at]).is_stopping = true;
        self.heartbeat(at);
    }

    fn look_for_lag(&mut self, at: usize) -> Result<(), String> {
        self.lags += 1;
        self.run(at, &[], |broker, effects| {
            broker.now = broker.now.after(Duration::from_millis(1));
            broker.replica.on_tick(Duration::ZERO, broker.now, effects);
        })
    }

    fn heartbeat(&mut self, at: usize) {
        let broker = &self.brokers[at];
        let read = self.metadata[broker.read].0.provenance.end.0 - 1;
        let request = BrokerHeartbeatRequest {
            broker_id: broker.id.0,
            broker_epoch: broker.epoch.0,
            current_metadata_offset: read,
            want_shut_down: broker.is_stopping,
            ..BrokerHeartbeatRequest::default()
        };
        Arc::make_mut(&mut self.controller).handle(&request);
        self.unheard &= !(1 << at);
        self.publish();
    }

    fn fence(&mut self, at: usize) {
        let silent = [self.brokers[at].id];
        let controller = Arc::make_mut(&mut self.controller);
        let records = controller.with_context(|context| broker_heartbeat::fence(context, &silent));
        controller.apply(&records);
        self.publish();
    }

    /// Whether the leader can tell something new to a parked fetch, or does not lead any more.
    fn has_news(&self, fetch: &Fetch) -> bool {
        let leader = &self.brokers[place(fetch.fetch.leader)];
        let epoch = Some(fetch.epoch);
        let known = leader.replica.check_follower(fetch.from, epoch, fetch.fetch.leader_epoch);
        known.is_err()
            || leader.end() != fetch.fetch.fetch_offset
            || leader.replica.high_watermark() > fetch.high_watermark
    }

    fn used(&self) -> [u8; 8] {
        [
            self.writes,
            self.crashes,
            self.restarts,
            self.fencings,
            self.lags,
            self.terms,
            self.repeats,
            self.unheard,
        ]
    }
}

impl World for Partition {
    type Event = Event;

    fn events(&self) -> Vec<Event> {
        let (scope, mut events) = (&self.scope, vec![]);
        for (at, message) in (0..).zip(&self.messages) {
            let is_waiting = match &**message {
                Message::Fetch(fetch) => fetch.is_parked && !self.has_news(fetch),
                _ => false,
            };
            if !is_waiting {
                events.push(Event::Deliver(at));
            }
            // A lost fetch is sent again as it was, but a lost proposal may have been decided or not.
            if !message.is_fetch() {
                events.push(Event::Lose(at));
            }
            if self.repeats < scope.repeats && matches!(**message, Message::Alter { .. }) {
                events.push(Event::Overtake(at));
            }
        }
        events.extend(self.overtaken.is_some().then_some(Event::DeliverLate));
        let (newest, _) = self.metadata.last().expect("there is always some");
        for (at, broker) in (0..).zip(&self.brokers) {
            let unsynced = broker.log.len() - broker.durable_len;
            let is_active = newest.active_epoch(broker.id).is_some();
            if self.writes < scope.writes
                && broker.replica.is_leader()
                && broker.replica.check_isr().is_ok()
            {
                events.push(Event::Write(at));
            }
            if unsynced > 0 {
                events.push(Event::Sync(at));
            }
            if broker.read + 1 < self.metadata.len() {
                events.push(Event::Read(at));
            }
            if self.lags < scope.lags && broker.replica.is_leader() {
                events.push(Event::Lag(at));
            }
            // A controlled shutdown ends with that, at a time that depends on the heartbeats of the others.
            let is_leaving = broker.is_stopping && !newest.brokers[&broker.id].fenced;
            if (self.fencings < scope.fencings && is_active) || is_leaving {
                events.push(Event::Fence(at));
            }
            if !is_active || self.unheard & (1 << at) != 0 {
                events.push(Event::Heartbeat(at));
            }
            if broker.is_stopping {
                events.push(Event::Restart(at));
            } else if self.restarts < scope.restarts {
                events.push(Event::Stop(at));
            }
            if self.crashes < scope.crashes {
                let power_loss = |kept| Event::PowerLoss { broker: at, kept };
                events.extend((0..=unsynced as u8).map(power_loss));
            }
        }
        if self.terms < scope.terms {
            events.push(Event::NewTerm);
        }
        events
    }

    fn happen(&mut self, event: Event) -> Result<bool, String> {
        let versions = self.metadata.len();
        match event {
            Event::Write(at) => {
                self.writes += 1;
                let number = self.writes;
                self.run(at.into(), &[], |broker, effects| {
                    broker.append(&[(broker.replica.leader_epoch(), number)]);
                    broker.replica.on_appended(broker.end(), false, broker.now, effects);
                })?;
            }
            Event::Sync(at) => self.run(at.into(), &[], |broker, effects| {
                broker.durable_len = broker.log.len();
                broker.replica.on_durable(broker.end(), effects);
            })?,
            Event::Read(at) => {
                let next = self.brokers[usize::from(at)].read + 1;
                self.read(at.into(), next)?;
            }
            Event::Deliver(at) => {
                let message = self.messages.remove(at.into());
                self.deliver(&message)?;
            }
            Event::Overtake(at) => {
                self.repeats += 1;
                self.overtaken = Some(self.messages[usize::from(at)].clone());
                return self.happen(Event::Deliver(at));
            }
            Event::DeliverLate => {
                if let Some(Message::Alter { from, epoch, proposal }) =
                    self.overtaken.take().as_deref()
                {
                    self.alter(*from, *epoch, proposal);
                }
            }
            Event::Lose(at) => {
                let message = self.messages.remove(at.into());
                let (Message::Alter { from: to, proposal, .. }
                | Message::Altered { to, proposal, .. }) = &*message
                else {
                    return Ok(false);
                };
                let (to, proposal) = (*to, proposal.clone());
                let result = IsrProposalResult::Unknown;
                self.deliver(&Message::Altered { to, proposal, result })?;
            }
            Event::Lag(at) => self.look_for_lag(at.into())?,
            Event::Fence(at) => {
                self.fencings += u8::from(!self.brokers[usize::from(at)].is_stopping);
                self.fence(at.into());
            }
            Event::Heartbeat(at) => self.heartbeat(at.into()),
            Event::PowerLoss { broker, kept } => {
                self.crashes += 1;
                self.restart(broker.into(), Some(kept.into()))?;
            }
            Event::Stop(at) => self.stop(at.into()),
            Event::Restart(at) => self.restart(at.into(), None)?,
            Event::NewTerm => {
                self.terms += 1;
                self.unheard = (1 << self.brokers.len()) - 1;
                Arc::make_mut(&mut self.controller).begin_term();
            }
        }
        self.check_changes(versions)?;
        self.check_electable()?;
        self.check_proposals()?;
        Ok(true)
    }

    fn fingerprint(&self) -> u64 {
        let mut hash = Fingerprint::default();
        let oldest = self.brokers.iter().map(|broker| broker.read).min().unwrap_or(0);
        for broker in &self.brokers {
            hash.add(broker.fingerprint);
            hash.add(self.controller.sessions.presence(broker.id, self.controller.now) as u64);
            hash.add(2 * (broker.read - oldest) as u64 + u64::from(broker.is_stopping));
        }
        self.metadata[oldest..].iter().for_each(|(_, fingerprint)| hash.add(*fingerprint));
        // The order of messages means nothing, so their hashes are added.
        let messages = self.messages.iter().map(|message| {
            let mut hash = Fingerprint::default();
            message.hash(&mut hash);
            hash.finish()
        });
        hash.add(messages.fold(0, u64::wrapping_add));
        (&self.overtaken, &self.committed).hash(&mut hash);
        self.used().into_iter().for_each(|used| hash.add(used.into()));
        hash.finish()
    }
}

impl Message {
    /// The broker that sent the request.
    fn requester(&self) -> NodeId {
        match self {
            Message::Fetch(Fetch { from: id, .. })
            | Message::Fetched { to: id, .. }
            | Message::Alter { from: id, .. }
            | Message::Altered { to: id, .. } => *id,
        }
    }

    fn is_fetch(&self) -> bool {
        matches!(self, Message::Fetch(_) | Message::Fetched { .. })
    }
}

fn new_broker(
    id: NodeId,
    config: &TopicConfig,
    (log, high_watermark): (&[Record], Offset),
    epoch: BrokerEpoch,
) -> Broker {
    let end = Offset(log.len() as i64);
    let mut broker = Broker {
        id,
        replica: Replica::new(id, config, high_watermark, end),
        now: Instant::default(),
        log: vec![],
        epochs: LeaderEpochs::default(),
        durable_len: log.len(),
        epoch,
        read: 0,
        is_stopping: false,
        fingerprint: 0,
    };
    broker.append(log);
    broker.renew_fingerprint();
    broker
}
