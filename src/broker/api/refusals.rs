//! The responses to requests that are refused as a whole, before their handlers see them.

use ottla_metadata::authorizer::refusal_message;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as m;
use ottla_protocol::wire::{Request, Text};

use crate::api::{alter_replica_log_dirs, describe_client_quotas, write_txn_markers};

/// A request whose row in the table has the rule `whole`.
pub(super) trait Refusable: Request {
    fn refused(&self, code: ErrorCode) -> Self::Response;
}

/// For responses with an error code of their own. `error_message` says that they have a message, too.
macro_rules! with_error_code {
    ($($request:ty $(, $message:ident)?;)*) => {$(
        impl Refusable for $request {
            fn refused(&self, code: ErrorCode) -> Self::Response {
                type Response = <$request as Request>::Response;
                Response {
                    error_code: code.code(),
                    $($message: refusal_message(code).map(Text::from),)?
                    ..Response::default()
                }
            }
        }
    )*};
}

with_error_code! {
    m::add_raft_voter_request::AddRaftVoterRequest, error_message;
    m::begin_quorum_epoch_request::BeginQuorumEpochRequest;
    m::describe_acls_request::DescribeAclsRequest, error_message;
    m::describe_log_dirs_request::DescribeLogDirsRequest;
    m::describe_quorum_request::DescribeQuorumRequest, error_message;
    m::end_quorum_epoch_request::EndQuorumEpochRequest;
    m::envelope_request::EnvelopeRequest;
    m::fetch_snapshot_request::FetchSnapshotRequest;
    m::list_config_resources_request::ListConfigResourcesRequest;
    m::remove_raft_voter_request::RemoveRaftVoterRequest, error_message;
    m::update_raft_voter_request::UpdateRaftVoterRequest;
    m::vote_request::VoteRequest;
}

impl Refusable for m::describe_client_quotas_request::DescribeClientQuotasRequest {
    fn refused(&self, code: ErrorCode) -> Self::Response {
        describe_client_quotas::refusal(code, refusal_message(code))
    }
}

impl Refusable for m::describe_user_scram_credentials_request::DescribeUserScramCredentialsRequest {
    fn refused(&self, code: ErrorCode) -> Self::Response {
        use m::describe_user_scram_credentials_response::DescribeUserScramCredentialsResult as User;
        let (error_code, error_message) = (code.code(), refusal_message(code).map(Text::from));
        let refused = User { error_code, error_message: error_message.clone(), ..User::default() };
        let results = vec![refused; self.users.as_ref().map_or(0, Vec::len)];
        Self::Response { throttle_time_ms: 0, error_code, error_message, results }
    }
}

impl Refusable for m::alter_replica_log_dirs_request::AlterReplicaLogDirsRequest {
    fn refused(&self, code: ErrorCode) -> Self::Response {
        alter_replica_log_dirs::respond(self, |_, _, _| Err(code))
    }
}

impl Refusable for m::write_txn_markers_request::WriteTxnMarkersRequest {
    fn refused(&self, code: ErrorCode) -> Self::Response {
        write_txn_markers::respond(self, std::iter::repeat(code))
    }
}
