//! Each node answers the requests for the controller alike, and as Kafka does.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_topics_request::DeleteTopicsRequest;
use ottla_protocol::messages::elect_leaders_request::ElectLeadersRequest;
use ottla_protocol::messages::incremental_alter_configs_request::IncrementalAlterConfigsRequest;
use ottla_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use ottla_protocol::messages::update_features_request::UpdateFeaturesRequest;

use super::*;

#[test]
fn requests_without_items_or_without_time_are_answered_by_every_node() {
    run(async {
        let cluster = Cluster::start().await;
        for (port, timeout_ms) in (9091..=9093).flat_map(|port| [(port, 0), (port, i32::MAX)]) {
            let bootstrap = vec![("127.0.0.1".to_owned(), port)];
            let options = ClientOptions { bootstrap, ..ClientOptions::default() };
            let mut client = Client::new(cluster.env.clone(), options);
            let answered = async {
                let create = CreateTopicsRequest { timeout_ms, ..Default::default() };
                assert_eq!(client.call(None, &create).await.unwrap().topics, []);
                let delete = DeleteTopicsRequest { timeout_ms, ..Default::default() };
                assert_eq!(client.call(None, &delete).await.unwrap().responses, []);
                let alter = IncrementalAlterConfigsRequest::default();
                assert_eq!(client.call(None, &alter).await.unwrap().responses, []);
                let topic_partitions = Some(vec![]);
                let elect =
                    ElectLeadersRequest { timeout_ms, topic_partitions, ..Default::default() };
                assert_eq!(client.call(None, &elect).await.unwrap().error_code, 0);
                let list = ListPartitionReassignmentsRequest { timeout_ms, topics: None };
                assert_eq!(client.call(None, &list).await.unwrap().error_code, 0);
                let update = UpdateFeaturesRequest { timeout_ms, ..Default::default() };
                assert_eq!(client.call(None, &update).await.unwrap().error_code, 0);
            };
            timeout(PATIENCE, answered).await.expect("no request waits for its timeout");
            let topics = vec![CreatableTopic { name: "late".into(), ..Default::default() }];
            let late = CreateTopicsRequest { topics, timeout_ms: 0, validate_only: false };
            let code = client.call(None, &late).await.unwrap().topics[0].error_code;
            assert_eq!(code, ErrorCode::RequestTimedOut.code());
        }
    });
}
