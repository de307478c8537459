//! Nodes that start with an old copy of a disk, a new one, or one that has failed.

use super::*;

const LONG_WAIT: (&str, &str) = ("controller.quorum.restart.wait.ms", "45000");

#[test]
fn a_restarted_majority_with_an_old_disk_waits_for_the_voter_that_has_everything() {
    run(async {
        let mut cluster = Cluster::start_with(vec![LONG_WAIT]).await;
        let topic = cluster.create_on("kept", &[1, 2, 3]).await;
        let mut writer = Appender::new(&cluster).await;
        writer.write(&topic, 5).await;
        let snapshot = cluster.nodes[1].as_ref().unwrap().disk.copy();

        let behind = cluster.kill(3);
        cluster.wait_for_isr(&topic, 2).await;
        writer.write(&topic, 5).await;
        let intact = cluster.kill(1);
        cluster.kill(2);

        cluster.start_node(2, snapshot);
        cluster.start_node(3, behind);
        sleep(Duration::from_secs(5)).await;
        cluster.start_node(1, intact);

        cluster.wait_until_ready().await;
        assert_eq!(cluster.read(&topic, 10).await, writer.written);
    });
}

#[test]
fn a_restarted_voter_does_not_wait_beside_one_that_has_kept_running() {
    run(async {
        let mut cluster = Cluster::start_with(vec![LONG_WAIT]).await;
        let topic = cluster.create_on("kept", &[1, 2]).await;
        cluster.kill(3);

        for id in [1, 2, 1, 2] {
            let disk = cluster.kill(id);
            cluster.start_node(id, disk);
            cluster.wait_until_ready().await;
        }
        cluster.wait_for_isr(&topic, 2).await;
    });
}
