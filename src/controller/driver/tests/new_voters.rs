//! A leader that is asked for a new voter before its node has finished its start.

use ottla_protocol::error::ErrorCode;
use ottla_testkit::fake_node::{self, CLUSTER, Kind};

use super::*;
use crate::quorum::raft::messages::FetchRequest;
use crate::quorum::wire::{self, voter_changes};

const LISTENER: &str = "CONTROLLER";
const NEW_VOTER: ReplicaKey = ReplicaKey { id: NodeId(2), directory: Some(DirectoryId([102; 16])) };

/// Lets `NEW_VOTER` fetch at the end of the log, which makes it fit for a vote.
async fn catch_up(quorum: &Quorum) {
    let epoch = quorum.describe().epoch;
    let fetch = FetchRequest {
        id: 0,
        replica: NEW_VOTER,
        epoch,
        offset: quorum.end(),
        last_epoch: epoch,
        high_watermark: Offset(0),
    };

    let (response, _) = quorum.fetch(wire::fetch_request(CLUSTER, &fetch, (0, 1)), LISTENER).await;
    assert_eq!(response.error_code, 0);
}

#[tokio::test]
async fn a_leader_that_is_still_starting_gives_no_vote_to_another_node_s_address() {
    let env = memory_env();
    let in_cluster = |options: &mut Options| options.settings.cluster_id = CLUSTER.to_owned();
    let (started, _flusher) = try_start_with(&env, in_cluster).await.unwrap();
    let quorum = &started.quorum;
    catch_up(quorum).await;

    fake_node::start(&env, 9202, 2, Kind::Controller).await;
    fake_node::start(&env, 9204, 4, Kind::Controller).await;
    let add_at = async |port| {
        let endpoint = VoterEndpoint { name: LISTENER.to_owned(), host: "new".to_owned(), port };
        let voter = Voter { key: NEW_VOTER, endpoints: vec![endpoint], kraft_versions: 0..=1 };
        quorum.add_voter(voter_changes::add_request(CLUSTER, &voter, 1000), &[]).await
    };

    let refused = add_at(9204).await;
    assert_eq!(refused.error_code, ErrorCode::InvalidRequest.code(), "{refused:?}");
    assert!(refused.error_message.unwrap().starts_with("the process at new:9204 is another node"));
    assert_eq!(quorum.describe().voters.len(), 1);

    let accepted = add_at(9202).await;
    assert_eq!(accepted.error_code, 0, "{accepted:?}");
    assert_eq!(quorum.describe().voters.len(), 2);
}
