//! One partition on two or three brokers: the production cores of the replicas and the decisions of the
//! production controller.
//!
//! The controller's log is taken for granted: `quorum` explores that. Each broker reads it at its own pace, or never.
//! Time does not pass: a session may end at any moment, and a replica may be found to lag whenever it has
//! not everything. A proposal may arrive at any time and any number of times, a fetch until the next one is sent.

use std::rc::Rc;

use ottla_base::types::NodeId;
use ottla_config::tables::topic::TopicConfig;
use ottla_metadata::topic::PartitionRegistration;
use ottla_storage::partition::replica::LeadershipError;

use self::broker::{Broker, Handled, Output};
use self::controller::{Controller, place};
use self::messages::{Body, Message, Metadata, Record};
use super::network::{Arrival, Network};
use super::search::{Fingerprint, World, add_faults_left};
use super::steps::{Identity, Interner, Step, Steps};

mod broker;
mod controller;
mod messages;

scope! {
    pub struct Scope {
        /// Three unless it is given. With two the search goes much deeper.
        pub brokers: u8,
        pub writes: u8,
        /// Power losses of a broker, which registers again.
        pub crashes: u8,
        /// Power losses after which any suffix of one broker's log is missing, synced or not.
        pub rollbacks: u8,
        /// Controlled shutdowns of a broker, which registers again.
        pub restarts: u8,
        /// Sessions of living brokers that end.
        pub fencings: u8,
        /// Looks of a leader for followers that lag.
        pub lags: u8,
        /// Controllers that take over, and have not heard any broker yet.
        pub terms: u8,
        /// With 1, a fetch may still arrive after later ones, also after those of the broker's next process.
        pub overtaking: u8,
        /// With 1, links have little bandwidth: one record fills a response, and followers fetch ahead of their syncs.
        pub narrow: u8,
        /// With 1, records count before they are synced. Then `isr_min` crashes or more may lose some.
        pub relaxed: u8,
        /// `min.insync.replicas`; 1 unless it is given.
        pub isr_min: u8,
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// The message at this place arrives.
    Deliver(u8),
    /// With the id of a broker.
    Act(u8, Action),
    NewTerm,
}

#[derive(Clone, Copy, Debug, Hash)]
pub enum Action {
    Write(u8),
    Sync,
    /// The broker reads the next change of the metadata that concerns it.
    Read,
    /// A follower reads any other change. That moves its high watermark before its sync would.
    ReadOther,
    LookForLag,
    /// Its session ends.
    Fence,
    Heartbeat,
    /// It starts again, with so many records that were not synced.
    PowerLoss {
        kept: u8,
    },
    /// It starts again, with only so many of all its records.
    RollBack {
        len: u8,
    },
    /// It asks for a controlled shutdown, and again as long as it leads.
    Stop,
    /// It ends cleanly, also if it was not allowed to yet, and starts again.
    Restart,
}

/// What the brokers see of a decision of the controller.
struct Decision {
    response: Option<Rc<Message>>,
    news: Vec<Rc<Metadata>>,
}

type BrokerStep = Result<Rc<Step<Broker, Output<Rc<Message>>>>, String>;
type ControllerStep = Result<Rc<Step<Controller, Decision>>, String>;

/// What all states of one search share.
#[derive(Default)]
struct Shared {
    config: TopicConfig,
    brokers: Steps<Broker, Output<Rc<Message>>>,
    controllers: Steps<Controller, Decision>,
    messages: Interner<Message>,
    metadata: Interner<Metadata>,
}

impl Shared {
    fn run(
        &self,
        broker: &Broker,
        input: u64,
        event: impl FnOnce(&mut Broker) -> Handled,
    ) -> BrokerStep {
        self.brokers.step(broker, input, |broker| {
            let Output { sent, shown } = event(broker)?;
            let sent = sent.into_iter().map(|body| self.messages.intern(Message::new(body)));
            Ok(Output { sent: sent.collect(), shown })
        })
    }

    fn decide(
        &self,
        before: &Controller,
        input: u64,
        event: impl FnOnce(&mut Controller) -> Result<Option<Body>, String>,
    ) -> ControllerStep {
        self.controllers.step(before, input, |after| {
            let response = event(after)?.map(|body| self.messages.intern(Message::new(body)));
            after.on_decided()?;
            let has_restarted = |id| after.epoch(id) != before.epoch(id);
            let changes = after.metadata().into_iter().zip(before.metadata());
            let news = changes.filter(|(new, old)| new.is_news(old) || has_restarted(new.reader));
            Ok(Decision {
                response,
                news: news.map(|(new, _)| self.metadata.intern(new)).collect(),
            })
        })
    }

    fn receive(&self, broker: &Broker, message: &Message) -> BrokerStep {
        self.run(broker, message.identity(), |broker| broker.receive(&message.body))
    }

    fn alter(&self, controller: &Controller, message: &Message) -> ControllerStep {
        self.decide(controller, message.identity(), |controller| {
            let Body::Alter(request) = &message.body else { unreachable!("it gets nothing else") };
            Ok(Some(Body::Altered { request: request.clone(), result: controller.alter(request)? }))
        })
    }
}

#[derive(Clone)]
pub struct Partition {
    shared: Rc<Shared>,
    /// What may still happen.
    left: Scope,
    controller: Rc<Controller>,
    brokers: Vec<Rc<Broker>>,
    /// The oldest first.
    unread: Vec<Rc<Metadata>>,
    network: Network<Message>,
    /// The records that consumers could read.
    committed: Rc<[Record]>,
    /// The one broker whose disk goes back.
    unreliable: Option<NodeId>,
}

impl Partition {
    pub fn new(scope: Scope) -> Partition {
        let count = if scope.brokers == 0 { 3 } else { scope.brokers };
        let config = TopicConfig {
            min_insync_replicas: scope.isr_min.max(1).into(),
            flush_messages: if scope.relaxed > 0 { i64::MAX } else { 1 },
            ..TopicConfig::default()
        };
        let shared = Rc::new(Shared { config, ..Shared::default() });
        let controller = shared.controllers.states.intern(Controller::new(count, &shared.config));
        let ids = (1..=count.into()).map(NodeId);
        let broker = |id| {
            let mut broker = Broker::new(id, &shared.config);
            broker.has_narrow_link = scope.narrow > 0;
            shared.brokers.states.intern(broker)
        };
        let brokers = ids.clone().map(broker).collect();
        let unread = controller.metadata().into_iter().map(Rc::new).collect();
        let (left, network, committed) = (scope, Network::new(), Rc::default());
        let mut world = Partition {
            shared,
            left,
            controller,
            brokers,
            unread,
            network,
            committed,
            unreliable: None,
        };
        ids.for_each(|id| world.read(id).expect("nothing has happened yet"));
        world
    }

    fn next_unread(&self, id: NodeId) -> Option<usize> {
        self.unread.iter().position(|metadata| metadata.reader == id)
    }

    fn read(&mut self, id: NodeId) -> Result<(), String> {
        let metadata = self.unread.remove(self.next_unread(id).expect("there is news"));
        self.run(id, metadata.identity(), |broker| broker.read(&metadata))
    }

    fn run(
        &mut self,
        id: NodeId,
        input: u64,
        event: impl FnOnce(&mut Broker) -> Handled,
    ) -> Result<(), String> {
        self.on_broker_step(self.shared.run(&self.brokers[place(id)], input, event))
    }

    fn on_broker_step(&mut self, step: BrokerStep) -> Result<(), String> {
        let Step { after: broker, output: Output { sent, shown } } = &*step?;
        self.brokers[place(broker.id)] = broker.clone();
        if !self.committed.starts_with(shown) {
            if !shown.starts_with(&self.committed) {
                return Err(format!("broker {} shows other records", broker.id.0));
            }
            self.committed = shown[..].into();
        }
        for message in sent {
            if let Body::Fetch(_) = message.body {
                self.network.remove(|other| match &other.body {
                    Body::Fetch(request) => request.from == broker.id && self.left.overtaking == 0,
                    Body::Parked(request) | Body::Fetched { request, .. } => {
                        request.from == broker.id
                    }
                    Body::Alter(_) | Body::Altered { .. } => false,
                });
            }
            self.network.send(message);
        }
        self.respond(Some(broker.id));
        Ok(())
    }

    fn decide(&mut self, input: u64, event: impl FnOnce(&mut Controller)) -> Result<(), String> {
        self.on_controller_step(self.shared.decide(&self.controller, input, |controller| {
            event(controller);
            Ok(None)
        }))
    }

    fn on_controller_step(&mut self, step: ControllerStep) -> Result<(), String> {
        let Step { after, output: Decision { response, news } } = &*step?;
        self.controller = after.clone();
        self.unread.extend_from_slice(news);
        response.iter().for_each(|response| self.network.send(response));
        self.respond(None);
        Ok(())
    }

    /// `changed`: a broker, or else the controller.
    fn respond(&mut self, changed: Option<NodeId>) {
        let Partition { shared, controller, brokers, network, .. } = self;
        let look = |message: &Message, responses: &mut Vec<Rc<Message>>| {
            let Some(broker) = message.to.map(|id| &brokers[place(id)]) else {
                return match shared.alter(controller, message) {
                    Ok(step) if Rc::ptr_eq(&step.after, controller) => {
                        responses.extend(step.output.response.clone());
                        Arrival::without_change(
                            step.output.response.as_ref().is_some_and(|it| it.refuses_old_epoch()),
                        )
                    }
                    _ => Arrival::ChangesReceiver,
                };
            };
            if let Body::Parked(request) = &message.body
                && !brokers[place(request.from)].awaits(request)
            {
                return Arrival::Obsolete;
            }
            match (shared.receive(broker, message), &message.body) {
                (Ok(step), Body::Fetch(request) | Body::Parked(request))
                    if Rc::ptr_eq(&step.after, broker) =>
                {
                    responses.extend(step.output.sent.iter().filter(|it| it.to.is_some()).cloned());
                    Arrival::without_change(
                        request.fetch.leader_epoch < broker.replica.leader_epoch(),
                    )
                }
                // A response is for one attempt, so it does not matter later either.
                (Ok(step), _) if Rc::ptr_eq(&step.after, broker) => Arrival::Obsolete,
                _ => Arrival::ChangesReceiver,
            }
        };
        let has_changed = |message: &Message| {
            message.to == changed
                || matches!(message.body, Body::Parked(it) if Some(it.from) == changed)
        };
        network.respond(has_changed, look);
    }

    fn act(&mut self, id: NodeId, action: Action) -> Result<(), String> {
        let input = Fingerprint::of(&(id, action));
        let is_stopping = self.controller.processes[place(id)].is_stopping;
        match action {
            Action::Write(number) => {
                self.left.writes -= 1;
                self.run(id, input, |broker| broker.write(number))
            }
            Action::Sync => self.run(id, input, Broker::sync),
            Action::Read => self.read(id),
            Action::ReadOther => self.run(id, input, Broker::read_other),
            Action::LookForLag => {
                self.left.lags -= 1;
                self.run(id, input, Broker::look_for_lag)
            }
            Action::Fence => {
                self.left.fencings -= u8::from(!is_stopping);
                self.decide(input, |controller| controller.fence(id))
            }
            Action::Heartbeat => self.decide(input, |controller| controller.heartbeat(id, false)),
            Action::Stop => {
                self.left.restarts -= u8::from(!is_stopping);
                self.decide(input, |controller| controller.heartbeat(id, true))
            }
            Action::PowerLoss { kept } => {
                self.left.crashes -= 1;
                let len = self.brokers[place(id)].durable_len + usize::from(kept);
                self.restart(id, input, Some(len))
            }
            Action::RollBack { len } => {
                self.left.rollbacks -= 1;
                self.unreliable = Some(id);
                self.restart(id, input, Some(len.into()))
            }
            Action::Restart => self.restart(id, input, None),
        }
    }

    fn restart(&mut self, id: NodeId, input: u64, kept: Option<usize>) -> Result<(), String> {
        let shared = self.shared.clone();
        self.run(id, input, |broker| broker.restart(kept, &shared.config))?;
        self.unread.retain(|metadata| metadata.reader != id);
        self.decide(input, |controller| controller.register(id, kept.is_none()))?;
        // It opens its logs when it has read its own registration.
        self.read(id)
    }

    /// A leader that cannot apply the metadata asks its peers. Each that has applied it must say whether the epoch is
    /// over, whatever its own role is, and none may end an epoch that goes on.
    fn check_deposed(&self) -> Result<(), String> {
        for leader in self.brokers.iter().filter(|broker| broker.replica.is_leader()) {
            let epoch = leader.replica.leader_epoch();
            let is_over = epoch < self.controller.partition.leader_epoch;

            for peer in &self.brokers {
                let answer = peer.replica.check_leader(epoch);
                let says_over = matches!(answer, Err(LeadershipError::FencedEpoch { .. }));
                if says_over != is_over && (says_over || self.next_unread(peer.id).is_none()) {
                    return Err(format!("broker {} answers {answer:?} for {epoch:?}", peer.id.0));
                }
            }
        }
        Ok(())
    }

    /// The clean election of a replica that lacks committed records would lose them. One may lack them while it is
    /// unconfirmed, if its disk has gone back or it does not sync, and another one has them.
    fn check_electable(&self) -> Result<(), String> {
        let PartitionRegistration { isr, elr, .. } = &self.controller.partition;
        let lacks = |id: &&NodeId| {
            let broker = &self.brokers[place(**id)];
            let len = if self.left.relaxed > 0 { broker.log.len() } else { broker.durable_len };
            !broker.log[..len].starts_with(&self.committed)
        };
        let is_excused = |id: &&NodeId| {
            let broker = &self.brokers[place(**id)];
            // If it loses what it has copied again and not synced yet, it is unconfirmed again.
            let is_harmless =
                broker.replica.unconfirmed().is_some() || broker.log.starts_with(&self.committed);
            (self.unreliable == Some(**id) || self.left.relaxed > 0)
                && self.left.isr_min > 1
                && is_harmless
                && isr.iter().chain(elr).any(|other| !lacks(&other))
        };
        let Some(id) = isr.iter().chain(elr).find(|id| lacks(id) && !is_excused(id)) else {
            return Ok(());
        };
        Err(format!("broker {} may lead, and lacks committed records or may lose them", id.0))
    }
}

impl World for Partition {
    type Event = Event;

    fn events(&self) -> Vec<Event> {
        let (left, mut events) = (&self.left, Vec::with_capacity(32));
        events.extend(self.network.deliverable().map(Event::Deliver));
        for (broker, process) in self.brokers.iter().zip(&self.controller.processes) {
            let mut add = |is_possible: bool, action| {
                events.extend(is_possible.then_some(Event::Act(broker.id.0 as u8, action)));
            };
            let unsynced = (broker.log.len() - broker.durable_len) as u8;
            let (leads, is_stopping) = (broker.replica.is_leader(), process.is_stopping);
            let may_write = left.writes > 0 && leads && broker.replica.check_isr().is_ok();
            add(may_write, Action::Write(left.writes));
            add(unsynced > 0, Action::Sync);
            add(self.next_unread(broker.id).is_some(), Action::Read);
            add(unsynced > 0 && !leads, Action::ReadOther);
            add(left.lags > 0 && leads, Action::LookForLag);
            // A controlled shutdown ends with that, at a time that depends on the heartbeats of the others.
            add(!process.is_fenced && (left.fencings > 0 || is_stopping), Action::Fence);
            add(!is_stopping && (process.is_fenced || process.is_unheard), Action::Heartbeat);
            let is_leader = self.controller.partition.leader == Some(broker.id);
            add(if is_stopping { is_leader } else { left.restarts > 0 }, Action::Stop);
            add(is_stopping, Action::Restart);
            (0..=unsynced).for_each(|kept| add(left.crashes > 0, Action::PowerLoss { kept }));
            let may_go_back =
                left.rollbacks > 0 && self.unreliable.is_none_or(|id| id == broker.id);
            (0..broker.durable_len as u8)
                .for_each(|len| add(may_go_back, Action::RollBack { len }));
        }
        events.extend((left.terms > 0).then_some(Event::NewTerm));
        events
    }

    fn happen(&mut self, event: Event) -> Result<bool, String> {
        match event {
            Event::Deliver(at) => {
                let message = self.network.get(at);
                match message.to.map(|id| &self.brokers[place(id)]) {
                    Some(broker) => self.on_broker_step(self.shared.receive(broker, message))?,
                    None => {
                        self.on_controller_step(self.shared.alter(&self.controller, message))?
                    }
                }
            }
            Event::Act(id, action) => self.act(NodeId(id.into()), action)?,
            Event::NewTerm => {
                self.left.terms -= 1;
                self.decide(0, Controller::begin_term)?;
            }
        }
        self.check_electable()?;
        self.check_deposed()?;
        Ok(true)
    }

    /// A clean stop stores the high watermark, and the next process compares logs by their epochs.
    fn check_reload(&self) -> Result<(), String> {
        for broker in &self.brokers {
            let below = broker.log.get(..broker.replica.high_watermark().0 as usize);
            if !below.is_some_and(|below| self.committed.starts_with(below)) {
                return Err(format!("broker {} counts other records as committed", broker.id.0));
            }

            for other in self.brokers.iter().filter(|other| other.id < broker.id) {
                let pairs = broker.log.iter().zip(&other.log);
                let mut diverged = pairs.skip_while(|(ours, theirs)| ours == theirs);
                if diverged.any(|((ours, _), (theirs, _))| ours == theirs) {
                    return Err(format!("the epochs of broker {} hide a divergence", broker.id.0));
                }
            }
        }
        Ok(())
    }

    fn fingerprint(&self, choices: &mut Vec<u32>) -> u64 {
        choices.extend(self.network.messages().map(|message| message.fingerprint as u32));
        let Scope { writes, crashes, rollbacks, restarts, fencings, lags, terms, .. } = self.left;
        add_faults_left(choices, &[crashes, restarts, fencings, lags, terms, rollbacks]);
        let mut hash = Fingerprint::default();
        hash.add(self.controller.fingerprint);
        for broker in &self.brokers {
            hash.add(broker.fingerprint);
            let mut known = (broker.replica.leader_epoch(), broker.partition_epoch);
            for metadata in self.unread.iter().filter(|it| it.reader == broker.id) {
                let next = (metadata.partition.leader_epoch, metadata.partition.partition_epoch);
                hash.add(metadata.fingerprint);
                hash.add(if next.0 == known.0 { (next.1 - known.1) as u64 } else { 0 });
                known = next;
            }
        }
        hash.add(Fingerprint::of(&(&self.committed, writes, self.unreliable)));
        hash.finish()
    }

    fn counts(&self) -> Vec<(&'static str, usize)> {
        let PartitionRegistration { leader_epoch, elr, .. } = &self.controller.partition;
        vec![
            ("leader epoch", leader_epoch.0 as usize),
            ("leaders at once", self.brokers.iter().filter(|it| it.replica.is_leader()).count()),
            ("eligible leader replicas", elr.len()),
            ("committed records", self.committed.len()),
        ]
    }

    fn describe(&self, event: Event) -> String {
        match event {
            Event::Deliver(at) => format!("{:?} arrives", self.network.get(at).body),
            Event::Act(id, Action::Read) => {
                let at = self.next_unread(NodeId(id.into())).expect("there is news");
                let Metadata { partition, active, .. } = &*self.unread[at];
                let PartitionRegistration { leader, leader_epoch, isr, .. } = partition;
                match *leader == Some(NodeId(id.into())) {
                    true => format!(
                        "broker {id} reads: {leader_epoch:?}, in sync {isr:?}, active {active:?}"
                    ),
                    false => format!("broker {id} reads: {leader_epoch:?}, leader {leader:?}"),
                }
            }
            Event::Act(id, action) => format!("broker {id}: {action:?}"),
            Event::NewTerm => "another controller takes over".into(),
        }
    }
}
