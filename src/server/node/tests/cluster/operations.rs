//! Tests of operations on a cluster in use.

use std::collections::BTreeMap;

use ottla_client::fetch::{EARLIEST, LATEST};
use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use ottla_protocol::messages::delete_topics_request::DeleteTopicsRequest;
use ottla_protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use ottla_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;

use super::*;

impl Cluster {
    pub(super) async fn create_on(&self, name: &str, broker_ids: &[i32]) -> Topic {
        let assignment =
            CreatableReplicaAssignment { partition_index: 0, broker_ids: broker_ids.to_vec() };
        let topic = CreatableTopic {
            name: Text::new(name),
            num_partitions: -1,
            replication_factor: -1,
            assignments: vec![assignment],
            ..CreatableTopic::default()
        };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 5000, validate_only: false };
        let created = self.client().call(None, &request).await.unwrap();
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
        self.client().topic(name).await.unwrap()
    }

    pub(super) async fn begin_move(&self, topic: &Topic, replicas: &[i32]) {
        let partition =
            ReassignablePartition { partition_index: 0, replicas: Some(replicas.to_vec()) };
        let (name, partitions) = (Text::new(&topic.name), vec![partition]);
        let request = AlterPartitionReassignmentsRequest {
            topics: vec![ReassignableTopic { name, partitions }],
            ..AlterPartitionReassignmentsRequest::default()
        };
        let altered = self.client().call(None, &request).await.unwrap();
        assert_eq!(altered.responses[0].partitions[0].error_code, 0, "{altered:?}");
    }

    pub(super) async fn move_to(&self, topic: &Topic, replicas: &[i32]) {
        self.begin_move(topic, replicas).await;
        let moved = async {
            let everything = ListPartitionReassignmentsRequest::default();
            while !self.client().call(None, &everything).await.unwrap().topics.is_empty() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, moved).await.expect("the new replicas catch up");
    }
}

#[test]
fn clients_do_not_notice_that_the_nodes_restart_in_turn() {
    run(async {
        let mut cluster = Cluster::start().await;
        let topic = cluster.create_topic("steady").await;
        let mut writer = Appender::new(&cluster).await;
        writer.write(&topic, 10).await;
        for id in 1..=3 {
            cluster.wait_for_isr(&topic, 3).await;
            let (disk, ()) = tokio::join!(cluster.stop(id), writer.write(&topic, 20));
            cluster.start_node(id, disk);
            cluster.wait_until_ready().await;
            writer.write(&topic, 5).await;
        }
        let read = cluster.read(&topic, writer.written.len()).await;
        assert_eq!(read, writer.written, "once each, and in order");
    });
}

/// A broker sends the request to the active controller in the newest version, which has no such names.
#[test]
fn an_older_client_deletes_topics_through_any_broker() {
    run(async {
        let cluster = Cluster::start().await;
        let versions_max = BTreeMap::from([(ApiKey::DeleteTopics, 1)]);
        let options = ClientOptions { versions_max, ..cluster.client_options() };
        let mut client = Client::new(cluster.env.clone(), options);
        client.topics().await.unwrap();
        for id in 1..=3 {
            let name = Text::new(&cluster.create_topic(&format!("old-{id}")).await.name);
            let request = DeleteTopicsRequest {
                topic_names: vec![name.clone()],
                timeout_ms: 5000,
                ..DeleteTopicsRequest::default()
            };
            let deleted = client.call(Some(NodeId(id)), &request).await.unwrap().responses;
            assert_eq!(deleted.len(), 1);
            assert_eq!((deleted[0].name.as_ref(), deleted[0].error_code), (Some(&name), 0));
        }
    });
}

#[test]
fn a_partition_moves_to_other_brokers_while_it_is_written() {
    run(async {
        let mut cluster = Cluster::start().await;
        let topic = cluster.create_on("moves", &[1, 2]).await;
        let mut writer = Appender::new(&cluster).await;
        writer.write(&topic, 20).await;
        tokio::join!(cluster.move_to(&topic, &[3, 2]), writer.write(&topic, 20));
        assert_eq!(cluster.leader(&topic).await, 3, "1 is no replica any more");
        cluster.kill(1);
        writer.write(&topic, 5).await;

        let partitions =
            vec![TopicPartitions { topic: Text::new(&topic.name), partitions: vec![0] }];
        let election = ElectLeadersRequest {
            topic_partitions: Some(partitions),
            ..ElectLeadersRequest::default()
        };
        let elected = cluster.client().call(None, &election).await.unwrap();
        let code = elected.replica_election_results[0].partition_result[0].error_code;
        assert_eq!(code, 84, "the preferred leader leads");
        let read = cluster.read(&topic, writer.written.len()).await;
        assert_eq!(read, writer.written);
    });
}

