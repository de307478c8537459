//! One replica of the quorum: the production core, a list for its log, and what its driver does.

use std::collections::VecDeque;
use std::time::Duration;

use ottla_base::types::{DirectoryId, Instant, LeaderEpoch, NodeId, Offset};
use ottla_controller::quorum::control::{ControlRecord, ControlState};
use ottla_controller::quorum::divergence::LogSummary;
use ottla_controller::quorum::raft::fetch::FetchState;
use ottla_controller::quorum::raft::messages::{
    FetchCheck, FetchRequest, Request, Response, ResponseBody, VoteRequest,
};
use ottla_controller::quorum::raft::voter_changes::VoterChange;
use ottla_controller::quorum::raft::{Effect, LogEnd, Options, Raft, Role};
use ottla_controller::quorum::state::QuorumState;
use ottla_controller::quorum::voters::{ReplicaKey, Voter, VoterSet};
use ottla_storage::log::epochs::LeaderEpochs;

const OPTIONS: Options = Options {
    election_timeout: Duration::from_millis(10),
    fetch_timeout: Duration::from_millis(100),
    election_backoff_max: Duration::from_millis(10),
    retry_backoff: Duration::ZERO,
    bootstrap_servers: 0,
};

/// Voters, before any of them is removed.
pub const NODES: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub epoch: LeaderEpoch,
    pub value: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value {
    LeaderChange,
    Data(u8),
    /// A bit for each node.
    Voters(u8),
}

#[derive(Clone, Debug)]
pub enum Body {
    Request(Request),
    /// The leader has handled this fetch, and may answer it at any later time.
    Parked(FetchRequest),
    /// With the records of a fetch.
    Response(Request, Response, Vec<Entry>),
    /// What a node takes from any response, also from an error and from one that it does not wait for.
    Epoch(LeaderEpoch, Option<NodeId>),
}

/// What happens at a node without a message.
#[derive(Clone, Copy, Debug, Hash)]
pub enum Action {
    /// Its election timer fires.
    Timeout,
    /// Its leader refuses the connection.
    LoseLeader,
    Resign,
    Sync,
    Write(u8),
    /// It removes this voter, or adds it.
    ChangeVoter(u8),
    /// It starts again, with so many records that were not synced. All of them are kept in a crash.
    PowerLoss {
        kept: u8,
    },
    /// It starts again together with all others, and from now on waits for them after each start.
    PowerCut,
    /// The same with a copy of its disk from when it had so many records, and this leader.
    RollBack {
        len: u8,
        leader: u8,
    },
    /// A second process with the id of this voter fetches from it, with an empty disk.
    TwinStarts(u8),
    /// That process acknowledges all records.
    TwinCatchesUp,
}

/// A second process with the id of a voter. It only fetches.
#[derive(Clone, Copy)]
pub struct Twin {
    pub voter: u8,
    /// The first process has fetched since. Until then, nothing tells the twin from a new disk.
    pub has_overlapped: bool,
}

#[derive(Clone)]
pub struct Node {
    pub id: u8,
    pub raft: Raft,
    now: Instant,
    /// What is in the quorum-state file.
    pub state: QuorumState,
    pub log: Vec<Entry>,
    pub durable_len: usize,
    /// The fetch whose response it waits for.
    pub fetch: Option<FetchRequest>,
    /// What it has sent as a candidate, while it is one.
    pub vote: Option<VoteRequest>,
    pub has_restart_wait: bool,
    /// The one that fetches from it, while it leads.
    pub twin: Option<Twin>,
    /// For each naming of the nodes.
    pub fingerprints: [u64; 6],
}

pub fn key_of(node: u8) -> ReplicaKey {
    ReplicaKey { id: NodeId(node.into()), directory: None }
}

pub fn node_of(id: NodeId) -> u8 {
    u8::try_from(id.0).expect("a node of this world")
}

fn voter(node: u8) -> Voter {
    Voter { key: key_of(node), endpoints: vec![], kraft_versions: 0..=1 }
}

fn voters_of(bits: u8) -> VoterSet {
    (0..NODES).filter(|node| bits & (1 << node) != 0).map(voter).collect()
}

