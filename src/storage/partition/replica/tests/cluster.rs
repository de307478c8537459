//! Three replicas and a controller that exchange messages in any order, lose them, lose power.
//!
//! Every record that consumers could read is kept: each later leader has it at the same offset. When there
//! are no more faults, all replicas have the same log and are in sync.

use std::collections::BTreeMap;

use super::*;

const NODES: [NodeId; 3] = [LOCAL, OTHER, THIRD];

/// A record by the leader that wrote it, and a number that nobody else used.
type Record = (LeaderEpoch, u32);

struct Node {
    id: NodeId,
    replica: Replica,
    records: Vec<Record>,
    epochs: LeaderEpochs,
    durable_len: usize,
    broker_epoch: BrokerEpoch,
    /// How many versions of the metadata it has seen.
    seen: usize,
}

/// The partition and the brokers at one offset of the metadata log.
#[derive(Clone, Debug)]
struct Metadata {
    partition: PartitionRegistration,
    /// Each broker's epoch, and whether it is active.
    brokers: BTreeMap<NodeId, (BrokerEpoch, bool)>,
}

enum Message {
    Fetch { from: NodeId, broker_epoch: BrokerEpoch, fetch: ReplicaFetch },
    Fetched { to: NodeId, fetch: ReplicaFetch, result: ReplicaFetchResult, records: Vec<Record> },
    Alter { from: NodeId, proposal: IsrProposal },
    Altered { to: NodeId, proposal: IsrProposal, result: IsrProposalResult },
}

struct Cluster {
    nodes: Vec<Node>,
    metadata: Vec<Metadata>,
    messages: Vec<Message>,
    /// The records that consumers could read.
    committed: Vec<Record>,
    written: u32,
    now: Instant,
    config: TopicConfig,
}

impl Metadata {
    fn active(&self, id: NodeId) -> Option<BrokerEpoch> {
        self.brokers.get(&id).filter(|(_, is_active)| *is_active).map(|(epoch, _)| *epoch)
    }

    /// A broker is no longer active: others of the in-sync set lead, if there are any.
    fn fence(&mut self, id: NodeId) {
        if let Some((_, is_active)) = self.brokers.get_mut(&id) {
            *is_active = false;
        }
        let others = |&other: &NodeId| other != id && self.active(other).is_some();
        if self.partition.isr.contains(&id) && self.partition.isr.iter().any(others) {
            self.partition.isr.retain(|member| *member != id);
            self.partition.partition_epoch += 1;
        }
        if self.partition.leader == Some(id) {
            self.elect();
        }
    }

    fn elect(&mut self) {
        let leader = self.partition.isr.iter().copied().find(|id| self.active(*id).is_some());
        self.partition.leader = leader;
        self.partition.leader_epoch.0 += 1;
        self.partition.partition_epoch += 1;
    }

    fn alter(&mut self, from: NodeId, proposal: &IsrProposal) -> IsrProposalResult {
        let partition = &self.partition;
        let is_current = proposal.leader_epoch == partition.leader_epoch
            && proposal.partition_epoch == partition.partition_epoch
            && partition.leader == Some(from);
        if !is_current {
            return IsrProposalResult::Outdated;
        }
        let may_join = |(id, epoch): &(NodeId, Option<BrokerEpoch>)| {
            partition.isr.contains(id)
                || self.active(*id).is_some_and(|active| epoch.is_none_or(|epoch| epoch == active))
        };
        if !proposal.isr.iter().all(may_join) {
            return IsrProposalResult::NotApplied;
        }
        self.partition.isr = proposal.isr.iter().map(|(id, _)| *id).collect();
        self.partition.partition_epoch += 1;
        IsrProposalResult::Committed {
            leader_epoch: self.partition.leader_epoch,
            partition_epoch: self.partition.partition_epoch,
            isr: self.partition.isr.clone(),
        }
    }
}

impl Node {
    fn end(&self) -> Offset {
        Offset(self.records.len() as i64)
    }

