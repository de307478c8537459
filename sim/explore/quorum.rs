//! Three replicas of the metadata quorum, with disks and a network that may do anything that the driver's may.
//!
//! Time does not pass: a timer may fire at any moment. A request may arrive any number of times, until another of
//! its kind takes its place on the same connection. Nodes lose their power any number of times, also between two
//! effects of an event. A log then has any number of its unsynced records.

use std::mem::discriminant;
use std::rc::Rc;

use ottla_controller::quorum::raft::Role;
use ottla_controller::quorum::raft::messages::Request;

use self::fingerprint::{NAMINGS, add_entry, of_message, of_node};
use self::node::{Action, Body, Entry, NODES, Node, Run, Value, key_of, node_of};
use super::network::{Arrival, Network};
use super::search::{Fingerprint, World, add_faults_left};
use super::steps::{Identity, Interner, Step, Steps};

mod fingerprint;
mod node;

scope! {
    pub struct Scope {
        /// Each election begins one.
        pub epochs: u8,
        /// Election timers that fire.
        pub timeouts: u8,
        /// Records that clients write, beside those of the quorum itself.
        pub writes: u8,
        /// Voters that are removed or added.
        pub voter_changes: u8,
        /// Power cuts of all, after which one voter has an old copy of its disk. Two of them may lose records.
        pub rollbacks: u8,
        /// Second processes with the id of a follower.
        pub twins: u8,
        /// With 1, a request may still arrive after later ones of its kind, as from an abandoned connection.
        pub overtaking: u8,
    }
}

struct Message {
    from: u8,
    to: u8,
    body: Body,
    /// For each naming of the nodes.
    fingerprints: [u64; 6],
}

impl Identity for Message {
    fn identity(&self) -> u64 {
        self.fingerprints[0]
    }
}

impl Identity for Node {
    fn identity(&self) -> u64 {
        self.fingerprints[0]
    }
}

impl Message {
    fn replaces(&self, other: &Message) -> bool {
        let (Body::Request(ours), Body::Request(theirs)) = (&self.body, &other.body) else {
            return false;
        };
        (self.from, self.to, discriminant(ours)) == (other.from, other.to, discriminant(theirs))
    }

    /// The node that gets this, or the response to a parked fetch.
    fn last_receiver(&self) -> u8 {
        if let Body::Parked(fetch) = self.body { node_of(fetch.replica.id) } else { self.to }
    }

    /// Whether it is or becomes a response that would not reach the core of the last receiver.
    fn is_unwanted(&self, receiver: &Node) -> bool {
        match self.body {
            Body::Response(Request::Fetch(fetch), ..) | Body::Parked(fetch) => {
                receiver.fetch != Some(fetch)
            }
            // An earlier process asked for this vote, with records that it lost. Its connections are gone.
            Body::Response(Request::Vote(vote), ..) => {
                let has_lost_records = vote.log_end > receiver.raft.log().end;
                (receiver.has_restart_wait && has_lost_records)
                    || receiver.vote.is_some_and(|ours| ours.epoch == vote.epoch && ours != vote)
            }
            _ => false,
        }
    }

    /// Whether the receiver has left behind what the message is about. Epochs only grow, and each has one leader.
    fn is_old(&self, receiver: &Node) -> bool {
        let has_resigned = matches!(receiver.raft.role(), Role::Resigned { .. });
        let has_led = has_resigned || receiver.raft.is_leader();
        let is_decided = receiver.state.leader.is_some();
        let (epoch, is_over) = match &self.body {
            Body::Epoch(epoch, leader) => (*epoch, leader.is_none() || has_led),
            Body::Response(Request::Vote(vote), ..) if !vote.pre_vote => (vote.epoch, is_decided),
            Body::Response(_, response, _) => (response.epoch, has_led),
            Body::Request(Request::Vote(vote)) => (vote.epoch, is_decided && !vote.pre_vote),
            Body::Request(Request::BeginEpoch(begin)) => (begin.epoch, false),
            Body::Request(Request::EndEpoch(end)) => (end.epoch, false),
            Body::Request(Request::Fetch(fetch)) => (fetch.epoch, has_resigned),
            Body::Parked(fetch) => (fetch.epoch, !receiver.raft.is_leader()),
        };
        epoch < receiver.raft.epoch() || (epoch == receiver.raft.epoch() && is_over)
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// The message at this place arrives.
    Deliver(u8),
    /// It arrives, and the power fails after so many effects.
    DeliverThenPowerLoss(u8, u8),
    Act(u8, Action),
    TimeoutThenPowerLoss(u8, u8),
}

/// See the fields of `Run`.
struct Output {
    sent: Vec<Rc<Message>>,
    committed_len: Option<usize>,
    cuts: Vec<u8>,
}

type StepResult = Result<Rc<Step<Node, Output>>, String>;

/// What all states of one search share.
#[derive(Default)]
struct Shared {
    scope: Scope,
    steps: Steps<Node, Output>,
    messages: Interner<Message>,
}

impl Shared {
    fn receive(&self, node: &Node, message: &Message, cut: Option<u8>) -> StepResult {
        self.step(node, message.identity(), cut, |run| run.receive(message.from, &message.body))
    }

