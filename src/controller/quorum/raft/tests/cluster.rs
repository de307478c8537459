//! Several replicas exchange messages over a network that loses, repeats and reorders them, on disks
//! that lose what was not synced, while voters come and go.
//!
//! One replica leads an epoch. What is committed never changes, and every leader has it. Once nothing
//! fails any more, records are committed again.

use std::collections::{BTreeMap, VecDeque};

use ottla_storage::log::epochs::LeaderEpochs;

use super::*;
use crate::quorum::divergence::LogSummary;
use crate::quorum::raft::messages::{FetchCheck, FetchRequest};
use crate::quorum::raft::voter_changes::VoterChange;
use crate::quorum::voters::Voter;

const NODES: usize = 5;
const SEEDS: u64 = 300;
const STEPS: usize = 3000;

#[derive(Clone, Debug, PartialEq)]
struct Entry {
    epoch: LeaderEpoch,
    value: Value,
}

#[derive(Clone, Debug, PartialEq)]
enum Value {
    LeaderChange,
    Data(u64),
    Voters(VoterSet),
}

/// The log keeps what snapshots replaced: it stands for their contents.
#[derive(Default)]
struct Disk {
    state: QuorumState,
    entries: Vec<Entry>,
    durable_end: usize,
    snapshots: Vec<SnapshotId>,
    is_restored: bool,
}

struct Node {
    disk: Disk,
    /// `None` while it is down.
    raft: Option<Raft>,
    /// Counts starts: nothing that was sent to a process reaches the next one.
    process: u32,
    effects: VecDeque<Effect>,
    /// Requests that were not responded to yet, by the id that the core knows.
    requests: BTreeMap<u64, (Address, Request)>,
    next_request: u64,
    fetched: Option<(SnapshotId, Vec<Entry>)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Address {
    node: usize,
    process: u32,
}

#[derive(Clone, Debug)]
enum Message {
    Request { from: Address, to: usize, request: Request },
    Response { from: usize, to: Address, request: Request, response: Response, records: Vec<Entry> },
    Snapshot { to: Address, snapshot: SnapshotId, entries: Vec<Entry> },
}

struct Cluster {
    nodes: Vec<Node>,
    network: Vec<Message>,
    now: Instant,
    first_seed: u64,
    seed: u64,
    committed: Vec<Entry>,
    leaders: BTreeMap<LeaderEpoch, usize>,
    next_value: u64,
}

impl Disk {
    fn end(&self) -> Offset {
        Offset(self.entries.len() as i64)
    }

    fn start(&self) -> Offset {
        self.snapshots.first().map_or(Offset(0), |first| first.end)
    }

    fn epochs(&self) -> LeaderEpochs {
        let mut epochs = LeaderEpochs::default();
        for (at, entry) in (0..).map(Offset).zip(&self.entries).skip(self.start().0 as usize) {
            epochs.assign(entry.epoch, at);
        }
        epochs
    }

    fn summary<R>(&self, look: impl FnOnce(LogSummary<'_>) -> R) -> R {
        let (start, end, epochs) = (self.start(), self.end(), self.epochs());
        look(LogSummary { start, end, epochs: &epochs, snapshots: &self.snapshots })
    }

    fn control(&self) -> ControlState {
        let mut control = ControlState::new(voters(3));
        control.add(Offset(-1), ControlRecord::KRaftVersion(1));
        for (at, entry) in (0..).map(Offset).zip(&self.entries) {
            if let Value::Voters(voters) = &entry.value {
                control.add(at, ControlRecord::Voters(voters.clone()));
            }
        }
        control
    }
}

fn key_of(node: usize) -> ReplicaKey {
    key(node as i32 + 1)
}

fn node_of(id: NodeId) -> usize {
    id.0 as usize - 1
}

impl Cluster {
    fn new(seed: u64) -> Cluster {
        let node = |_| Node {
            disk: Disk::default(),
            raft: None,
            process: 0,
            effects: VecDeque::new(),
            requests: BTreeMap::new(),
            next_request: 0,
            fetched: None,
        };
        let mut cluster = Cluster {
            nodes: (0..NODES).map(node).collect(),
            network: vec![],
            now: START,
            first_seed: seed,
            seed,
            committed: vec![],
            leaders: BTreeMap::new(),
            next_value: 0,
        };
        (0..NODES).for_each(|node| cluster.start(node));
        cluster
    }

