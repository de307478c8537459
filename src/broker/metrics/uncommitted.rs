//! Asks the leaders where the members of groups have begun in partitions without a commit.
//!
//! The first answer is kept while the partition stays assigned, so a member that skips ahead later hides nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_admin::groups::lag::beginnings::Reader;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::Boxed;
use ottla_base::types::client_key::ClientKey;
use ottla_base::types::{NodeId, TopicIdPartition};
use ottla_protocol::wire::Text;

use crate::Broker;
use crate::peers::peer_call::{PeerCall, PeerReply};

const LEADER_WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Assignment {
    pub group: Text,
    pub partition: TopicIdPartition,
}

/// With the client of the member, if that is known.
pub(super) type Uncommitted = BTreeMap<Assignment, Option<ClientKey>>;

#[derive(Default)]
pub(super) struct Begun(BTreeMap<Assignment, i64>);

impl Begun {
    /// `None` if no leader remembers. All records of the log then wait for the group.
    pub fn offset(&self, assignment: &Assignment) -> Option<i64> {
        self.0.get(assignment).copied()
    }

    pub async fn update(&mut self, broker: &Broker, current: &Uncommitted) {
        self.0.retain(|assignment, _| current.contains_key(assignment));

        let image = broker.image();
        let mut unknown = BTreeMap::<NodeId, Vec<(&Assignment, Reader)>>::new();
        for (assignment, client) in
            current.iter().filter(|(assignment, _)| !self.0.contains_key(assignment))
        {
            let partition = assignment.partition;
            let leader = image.partition(partition.0, partition.1).and_then(|known| known.leader);
            if let Some((leader, client)) = leader.zip(*client) {
                unknown.entry(leader).or_default().push((assignment, Reader { client, partition }));
            }
        }

        let mut calls: Vec<Boxed<'_, _>> = Vec::new();
        for (&leader, requested) in &unknown {
            calls.push(Box::pin(ask(
                broker,
                leader,
                requested.iter().map(|(_, reader)| *reader).collect(),
            )));
        }
        for (requested, offsets) in unknown.values().zip(join_all(calls).await) {
            for ((assignment, _), offset) in requested.iter().zip(offsets) {
                self.0.extend(offset.map(|offset| ((*assignment).clone(), offset)));
            }
        }
    }
}

/// Empty if the leader does not answer, or is Kafka.
async fn ask(broker: &Broker, leader: NodeId, readers: Vec<Reader>) -> Vec<Option<i64>> {
    if leader == broker.node() {
        let now = broker.env().clock().now();
        return broker.beginnings().of(&readers, now);
    }

    let Some(peer) = broker.cluster.address_of(leader) else { return Vec::new() };
    let call = PeerCall::Beginnings(readers);
    match broker.cluster.call_peer(&peer, "beginnings", call, LEADER_WAIT_MAX).await {
        Ok(PeerReply::Beginnings(offsets)) => offsets,
        _ => Vec::new(),
    }
}
