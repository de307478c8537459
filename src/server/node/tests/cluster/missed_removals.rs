//! Tests of logs that lose their place on a node while it is down.

use std::collections::BTreeSet;

use ottla_base::env::disk::Disk;
use ottla_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};

use super::*;

async fn with_records(cluster: &Cluster, name: &str, replicas: &[i32]) -> Topic {
    let topic = cluster.create_on(name, replicas).await;
    Appender::new(cluster).await.write(&topic, 3).await;
    topic
}

/// Starts node 3. Returns the logs that it then has, without the unique parts of their names.
async fn logs_after_start(cluster: &mut Cluster, disk: MemoryDisk) -> Vec<String> {
    cluster.start_node(3, disk.clone());
    cluster.wait_until_ready().await;
    sleep(Duration::from_secs(1)).await;

    let mut logs = BTreeSet::new();
    for entry in disk.list(Path::new("/disk/data")).unwrap() {
        if entry.is_dir && !entry.name.starts_with("__") {
            logs.insert(match entry.name.split_once('.') {
                Some((log, rest)) => format!("{log}{}", &rest[32..]),
                None => entry.name.clone(),
            });
        }
    }
    Vec::from_iter(logs)
}

#[test]
fn a_start_deletes_what_was_moved_away_or_deleted_meanwhile() {
    run(async {
        let mut cluster = Cluster::start().await;
        let moved = with_records(&cluster, "moved", &[1, 2, 3]).await;
        for name in ["deleted", "kept", "recreated"] {
            with_records(&cluster, name, &[1, 2, 3]).await;
        }
        let disk = cluster.stop(3).await;

        cluster.move_to(&moved, &[1, 2]).await;
        let named = |name| DeleteTopicState { name: Some(Text::new(name)), ..Default::default() };
        let topics = vec![named("deleted"), named("recreated")];
        let request = DeleteTopicsRequest { topics, timeout_ms: 5000, ..Default::default() };
        cluster.client().call(None, &request).await.unwrap();
        cluster.create_on("recreated", &[1, 2, 3]).await;

        assert_eq!(logs_after_start(&mut cluster, disk).await, ["kept-0", "recreated-0"]);
    });
}

#[test]
fn a_start_finds_a_move_below_the_first_snapshot_of_a_later_epoch() {
    run(async {
        let mut cluster = Cluster::start().await;
        let moved = with_records(&cluster, "moved", &[1, 2, 3]).await;
        let disk = cluster.stop(3).await;

        // The other two elect a leader again, and take their first snapshots in its epoch.
        cluster.options.push(("metadata.log.max.record.bytes.between.snapshots", "1"));
        // The files of a disk in memory look old, so retention would delete the log.
        cluster.options.push(("metadata.max.retention.ms", "-1"));
        for (id, disk) in [1, 2].map(|id| (id, cluster.kill(id))) {
            cluster.start_node(id, disk);
        }
        cluster.wait_until_ready().await;
        cluster.move_to(&moved, &[1, 2]).await;
        sleep(Duration::from_secs(1)).await;

        assert_eq!(logs_after_start(&mut cluster, disk).await, [""; 0]);
    });
}

#[test]
fn a_start_keeps_the_records_that_an_unclean_election_has_given_up() {
    run(async {
        let mut cluster = Cluster::start().await;
        let lost = with_records(&cluster, "lost", &[3]).await;
        let disk = cluster.stop(3).await;

        cluster.begin_move(&lost, &[1]).await;
        let partitions = TopicPartitions { topic: Text::new("lost"), partitions: vec![0] };
        let topic_partitions = Some(vec![partitions]);
        let unclean = ElectLeadersRequest { election_type: 1, topic_partitions, timeout_ms: 5000 };
        cluster.client().call(None, &unclean).await.unwrap();
        cluster.move_to(&lost, &[1]).await;

        assert_eq!(logs_after_start(&mut cluster, disk).await, ["lost-0-stray"]);
    });
}