/// The core of a process that has found this log.
fn open(id: u8, log: &[Entry]) -> Raft {
    let mut control = ControlState::new(voters_of(u8::MAX));
    // With kraft.version 1 the log may change the voters.
    control.add(Offset(-1), ControlRecord::KRaftVersion(1));
    for (at, entry) in (0..).map(Offset).zip(log) {
        if let Value::Voters(bits) = entry.value {
            control.add(at, ControlRecord::Voters(voters_of(bits)));
        }
    }
    let end = Offset(log.len() as i64);
    let last_epoch = log.last().map_or(LeaderEpoch(0), |entry| entry.epoch);
    let log = LogEnd { end, durable_end: end, last_epoch };
    Raft::new(key_of(id), OPTIONS, control, log, Offset(0), 0)
}

impl Node {
    pub fn new(id: u8) -> Node {
        let (now, state, log, fingerprints) = Default::default();
        let raft = open(id, &[]);
        Node {
            id,
            raft,
            now,
            state,
            log,
            durable_len: 0,
            fetch: None,
            vote: None,
            has_restart_wait: false,
            twin: None,
            fingerprints,
        }
    }

    /// The core must know what its state file and its log would tell the next process.
    pub fn check_reload(&self) -> Result<(), String> {
        let reloaded = open(self.id, &self.log);
        let log = LogEnd { durable_end: Offset(self.durable_len as i64), ..reloaded.log() };
        let live = (self.raft.state(), self.raft.voters(), self.raft.log());

        // A leader that has resigned stays in the file, so that it never leads this epoch again.
        let leader =
            self.state.leader.filter(|id| node_of(*id) != self.id || self.raft.is_leader());
        let stored = (QuorumState { leader, ..self.state.clone() }, reloaded.voters(), log);

        match live == stored {
            true => Ok(()),
            false => Err(format!("node {} has {live:?}, and its disk {stored:?}", self.id)),
        }
    }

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

    fn fetch_id(&self) -> Option<u64> {
        match self.raft.role() {
            Role::Follower { fetch: FetchState::Sent { id, .. }, .. } => Some(*id),
            _ => None,
        }
    }
}

/// One event at a node: its effects are carried out in their order, as the driver does it.
pub struct Run<'a> {
    node: &'a mut Node,
    effects: VecDeque<Effect>,
    /// With its sender.
    request: Option<(u8, Request)>,
    /// With their receivers.
    pub sent: Vec<(u8, Body)>,
    /// The end of the committed records, if it has moved.
    pub committed_len: Option<usize>,
    /// The numbers of effects after which a power loss leaves what none before or after the event does: another
    /// effect has happened, and a durable one has not.
    pub cuts: Vec<u8>,
}