    fn draw(&mut self, below: usize) -> usize {
        self.seed = self
            .seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        ((self.seed >> 33) as usize) % below
    }

    fn start(&mut self, id: usize) {
        let seed = self.draw(1 << 30) as u64;
        let now = self.now;
        let node = &mut self.nodes[id];
        node.disk.durable_end = node.disk.entries.len();
        let end = node.disk.end();
        let last_epoch = node.disk.summary(|log| log.last_epoch());
        let log = LogEnd { end, durable_end: end, last_epoch };
        let committed = node.disk.snapshots.last().map_or(Offset(0), |latest| latest.end);
        let control = node.disk.control();
        let raft = node.raft.insert(Raft::new(key_of(id), OPTIONS, control, log, committed, seed));
        node.process += 1;
        let mut state = node.disk.state.clone();
        if node.disk.is_restored {
            raft.on_restored(&mut state);
        }
        self.event(id, |raft, effects| raft.on_start(state, now, effects));
    }

    /// Stops a process. After a power loss, all or some of the unsynced records are lost.
    fn stop(&mut self, id: usize, power_loss: bool) {
        let disk = &self.nodes[id].disk;
        let unsynced = disk.entries.len() - disk.durable_end;
        let lost = if power_loss { self.draw(unsynced + 1) } else { 0 };
        let node = &mut self.nodes[id];
        let left = node.disk.entries.len() - lost;
        node.disk.entries.truncate(left);
        (node.raft, node.fetched) = (None, None);
        node.effects.clear();
        node.requests.clear();
    }

    /// Lets the core decide, and checks what a leader may be.
    fn event(&mut self, id: usize, decide: impl FnOnce(&mut Raft, &mut Vec<Effect>)) {
        let node = &mut self.nodes[id];
        let Some(raft) = &mut node.raft else { return };
        let mut effects = vec![];
        decide(raft, &mut effects);
        node.effects.extend(effects);
        if raft.is_leader() {
            let first = *self.leaders.entry(raft.epoch()).or_insert(id);
            assert_eq!(
                first,
                id,
                "two leaders of epoch {:?}, seed {}",
                raft.epoch(),
                self.first_seed
            );
            // A deposed leader that does not know it yet may lack records that its successors have
            // committed.
            let is_deposed = self.committed.last().is_some_and(|last| last.epoch > raft.epoch());
            let is_complete = node.disk.entries.starts_with(&self.committed);
            assert!(
                is_deposed || is_complete,
                "a leader lacks what is committed, seed {}",
                self.first_seed
            );
        }
    }

    /// Carries out the next effect of a node.
    fn carry_out(&mut self, id: usize) {
        let (now, node) = (self.now, &mut self.nodes[id]);
        let Some(effect) = node.effects.pop_front() else { return };
        let address = Address { node: id, process: node.process };
        match effect {
            Effect::Persist(state) => node.disk.state = state,
            Effect::Send { to, request } => {
                self.network.push(Message::Request { from: address, to: node_of(to), request });
            }
            Effect::Respond { request, response } => self.respond(id, request, response),
            Effect::BecomeLeader { epoch, .. } => {
                let raft = node.raft.as_ref().expect("effects end with the process");
                if raft.is_leader() && raft.epoch() == epoch {
                    self.append(id, Value::LeaderChange);
                }
            }
            Effect::StopLeading => {}
            Effect::Commit { end } => {
                let ours = &node.disk.entries[..end.0 as usize];
                let both = ours.len().min(self.committed.len());
                assert_eq!(ours[..both], self.committed[..both], "what is committed changed");
                self.committed.extend_from_slice(&ours[both..]);
            }
            Effect::Truncate { end } => {
                assert!(end.0 as usize <= node.disk.entries.len());
                node.disk.entries.truncate(end.0 as usize);
                node.disk.durable_end = node.disk.entries.len();
                self.event(id, |raft, effects| raft.on_durable(end, now, effects));
            }
            Effect::FetchSnapshot { from, snapshot } => {
                let from = &self.nodes[node_of(from)];
                if from.raft.is_some() && from.disk.snapshots.contains(&snapshot) {
                    let entries = from.disk.entries[..snapshot.end.0 as usize].to_vec();
                    self.network.push(Message::Snapshot { to: address, snapshot, entries });
                } else {
                    self.event(id, |raft, _| raft.on_snapshot_failed(snapshot, now));
                }
            }
            Effect::RestartLog { snapshot } => {
                let (fetched, entries) = node.fetched.take().expect("it was fetched before");
                assert_eq!(fetched, snapshot);
                node.disk.durable_end = entries.len();
                node.disk.entries = entries;
                node.disk.snapshots = vec![snapshot];
                self.event(id, |raft, effects| raft.on_durable(snapshot.end, now, effects));
            }
        }
    }

