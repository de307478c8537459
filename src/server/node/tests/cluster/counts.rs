//! What a request and an event cost, by counts of locks and of visited partitions.

use ottla_base::limits::work_count::WorkCount;

use super::*;

const IDLE_TOPICS: usize = 30;
/// Idle partitions are packed by then.
const REST: Duration = Duration::from_secs(3);

async fn create_idle_topics(cluster: &Cluster, replicas: &[i32]) -> Vec<Topic> {
    let mut topics = Vec::new();
    for number in 0..IDLE_TOPICS {
        topics.push(cluster.create_on(&format!("idle-{number}"), replicas).await);
    }
    sleep(REST).await;
    topics
}

#[test]
fn a_restart_unpacks_no_partition_without_a_replica_on_that_broker() {
    run(async {
        let mut cluster = Cluster::start().await;
        create_idle_topics(&cluster, &[1, 2]).await;

        WorkCount::UnpackedPartitions.take();
        let disk = cluster.stop(3).await;
        cluster.start_node(3, disk);
        cluster.wait_until_ready().await;
        sleep(REST).await;
        assert_eq!(WorkCount::UnpackedPartitions.take(), 0);
    });
}

#[test]
fn a_replicated_write_takes_no_lock_of_the_node_and_reads_no_idle_partition() {
    const WRITES: usize = 200;
    run(async {
        let cluster = Cluster::start().await;
        create_idle_topics(&cluster, &[1, 2, 3]).await;
        let topic = cluster.create_on("busy", &[1, 2, 3]).await;
        let mut writer = Appender::new(&cluster).await;
        writer.write(&topic, 1).await;

        let began = now();
        WorkCount::NodeLocks.take();
        WorkCount::FetchedPartitions.take();
        for _ in 0..WRITES {
            writer.write(&topic, 1).await;
        }
        let with_writes = WorkCount::NodeLocks.take();
        let fetched = WorkCount::FetchedPartitions.take();

        sleep(now().since(began)).await;
        let without = WorkCount::NodeLocks.take();
        assert!(with_writes < without + WRITES / 4, "{with_writes} locks, {without} at rest");
        assert!(fetched < 3 * WRITES, "{fetched} partitions were read, by two followers");
    });
}
