//! Controllers that get a vote and lose it, while the cluster is in use.

use ottla_base::types::DirectoryId;
use ottla_config::values::quorum::InitialController;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_raft_voter_request::{self, AddRaftVoterRequest};
use ottla_protocol::messages::describe_quorum_request::{self, DescribeQuorumRequest};
use ottla_protocol::messages::describe_quorum_response::PartitionData;
use ottla_protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use ottla_protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};

use super::*;

impl Cluster {
    async fn quorum(&self) -> PartitionData {
        let partition = describe_quorum_request::PartitionData { partition_index: 0 };
        let topic_name = Text::new("__cluster_metadata");
        let topics =
            vec![describe_quorum_request::TopicData { topic_name, partitions: vec![partition] }];
        let request = DescribeQuorumRequest { topics };
        let described = async {
            loop {
                let described = self.client().call(None, &request).await;
                if let Ok(mut described) = described
                    && described.topics[0].partitions[0].error_code == 0
                {
                    return described.topics.remove(0).partitions.remove(0);
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, described).await.expect("somebody leads the quorum")
    }

    /// Repeats a change of the voters until the leader has decided. Only a timeout says to try again.
    async fn decided(&self, mut ask: impl AsyncFnMut() -> Option<i16>) -> ErrorCode {
        let asked = async {
            loop {
                match ask().await.and_then(ErrorCode::from_code) {
                    None | Some(ErrorCode::RequestTimedOut | ErrorCode::NotLeaderOrFollower) => {}
                    Some(code) => return code,
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(PATIENCE, asked).await.expect("the leader decides")
    }

    async fn add_voter(&self, id: i32, directory: DirectoryId) -> ErrorCode {
        let (name, host) = (Text::new("CONTROLLER"), Text::new("127.0.0.1"));
        let request = AddRaftVoterRequest {
            cluster_id: None,
            timeout_ms: 5000,
            voter_id: id,
            voter_directory_id: directory,
            listeners: vec![add_raft_voter_request::Listener {
                name,
                host,
                port: 9190 + id as u16,
            }],
            ..AddRaftVoterRequest::default()
        };
        let ask = async || Some(self.client().call(None, &request).await.ok()?.error_code);
        self.decided(ask).await
    }

    async fn remove_voter(&self, id: i32, directory: DirectoryId) -> ErrorCode {
        let request = RemoveRaftVoterRequest {
            cluster_id: None,
            voter_id: id,
            voter_directory_id: directory,
        };
        let ask = async || Some(self.client().call(None, &request).await.ok()?.error_code);
        self.decided(ask).await
    }

    /// Waits until these nodes are the voters. Returns their directories.
    pub(super) async fn wait_for_voters(&self, ids: &[i32]) -> Vec<(i32, DirectoryId)> {
        let changed = async {
            loop {
                let voters = voters(&self.quorum().await);
                if voters.iter().map(|(id, _)| *id).eq(ids.iter().copied()) {
                    return voters;
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(PATIENCE, changed).await.expect("the voters change")
    }

    pub(super) async fn raise_kraft_version(&self) {
        let update = FeatureUpdateKey {
            feature: Text::new("kraft.version"),
            max_version_level: 1,
            upgrade_type: 1,
            ..FeatureUpdateKey::default()
        };
        let request = UpdateFeaturesRequest {
            timeout_ms: 5000,
            feature_updates: vec![update],
            ..UpdateFeaturesRequest::default()
        };
        let raised = async {
            // The voters tell the leader their directories after some seconds.
            while self.client().call(None, &request).await.is_ok_and(|it| it.error_code != 0) {
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(PATIENCE, raised).await.expect("all voters support it");
    }
}

fn voters(quorum: &PartitionData) -> Vec<(i32, DirectoryId)> {
    quorum.current_voters.iter().map(|it| (it.replica_id, it.replica_directory_id)).collect()
}

#[test]
fn voters_go_and_come_back_when_they_are_in_the_log() {
    run(async {
        let mut cluster = Cluster::start().await;
        let topic = cluster.create_topic("t").await;
        let fixed = voters(&cluster.quorum().await);
        assert_eq!(fixed, [1, 2, 3].map(|id| (id, DirectoryId::ZERO)));
        let directory = DirectoryId([9; 16]);
        assert_eq!(cluster.remove_voter(3, directory).await, ErrorCode::UnsupportedVersion);

        cluster.raise_kraft_version().await;
        let quorum = cluster.quorum().await;
        let all = voters(&quorum);
        assert!(all.iter().all(|(_, directory)| *directory != DirectoryId::ZERO), "{all:?}");
        assert_eq!(cluster.remove_voter(3, directory).await, ErrorCode::VoterNotFound);
        assert_eq!(cluster.add_voter(3, directory).await, ErrorCode::DuplicateVoter);
        assert_eq!(cluster.add_voter(3, DirectoryId::ZERO).await, ErrorCode::InvalidRequest);

        // The leader goes, and comes back as a follower.
        let at = all.iter().position(|(id, _)| *id == quorum.leader_id).unwrap();
        let (leader, directory) = all[at];
        assert_eq!(cluster.remove_voter(leader, directory).await, ErrorCode::None);
        let quorum = cluster.quorum().await;
        assert_ne!(quorum.leader_id, leader);
        assert_eq!(voters(&quorum).len(), 2);
        let mut writer = Appender::new(&cluster).await;
        writer.write(&topic, 5).await;
        assert_eq!(cluster.add_voter(leader, directory).await, ErrorCode::None);
        assert_eq!(voters(&cluster.quorum().await), all);

        // The voters in the log count, not those of the configuration.
        for id in 1..=3 {
            let disk = cluster.stop(id).await;
            cluster.start_node(id, disk);
            cluster.wait_until_ready().await;
        }
        assert_eq!(voters(&cluster.quorum().await), all);
        writer.write(&topic, 5).await;
    });
}

/// The second and third node have a listener each, and no vote until they ask for it.
#[test]
fn controllers_join_the_first_one_and_replace_their_lost_disks() {
    run(async {
        let options = vec![
            ("controller.quorum.voters", ""),
            ("controller.quorum.bootstrap.servers", "127.0.0.1:9191,127.0.0.1:9192,127.0.0.1:9193"),
            ("controller.quorum.auto.join.enable", "true"),
        ];
        let mut cluster = Cluster::new(options);
        cluster.format_and_start(1, empty_disk(), Some(FirstVoters::Standalone));
        cluster.wait_until_ready().await;
        let [first] = cluster.wait_for_voters(&[1]).await[..] else { panic!() };
        for id in 2..=3 {
            cluster.format_and_start(id, empty_disk(), Some(FirstVoters::Unknown));
        }
        cluster.wait_until_ready().await;
        let all = cluster.wait_for_voters(&[1, 2, 3]).await;
        assert_eq!(all[0], first);

        let topic = cluster.create_topic("t").await;
        cluster.wait_for_isr(&topic, 3).await;
        let mut writer = Appender::new(&cluster).await;
        writer.write(&topic, 5).await;
        cluster.kill(1);
        cluster.format_and_start(1, empty_disk(), Some(FirstVoters::Unknown));
        cluster.wait_until_ready().await;
        let replaced = async {
            loop {
                let voters = cluster.wait_for_voters(&[1, 2, 3]).await;
                if voters[0] != first {
                    return voters;
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        let voters = timeout(PATIENCE, replaced).await.expect("it gets a new vote");
        assert_eq!(voters[1..], all[1..]);
        assert_eq!(cluster.read(&topic, 5).await, writer.written);
    });
}

/// Controllers that begin together, advertise no host, and are named with the ports after this one.
async fn start_with_voters_at(first_port: u16) -> Cluster {
    let options = vec![
        ("controller.quorum.voters", ""),
        ("controller.quorum.bootstrap.servers", "127.0.0.1:9191,127.0.0.1:9192,127.0.0.1:9193"),
    ];
    let mut cluster = Cluster::new(options);
    let initial = (1..=3).map(|id: u8| InitialController {
        id: id.into(),
        host: "127.0.0.1".to_owned(),
        port: first_port + u16::from(id),
        directory: DirectoryId([id + 200; 16]),
    });
    let first = FirstVoters::Initial(initial.collect());
    for (id, advertised) in (1..).zip(WILDCARDS) {
        cluster.options.push(("advertised.listeners", advertised));
        cluster.format_and_start(id, empty_disk(), Some(first.clone()));
    }
    cluster.wait_until_ready().await;
    cluster
}

const WILDCARDS: [&str; 3] = [
    "PLAINTEXT://127.0.0.1:9091,CONTROLLER://:9191",
    "PLAINTEXT://127.0.0.1:9092,CONTROLLER://:9192",
    "PLAINTEXT://127.0.0.1:9093,CONTROLLER://:9193",
];

#[test]
fn the_name_of_the_machine_does_not_replace_the_given_address_of_a_voter() {
    run(async {
        let cluster = start_with_voters_at(9190).await;
        // Each voter has compared its entry twice by then.
        sleep(Duration::from_secs(4)).await;
        let partitions = vec![describe_quorum_request::PartitionData { partition_index: 0 }];
        let topic = describe_quorum_request::TopicData {
            topic_name: "__cluster_metadata".into(),
            partitions,
        };
        let described =
            cluster.client().call(None, &DescribeQuorumRequest { topics: vec![topic] }).await;
        let nodes = described.unwrap().nodes;
        let hosts: Vec<&str> = nodes.iter().map(|node| &*node.listeners[0].host).collect();
        assert_eq!(hosts, ["127.0.0.1"; 3]);
    });
}

#[test]
fn voters_find_each_other_at_the_bootstrap_servers_when_their_stored_addresses_are_dead() {
    run(async {
        let cluster = start_with_voters_at(7190).await;
        cluster.create_topic("t").await;
    });
}