    fn act(&self, node: &Node, action: Action, cut: Option<u8>) -> StepResult {
        self.step(node, Fingerprint::of(&action), cut, |run| {
            run.act(action);
            Ok(())
        })
    }

    fn step(
        &self,
        node: &Node,
        input: u64,
        cut: Option<u8>,
        begin: impl FnOnce(&mut Run<'_>) -> Result<(), String>,
    ) -> StepResult {
        self.steps.step(node, input ^ cut.map_or(0, u64::from), |node| {
            let (from, mut run) = (node.id, Run::new(node));
            begin(&mut run)?;
            run.finish(cut);
            let Run { sent, committed_len, cuts, .. } = run;
            let message = |(to, body)| {
                let fingerprints = NAMINGS.map(|names| of_message(from, to, &body, &names));
                self.messages.intern(Message { from, to, body, fingerprints })
            };
            self.renew_fingerprints(node);
            Ok(Output { sent: sent.into_iter().map(message).collect(), committed_len, cuts })
        })
    }

    fn renew_fingerprints(&self, node: &mut Node) {
        // The first change can only remove one.
        let may_add_voter = self.scope.voter_changes > 1;
        node.fingerprints = NAMINGS.map(|names| of_node(node, &names, may_add_voter));
    }
}

#[derive(Clone)]
pub struct Quorum {
    shared: Rc<Shared>,
    /// What may still happen.
    left: Scope,
    nodes: [Rc<Node>; NODES as usize],
    network: Network<Message>,
    /// The records that some node knows to be committed.
    committed: Rc<[Entry]>,
    /// Who led each epoch.
    leaders: Rc<[Option<u8>]>,
}

impl Quorum {
    pub fn new(scope: Scope) -> Quorum {
        let shared = Rc::new(Shared { scope, ..Shared::default() });
        let nodes = [0, 1, 2].map(Node::new).map(|mut node| {
            shared.renew_fingerprints(&mut node);
            let started = shared.act(&node, Action::PowerLoss { kept: 0 }, None);
            started.expect("nothing has happened yet").after.clone()
        });
        let leaders = vec![None; usize::from(scope.epochs) + 1].into();
        let (network, committed) = (Network::new(), Rc::default());
        Quorum { shared, left: scope, nodes, network, committed, leaders }
    }

    fn node(&self, id: u8) -> &Rc<Node> {
        &self.nodes[usize::from(id)]
    }

    fn step(&self, event: Event) -> StepResult {
        let deliver = |place, cut| {
            let message = self.network.get(place);
            self.shared.receive(self.node(message.to), message, cut)
        };
        match event {
            Event::Deliver(place) => deliver(place, None),
            Event::DeliverThenPowerLoss(place, cut) => deliver(place, Some(cut)),
            Event::Act(id, action) => self.shared.act(self.node(id), action, None),
            Event::TimeoutThenPowerLoss(id, cut) => {
                self.shared.act(self.node(id), Action::Timeout, Some(cut))
            }
        }
    }

    fn count(&mut self, event: Event) {
        let left = &mut self.left;
        match event {
            Event::Act(_, Action::Timeout) | Event::TimeoutThenPowerLoss(..) => left.timeouts -= 1,
            Event::Act(_, Action::Write(_)) => left.writes -= 1,
            Event::Act(_, Action::ChangeVoter(_)) => left.voter_changes -= 1,
            Event::Act(_, Action::RollBack { .. }) => left.rollbacks -= 1,
            Event::Act(_, Action::TwinStarts(_)) => left.twins -= 1,
            _ => {}
        }
    }

