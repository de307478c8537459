//! Tests of a replica that restarts without records that it had acknowledged, and without any sign of that.

use std::path::PathBuf;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::messages::metadata_request::MetadataRequest;
use ottla_protocol::messages::unregister_broker_request::UnregisterBrokerRequest;

use super::*;

const SEGMENT: &str = "/disk/data/kept-0/00000000000000000000.log";

struct Scene {
    cluster: Cluster,
    topic: Topic,
    written: Vec<Bytes>,
    /// It leads, and has lost all records.
    short: usize,
    /// The only node that has them is down.
    complete: (usize, MemoryDisk),
}

async fn short_leader_without_peer() -> Scene {
    let mut cluster = Cluster::start().await;
    let topic = cluster.create_topic("kept").await;
    let complete = cluster.leader(&topic).await;
    let (short, outsider) = (complete % 3 + 1, (complete + 1) % 3 + 1);
    let outsider_disk = cluster.kill(outsider);
    cluster.wait_for_isr(&topic, 2).await;
    let mut writer = Appender::new(&cluster).await;
    writer.write(&topic, 20).await;
    let (complete_disk, short_disk) = (cluster.kill(complete), cluster.kill(short));
    short_disk.put(Path::new(SEGMENT), Vec::new());
    cluster.start_node(short, short_disk);
    cluster.start_node(outsider, outsider_disk);
    cluster.wait_until_ready().await;
    assert_eq!(cluster.leader(&topic).await, short);
    Scene { cluster, topic, written: writer.written, short, complete: (complete, complete_disk) }
}

async fn end_offset_error(cluster: &Cluster, node: usize) -> i16 {
    let end = ListOffsetsPartition { partition_index: 0, current_leader_epoch: -1, timestamp: -1 };
    let topics = vec![ListOffsetsTopic { name: Text::new("kept"), partitions: vec![end] }];
    let request = ListOffsetsRequest { replica_id: -1, topics, ..ListOffsetsRequest::default() };
    let mut client = cluster.client();
    client.topic("kept").await.unwrap();
    let response = client.call(Some(NodeId(node as i32)), &request).await.unwrap();
    response.topics[0].partitions[0].error_code
}

#[test]
fn a_restarted_leader_waits_for_the_replica_that_has_its_lost_records() {
    run(async {
        let Scene { mut cluster, topic, written, short, complete } =
            short_leader_without_peer().await;
        assert_eq!(end_offset_error(&cluster, short).await, ErrorCode::NotLeaderOrFollower.code());
        cluster.start_node(complete.0, complete.1);
        cluster.wait_for_isr(&topic, 3).await;
        assert_eq!(cluster.read(&topic, 20).await, written);
    });
}

#[test]
fn unregistering_the_peer_ends_the_wait_and_it_keeps_a_copy_of_what_it_must_cut() {
    run(async {
        let Scene { mut cluster, topic, complete: (id, disk), .. } =
            short_leader_without_peer().await;
        let records = disk.contents(Path::new(SEGMENT)).unwrap();
        // The high watermark is checkpointed only every few seconds.
        let checkpoint = Path::new("/disk/data/replication-offset-checkpoint");
        disk.put(checkpoint, b"0\n1\nkept 0 20\n".to_vec());
        let request = UnregisterBrokerRequest { broker_id: id as i32 };
        assert_eq!(cluster.client().call(None, &request).await.unwrap().error_code, 0);
        cluster.wait_for_isr(&topic, 2).await;
        cluster.start_node(id, disk.clone());
        cluster.wait_for_isr(&topic, 3).await;
        let is_copy =
            |path: &PathBuf| path.to_string_lossy().ends_with("-stray/00000000000000000000.log");
        let copy = disk.paths().into_iter().find(is_copy).expect("the records are kept");
        assert_eq!(disk.contents(&copy).unwrap(), records);
    });
}

async fn expect_offline(cluster: &Cluster) {
    sleep(Duration::from_secs(4)).await;
    let everything = MetadataRequest { topics: None, ..MetadataRequest::default() };
    let described = cluster.client().call(None, &everything).await.unwrap();
    assert_eq!(described.topics[0].partitions[0].leader_id, -1);
}

#[test]
fn a_partition_that_waits_has_no_leader_until_its_peer_is_back() {
    run(async {
        let Scene { mut cluster, topic, written, complete, .. } = short_leader_without_peer().await;
        expect_offline(&cluster).await;

        cluster.start_node(complete.0, complete.1);
        assert_eq!(cluster.read(&topic, 20).await, written);
    });
}

#[test]
fn an_unclean_election_ends_the_wait() {
    run(async {
        let Scene { cluster, topic, short, .. } = short_leader_without_peer().await;
        expect_offline(&cluster).await;

        let kept = TopicPartitions { topic: Text::new("kept"), partitions: vec![0] };
        let request = ElectLeadersRequest {
            election_type: 1,
            topic_partitions: Some(vec![kept]),
            timeout_ms: 1000,
        };
        let elected = cluster.client().call(None, &request).await.unwrap();
        assert_eq!(elected.replica_election_results[0].partition_result[0].error_code, 0);

        cluster.wait_for_isr(&topic, 2).await;
        assert_eq!(cluster.leader(&topic).await, short);
        assert_eq!(end_offset_error(&cluster, short).await, 0);
    });
}
