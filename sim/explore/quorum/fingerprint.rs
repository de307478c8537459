//! What of nodes and messages decides what can happen next.

use std::collections::BTreeSet;

use ottla_base::types::NodeId;
use ottla_controller::quorum::raft::Role;
use ottla_controller::quorum::raft::fetch::FetchState;
use ottla_controller::quorum::raft::messages::{FetchCheck, Request, ResponseBody};

use super::node::{Body, Entry, Node, Value, key_of, node_of};
use crate::search::Fingerprint;

/// The ways to give the nodes other names. The first one changes none.
pub const NAMINGS: [[u8; 3]; 6] =
    [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// Times are left out, because each timer may fire at any moment.
pub fn of_node(node: &Node, names: &[u8], may_add_voter: bool) -> u64 {
    let hash = &mut Fingerprint::default();
    hash.add(names[usize::from(node.id)].into());
    let mut by_name = [0, 1, 2];
    by_name.sort_unstable_by_key(|&node| names[usize::from(node)]);
    let raft = &node.raft;
    for state in [&node.state, &raft.state()] {
        hash.add(state.epoch.0 as u64);
        hash.add(name_of(state.leader, names));
        hash.add(name_of(state.voted.map(|voted| voted.id), names));
    }
    node.log.iter().for_each(|entry| add_entry(hash, entry, names));
    hash.add(node.durable_len as u64);
    let log = raft.log();
    hash.add(Fingerprint::of(&(log.end, log.durable_end, log.last_epoch)));
    hash.add(raft.voters().keys().map(|key| 1 << name_of(Some(key.id), names)).sum());
    hash.add(raft.high_watermark().0 as u64);
    if node.has_restart_wait {
        hash.add(10 + u64::from(raft.waits_after_restart()));
    }
    if let Some(twin) = node.twin {
        hash.add(Fingerprint::of(&(names[usize::from(twin.voter)], twin.has_overlapped)));
    }
    for voter in by_name {
        if let Some(epoch) = raft.doubled_in(key_of(voter).id) {
            hash.add(Fingerprint::of(&(names[usize::from(voter)], epoch)));
        }
    }
    match raft.role() {
        Role::Unattached { .. } => hash.add(1),
        Role::Prospective { tally, .. } | Role::Candidate { tally, .. } => {
            hash.add(if matches!(raft.role(), Role::Candidate { lost: true, .. }) { 3 } else { 2 });
            let bits = |nodes: &BTreeSet<NodeId>| {
                nodes.iter().fold(0, |bits, id| bits | 1 << name_of(Some(*id), names))
            };
            hash.add(u64::from(matches!(raft.role(), Role::Candidate { .. })));
            hash.add(bits(&tally.granted));
            hash.add(bits(&tally.rejected));
        }
        Role::Leader { progress, .. } => {
            hash.add(4);
            hash.add(progress.epoch_start().0 as u64);
            for voter in by_name {
                let known = progress.find(key_of(voter));
                hash.add(known.map_or(-2, |replica| replica.end.0) as u64);
                // Only a replica that has caught up may become a voter.
                if may_add_voter {
                    let behind = known.filter(|it| it.caught_up_wall_ms.is_none());
                    hash.add(behind.map_or(-1, |it| it.leader_end.0) as u64);
                }
            }
        }
        Role::Resigned { .. } => hash.add(5),
        Role::Follower { has_fetched, fetch, .. } => {
            hash.add(6 + u64::from(*has_fetched));
            hash.add(match fetch {
                FetchState::Syncing => 0,
                FetchState::Sent { .. } => 1,
                FetchState::Snapshot { .. } => 2,
                FetchState::Failed { .. } => 3,
            });
        }
    }
    hash.finish()
}

fn name_of(id: Option<NodeId>, names: &[u8]) -> u64 {
    id.map_or(9, |id| names[usize::from(node_of(id))].into())
}

pub fn add_entry(hash: &mut Fingerprint, entry: &Entry, names: &[u8]) {
    let value = match entry.value {
        Value::LeaderChange => 0,
        Value::Data(number) => 100 + u64::from(number),
        Value::Voters(bits) => {
            let named = (0..names.len()).filter(|node| bits & (1 << node) != 0);
            1000 + named.fold(0, |bits, node| bits | 1u64 << names[node])
        }
    };
    hash.add(entry.epoch.0 as u64 * 10_000 + value);
}

pub fn of_message(from: u8, to: u8, body: &Body, names: &[u8]) -> u64 {
    let hash = &mut Fingerprint::default();
    hash.add(names[usize::from(to)].into());
    let request = match body {
        Body::Request(request) | Body::Response(request, ..) => request,
        Body::Parked(fetch) => {
            let request = Body::Request(Request::Fetch(*fetch));
            return !of_message(node_of(fetch.replica.id), to, &request, names);
        }
        Body::Epoch(epoch, leader) => {
            return Fingerprint::of(&(hash.finish(), epoch, name_of(*leader, names)));
        }
    };
    hash.add(names[usize::from(from)].into());
    match request {
        Request::Vote(vote) => {
            hash.add(1 + u64::from(vote.pre_vote));
            for number in [vote.epoch.0.into(), vote.log_end.0, vote.last_epoch.0.into()] {
                hash.add(number as u64);
            }
        }
        Request::BeginEpoch(begin) => hash.add(100 + begin.epoch.0 as u64),
        Request::EndEpoch(end) => hash.add(200 + end.epoch.0 as u64),
        Request::Fetch(fetch) => {
            hash.add(300);
            let (epoch, last_epoch) = (fetch.epoch.0.into(), fetch.last_epoch.0.into());
            for number in [epoch, fetch.offset.0, last_epoch] {
                hash.add(number as u64);
            }
        }
    }
    let Body::Response(_, response, records) = body else { return hash.finish() };
    hash.add(400 + response.epoch.0 as u64);
    hash.add(name_of(response.leader, names));
    records.iter().for_each(|entry| add_entry(hash, entry, names));
    match response.result {
        Ok(ResponseBody::Vote { granted }) => hash.add(u64::from(granted)),
        Ok(ResponseBody::Fetch { high_watermark, check }) => {
            hash.add(high_watermark.map_or(-1, |end| end.0) as u64);
            match check {
                FetchCheck::Agrees => hash.add(1),
                FetchCheck::Diverges(end) => hash.add(1000 * end.epoch.0 as u64 + end.end.0 as u64),
                FetchCheck::NeedsSnapshot(_) => hash.add(2),
            }
        }
        Ok(ResponseBody::BeginEpoch | ResponseBody::EndEpoch) => hash.add(2),
        Err(_) => hash.add(3),
    }
    hash.finish()
}