impl<'a> Run<'a> {
    pub fn new(node: &'a mut Node) -> Run<'a> {
        let (effects, sent, cuts) = Default::default();
        Run { node, effects, request: None, sent, committed_len: None, cuts }
    }

    fn decide<R>(&mut self, decide: impl FnOnce(&mut Raft, Instant, &mut Vec<Effect>) -> R) -> R {
        let mut effects = vec![];
        let result = decide(&mut self.node.raft, self.node.now, &mut effects);
        self.effects.extend(effects);
        result
    }

    pub fn act(&mut self, action: Action) {
        let node = &mut *self.node;
        match action {
            Action::Timeout => {
                node.now = node.now.max(match node.raft.role() {
                    Role::Follower { elect_at, .. } => *elect_at,
                    _ => node.raft.wake_at().expect("only a leader may have no timer"),
                });
                self.decide(Raft::on_tick);
            }
            Action::LoseLeader => {
                node.raft.on_leader_lost(node.fetch_id().expect("it fetches"), node.now);
                // Only the timer of the next fetch is due. That of the election is another action.
                self.decide(Raft::on_tick);
            }
            Action::Resign => self.decide(Raft::resign),
            Action::Sync => self.sync(),
            Action::Write(number) => self.write(Value::Data(number)),
            Action::ChangeVoter(changed) => {
                let change = match node.raft.voters().contains(key_of(changed)) {
                    true => VoterChange::Remove(key_of(changed)),
                    false => VoterChange::Add(voter(changed)),
                };
                if let Ok(voters) = node.raft.change_voters(&change, node.now) {
                    self.write(Value::Voters(voters.keys().map(|key| 1 << key.id.0).sum()));
                }
            }
            Action::PowerLoss { kept } => {
                node.durable_len += usize::from(kept);
                node.log.truncate(node.durable_len);
                node.raft = open(node.id, &node.log);
                if node.has_restart_wait {
                    node.raft.wait_after_restart(Duration::MAX);
                }
                let state = node.state.clone();
                self.effects.clear();
                self.decide(|raft, now, effects| raft.on_start(state, now, effects));
            }
            Action::PowerCut => {
                node.has_restart_wait = true;
                self.act(Action::PowerLoss { kept: 0 });
            }
            Action::RollBack { len, leader } => {
                node.durable_len = len.into();
                let epoch = node.log[node.durable_len - 1].epoch;
                node.state =
                    QuorumState { epoch, leader: Some(key_of(leader).id), ..Default::default() };
                self.act(Action::PowerCut);
            }
            Action::TwinStarts(voter) => {
                node.twin = Some(Twin { voter, has_overlapped: false });
                self.on_twin_fetch(0);
            }
            Action::TwinCatchesUp => self.on_twin_fetch(self.node.log.len()),
        }
    }

    fn on_twin_fetch(&mut self, len: usize) {
        let twin = self.node.twin.expect("it has started");
        let fetch = FetchRequest {
            id: 0,
            replica: ReplicaKey { directory: Some(DirectoryId([7; 16])), ..key_of(twin.voter) },
            epoch: self.node.raft.epoch(),
            offset: Offset(len as i64),
            last_epoch: self.node.log[..len].last().map_or(LeaderEpoch(0), |entry| entry.epoch),
            high_watermark: Offset(0),
        };

        self.decide(|raft, now, effects| {
            raft.on_fetch(0, fetch, FetchCheck::Agrees, (now, 0), effects)
        });
        self.effects.retain(|effect| !matches!(effect, Effect::Respond { .. }));
    }

    pub fn receive(&mut self, from: u8, body: &Body) -> Result<(), String> {
        match body {
            Body::Request(request) => self.on_request(from, request),
            Body::Parked(fetch) => {
                self.request = Some((node_of(fetch.replica.id), Request::Fetch(*fetch)));
                self.respond(self.node.raft.fetch_response(fetch.epoch, FetchCheck::Agrees));
            }
            &Body::Epoch(epoch, leader) => {
                self.decide(|raft, now, effects| raft.on_epoch(epoch, leader, now, effects));
            }
            Body::Response(request, Response { epoch, leader, result }, records) => {
                self.receive(from, &Body::Epoch(*epoch, *leader))?;
                match (request, *result) {
                    (Request::Vote(vote), Ok(ResponseBody::Vote { granted })) => {
                        self.decide(|raft, now, effects| {
                            raft.on_vote_response(key_of(from).id, vote, granted, now, effects);
                        });
                    }
                    (_, Ok(ResponseBody::Fetch { high_watermark, check })) => {
                        self.on_fetched(check, records, high_watermark)?;
                    }
                    _ => unreachable!("the others are sent as their epoch"),
                }
            }
        }
        Ok(())
    }

    fn on_request(&mut self, from: u8, request: &Request) {
        let me = Some(key_of(self.node.id));
        let check = match request {
            Request::Fetch(it) => {
                self.node.summary(|log| log.check_fetch(it.offset, it.last_epoch))
            }
            _ => FetchCheck::Agrees,
        };
        if let (Request::Fetch(fetch), Some(twin)) = (request, &mut self.node.twin) {
            twin.has_overlapped |= twin.voter == from && fetch.epoch == self.node.raft.epoch();
        }
        self.request = Some((from, request.clone()));
        self.decide(|raft, now, effects| match request.clone() {
            Request::Vote(vote) => raft.on_vote_request(0, vote, me, now, effects),
            Request::BeginEpoch(begin) => raft.on_begin_epoch(0, begin, me, now, effects),
            Request::EndEpoch(end) => raft.on_end_epoch(0, end, now, effects),
            Request::Fetch(fetch) => raft.on_fetch(0, fetch, check, (now, 0), effects),
        });
    }

    fn on_fetched(
        &mut self,
        check: FetchCheck,
        records: &[Entry],
        high_watermark: Option<Offset>,
    ) -> Result<(), String> {
        let id = self.node.fetch_id().ok_or("a response to a fetch is of another epoch")?;
        match check {
            FetchCheck::Agrees => {
                records.iter().for_each(|entry| self.append(*entry));
                self.decide(|raft, now, effects| raft.on_fetched(id, high_watermark, now, effects));
                if high_watermark.is_some_and(|end| end <= self.node.end()) {
                    self.decide(Raft::end_restart_wait);
                }
                Ok(())
            }
            FetchCheck::Diverges(theirs) => {
                let (end, epoch) = self.node.summary(|log| log.truncation(theirs));
                self.decide(|raft, now, effects| raft.on_diverging(id, end, epoch, now, effects))
                    .map_err(|error| error.to_string())
            }
            FetchCheck::NeedsSnapshot(_) => Err("a snapshot, and there is none".into()),
        }
    }

    /// Carries out the effects. The power fails after `cut` of them.
    pub fn finish(&mut self, cut: Option<u8>) {
        let mut done = 0;
        while let Some(effect) = self.effects.pop_front() {
            if done > 0 && matches!(effect, Effect::Persist(_) | Effect::Truncate { .. }) {
                self.cuts.push(done);
            }
            match cut == Some(done) {
                true => self.act(Action::PowerLoss { kept: 0 }),
                // This one leaves no trace outside of the process.
                false if effect == Effect::StopLeading => continue,
                false => self.carry_out(effect),
            }
            done += 1;
        }
        self.node.fetch = self.node.fetch_id().and(self.node.fetch);
        self.node.vote.take_if(|_| !matches!(self.node.raft.role(), Role::Candidate { .. }));
        self.node.twin.take_if(|_| !self.node.raft.is_leader());
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Persist(state) => {
                self.tell_all(state.epoch, state.leader);
                self.node.state = state;
            }
            Effect::Send { to, mut request } => {
                if let Request::Fetch(fetch) = &mut request {
                    // The leader's core reads neither. Any response to an equal fetch will do.
                    (fetch.id, fetch.high_watermark) = (0, Offset(0));
                    self.node.fetch = Some(*fetch);
                }
                if let Request::Vote(vote) = request {
                    self.node.vote = Some(vote);
                }
                self.sent.push((node_of(to), Body::Request(request)));
            }
            Effect::Respond { response, .. } => self.respond(response),
            Effect::BecomeLeader { .. } => self.write(Value::LeaderChange),
            Effect::Commit { end } => self.committed_len = Some(end.0 as usize),
            Effect::Truncate { end } => {
                self.node.log.truncate(end.0 as usize);
                self.sync();
            }
            other => unreachable!("{other:?} in a world without snapshots"),
        }
    }