    /// Sends what a node has sent in its step.
    fn send(&mut self, id: u8, sent: &[Rc<Message>]) {
        for message in sent {
            if self.left.overtaking == 0 && matches!(message.body, Body::Request(_)) {
                self.network.remove(|other| message.replaces(other));
            }
            self.network.send(message);
        }
        let look = |message: &Message, responses: &mut Vec<Rc<Message>>| {
            let receiver = &self.nodes[usize::from(message.to)];
            if message.is_unwanted(&self.nodes[usize::from(message.last_receiver())]) {
                return Arrival::Obsolete;
            }
            match self.shared.receive(receiver, message, None) {
                Ok(step) if Rc::ptr_eq(&step.after, receiver) => {
                    responses.extend_from_slice(&step.output.sent);
                    Arrival::without_change(message.is_old(receiver))
                }
                _ => Arrival::ChangesReceiver,
            }
        };
        self.network.respond(|message| message.to == id || message.last_receiver() == id, look);
    }

    fn check_leaders(&mut self) -> Result<(), String> {
        for node in self.nodes.iter().filter(|node| node.raft.is_leader()) {
            let (id, epoch) = (node.id, node.raft.epoch());
            match self.leaders[epoch.0 as usize] {
                None => Rc::make_mut(&mut self.leaders)[epoch.0 as usize] = Some(id),
                Some(first) if first == id => {}
                Some(first) => return Err(format!("nodes {first} and {id} lead {epoch:?}")),
            }
            // A former leader that does not know it yet may lack what its successors have committed.
            let is_deposed = self.committed.last().is_some_and(|last| last.epoch > epoch);
            if !is_deposed && !node.log.starts_with(&self.committed) {
                return Err(format!("node {id} leads {epoch:?} without all committed records"));
            }
        }
        Ok(())
    }

    fn commit(&mut self, node: &Node, len: usize) -> Result<(), String> {
        let ours = &node.log[..len];
        if self.committed.starts_with(ours) {
            return Ok(());
        }
        if !ours.starts_with(&self.committed) {
            return Err(format!("node {} commits other records below {len}", node.id));
        }
        let voters = node.raft.voters();
        let nodes = voters.keys().map(|voter| self.node(node_of(voter.id)));
        let durable = nodes.filter(|it| it.log[..it.durable_len].starts_with(ours)).count();
        if durable < voters.majority() {
            return Err(format!("{len} is committed, and durable on {durable} voters"));
        }
        self.committed = ours.into();
        Ok(())
    }

    fn add_actions(&self, node: &Node, events: &mut Vec<Event>) {
        let (left, leads) = (&self.left, node.raft.accepts_records());
        let unsynced = (node.log.len() - node.durable_len) as u8;
        let mut add = |is_possible: bool, action| {
            events.extend(is_possible.then_some(Event::Act(node.id, action)));
        };
        add(unsynced > 0, Action::Sync);
        add(leads, Action::Resign);
        add(leads && left.writes > 0, Action::Write(left.writes));
        (0..NODES).for_each(|id| add(leads && left.voter_changes > 0, Action::ChangeVoter(id)));
        add(!leads && left.timeouts > 0, Action::Timeout);
        let has_fetched = matches!(node.raft.role(), Role::Follower { has_fetched: true, .. });
        add(has_fetched && node.fetch.is_some(), Action::LoseLeader);
        (0..=unsynced).for_each(|kept| add(true, Action::PowerLoss { kept }));

        if left.rollbacks > 0 {
            for len in 1..node.durable_len {
                let leader =
                    self.leaders[node.log[len - 1].epoch.0 as usize].expect("it wrote the record");
                add(true, Action::RollBack { len: len as u8, leader });
            }
        }

        if let Some(twin) = node.twin {
            add(twin.has_overlapped, Action::TwinCatchesUp);
        } else if left.twins > 0
            && let Role::Leader { progress, .. } = node.raft.role()
        {
            for voter in 0..NODES {
                add(progress.find(key_of(voter)).is_some(), Action::TwinStarts(voter));
            }
        }
    }

    /// No message survives that.
    fn cut_power_of_others(&mut self, id: u8) -> Result<(), String> {
        let others = (0..NODES).filter(|other| *other != id);
        let starts = others.map(|other| self.step(Event::Act(other, Action::PowerCut)));
        let starts: Vec<_> = starts.collect::<Result<_, _>>()?;

        self.network = Network::new();
        for start in &starts {
            self.nodes[usize::from(start.after.id)] = start.after.clone();
        }
        for start in &starts {
            self.send(start.after.id, &start.output.sent);
        }
        Ok(())
    }
}

impl World for Quorum {
    type Event = Event;

