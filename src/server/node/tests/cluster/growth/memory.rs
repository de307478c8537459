//! What running nodes keep of the metadata's past.
//!
//! The brokers that restart are played, because a real one would lose what it has kept.

use std::collections::BTreeMap;

use ottla_protocol::messages::create_topics_request::CreatableReplicaAssignment;

use super::played::{FIRST_PLAYED, PlayedBroker};
use super::*;

const PLAYED_BROKERS: i32 = 2;
/// Each has one replica, so a rolling restart changes all of them.
const PARTITIONS: i32 = 1000;

/// What the three nodes may keep for a group with one offset, and for the restart beside it.
const GROUP_BYTES_MAX: i64 = 16 << 10;
/// An old version of a partition takes more than this.
const PARTITION_BYTES_MIN: i64 = 100;

async fn create_on_played_brokers(cluster: &Cluster) {
    let assignments = (0..PARTITIONS).map(|partition_index| CreatableReplicaAssignment {
        partition_index,
        broker_ids: vec![FIRST_PLAYED + partition_index % PLAYED_BROKERS],
    });
    let topic = CreatableTopic {
        name: Text::new("wide"),
        num_partitions: -1,
        replication_factor: -1,
        assignments: assignments.collect(),
        ..CreatableTopic::default()
    };

    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 5000, validate_only: false };
    assert_eq!(cluster.client().call(None, &request).await.unwrap().topics[0].error_code, 0);
}

/// The group stays, empty and with one offset.
async fn come_and_go(client: &mut Client<MemoryEnv>, group: &str, topic: &Topic) {
    let member = group_metrics::heartbeat(client, group, &topic.name, 0).await;
    let offsets = [(topic.clone(), BTreeMap::from([(0, Offset(0))]))];
    client.commit_offsets(group, &member, &offsets).await.unwrap();
    group_metrics::heartbeat(client, group, &topic.name, -1).await;
}

/// The memory that the end of the nodes frees. Their disks stay, so their files do not count.
fn memory_after(rolling_restarts: u8) -> i64 {
    let mut freed = 0;
    run(async {
        // Played brokers send no regular heartbeats.
        let mut cluster = Cluster::start_with(vec![("broker.session.timeout.ms", "600000")]).await;
        cluster.create_on("__consumer_offsets", &[1]).await;
        let topic = cluster.create_on("orders", &[1]).await;
        let mut client = cluster.client();
        client.topics().await.unwrap();

        let mut played = BTreeMap::new();
        for id in FIRST_PLAYED..FIRST_PLAYED + PLAYED_BROKERS {
            let broker = PlayedBroker::register(&cluster, id, 0).await;
            broker.serve(&cluster).await;
            played.insert(id, broker);
        }
        create_on_played_brokers(&cluster).await;

        for round in 1..=rolling_restarts {
            for (id, broker) in std::mem::take(&mut played) {
                come_and_go(&mut client, &format!("group-{round}-{id}"), &topic).await;
                broker.stop(&cluster).await;

                let restarted = PlayedBroker::register(&cluster, id, round).await;
                restarted.serve(&cluster).await;
                played.insert(id, restarted);
            }
        }
        sleep(3 * SECOND).await;

        let before = meter::live_bytes();
        let _disks = [1, 2, 3].map(|id| cluster.kill(id));
        freed = before - meter::live_bytes();
    });
    freed
}

#[test]
fn the_memory_after_ten_rolling_restarts_with_passing_groups_is_that_after_the_first() {
    let after_one = memory_after(1);
    let after_ten = memory_after(10);

    let image_bytes = i64::from(PARTITIONS) * PARTITION_BYTES_MIN;
    assert!(after_one > 3 * image_bytes, "{after_one} bytes include the image of each node");

    let further_groups = 9 * i64::from(PLAYED_BROKERS);
    let allowed = further_groups * GROUP_BYTES_MAX;
    assert!(allowed < 9 * image_bytes / 2, "an image for each restart would be noticed");
    assert!(after_ten <= after_one + allowed, "{after_one} bytes, and then {after_ten}");
}