#[test]
fn a_node_whose_disk_was_replaced_gets_its_records_from_the_others() {
    run(async {
        let mut cluster = Cluster::start().await;
        let topic = cluster.create_topic("kept").await;
        let mut writer = Appender::new(&cluster).await;
        writer.write(&topic, 20).await;
        for _ in 0..2 {
            cluster.wait_for_isr(&topic, 3).await;
            let leader = cluster.leader(&topic).await;
            cluster.kill(leader);
            let empty = MemoryDisk::default();
            empty.put(Path::new("/disk/other"), Vec::new());
            cluster.start_node(leader, empty);
            writer.write(&topic, 20).await;
            cluster.wait_until_ready().await;
        }
        cluster.wait_for_isr(&topic, 3).await;
        let leader = cluster.leader(&topic).await;
        cluster.kill(leader);
        let read = cluster.read(&topic, writer.written.len()).await;
        assert_eq!(read, writer.written, "once each, and in order");
    });
}

#[test]
fn a_replica_is_added_to_a_log_that_starts_in_the_middle_of_a_batch() {
    run(async {
        let cluster = Cluster::start().await;
        let topic = cluster.create_on("trimmed", &[1, 2]).await;
        let mut writer = Appender::new(&cluster).await;
        let record = || NewRecord {
            timestamp_ms: 1_767_225_600_000,
            key: None,
            value: Some(Bytes::from_static(b"one of five")),
            headers: vec![],
        };
        let mut requests =
            [vec![writer.producer.build_batch(&topic, 0, (0..5).map(|_| record()).collect())]];
        writer.producer.deliver(&mut requests).await;
        let mut client = cluster.client();
        client.topic(&topic.name).await.unwrap();
        client.delete_records(&topic, 0, Some(Offset(3))).await.unwrap();
        cluster.move_to(&topic, &[3, 2]).await;
        assert_eq!(cluster.leader(&topic).await, 3);
        let mut client = cluster.client();
        let topic = client.topic(&topic.name).await.unwrap();
        for (timestamp, offset) in [(EARLIEST, Offset(3)), (LATEST, Offset(5))] {
            let found = client.list_offset(&topic, 0, timestamp).await.unwrap();
            assert_eq!(found.unwrap().offset, offset);
        }
    });
}

#[test]
fn a_replica_that_could_not_be_deleted_comes_back_to_the_same_directory() {
    run(async {
        let mut cluster = Cluster::start_with(vec![
            ("log.dirs", "/disk/data,/disk/more"),
            ("replica.high.watermark.checkpoint.interval.ms", "100"),
        ])
        .await;
        let disk = cluster.nodes[2].as_ref().expect("it runs").disk.clone();
        let is_in = |dir: &str| {
            disk.contents(&Path::new(dir).join("returns-0/partition.metadata")).is_some()
        };
        let mut writer = Appender::new(&cluster).await;
        // Broker 3 must acknowledge the record, so it has then applied all earlier changes.
        let mut create_and_write = async |name: &str| {
            let topic = cluster.create_on(name, &[1, 3]).await;
            writer.write(&topic, 1).await;
            topic
        };

        // The first log goes to the directory of the metadata log, which must not fail.
        create_and_write("first").await;
        let topic = create_and_write("returns").await;
        // The fault stops only a deletion that has to rewrite a checkpoint.
        wait_until("a checkpoint names the log", || {
            let checkpoint = disk.contents(Path::new("/disk/more/replication-offset-checkpoint"));
            String::from_utf8_lossy(&checkpoint.unwrap_or_default()).contains("returns")
        })
        .await;

        disk.set_fault(|path| path.starts_with("/disk/more").then_some(std::io::ErrorKind::Other));
        cluster.move_to(&topic, &[1, 2]).await;
        create_and_write("after-the-removal").await;
        assert!(is_in("/disk/more"), "the deletion has failed");

        cluster.begin_move(&topic, &[1, 2, 3]).await;
        create_and_write("after-the-return").await;
        assert!(!is_in("/disk/data"), "two logs would prevent the next start");

        disk.set_fault(|_| None);
        cluster.kill(3);
        cluster.start_node(3, disk.clone());
        cluster.wait_until_ready().await;
        cluster.wait_for_isr(&topic, 3).await;
    });
}
