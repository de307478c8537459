//! The replicas of topics that clients cause to be created.

use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};

use super::*;

/// Asks for a group, a transaction and a topic. Returns the number of replicas of each topic that exists.
async fn demand(cluster: &Cluster) -> Vec<usize> {
    let mut client = cluster.client();
    for key_type in [0, 1] {
        let coordinator_keys = vec![Text::from("k")];
        let request = FindCoordinatorRequest { key_type, coordinator_keys, ..Default::default() };
        client.call(None, &request).await.unwrap();
    }
    let topics =
        Some(vec![MetadataRequestTopic { name: Some("early".into()), ..Default::default() }]);
    let named = MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
    client.call(None, &named).await.unwrap();
    sleep(Duration::from_millis(50)).await;
    let all = client.call(None, &MetadataRequest { topics: None, ..Default::default() }).await;
    all.unwrap().topics.iter().map(|topic| topic.partitions[0].replica_nodes.len()).collect()
}

#[test]
fn topics_wait_for_the_brokers_that_the_configuration_expects() {
    run(async {
        let options = vec![
            ("controller.quorum.voters", ""),
            ("controller.quorum.bootstrap.servers", "127.0.0.1:9191"),
            ("offsets.topic.num.partitions", "1"),
            ("offsets.topic.replication.factor", "3"),
        ];
        let mut cluster = Cluster::new(options);
        cluster.format_and_start(1, empty_disk(), Some(FirstVoters::Standalone));
        cluster.wait_until_ready().await;
        for _ in 0..5 {
            assert_eq!(demand(&cluster).await, [0; 0]);
        }
        (2..=3)
            .for_each(|id| cluster.format_and_start(id, empty_disk(), Some(FirstVoters::Unknown)));
        cluster.wait_until_ready().await;
        let created = async { while demand(&cluster).await.len() < 3 {} };
        timeout(PATIENCE, created).await.expect("there are enough brokers now");
        assert_eq!(demand(&cluster).await, [3; 3]);
    });
}