    fn append(&mut self, records: &[Record]) {
        for &(epoch, number) in records {
            self.epochs.assign(epoch, self.end());
            self.records.push((epoch, number));
        }
    }

    fn truncate(&mut self, end: Offset) {
        self.records.truncate(end.0 as usize);
        self.epochs.truncate_end(end);
        self.durable_len = self.durable_len.min(self.records.len());
    }

    /// The response of a leader to a fetch.
    fn answer(&self, fetch: &ReplicaFetch) -> (ReplicaFetchResult, Vec<Record>) {
        let (log_start, log_end) = (Offset(0), self.end());
        let out_of_range = (ReplicaFetchResult::OutOfRange { log_start, log_end }, Vec::new());
        if let Some(epoch) = fetch.last_fetched_epoch {
            let Some(known) = self.epochs.end_offset_for(epoch, log_end) else {
                return out_of_range;
            };
            if known.epoch < epoch || known.end < fetch.fetch_offset {
                return (ReplicaFetchResult::Diverging { epoch_end: known, log_start }, Vec::new());
            }
        }
        if fetch.fetch_offset > log_end {
            return out_of_range;
        }
        let from = fetch.fetch_offset.0 as usize;
        let records: Vec<Record> = self.records[from..].iter().take(3).copied().collect();
        let (high_watermark, is_empty) = (self.replica.high_watermark(), records.is_empty());
        (
            ReplicaFetchResult::Records {
                high_watermark,
                epoch_start: Offset(0),
                log_start,
                is_empty,
            },
            records,
        )
    }
}

impl Cluster {
    fn new(min_insync_replicas: i32) -> Cluster {
        let config = config(min_insync_replicas, 1);
        let brokers = NODES.map(|id| (id, (BrokerEpoch(0), true)));
        let partition = registration(LOCAL, 0, &NODES);
        let nodes = NODES.map(|id| Node {
            id,
            replica: Replica::new(id, &config, Offset(0), Offset(0)),
            records: Vec::new(),
            epochs: LeaderEpochs::default(),
            durable_len: 0,
            broker_epoch: BrokerEpoch(0),
            seen: 0,
        });
        Cluster {
            nodes: nodes.into(),
            metadata: vec![Metadata { partition, brokers: brokers.into() }],
            messages: Vec::new(),
            committed: Vec::new(),
            written: 0,
            now: at(0),
            config,
        }
    }

    fn change_metadata<R>(&mut self, change: impl FnOnce(&mut Metadata) -> R) -> R {
        let mut next = self.metadata.last().unwrap().clone();
        let result = change(&mut next);
        self.metadata.push(next);
        result
    }

    /// Executes what follows from an event at one node; `received` came with it.
    fn run(
        &mut self,
        at: usize,
        received: &[Record],
        event: impl FnOnce(&mut Node, &mut Vec<Effect>),
    ) {
        let mut effects = Vec::new();
        event(&mut self.nodes[at], &mut effects);
        let mut done = 0;
        while let Some(&effect) = effects.get(done) {
            done += 1;
            let node = &mut self.nodes[at];
            match effect {
                Effect::BeginEpoch(epoch) => {
                    let newest = &self.metadata.last().unwrap().partition;
                    // An outdated leader learns of its epoch when others have committed more.
                    let is_outdated = epoch < newest.leader_epoch;
                    assert!(
                        is_outdated || node.records.starts_with(&self.committed),
                        "lost records"
                    );
                    node.epochs.assign(epoch, node.end());
                }
                Effect::ForgetEmptyEpoch => drop(node.epochs.truncate_end(node.end())),
                Effect::Append => {
                    node.append(received);
                    node.replica.on_appended(node.end(), false, self.now, &mut effects);
                }
                Effect::Truncate(to) => {
                    node.truncate(to);
                    node.replica.on_truncated(Offset(0), to, &mut effects);
                }
                Effect::HighWatermark(end) => {
                    let shown = &node.records[..end.0 as usize];
                    let both = shown.len().min(self.committed.len());
                    assert_eq!(shown[..both], self.committed[..both], "a committed record changed");
                    self.committed.extend_from_slice(&shown[both..]);
                }
                Effect::AlterPartition => {
                    let (from, proposal) = (node.id, node.replica.isr_proposal().unwrap());
                    self.messages.push(Message::Alter { from, proposal });
                }
                Effect::Flush | Effect::FlushWithin(_) | Effect::Wake => {}
                Effect::RaiseLogStart(_) | Effect::TruncateFullyAndStartAt(_) => {
                    unreachable!("nothing is deleted here")
                }
            }
        }
    }

