//! The controller quorum, as its leader describes it.
//!
//! A broker that is cut off from the controllers keeps answering with what it last knew. Only the leader of the
//! quorum answers DescribeQuorum, so a response to that request shows that the metadata is current.

use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_quorum_request::{
    DescribeQuorumRequest, PartitionData, TopicData,
};
use ottla_protocol::messages::describe_quorum_response::{Node, PartitionData as QuorumState};
use ottla_protocol::wire::Text;

use super::{Admin, Error, check, only};

const METADATA_TOPIC: &str = "__cluster_metadata";

/// The first attempt is short, because it may have been forwarded to a leader that has just frozen.
const FIRST_ATTEMPT: Duration = Duration::from_secs(2);
const LATER_ATTEMPT: Duration = Duration::from_secs(8);
/// This outlasts an election.
const SEARCH_MAX: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(200);

pub const NO_LEADER: &str = "the controller quorum has no leader, or this broker cannot reach it";

pub struct Quorum {
    pub state: QuorumState,
    /// The voters, with their listeners.
    pub nodes: Vec<Node>,
}

/// `None` if no leader responds within the time of a request, or of an election.
pub async fn describe(admin: &Admin) -> Result<Option<Quorum>, Error> {
    let deadline = admin.now().after(admin.limits.read.min(SEARCH_MAX));
    let partitions = vec![PartitionData { partition_index: 0 }];
    let topic = TopicData { topic_name: Text::from(METADATA_TOPIC), partitions };
    let request = DescribeQuorumRequest { topics: vec![topic] };

    let mut limit = FIRST_ATTEMPT;
    loop {
        let began = admin.now();
        if began >= deadline {
            return Ok(None);
        }
        let answer = admin.within(limit.min(deadline.since(began))).call(None, &request).await;
        limit = LATER_ATTEMPT;

        let mut knows_no_leader = false;
        let found = answer.and_then(|response| {
            check(response.error_code, None)?;
            let state = only(response.topics.into_iter().flat_map(|topic| topic.partitions))?;
            knows_no_leader = state.leader_id < 0;
            check(state.error_code, None)?;
            Ok(Quorum { state, nodes: response.nodes })
        });
        match found {
            Ok(quorum) => return Ok(Some(quorum)),
            Err(error) if error.is_unreachable() => return Err(error),
            // The broker has waited for an election by itself.
            Err(_) if knows_no_leader && admin.now().since(began) > FIRST_ATTEMPT => {
                return Ok(None);
            }
            Err(error) if error.is_transient() => admin.sleep(PAUSE).await,
            Err(error) => return Err(error),
        }
    }
}

/// Whether the error says that this user cannot know: they may not ask, or the cluster has no quorum.
pub fn is_undisclosed(error: &Error) -> bool {
    error.is_unsupported() || error.is(ErrorCode::ClusterAuthorizationFailed)
}

/// Whether the metadata may be out of date.
pub async fn is_stale(admin: &Admin) -> bool {
    matches!(describe(admin).await, Ok(None))
}
