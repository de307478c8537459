//! Changes of the voters (KIP-853).
//!
//! One voter changes at a time, and only when the previous change is committed. So a majority before the
//! change and one after it always have a voter in common. A change is valid from its append on.

use std::fmt;
use std::time::Duration;

use ottla_base::text::address::format_address;
use ottla_base::types::{Instant, NodeId, Offset};

use crate::quorum::raft::{Raft, Role};
use crate::quorum::voters::{ReplicaKey, Voter, VoterSet};

/// A replica that has not fetched for this time is not added.
const CAUGHT_UP_MAX: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, PartialEq)]
pub enum VoterChange {
    Add(Voter),
    Remove(ReplicaKey),
    /// The voter has other addresses, or supports other versions.
    Update(Voter),
}

impl fmt::Display for VoterChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, voter) = match self {
            VoterChange::Remove(key) => return write!(f, "remove {key}"),
            VoterChange::Add(voter) => ("add", voter),
            VoterChange::Update(voter) => ("update", voter),
        };
        let address = voter.endpoints.first().map(|at| format_address(&at.host, at.port));
        write!(f, "{verb} {} at {}", voter.key, address.unwrap_or_default())
    }
}

/// Why the voters cannot be changed, or not now.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum VoterChangeError {
    #[error("this controller does not lead the quorum")]
    NotLeader,
    #[error("the leader has not committed a record of its epoch yet")]
    EpochNotCommitted,
    #[error("the voters cannot be changed with kraft.version {level}")]
    FixedVoters { level: i16 },
    #[error("the change of the voters at offset {at} is not committed yet")]
    ChangePending { at: Offset },
    #[error("{} is a voter already", .id.0)]
    DuplicateVoter { id: NodeId },
    #[error("{voter} is not a voter")]
    VoterNotFound { voter: ReplicaKey },
    #[error("{voter} is the only voter")]
    LastVoter { voter: ReplicaKey },
    #[error("{voter} does not support kraft.version {level}")]
    UnsupportedLevel { voter: ReplicaKey, level: i16 },
    #[error("{voter} has not caught up with the leader")]
    NotCaughtUp { voter: ReplicaKey },
}

/// The level of kraft.version. With 0 the voters are configured, with 1 they are in the log.
#[derive(Clone, Debug, PartialEq)]
pub struct KRaftVersion {
    pub level: i16,
    /// Why the next level cannot be used yet.
    pub obstacle: Option<UpgradeError>,
}

/// Why kraft.version cannot be raised.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum UpgradeError {
    #[error("this controller does not lead the quorum")]
    NotLeader,
    #[error("voter {} has not reported its directory id yet", .id.0)]
    UnknownDirectory { id: NodeId },
    #[error("{voter} does not support kraft.version {level}")]
    UnsupportedLevel { voter: ReplicaKey, level: i16 },
}

impl Raft {
    /// The voters after `change`. The leader appends them to its log before anything else happens.
    pub fn change_voters(
        &self,
        change: &VoterChange,
        now: Instant,
    ) -> Result<VoterSet, VoterChangeError> {
        let Role::Leader { progress, .. } = &self.role else {
            return Err(VoterChangeError::NotLeader);
        };
        // An earlier leader may have begun a change that this leader does not know. It cannot be committed
        // any more when a record of this epoch is.
        let committed = self.advertised_high_watermark();
        let committed = committed.ok_or(VoterChangeError::EpochNotCommitted)?;
        let (level, at) = (self.control.kraft_version(), self.control.voters_offset());
        if level == 0 {
            return Err(VoterChangeError::FixedVoters { level });
        }
        if at >= committed {
            return Err(VoterChangeError::ChangePending { at });
        }
        let voters = self.voters();
        match change {
            VoterChange::Add(Voter { key, .. }) if voters.get(key.id).is_some() => {
                Err(VoterChangeError::DuplicateVoter { id: key.id })
            }
            VoterChange::Add(voter) => {
                check_level(voter, level)?;
                let is_caught_up = progress.find(voter.key).is_some_and(|replica| {
                    replica.caught_up_wall_ms.is_some()
                        && now.since(replica.fetched_at) < CAUGHT_UP_MAX
                });
                let voter_key = voter.key;
                is_caught_up
                    .then(|| voters.with(voter.clone()))
                    .ok_or(VoterChangeError::NotCaughtUp { voter: voter_key })
            }
            &VoterChange::Remove(voter) if !voters.contains(voter) => {
                Err(VoterChangeError::VoterNotFound { voter })
            }
            &VoterChange::Remove(voter) if voters.len() == 1 => {
                Err(VoterChangeError::LastVoter { voter })
            }
            VoterChange::Remove(voter) => Ok(voters.without(voter.id)),
            VoterChange::Update(voter) => {
                check_level(voter, level)?;
                match voters.contains(voter.key) {
                    true => Ok(voters.with(voter.clone())),
                    false => Err(VoterChangeError::VoterNotFound { voter: voter.key }),
                }
            }
        }
    }

    /// The change that this follower should ask its leader for. `me` describes this replica. With `auto_join`
    /// it asks for a vote, and first gives up the one of its previous disk.
    pub fn own_change(&self, me: &Voter, auto_join: bool) -> Option<VoterChange> {
        let Role::Follower { .. } = self.role else { return None };
        let has_dynamic_voters = self.control.kraft_version() > 0;
        match self.voters().get(me.key.id) {
            Some(voter) if voter.key.matches(me.key) => {
                (!has_dynamic_voters || voter != me).then(|| VoterChange::Update(me.clone()))
            }
            _ if !auto_join || !has_dynamic_voters => None,
            Some(old) => Some(VoterChange::Remove(old.key)),
            None => Some(VoterChange::Add(me.clone())),
        }
    }

    /// To be called when a voter tells about itself while kraft.version is 0. The leader keeps that until the
    /// version is raised.
    pub fn on_voter_described(&mut self, voter: Voter) -> Result<(), VoterChangeError> {
        let is_known = self.voters().get(voter.key.id).is_some();
        let Role::Leader { described, .. } = &mut self.role else {
            return Err(VoterChangeError::NotLeader);
        };
        if !is_known {
            return Err(VoterChangeError::VoterNotFound { voter: voter.key });
        }
        described.insert(voter.key.id, voter);
        Ok(())
    }

    /// `me` describes this replica.
    pub fn kraft_version(&self, me: &Voter) -> KRaftVersion {
        let level = self.control.kraft_version();
        let obstacle = match level {
            0 => self.upgraded_voters(me, level + 1).err(),
            _ => None,
        };
        KRaftVersion { level, obstacle }
    }

    /// The voters that the log gets when kraft.version becomes `level`.
    pub fn upgraded_voters(&self, me: &Voter, level: i16) -> Result<VoterSet, UpgradeError> {
        let Role::Leader { described, .. } = &self.role else {
            return Err(UpgradeError::NotLeader);
        };
        let upgraded = self.voters().keys().map(|key| {
            let voter = if key.matches(self.me) { Some(me) } else { described.get(&key.id) };
            let voter = voter.ok_or(UpgradeError::UnknownDirectory { id: key.id })?;
            match voter.kraft_versions.contains(&level) {
                true => Ok(voter.clone()),
                false => Err(UpgradeError::UnsupportedLevel { voter: voter.key, level }),
            }
        });
        upgraded.collect()
    }
}

fn check_level(voter: &Voter, level: i16) -> Result<(), VoterChangeError> {
    match voter.kraft_versions.contains(&level) {
        true => Ok(()),
        false => Err(VoterChangeError::UnsupportedLevel { voter: voter.key, level }),
    }
}