    fn append(&mut self, at: usize) {
        let node = &self.nodes[at];
        if node.replica.is_leader() && node.replica.check_isr().is_ok() {
            self.written += 1;
            let record = (node.replica.leader_epoch(), self.written);
            let now = self.now;
            self.run(at, &[], |node, effects| {
                node.append(&[record]);
                node.replica.on_appended(node.end(), false, now, effects);
            });
        }
    }

    fn flush(&mut self, at: usize) {
        self.run(at, &[], |node, effects| {
            node.durable_len = node.records.len();
            node.replica.on_durable(node.end(), effects);
        });
    }

    fn fetch(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if let Some(fetch) = node.replica.begin_fetch(Offset(0), &node.epochs, self.now) {
            let (from, broker_epoch) = (node.id, node.broker_epoch);
            self.messages.push(Message::Fetch { from, broker_epoch, fetch });
        }
    }

    /// One node learns of the next change of the metadata.
    fn learn(&mut self, at: usize) {
        let now = self.now;
        let Some(metadata) = self.metadata.get(self.nodes[at].seen).cloned() else { return };
        self.nodes[at].seen += 1;
        self.run(at, &[], |node, effects| {
            let active = |id| metadata.active(id);
            node.replica.on_registration(&metadata.partition, active, now, effects);
            node.replica.on_brokers(active, effects);
        });
    }

    fn tick(&mut self, at: usize) {
        let now = self.now;
        self.run(at, &[], |node, effects| node.replica.on_tick(LAG_MAX, now, effects));
    }

    /// The power fails: what was not synced is lost, from some record on. The broker registers
    /// anew, and sees the newest metadata before it does anything.
    fn restart(&mut self, at: usize, kept: usize) {
        let node = &mut self.nodes[at];
        let kept = (node.durable_len + kept).min(node.records.len());
        let records = std::mem::take(&mut node.records);
        node.epochs = LeaderEpochs::default();
        node.append(&records[..kept]);
        node.durable_len = kept;
        node.broker_epoch = BrokerEpoch(self.metadata.len() as i64);
        node.replica = Replica::new(node.id, &self.config, Offset(0), node.end());
        let (id, epoch) = (node.id, node.broker_epoch);
        self.change_metadata(|metadata| {
            metadata.fence(id);
            metadata.brokers.insert(id, (epoch, false));
        });
        self.nodes[at].seen = self.metadata.len() - 1;
        self.learn(at);
    }

    fn unfence(&mut self, at: usize) {
        let id = self.nodes[at].id;
        self.change_metadata(|metadata| {
            metadata.brokers.get_mut(&id).unwrap().1 = true;
            if metadata.partition.leader.is_none() {
                metadata.elect();
            }
        });
    }