    fn respond(&mut self, id: usize, request: u64, response: Response) {
        let node = &mut self.nodes[id];
        let (to, request) = node.requests.remove(&request).expect("each is responded to once");
        let mut records = vec![];
        let agrees = |body| matches!(body, ResponseBody::Fetch { check: FetchCheck::Agrees, .. });
        if let Request::Fetch(fetch) = &request
            && response.result.is_ok_and(agrees)
        {
            let raft = node.raft.as_ref().expect("effects end with the process");
            if !raft.is_leader() || raft.epoch() != fetch.epoch {
                return;
            }
            records = node.disk.entries[fetch.offset.0 as usize..].to_vec();
        }
        self.network.push(Message::Response { from: id, to, request, response, records });
    }

    fn append(&mut self, id: usize, value: Value) {
        let (now, node) = (self.now, &mut self.nodes[id]);
        let epoch = node.raft.as_ref().expect("only a leader appends").epoch();
        let at = node.disk.end();
        node.disk.entries.push(Entry { epoch, value: value.clone() });
        self.event(id, |raft, effects| {
            raft.on_appended(at.plus(1), epoch);
            if let Value::Voters(voters) = value {
                raft.on_control_record(at, ControlRecord::Voters(voters), now, effects);
            }
        });
    }

    fn deliver(&mut self, message: Message) {
        let now = self.now;
        match message {
            Message::Request { from, to, request } => {
                let node = &mut self.nodes[to];
                if node.raft.is_none() {
                    return self.fail(from, &request);
                }
                let id = node.next_request;
                node.next_request += 1;
                node.requests.insert(id, (from, request.clone()));
                let check = match &request {
                    Request::Fetch(FetchRequest { offset, last_epoch, .. }) => {
                        Some(node.disk.summary(|log| log.check_fetch(*offset, *last_epoch)))
                    }
                    _ => None,
                };
                let me = Some(key_of(to));
                self.event(to, |raft, effects| match request {
                    Request::Vote(vote) => raft.on_vote_request(id, vote, me, now, effects),
                    Request::BeginEpoch(begin) => raft.on_begin_epoch(id, begin, me, now, effects),
                    Request::EndEpoch(end) => raft.on_end_epoch(id, end, now, effects),
                    Request::Fetch(fetch) => {
                        let check = check.expect("a fetch was compared");
                        raft.on_fetch(id, fetch, check, (now, 0), effects);
                    }
                });
            }
            Message::Response { from, to, request, response, records } => {
                if self.nodes[to.node].process == to.process {
                    self.on_response(from, to.node, request, response, records);
                }
            }
            Message::Snapshot { to, snapshot, entries } => {
                let node = &mut self.nodes[to.node];
                if node.process != to.process || node.raft.is_none() {
                    return;
                }
                let disk = Disk { entries, ..Disk::default() };
                let control = disk.control();
                let mut wanted = false;
                self.event(to.node, |raft, effects| {
                    wanted = raft.on_snapshot_fetched(snapshot, control, now, effects);
                });
                if wanted {
                    self.nodes[to.node].fetched = Some((snapshot, disk.entries));
                }
            }
        }
    }

