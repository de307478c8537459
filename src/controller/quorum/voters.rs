//! The voters of the quorum. A replica is a node id together with the id of the directory that
//! holds its log, so a node that lost its disk is another replica. Pure.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{DirectoryId, NodeId};

/// A replica. `directory` is `None` if it was never recorded (kraft.version 0).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaKey {
    pub id: NodeId,
    pub directory: Option<DirectoryId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    pub key: ReplicaKey,
    pub endpoints: Vec<VoterEndpoint>,
    pub kraft_versions: RangeInclusive<i16>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterEndpoint {
    /// The listener's name.
    pub name: String,
    pub host: String,
    pub port: u16,
}

/// One set of voters, at most one directory for each node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterSet(BTreeMap<NodeId, Voter>);

/// The endpoint of the listener with this name.
pub(super) fn endpoint_named<'a>(
    endpoints: &'a [VoterEndpoint],
    listener: &str,
) -> Option<&'a VoterEndpoint> {
    endpoints.iter().find(|endpoint| endpoint.name.eq_ignore_ascii_case(listener))
}

impl Voter {
    /// Controllers may have different names for their only listener, so the first one stands in for a missing one.
    pub(super) fn endpoint(&self, listener: &str) -> Option<&VoterEndpoint> {
        endpoint_named(&self.endpoints, listener).or(self.endpoints.first())
    }
}

impl ReplicaKey {
    /// Whether both can be the same replica. An unknown directory matches any.
    pub fn matches(self, other: ReplicaKey) -> bool {
        let directories_differ = match (self.directory, other.directory) {
            (Some(ours), Some(theirs)) => ours != theirs,
            _ => false,
        };
        self.id == other.id && !directories_differ
    }
}

impl fmt::Display for ReplicaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.directory {
            Some(directory) => write!(f, "{}@{directory}", self.id.0),
            None => write!(f, "{}", self.id.0),
        }
    }
}

impl VoterSet {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn majority(&self) -> usize {
        self.len() / 2 + 1
    }

    pub fn contains(&self, replica: ReplicaKey) -> bool {
        self.0.get(&replica.id).is_some_and(|voter| voter.key.matches(replica))
    }

    pub fn is_only(&self, replica: ReplicaKey) -> bool {
        self.len() == 1 && self.contains(replica)
    }

    pub fn get(&self, id: NodeId) -> Option<&Voter> {
        self.0.get(&id)
    }

    /// These voters, with another one or with the new description of one.
    pub fn with(&self, voter: Voter) -> VoterSet {
        let mut voters = self.0.clone();
        voters.insert(voter.key.id, voter);
        VoterSet(voters)
    }

    pub fn without(&self, id: NodeId) -> VoterSet {
        self.iter().filter(|voter| voter.key.id != id).cloned().collect()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Voter> {
        self.0.values()
    }

    pub fn keys(&self) -> impl Iterator<Item = ReplicaKey> {
        self.0.values().map(|voter| voter.key)
    }
}

impl FromIterator<Voter> for VoterSet {
    fn from_iter<I: IntoIterator<Item = Voter>>(voters: I) -> VoterSet {
        VoterSet(voters.into_iter().map(|voter| (voter.key.id, voter)).cold_collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(id: i32, directory: Option<u8>) -> Voter {
        let directory = directory.map(|byte| DirectoryId([byte; 16]));
        let key = ReplicaKey { id: NodeId(id), directory };
        Voter { key, endpoints: vec![], kraft_versions: 0..=1 }
    }

    #[test]
    fn a_node_with_another_disk_is_another_replica() {
        let voters: VoterSet = [voter(1, Some(7)), voter(2, None)].into_iter().collect();
        assert!(voters.contains(voter(1, Some(7)).key));
        assert!(voters.contains(voter(1, None).key), "an unrecorded directory matches any");
        assert!(!voters.contains(voter(1, Some(8)).key));
        assert!(voters.contains(voter(2, Some(8)).key));
        assert!(!voters.contains(voter(3, None).key));
    }

    #[test]
    fn a_majority_is_more_than_half() {
        for (len, majority) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)] {
            let voters: VoterSet = (0..len).map(|id| voter(id, None)).collect();
            assert_eq!(voters.majority(), majority);
        }
    }
}