    fn deliver(&mut self, message: Message) {
        let now = self.now;
        match message {
            Message::Fetch { from, broker_epoch, fetch } => {
                let at = place(fetch.leader);
                let replica = &self.nodes[at].replica;
                let checked = replica.check_follower(from, Some(broker_epoch), fetch.leader_epoch);
                let (result, records) = match checked {
                    Ok(()) => self.nodes[at].answer(&fetch),
                    Err(LeadershipError::FencedEpoch { .. }) => {
                        (ReplicaFetchResult::FencedEpoch, Vec::new())
                    }
                    Err(_) => {
                        let retry_after = Duration::from_secs(1);
                        (ReplicaFetchResult::Failed { retry_after }, Vec::new())
                    }
                };
                if let ReplicaFetchResult::Records { .. } = result {
                    let state = FollowerState {
                        replica: from,
                        broker_epoch: Some(broker_epoch),
                        fetch_offset: fetch.fetch_offset,
                        durable_end: fetch.durable_end,
                        log_start: fetch.log_start,
                    };
                    self.run(at, &[], |node, effects| {
                        node.replica.on_follower_fetch(&state, LAG_MAX, now, effects);
                    });
                }
                self.messages.push(Message::Fetched { to: from, fetch, result, records });
            }
            Message::Fetched { to, fetch, result, records } => {
                self.run(place(to), &records, |node, effects| {
                    node.replica.on_fetch_response(&fetch, &result, &node.epochs, now, effects);
                });
            }
            Message::Alter { from, proposal } => {
                let result = self.change_metadata(|metadata| metadata.alter(from, &proposal));
                self.messages.push(Message::Altered { to: from, proposal, result });
            }
            Message::Altered { to, proposal, result } => {
                self.run(place(to), &[], |node, effects| {
                    node.replica.on_isr_proposal_result(&proposal, &result, effects);
                });
            }
        }
    }

    /// A lost request looks to its sender like an error of which nothing is known.
    fn lose(&mut self, message: Message) {
        match message {
            Message::Fetch { from: to, fetch, .. } | Message::Fetched { to, fetch, .. } => {
                let retry_after = Duration::from_secs(1);
                let result = ReplicaFetchResult::Failed { retry_after };
                self.deliver(Message::Fetched { to, fetch, result, records: Vec::new() });
            }
            Message::Alter { from: to, proposal } | Message::Altered { to, proposal, .. } => {
                let result = IsrProposalResult::Unknown;
                self.deliver(Message::Altered { to, proposal, result });
            }
        }
    }

    fn step(&mut self, (kind, at, pick): (u8, usize, usize)) {
        let message = (!self.messages.is_empty()).then(|| pick % self.messages.len());
        match kind {
            0..=3 => self.append(at),
            4..=8 => self.fetch(at),
            9..=12 => self.flush(at),
            13..=20 => {
                if let Some(message) = message {
                    let message = self.messages.remove(message);
                    self.deliver(message);
                }
            }
            21 => {
                if let Some(message) = message {
                    let message = self.messages.remove(message);
                    self.lose(message);
                }
            }
            22..=24 => self.learn(at),
            25 => self.tick(at),
            26 => self.now = self.now.after(Duration::from_secs(pick as u64)),
            27 => self.restart(at, pick % 4),
            28 => {
                let id = self.nodes[at].id;
                self.change_metadata(|metadata| metadata.fence(id));
            }
            _ => self.unfence(at),
        }
    }

    /// Ends all faults: all nodes run, and all messages arrive.
    fn heal(&mut self) {
        for at in 0..NODES.len() {
            self.unfence(at);
        }
        for _ in 0..200 {
            self.now = self.now.after(Duration::from_secs(1));
            for at in 0..NODES.len() {
                while self.nodes[at].seen < self.metadata.len() {
                    self.learn(at);
                }
                self.fetch(at);
                self.flush(at);
                self.tick(at);
            }
            for message in std::mem::take(&mut self.messages) {
                self.deliver(message);
            }
        }
    }
}

fn place(id: NodeId) -> usize {
    NODES.iter().position(|node| *node == id).unwrap()
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(512))]
    #[test]
    fn committed_records_stay_and_replicas_agree_in_the_end(
        min_insync_replicas in 1..3i32,
        steps in proptest::collection::vec((0..31u8, 0..3usize, 0..64usize), 0..400),
    ) {
        let mut cluster = Cluster::new(min_insync_replicas);
        for step in steps {
            cluster.step(step);
        }
        cluster.heal();
        let metadata = cluster.metadata.last().unwrap();
        assert_eq!(metadata.partition.isr.len(), 3, "{metadata:?}");
        for node in &cluster.nodes {
            assert_eq!(node.records, cluster.nodes[0].records);
            assert_eq!(node.replica.high_watermark(), node.end());
        }
        assert_eq!(cluster.committed, cluster.nodes[0].records);
    }
}
