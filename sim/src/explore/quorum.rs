//! Replicas of the metadata quorum: the production core, with disks and a network that may do anything
//! that the driver's may.
//!
//! Time does not pass: a timer may fire at any moment. Each message is on its way until it is delivered,
//! or another of its kind takes its place on the same connection, which loses it. After a power loss a log
//! has any number of its unsynced records, and a node may stop between any two effects of an event.
//!
//! Three rules keep the number of states small, and hide no order that matters:
//!
//! - A leader answers a fetch when it has news, as the driver does.
//! - The response to a request that binds nobody arrives at once.
//! - A message that cannot change anything any more is forgotten.

use std::sync::Arc;
use std::time::Duration;

use ottla::log::epochs::LeaderEpochs;
use ottla::quorum::control::{ControlRecord, ControlState};
use ottla::quorum::divergence::LogSummary;
use ottla::quorum::raft::fetch::FetchState;
use ottla::quorum::raft::messages::{Request, Response};
use ottla::quorum::raft::voter_changes::VoterChange;
use ottla::quorum::raft::{LogEnd, Options, Raft, Role};
use ottla::quorum::state::QuorumState;
use ottla::quorum::voters::{ReplicaKey, Voter, VoterSet};
use ottla::types::{Instant, LeaderEpoch, NodeId, Offset};

use self::fingerprint::{add_entry, add_message, add_node};
use self::run::Run;
use super::search::{Fingerprint, World};

mod fingerprint;
mod run;

const OPTIONS: Options = Options {
    election_timeout: Duration::from_millis(10),
    fetch_timeout: Duration::from_millis(100),
    election_backoff_max: Duration::from_millis(10),
    retry_backoff: Duration::from_millis(1),
    bootstrap_servers: 0,
};

/// Voters, before any of them is removed.
const NODES: u8 = 3;
const ALL: u8 = (1 << NODES) - 1;

