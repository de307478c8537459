//! Nodes that start with an old copy of a disk, a new one, or one that has failed.

use ottla_base::env::disk::Disk;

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

struct TwoDisks {
    cluster: Cluster,
    /// On node 3, which is stopped, it is beside the metadata log.
    first: Topic,
    second: Topic,
    disk: MemoryDisk,
}

async fn stopped_with_two_disks() -> TwoDisks {
    let mut cluster = Cluster::start_with(vec![("log.dirs", "/disk/data,/disk/second")]).await;
    let first = cluster.create_on("first", &[1, 2, 3]).await;
    let second = cluster.create_on("second", &[1, 2, 3]).await;
    Appender::new(&cluster).await.write(&second, 3).await;
    // The controller learns the directories.
    sleep(Duration::from_secs(11)).await;

    let disk = cluster.stop(3).await;
    cluster.wait_for_isr(&second, 2).await;
    assert!(disk.exists(Path::new("/disk/second/second-0")).unwrap());
    TwoDisks { cluster, first, second, disk }
}

#[test]
fn a_node_whose_first_disk_was_replaced_fetches_the_metadata_again() {
    run(async {
        let TwoDisks { mut cluster, first, second, disk } = stopped_with_two_disks().await;
        disk.remove_dir_all(Path::new("/disk/data")).unwrap();

        cluster.start_node(3, disk.clone());
        cluster.wait_until_ready().await;

        cluster.wait_for_isr(&first, 3).await;
        cluster.wait_for_isr(&second, 3).await;
        assert!(disk.paths().iter().all(|path| !path.to_string_lossy().contains("-stray")));
    });
}

#[test]
fn nodes_that_have_all_lost_their_metadata_serve_no_new_cluster_over_their_records() {
    run(async {
        let TwoDisks { mut cluster, disk, .. } = stopped_with_two_disks().await;
        for (id, disk) in (1..).zip([cluster.kill(1), cluster.kill(2), disk]) {
            disk.remove_dir_all(Path::new("/disk/data")).unwrap();
            cluster.start_node(id, disk);
        }
        sleep(Duration::from_secs(5)).await;

        let mut errors = Vec::new();
        for node in cluster.nodes.iter_mut().flatten() {
            assert!(node.ready.take().unwrap().try_recv().is_err());
            assert!(node.disk.exists(Path::new("/disk/second/second-0")).unwrap());
            errors.extend(node.stopped.try_recv().map(|end| end.unwrap_err().to_string()));
        }
        assert!(errors.iter().any(|error| error.contains("the only copy")), "{errors:?}");
    });
}

#[test]
fn a_node_starts_without_a_failed_disk_and_uses_it_again_when_it_is_repaired() {
    run(async {
        // Only its lock cannot be written, or nothing of it can be opened.
        for failing in ["/disk/second/.lock", "/disk/second"] {
            let TwoDisks { mut cluster, first, second, disk } = stopped_with_two_disks().await;
            disk.set_fault(move |path| {
                path.starts_with(failing).then_some(std::io::ErrorKind::ReadOnlyFilesystem)
            });
            cluster.start_node(3, disk);
            cluster.wait_until_ready().await;
            cluster.wait_for_isr(&first, 3).await;
            Appender::new(&cluster).await.write(&second, 3).await;

            let disk = cluster.stop(3).await;
            assert!(!disk.exists(Path::new("/disk/data/second-0")).unwrap());
            disk.set_fault(|_| None);
            cluster.start_node(3, disk);
            cluster.wait_until_ready().await;
            cluster.wait_for_isr(&second, 3).await;
        }
    });
}