    fn on_response(
        &mut self,
        from: usize,
        id: usize,
        request: Request,
        response: Response,
        records: Vec<Entry>,
    ) {
        let now = self.now;
        let Response { epoch, leader, result } = response;
        self.event(id, |raft, effects| raft.on_epoch(epoch, leader, now, effects));
        match (request, result) {
            (Request::Vote(vote), Ok(ResponseBody::Vote { granted })) => {
                let from = key_of(from).id;
                self.event(id, |raft, effects| {
                    raft.on_vote_response(from, &vote, granted, now, effects);
                });
            }
            (Request::Fetch(fetch), Ok(ResponseBody::Fetch { high_watermark, check })) => {
                self.on_fetch_response(id, fetch.id, high_watermark, check, records);
            }
            (request, Err(_)) => {
                let to = Address { node: id, process: self.nodes[id].process };
                self.fail(to, &request);
            }
            _ => {}
        }
    }

    fn on_fetch_response(
        &mut self,
        id: usize,
        fetch: u64,
        high_watermark: Option<Offset>,
        check: FetchCheck,
        records: Vec<Entry>,
    ) {
        let (now, node) = (self.now, &mut self.nodes[id]);
        let awaits = node.raft.as_ref().is_some_and(|raft| raft.awaits_fetch(fetch));
        match check {
            FetchCheck::Agrees if awaits => {
                for entry in records {
                    let at = node.disk.end();
                    let raft = node.raft.as_mut().expect("it awaits the records");
                    node.disk.entries.push(entry.clone());
                    raft.on_appended(at.plus(1), entry.epoch);
                    if let Value::Voters(voters) = entry.value {
                        let (record, mut effects) = (ControlRecord::Voters(voters), vec![]);
                        raft.on_control_record(at, record, now, &mut effects);
                        node.effects.extend(effects);
                    }
                }
                self.event(id, |raft, effects| {
                    raft.on_fetched(fetch, high_watermark, now, effects)
                });
            }
            FetchCheck::Agrees => {}
            FetchCheck::Diverges(leader) => {
                let (end, last_epoch) = node.disk.summary(|log| log.truncation(leader));
                self.event(id, |raft, effects| {
                    raft.on_diverging(fetch, end, last_epoch, now, effects).unwrap();
                });
            }
            FetchCheck::NeedsSnapshot(snapshot) => self.event(id, |raft, effects| {
                raft.on_snapshot_needed(fetch, snapshot, now, effects).unwrap();
            }),
        }
    }

    /// The sender of a request learns that there is no response.
    fn fail(&mut self, to: Address, request: &Request) {
        let now = self.now;
        if let Request::Fetch(fetch) = request
            && self.nodes[to.node].process == to.process
        {
            self.event(to.node, |raft, _| raft.on_fetch_failed(fetch.id, now));
        }
    }

    fn sync(&mut self, id: usize) {
        let (now, disk) = (self.now, &mut self.nodes[id].disk);
        disk.durable_end = disk.entries.len();
        let end = disk.end();
        self.event(id, |raft, effects| raft.on_durable(end, now, effects));
    }

    fn tick(&mut self, id: usize) {
        let now = self.now;
        self.event(id, |raft, effects| raft.on_tick(now, effects));
    }

    fn write(&mut self, id: usize) {
        let accepts = self.nodes[id].raft.as_ref().is_some_and(Raft::accepts_records);
        if accepts {
            self.next_value += 1;
            self.append(id, Value::Data(self.next_value));
        }
    }

    /// Adds or removes one voter, if the leader allows it now.
    fn change_voters(&mut self, id: usize) {
        let (key, now) = (key_of(self.draw(NODES)), self.now);
        let Some(raft) = self.nodes[id].raft.as_ref().filter(|raft| raft.accepts_records()) else {
            return;
        };
        let change = match raft.voters().contains(key) {
            true => VoterChange::Remove(key),
            false => VoterChange::Add(Voter { key, endpoints: vec![], kraft_versions: 0..=1 }),
        };
        if let Ok(voters) = raft.change_voters(&change, now) {
            self.append(id, Value::Voters(voters));
        }
    }

    /// A snapshot is written when the log is durable up to there.
    fn snapshot(&mut self, id: usize) {
        self.sync(id);
        let Node { raft: Some(raft), disk, .. } = &mut self.nodes[id] else { return };
        let end = raft.high_watermark();
        let latest = disk.snapshots.last().map_or(Offset(0), |latest| latest.end);
        if end <= latest || end > disk.end() {
            return;
        }
        let epoch = disk.entries[end.0 as usize - 1].epoch;
        disk.snapshots.push(SnapshotId { end, epoch });
        if disk.snapshots.len() > 2 {
            disk.snapshots.remove(0);
            raft.on_log_start(disk.start());
        }
    }