scope! {
    pub struct Scope {
        /// Each election begins one.
        pub epochs: u8,
        /// Election timers that fire.
        pub timeouts: u8,
        /// Records that clients write, beside those of the quorum itself.
        pub writes: u8,
        /// Power losses and crashes.
        pub crashes: u8,
        /// Requests that arrive twice.
        pub repeats: u8,
        /// Voters that are removed or added.
        pub voter_changes: u8,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    epoch: LeaderEpoch,
    value: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Value {
    LeaderChange,
    Data(u8),
    /// A bit for each node.
    Voters(u8),
}

#[derive(Clone)]
struct Node {
    raft: Raft,
    now: Instant,
    state: QuorumState,
    log: Vec<Entry>,
    durable_len: usize,
}

#[derive(Clone)]
struct Message {
    from: u8,
    to: u8,
    request: Request,
    /// The process that sent the request has ended, so nobody receives the response.
    is_orphan: bool,
    /// The leader has handled this fetch, and waits for news.
    is_parked: bool,
    /// The response to the request, with the records of a fetch.
    response: Option<(Response, Vec<Entry>)>,
}

impl Message {
    fn new(
        from: u8,
        to: u8,
        request: Request,
        response: Option<(Response, Vec<Entry>)>,
    ) -> Message {
        Message { from, to, request, is_orphan: false, is_parked: false, response }
    }

    /// Whether this is the fetch of a node, or the response to it.
    fn is_fetch_of(&self, node: u8, id: u64) -> bool {
        let requester = if self.response.is_some() { self.to } else { self.from };
        requester == node && matches!(&self.request, Request::Fetch(fetch) if fetch.id == id)
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// The message at this place arrives.
    Deliver(u8),
    /// It arrives, and arrives again later.
    Repeat(u8),
    /// The election timer of a node fires.
    Elect(u8),
    /// A fetch got no response, and is sent again.
    FetchAgain(u8),
    Resign(u8),
    Sync(u8),
    Write(u8),
    /// The leader writes another set of voters, with a bit for each.
    ChangeVoters {
        leader: u8,
        voters: u8,
    },
    /// The node starts again, with so many records that were not synced.
    PowerLoss {
        node: u8,
        kept: u8,
    },
    /// While the message arrives or the timer fires, the power fails after so many effects.
    DeliverThenPowerLoss {
        message: u8,
        effects: u8,
    },
    ElectThenPowerLoss {
        node: u8,
        effects: u8,
    },
}

/// An event has rarely more effects that a power loss could separate.
const EFFECTS_MAX: u8 = 4;

#[derive(Clone)]
pub struct Quorum {
    scope: Scope,
    nodes: Vec<Arc<Node>>,
    network: Vec<Arc<Message>>,
    /// The records that some node knows to be committed.
    committed: Vec<Entry>,
    /// Who led each epoch.
    leaders: Vec<Option<u8>>,
    timeouts: u8,
    writes: u8,
    crashes: u8,
    repeats: u8,
    voter_changes: u8,
}

fn key_of(node: u8) -> ReplicaKey {
    ReplicaKey { id: NodeId(i32::from(node) + 1), directory: None }
}

fn node_of(id: NodeId) -> u8 {
    u8::try_from(id.0 - 1).expect("a node of this world")
}

fn voters_of(bits: u8) -> VoterSet {
    (0..NODES).filter(|node| bits & (1 << node) != 0).map(voter).collect()
}

fn voter(node: u8) -> Voter {
    Voter { key: key_of(node), endpoints: vec![], kraft_versions: 0..=1 }
}

/// With kraft.version 1 the log may change the voters.
fn first_control() -> ControlState {
    let mut control = ControlState::new(voters_of(ALL));
    control.add(Offset(-1), ControlRecord::KRaftVersion(1));
    control
}

fn bits_of(voters: &VoterSet) -> u8 {
    voters.keys().fold(0, |bits, key| bits | 1 << node_of(key.id))
}

impl Node {
    fn end(&self) -> Offset {
        Offset(self.log.len() as i64)
    }

    fn summary<R>(&self, look: impl FnOnce(LogSummary<'_>) -> R) -> R {
        let mut epochs = LeaderEpochs::default();
        for (at, entry) in (0..).map(Offset).zip(&self.log) {
            epochs.assign(entry.epoch, at);
        }
        look(LogSummary { start: Offset(0), end: self.end(), epochs: &epochs, snapshots: &[] })
    }
}

impl Quorum {
    pub fn new(scope: Scope) -> Quorum {
        let node = |node| {
            let log = LogEnd::default();
            let control = first_control();
            let raft = Raft::new(key_of(node), OPTIONS, control, log, Offset(0), 0);
            let (now, state) = (Instant::default(), QuorumState::default());
            Arc::new(Node { raft, now, state, log: vec![], durable_len: 0 })
        };
        let mut quorum = Quorum {
            scope,
            nodes: (0..NODES).map(node).collect(),
            network: vec![],
            committed: vec![],
            leaders: vec![None; usize::from(scope.epochs) + 1],
            timeouts: 0,
            writes: 0,
            crashes: 0,
            repeats: 0,
            voter_changes: 0,
        };
        for node in 0..NODES {
            quorum.start(node).expect("nothing has happened yet");
        }
        quorum
    }

    fn start(&mut self, id: u8) -> Result<(), String> {
        let node = Arc::make_mut(&mut self.nodes[usize::from(id)]);
        node.durable_len = node.log.len();
        let end = node.end();
        let last_epoch = node.summary(|log| log.last_epoch());
        let mut control = first_control();
        for (at, entry) in (0..).map(Offset).zip(&node.log) {
            if let Value::Voters(bits) = entry.value {
                control.add(at, ControlRecord::Voters(voters_of(bits)));
            }
        }
        let log = LogEnd { end, durable_end: end, last_epoch };
        node.raft = Raft::new(key_of(id), OPTIONS, control, log, Offset(0), 0);
        let (state, now) = (node.state.clone(), node.now);
        // What was sent to the process before does not reach this one.
        self.network.retain(|message| message.response.is_none() || message.to != id);
        for message in self.network.iter_mut().filter(|message| message.from == id) {
            Arc::make_mut(message).is_orphan |= message.response.is_none();
        }
        let mut run = Run::new(id, u8::MAX);
        run.decide(self, |raft, effects| raft.on_start(state, now, effects))?;
        run.finish(self)
    }

    fn lose_power(&mut self, id: u8, kept: usize) -> Result<(), String> {
        self.crashes += 1;
        let node = Arc::make_mut(&mut self.nodes[usize::from(id)]);
        node.log.truncate(node.durable_len + kept);
        self.start(id)
    }

    fn send(&mut self, message: Message) {
        let is_same = |other: &Arc<Message>| {
            (other.from, other.to, other.response.is_some())
                == (message.from, message.to, message.response.is_some())
                && std::mem::discriminant(&other.request)
                    == std::mem::discriminant(&message.request)
        };
        self.network.retain(|other| !is_same(other));
        self.network.push(Arc::new(message));
    }

    fn deliver(&mut self, message: &Message, effects_max: u8) -> Result<Run, String> {
        let Message { from, to, request, response, is_orphan, is_parked } = message;
        let mut run = Run::new(*to, effects_max);
        match response {
            None if *is_parked => {
                run.responds_to = (!is_orphan).then_some(*from);
                run.respond_to_parked(self, request);
            }
            None => {
                run.responds_to = (!is_orphan).then_some(*from);
                run.on_request(self, request)?;
            }
            Some((response, records)) => {
                run.on_response(self, *from, request, response, records)?
            }
        }
        run.finish(self)?;
        if let Some(response) = run.response.take() {
            self.deliver(&response, u8::MAX)?;
        }
        Ok(run)
    }

    /// Whether the leader can tell something new to a parked fetch, or does not lead any more.
    fn has_news(&self, message: &Message) -> bool {
        let (Request::Fetch(fetch), node) =
            (&message.request, &self.nodes[usize::from(message.to)])
        else {
            return true;
        };
        let high_watermark = node.raft.advertised_high_watermark();
        !node.raft.is_leader()
            || node.raft.epoch() != fetch.epoch
            || node.end() > fetch.offset
            || high_watermark.is_some_and(|end| end.min(fetch.offset) > fetch.high_watermark)
    }

    /// Whether nothing will ever follow from the message. Epochs only grow, so old ones stay old.
    fn is_dead(&self, message: &Message) -> bool {
        let receiver = &self.nodes[usize::from(message.to)].raft;
        let Some((response, _)) = &message.response else {
            let epoch = match &message.request {
                Request::Vote(vote) => vote.epoch,
                Request::BeginEpoch(begin) => begin.epoch,
                Request::EndEpoch(end) => end.epoch,
                Request::Fetch(fetch) => fetch.epoch,
            };
            let sender = &self.nodes[usize::from(message.from)].raft;
            let tells_nothing = message.is_orphan || sender.epoch() >= receiver.epoch();
            return epoch < receiver.epoch() && tells_nothing;
        };
        let is_awaited = match &message.request {
            Request::Vote(vote) => vote.epoch >= receiver.epoch(),
            Request::Fetch(fetch) => receiver.awaits_fetch(fetch.id),
            Request::BeginEpoch(_) | Request::EndEpoch(_) => false,
        };
        let is_known = response.leader.is_none() || response.leader == receiver.leader();
        let is_old =
            response.epoch < receiver.epoch() || (response.epoch == receiver.epoch() && is_known);
        is_old && !is_awaited
    }

    fn elect(&mut self, id: u8, effects_max: u8) -> Result<Run, String> {
        let node = Arc::make_mut(&mut self.nodes[usize::from(id)]);
        let elect_at = match node.raft.role() {
            Role::Leader { .. } => return Err("a leader does not stand for election".into()),
            Role::Unattached { elect_at }
            | Role::Prospective { elect_at, .. }
            | Role::Candidate { elect_at, .. }
            | Role::Resigned { elect_at }
            | Role::Follower { elect_at, .. } => *elect_at,
        };
        node.now = node.now.max(elect_at);
        self.timeouts += 1;
        let (now, mut run) = (node.now, Run::new(id, effects_max));
        run.decide(self, |raft, effects| raft.on_tick(now, effects))?;
        run.finish(self)?;
        Ok(run)
    }

    /// Whether the event stays within the scope.
    fn is_within(&self) -> bool {
        self.nodes.iter().all(|node| node.raft.epoch().0 <= self.scope.epochs.into())
    }

    fn check_leader(&mut self, id: u8) -> Result<(), String> {
        let node = &self.nodes[usize::from(id)];
        let epoch = node.raft.epoch();
        if !node.raft.is_leader() || epoch.0 > self.scope.epochs.into() {
            return Ok(());
        }
        let first = *self.leaders[epoch.0 as usize].get_or_insert(id);
        if first != id {
            return Err(format!("nodes {first} and {id} lead epoch {}", epoch.0));
        }
        // A former leader that does not know it yet may lack what its successors have committed.
        let is_deposed = self.committed.last().is_some_and(|last| last.epoch > epoch);
        if !is_deposed && !node.log.starts_with(&self.committed) {
            return Err(format!("node {id} leads epoch {} without all committed records", epoch.0));
        }
        Ok(())
    }

    fn commit(&mut self, id: u8, end: Offset) -> Result<(), String> {
        let node = &self.nodes[usize::from(id)];
        let ours = &node.log[..end.0 as usize];
        let both = ours.len().min(self.committed.len());
        if ours[..both] != self.committed[..both] {
            return Err(format!("node {id} commits other records below {}", end.0));
        }
        if node.raft.is_leader() {
            let has_all = |voter: &ReplicaKey| {
                let node = &self.nodes[usize::from(node_of(voter.id))];
                node.log[..node.durable_len].starts_with(ours)
            };
            let voters = node.raft.voters();
            let durable = voters.keys().filter(has_all).count();
            if durable < voters.majority() {
                return Err(format!("{} is committed, and durable on {durable} voters", end.0));
            }
        }
        let new = ours[both..].to_vec();
        self.committed.extend(new);
        Ok(())
    }

    /// The voters after one was removed or added, if the leader allows it now.
    fn changed_voters(&self, leader: u8, changed: u8) -> Option<u8> {
        let (node, key) = (&self.nodes[usize::from(leader)], key_of(changed));
        let change = match node.raft.voters().contains(key) {
            true => VoterChange::Remove(key),
            false => VoterChange::Add(voter(changed)),
        };
        let changed = node.raft.change_voters(&change, node.now).ok();
        changed.filter(|_| node.raft.accepts_records()).map(|voters| bits_of(&voters))
    }

    fn append(&mut self, id: u8, value: Value) -> Result<(), String> {
        let mut run = Run::new(id, u8::MAX);
        run.append(self, value)?;
        run.finish(self)
    }

    fn fingerprint_as(&self, names: &[u8]) -> u64 {
        let mut hash = Fingerprint::default();
        // The first change can only remove one.
        let may_add_voter = self.scope.voter_changes > self.voter_changes.max(1);
        let mut by_name = [0, 1, 2];
        by_name.sort_unstable_by_key(|&node| names[usize::from(node)]);
        for &id in &by_name {
            add_node(&mut hash, &self.nodes[usize::from(id)], &by_name, names, may_add_voter);
        }
        // The order of messages means nothing, so their hashes are added.
        let messages = self.network.iter().map(|message| {
            let mut hash = Fingerprint::default();
            let requester = if message.response.is_some() { message.to } else { message.from };
            let raft = &self.nodes[usize::from(requester)].raft;
            add_message(&mut hash, message, raft, names);
            hash.finish()
        });
        hash.add(messages.fold(0, u64::wrapping_add));
        self.committed.iter().for_each(|entry| add_entry(&mut hash, entry, names));
        for leader in &self.leaders {
            hash.add(leader.map_or(9, |leader| names[usize::from(leader)]).into());
        }
        for used in [self.timeouts, self.writes, self.crashes, self.repeats, self.voter_changes] {
            hash.add(used.into());
        }
        hash.finish()
    }
}

impl World for Quorum {
    type Event = Event;

    fn events(&self) -> Vec<Event> {
        let (scope, mut events) = (&self.scope, vec![]);
        let may_crash = self.crashes < scope.crashes;
        for (at, message) in (0..).zip(&self.network) {
            if message.is_parked && !self.has_news(message) {
                continue;
            }
            events.push(Event::Deliver(at));
            if self.repeats < scope.repeats && message.response.is_none() {
                events.push(Event::Repeat(at));
            }
            if may_crash {
                let power_loss = |effects| Event::DeliverThenPowerLoss { message: at, effects };
                events.extend((1..EFFECTS_MAX).map(power_loss));
            }
        }
        for (id, node) in (0..).zip(&self.nodes) {
            let unsynced = node.log.len() - node.durable_len;
            if may_crash {
                events.extend((0..=unsynced as u8).map(|kept| Event::PowerLoss { node: id, kept }));
            }
            if unsynced > 0 {
                events.push(Event::Sync(id));
            }
            if node.raft.is_leader() {
                events.push(Event::Resign(id));
                if self.writes < scope.writes && node.raft.accepts_records() {
                    events.push(Event::Write(id));
                }
                if self.voter_changes < scope.voter_changes {
                    let changes = (0..NODES).filter_map(|it| self.changed_voters(id, it));
                    events.extend(changes.map(|voters| Event::ChangeVoters { leader: id, voters }));
                }
                continue;
            }
            if self.timeouts < scope.timeouts {
                events.push(Event::Elect(id));
                if may_crash {
                    let power_loss = |effects| Event::ElectThenPowerLoss { node: id, effects };
                    events.extend((1..EFFECTS_MAX).map(power_loss));
                }
            }
            if let Role::Follower { fetch: FetchState::Sent { id: fetch, .. }, .. } =
                node.raft.role()
                && !self.network.iter().any(|message| message.is_fetch_of(id, *fetch))
            {
                events.push(Event::FetchAgain(id));
            }
        }
        events
    }

    fn happen(&mut self, event: Event) -> Result<bool, String> {
        match event {
            Event::Deliver(at) => {
                let message = self.network.remove(at.into());
                self.deliver(&message, u8::MAX)?;
            }
            Event::Repeat(at) => {
                self.repeats += 1;
                let message = self.network[usize::from(at)].clone();
                self.deliver(&message, u8::MAX)?;
            }
            Event::DeliverThenPowerLoss { message, effects } => {
                let message = self.network.remove(message.into());
                if !self.deliver(&message, effects)?.is_cut() {
                    return Ok(false);
                }
                self.lose_power(message.to, 0)?;
            }
            Event::Elect(id) => drop(self.elect(id, u8::MAX)?),
            Event::ElectThenPowerLoss { node, effects } => {
                if !self.elect(node, effects)?.is_cut() {
                    return Ok(false);
                }
                self.lose_power(node, 0)?;
            }
            Event::FetchAgain(id) => {
                let node = &self.nodes[usize::from(id)];
                let Role::Follower { fetch: FetchState::Sent { id: fetch, .. }, .. } =
                    *node.raft.role()
                else {
                    return Ok(false);
                };
                let (now, mut run) = (node.now, Run::new(id, u8::MAX));
                run.decide(self, |raft, effects| {
                    raft.on_fetch_failed(fetch, now);
                    raft.on_tick(now.after(OPTIONS.retry_backoff), effects);
                })?;
                run.finish(self)?;
            }
            Event::Resign(id) => {
                let (now, mut run) = (self.nodes[usize::from(id)].now, Run::new(id, u8::MAX));
                run.decide(self, |raft, effects| raft.resign(now, effects))?;
                run.finish(self)?;
            }
            Event::Sync(id) => {
                let node = Arc::make_mut(&mut self.nodes[usize::from(id)]);
                node.durable_len = node.log.len();
                let (now, end, mut run) = (node.now, node.end(), Run::new(id, u8::MAX));
                run.decide(self, |raft, effects| raft.on_durable(end, now, effects))?;
                run.finish(self)?;
            }
            Event::Write(id) => {
                self.writes += 1;
                self.append(id, Value::Data(self.writes))?;
            }
            Event::ChangeVoters { leader, voters } => {
                self.voter_changes += 1;
                self.append(leader, Value::Voters(voters))?;
            }
            Event::PowerLoss { node, kept } => self.lose_power(node, kept.into())?,
        }
        let mut network = std::mem::take(&mut self.network);
        network.retain(|message| !self.is_dead(message));
        self.network = network;
        Ok(self.is_within())
    }

    /// Nodes differ only in their names, so all worlds that are equal but for these have one fingerprint.
    fn fingerprint(&self) -> u64 {
        let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        // Most nodes differ in more, which then decides their order.
        let ranks = [0, 1, 2].map(|at| {
            let Node { raft, log, durable_len, .. } = &*self.nodes[at];
            (raft.epoch(), raft.is_leader(), raft.leader().is_some(), log.len(), *durable_len)
        });
        let is_ranked = |names: &&[u8; 3]| {
            (0..3).all(|a| (0..3).all(|b| names[a] >= names[b] || ranks[a] <= ranks[b]))
        };
        orders
            .iter()
            .filter(is_ranked)
            .map(|names| self.fingerprint_as(names))
            .min()
            .expect("there is an order")
    }
}