    /// Some request of each other node may be on its way, and its response would tell this.
    fn tell_all(&mut self, epoch: LeaderEpoch, leader: Option<NodeId>) {
        let others = (0..NODES).filter(|other| *other != self.node.id);
        self.sent.extend(others.map(|other| (other, Body::Epoch(epoch, leader))));
    }

    fn respond(&mut self, response: Response) {
        let (to, request) = self.request.take().expect("each is responded to once");
        let records = match (&request, response.result) {
            (Request::Fetch(fetch), Ok(ResponseBody::Fetch { check: FetchCheck::Agrees, .. })) => {
                self.sent.push((self.node.id, Body::Parked(*fetch)));
                &self.node.log[fetch.offset.0 as usize..]
            }
            (Request::Fetch(_) | Request::Vote(_), Ok(_)) => &[],
            _ => return self.sent.push((to, Body::Epoch(response.epoch, response.leader))),
        };
        // The size of a response is limited, so it may end after any record.
        for len in 0..=records.len() {
            let body = Body::Response(request.clone(), response.clone(), records[..len].to_vec());
            self.sent.push((to, body));
        }
    }

    fn sync(&mut self) {
        self.node.durable_len = self.node.log.len();
        let end = self.node.end();
        self.decide(|raft, now, effects| raft.on_durable(end, now, effects));
    }

    fn write(&mut self, value: Value) {
        self.append(Entry { epoch: self.node.raft.epoch(), value });
    }

    fn append(&mut self, entry: Entry) {
        let at = self.node.end();
        self.node.log.push(entry);
        self.node.raft.on_appended(at.plus(1), entry.epoch);
        if let Value::Voters(bits) = entry.value {
            let record = ControlRecord::Voters(voters_of(bits));
            self.decide(|raft, now, effects| raft.on_control_record(at, record, now, effects));
        }
    }
}