    fn step(&mut self) {
        let id = self.draw(NODES);
        match self.draw(1000) {
            0..400 => (0..NODES).for_each(|id| self.carry_out(id)),
            400..800 => self.deliver_any(),
            800..880 => self.sync(id),
            880..930 => {
                self.now = self.now.after(Duration::from_millis(self.draw(200) as u64));
                (0..NODES).for_each(|id| self.tick(id));
            }
            930..975 => (0..NODES).for_each(|id| self.write(id)),
            975..980 => (0..NODES).for_each(|id| self.change_voters(id)),
            980..985 => self.snapshot(id),
            985..995 if self.nodes[id].raft.is_none() => self.start(id),
            985..988 => self.stop(id, false),
            988..991 => self.stop(id, true),
            _ => {}
        }
    }

    fn deliver_any(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.draw(self.network.len());
        match self.draw(50) {
            0 => {
                let lost = self.network.swap_remove(at);
                if let Message::Request { from, request, .. } = lost {
                    self.fail(from, &request);
                }
            }
            // A connection carries a response once; a request may come by two connections.
            1 if matches!(self.network[at], Message::Request { .. }) => {
                self.deliver(self.network[at].clone());
            }
            _ => {
                let message = self.network.swap_remove(at);
                self.deliver(message);
            }
        }
    }

    /// Nothing fails any more: what is written now is committed everywhere within a minute.
    fn recover(&mut self) {
        for id in 0..NODES {
            if self.nodes[id].raft.is_none() {
                self.start(id);
            }
        }
        let (written_before, deadline) = (self.next_value, self.now.after(Duration::from_secs(60)));
        let is_new = |entry: &Entry| matches!(entry.value, Value::Data(n) if n > written_before);
        while self.now < deadline {
            for id in 0..NODES {
                self.sync(id);
                while !self.nodes[id].effects.is_empty() {
                    self.carry_out(id);
                }
            }
            for message in std::mem::take(&mut self.network) {
                self.deliver(message);
            }
            self.now = self.now.after(Duration::from_millis(10));
            (0..NODES).for_each(|id| self.tick(id));
            if self.draw(20) == 0 {
                (0..NODES).for_each(|id| self.write(id));
            }
            let follows = |node: &Node| {
                let raft = node.raft.as_ref().expect("all are up");
                let committed = node.disk.entries.get(..raft.high_watermark().0 as usize);
                committed.is_some_and(|entries| entries.iter().rev().any(is_new))
            };
            if self.nodes.iter().all(follows) {
                return;
            }
        }
        let describe = |node: &Node| {
            let raft = node.raft.as_ref().expect("all are up");
            let voters: Vec<i32> = raft.voters().keys().map(|key| key.id.0).collect();
            let (role, log) = (name(raft.role()), raft.log());
            format!("{role} {:?} {log:?} {} {voters:?}\n", raft.epoch(), raft.high_watermark())
        };
        let nodes: String = self.nodes.iter().map(describe).collect();
        panic!("nothing is committed any more, seed {}:\n{nodes}", self.first_seed);
    }
}

#[test]
fn whatever_fails_there_is_one_leader_and_what_is_committed_stays() {
    for seed in 0..SEEDS {
        let mut cluster = Cluster::new(seed);
        (0..STEPS).for_each(|_| cluster.step());
        cluster.recover();
        assert!(!cluster.committed.is_empty());
    }
}

#[test]
fn a_restored_voter_writes_the_first_record_if_all_start_together() {
    for seed in 0..60 {
        let mut cluster = Cluster::new(seed);
        let empty = seed as usize % 3;
        for id in 0..NODES {
            cluster.stop(id, false);
            cluster.nodes[id].disk.state.is_catching_up = true;
            cluster.nodes[id].disk.is_restored = id != empty;
            cluster.start(id);
        }

        // Every other start also has faults.
        if seed % 2 == 1 {
            (0..STEPS).for_each(|_| cluster.step());
        }
        cluster.recover();

        assert_ne!(cluster.leaders[&cluster.committed[0].epoch], empty, "seed {seed}");
    }
}
