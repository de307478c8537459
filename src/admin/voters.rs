//! Changes the voters of a quorum that has them in its log (KIP-853).

use ottla_base::types::DirectoryId;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_raft_voter_request::{AddRaftVoterRequest, Listener};
use ottla_protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use ottla_protocol::wire::Text;

use super::survey::Survey;
use super::{Admin, Error, check};

/// A controller on a new disk is another voter.
#[derive(Clone, Debug)]
pub struct Voter {
    /// A cluster with another id refuses the change.
    pub cluster_id: Option<Text>,
    pub node: i32,
    pub directory: DirectoryId,
}

impl Voter {
    /// The observer that can get a vote.
    pub fn addable(survey: &Survey, node: i32) -> Result<Voter, Error> {
        if survey.voters().iter().any(|voter| voter.replica_id == node) {
            return Err(Error::Conflict(format!(
                "{node} is a voter. If it has a new disk, remove it first"
            )));
        }

        // A node that has had several disks is listed with each of them for a while.
        let observers = survey.quorum.iter().flat_map(|quorum| &quorum.state.observers);
        let newest = observers
            .filter(|observer| observer.replica_id == node)
            .max_by_key(|observer| observer.last_fetch_timestamp)
            .ok_or_else(|| {
                Error::NotFound(format!("no node {node} fetches from the quorum. Start it first"))
            })?;

        let cluster_id = Some(Text::new(&survey.cluster_id));
        Ok(Voter { cluster_id, node, directory: newest.replica_directory_id })
    }

    /// The voter, if the others have a majority without it.
    pub fn removable(survey: &Survey, node: i32) -> Result<Voter, Error> {
        let Some(voter) = survey.voters().iter().find(|voter| voter.replica_id == node) else {
            return Err(Error::NotFound(format!(
                "{node} is not a voter. See `ottla cluster describe`"
            )));
        };

        let remaining = survey.voters().len() - 1;
        let up = survey.live_voters.iter().filter(|&&other| other != node).count();
        if up * 2 <= remaining {
            let why =
                format!("only {up} of the {remaining} other voters are up, which is no majority");
            return Err(Error::Conflict(why));
        }

        // Only the metadata log has the directories of voters.
        if voter.replica_directory_id == DirectoryId::ZERO {
            let why = "the voters are static, because kraft.version is 0. \
                       Run `ottla cluster upgrade kraft.version=1` first";
            return Err(Error::Refused {
                code: ErrorCode::UnsupportedVersion,
                message: Some(Text::new(why)),
            });
        }

        let cluster_id = Some(Text::new(&survey.cluster_id));
        Ok(Voter { cluster_id, node, directory: voter.replica_directory_id })
    }

    pub async fn add(&self, admin: &Admin, listeners: Vec<Listener>) -> Result<(), Error> {
        let request = AddRaftVoterRequest {
            cluster_id: self.cluster_id.clone(),
            timeout_ms: admin.timeout_ms(),
            voter_id: self.node,
            voter_directory_id: self.directory,
            listeners,
            ..AddRaftVoterRequest::default()
        };

        let response = admin.change(None, &request).await?;
        check(response.error_code, response.error_message.as_ref())
    }

    pub async fn remove(&self, admin: &Admin) -> Result<(), Error> {
        let request = RemoveRaftVoterRequest {
            cluster_id: self.cluster_id.clone(),
            voter_id: self.node,
            voter_directory_id: self.directory,
        };

        let response = admin.change(None, &request).await?;
        check(response.error_code, response.error_message.as_ref())
    }
}