    fn events(&self) -> Vec<Event> {
        let mut events = Vec::with_capacity(32);
        events.extend(self.network.deliverable().map(Event::Deliver));
        self.nodes.iter().for_each(|node| self.add_actions(node, &mut events));
        for at in 0..events.len() {
            let (interrupted, subject): (fn(u8, u8) -> Event, u8) = match events[at] {
                Event::Deliver(place) => (Event::DeliverThenPowerLoss, place),
                Event::Act(id, Action::Timeout) => (Event::TimeoutThenPowerLoss, id),
                _ => continue,
            };
            if let Ok(step) = self.step(events[at]) {
                events.extend(step.output.cuts.iter().map(|cut| interrupted(subject, *cut)));
            }
        }
        events
    }

    fn happen(&mut self, event: Event) -> Result<bool, String> {
        let Step { after: node, output } = &*self.step(event)?;
        let is_idle = Rc::ptr_eq(node, self.node(node.id)) && output.sent.is_empty();
        if is_idle || node.raft.epoch().0 > self.left.epochs.into() {
            return Ok(false);
        }
        self.count(event);
        self.nodes[usize::from(node.id)] = node.clone();
        if let Event::Act(id, Action::RollBack { .. }) = event {
            self.cut_power_of_others(id)?;
        }
        if let Some(len) = output.committed_len {
            self.commit(node, len)?;
        }
        self.check_leaders()?;
        self.send(node.id, &output.sent);
        Ok(true)
    }

    fn check_reload(&self) -> Result<(), String> {
        self.nodes.iter().try_for_each(|node| node.check_reload())
    }

    /// Nodes differ only in their names, so all worlds that are equal but for these have one fingerprint.
    fn fingerprint(&self, choices: &mut Vec<u32>) -> u64 {
        let of_nodes = |at: usize| self.nodes.iter().fold(0, |all, it| all ^ it.fingerprints[at]);
        let (nodes, naming) = (0..6).map(|at| (of_nodes(at), at)).min().expect("there are six");
        choices.extend(self.network.messages().map(|it| it.fingerprints[naming] as u32));
        let Scope { timeouts, writes, voter_changes, rollbacks, twins, .. } = self.left;
        add_faults_left(choices, &[timeouts, voter_changes, rollbacks, twins]);
        let (mut hash, names) = (Fingerprint::default(), &NAMINGS[naming]);
        hash.add(nodes);
        hash.add(writes.into());
        self.committed.iter().for_each(|entry| add_entry(&mut hash, entry, names));
        for leader in self.leaders.iter() {
            hash.add(leader.map_or(NODES, |leader| names[usize::from(leader)]).into());
        }
        hash.finish()
    }

    fn counts(&self) -> Vec<(&'static str, usize)> {
        let changes = self.committed.iter().filter(|it| matches!(it.value, Value::Voters(_)));
        let restarted = self.nodes.iter().filter(|node| node.has_restart_wait);
        let twins = self.nodes.iter().filter_map(|node| node.twin);
        vec![
            ("elections won", self.leaders.iter().flatten().count()),
            ("committed records", self.committed.len()),
            ("committed voter changes", changes.count()),
            ("leaders after a rollback", restarted.filter(|node| node.raft.is_leader()).count()),
            ("doubled voters", twins.filter(|twin| twin.has_overlapped).count()),
        ]
    }

    fn describe(&self, event: Event) -> String {
        let interrupted =
            |event, cut| format!("{}; power loss after {cut} effects", self.describe(event));
        match event {
            Event::Deliver(place) => {
                let Message { from, to, body, .. } = &**self.network.get(place);
                match body {
                    Body::Epoch(..) => format!("node {to} hears of {body:?}"),
                    Body::Response(_, response, records) => {
                        format!("node {to} gets from node {from}: {response:?} {records:?}")
                    }
                    _ => format!("node {to} gets from node {from}: {body:?}"),
                }
            }
            Event::Act(id, action) => format!("node {id}: {action:?}"),
            Event::DeliverThenPowerLoss(place, cut) => interrupted(Event::Deliver(place), cut),
            Event::TimeoutThenPowerLoss(id, cut) => {
                interrupted(Event::Act(id, Action::Timeout), cut)
            }
        }
    }
}
