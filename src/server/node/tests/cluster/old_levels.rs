//! A cluster with the feature levels, or with the peers, of an older Kafka.

use ottla_base::types::TopicId;
use ottla_controller::features::FEATURES;
use ottla_metadata::record::METADATA_VERSION;
use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::feature_level_record::FeatureLevelRecord;
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ottla_protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use ottla_protocol::messages::vote_request::{self, VoteRequest};

use super::*;

const KAFKA_3_5: i16 = 11;
const KAFKA_3_7: i16 = 19;

/// With static voters, only the registration of a controller names its listener in the log.
fn registrations(cluster: &Cluster) -> usize {
    const LISTENER: &[u8] = b"CONTROLLER";

    let disk = &cluster.nodes[0].as_ref().unwrap().disk;
    let log = disk.contents(Path::new(disasters::SEGMENT)).unwrap();
    log.windows(LISTENER.len()).filter(|bytes| *bytes == LISTENER).count()
}

#[test]
fn controllers_register_when_the_level_allows_it() {
    run(async {
        let features = FEATURES.iter().filter(|feature| feature.name != "kraft.version");
        let levels = Vec::from_iter(features.map(|feature| {
            let feature_level = if feature.name == METADATA_VERSION { KAFKA_3_5 } else { 0 };
            MetadataRecord::from(FeatureLevelRecord { name: feature.name.into(), feature_level })
        }));

        let mut cluster = Cluster::new(vec![]);
        for id in 1..=3 {
            let disk = empty_disk();
            let env = cluster.env.with_disk(disk.clone()).erased();
            let start = cluster.config(id);
            format::format_with(&env, &start, &FirstVoters::Configured, &levels).await.unwrap();
            cluster.start_node(id, disk);
        }
        cluster.wait_until_ready().await;

        let topic = cluster.create_topic("t").await;
        Appender::new(&cluster).await.write(&topic, 1).await;
        assert_eq!(registrations(&cluster), 0);

        let update = FeatureUpdateKey {
            feature: METADATA_VERSION.into(),
            max_version_level: KAFKA_3_7,
            ..FeatureUpdateKey::default()
        };
        let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
        let response = cluster.client().call(None, &request).await.unwrap();
        assert_eq!(response.error_code, 0, "{response:?}");

        wait_until("each controller registers", || registrations(&cluster) == 3).await;
    });
}

#[test]
fn a_voter_of_kafka_3_5_is_told_who_leads() {
    run(async {
        let cluster = Cluster::start().await;
        let versions_max = [(ApiKey::Fetch, 15), (ApiKey::Vote, 0)].into();
        let bootstrap = vec![("127.0.0.1".to_owned(), 9191)];
        let options = ClientOptions { versions_max, bootstrap, ..cluster.client_options() };
        let mut client = Client::new(cluster.env.clone(), options);

        // Both requests are of epoch 0, so they change nothing.
        let partition =
            FetchPartition { current_leader_epoch: 0, last_fetched_epoch: 0, ..Default::default() };
        let topic = FetchTopic {
            topic_id: TopicId::METADATA,
            partitions: vec![partition],
            ..Default::default()
        };
        let fetch = FetchRequest { topics: vec![topic], ..Default::default() };
        let fetched = client.call(None, &fetch).await.unwrap();
        let leader = fetched.responses[0].partitions[0].current_leader.leader_id;
        assert!(leader > 0, "{fetched:?}");

        let topic = vote_request::TopicData {
            topic_name: ottla_controller::quorum::wire::TOPIC.into(),
            partitions: vec![vote_request::PartitionData::default()],
        };
        let vote = VoteRequest { topics: vec![topic], ..Default::default() };
        let voted = client.call(None, &vote).await.unwrap();
        assert_eq!(voted.topics[0].partitions[0].leader_id, leader);
    });
}
