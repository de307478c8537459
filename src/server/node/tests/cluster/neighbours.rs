//! What a leader sends to a follower whose live partition shares a session with bulk ones.

use ottla_protocol::messages::fetch_request::{
    FetchPartition, FetchRequest, FetchTopic, ReplicaState,
};
use ottla_protocol::wire::Records;

use super::*;

const LEADER: NodeId = NodeId(1);
const BULK_VALUE_BYTES: usize = 100_000;

/// Plays broker 3, which never gets beyond the start of its logs.
struct PlayedFollower {
    client: Client<MemoryEnv>,
    topics: Vec<Topic>,
    session_id: i32,
    session_epoch: i32,
}

impl PlayedFollower {
    /// Returns the names of the topics that have got records.
    async fn fetch(&mut self, max_bytes: i32) -> Vec<&str> {
        let partition = FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() };
        let named = self.topics.iter().map(|topic| FetchTopic {
            topic_id: topic.id,
            partitions: vec![partition.clone()],
            ..FetchTopic::default()
        });
        let request = FetchRequest {
            replica_state: ReplicaState { replica_id: 3, replica_epoch: -1 },
            max_bytes,
            session_id: self.session_id,
            session_epoch: self.session_epoch,
            topics: named.collect(),
            ..FetchRequest::default()
        };

        let response = self.client.call(Some(LEADER), &request).await.unwrap();
        assert_eq!(response.error_code, 0);
        self.session_id = response.session_id;
        self.session_epoch += 1;

        let has_records = |topic: &&Topic| {
            let answers = response.responses.iter().filter(|answer| answer.topic_id == topic.id);
            answers.flat_map(|answer| &answer.partitions).any(
                |data| matches!(&data.records, Some(Records::Bytes(bytes)) if !bytes.is_empty()),
            )
        };
        self.topics.iter().filter(has_records).map(|topic| topic.name.as_str()).collect()
    }
}

#[test]
fn a_follower_gets_little_first_or_alone_and_the_bulk_in_turns() {
    run(async {
        let mut cluster = Cluster::start().await;
        let mut writer = Appender::new(&cluster).await;
        let mut topics = Vec::new();
        for (name, bytes) in [("a", BULK_VALUE_BYTES), ("b", BULK_VALUE_BYTES), ("live", 10)] {
            let topic = cluster.create_on(name, &[1, 2, 3]).await;
            let value = Some(Bytes::from(vec![7; bytes]));
            let record = NewRecord { timestamp_ms: 1_767_225_600_000, value, ..Default::default() };
            let mut requests = [vec![writer.producer.build_batch(&topic, 0, vec![record])]];
            writer.producer.deliver(&mut requests).await;
            topics.push(topic);
        }

        cluster.stop(3).await;
        let mut client = cluster.client();
        client.topic("live").await.unwrap();
        let mut follower = PlayedFollower { client, topics, session_id: 0, session_epoch: 0 };
        assert_eq!(follower.fetch(1 << 20).await, ["a", "b", "live"]);

        assert_eq!(follower.fetch(-(1 << 20)).await, ["live"]);
        assert_eq!(follower.fetch(i32::MIN).await, ["live"]);
        assert_eq!(follower.fetch(1000).await, ["a", "live"]);
        assert_eq!(follower.fetch(1000).await, ["b", "live"]);
        assert_eq!(follower.fetch(0).await, ["a"]);
    });
}
