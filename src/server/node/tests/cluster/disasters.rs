//! Lost disks and wrong ids: one cluster id stays one cluster, and committed metadata is kept.

use ottla_base::env::disk::Disk;

use super::*;
use crate::node::recover_quorum::{RecoverError, recover_quorum};

pub(super) const SEGMENT: &str = "/disk/data/__cluster_metadata-0/00000000000000000000.log";

impl Cluster {
    /// A cluster with the topic "kept", of which only the disk of node 1 is left.
    async fn with_survivor() -> (Cluster, Topic, MemoryDisk) {
        let mut cluster = Cluster::start().await;
        let topic = cluster.create_on("kept", &[1]).await;
        cluster.wait_until_known(1, "kept").await;
        let survivor = cluster.kill(1);
        cluster.kill(2);
        cluster.kill(3);
        (cluster, topic, survivor)
    }

    async fn wait_until_known(&self, id: u16, name: &str) -> Topic {
        let bootstrap = vec![("127.0.0.1".to_owned(), 9090 + id)];
        let options = ClientOptions { bootstrap, ..self.client_options() };
        let known = async {
            loop {
                match Client::new(self.env.clone(), options.clone()).topic(name).await {
                    Ok(topic) => return topic,
                    Err(_) => sleep(Duration::from_millis(20)).await,
                }
            }
        };
        timeout(PATIENCE, known).await.expect("the node has the topic")
    }
}

#[test]
fn a_node_with_another_cluster_id_ends_with_both_ids_and_the_others_go_on() {
    run(async {
        let mut cluster = Cluster::start().await;
        cluster.kill(3);
        cluster.options.push(("--cluster-id", "a-typo"));
        cluster.start_node(3, empty_disk());
        let (error, _) = cluster.wait_for_refusal(3).await;
        assert!(error.contains("a-typo") && error.contains(CLUSTER), "{error}");
        cluster.create_on("later", &[1, 2]).await;
    });
}

#[test]
fn a_survivor_stops_beside_a_new_log_with_its_cluster_id() {
    run(async {
        let (mut cluster, _, survivor) = Cluster::with_survivor().await;
        let before = survivor.contents(Path::new(SEGMENT)).unwrap();
        (2..=3).for_each(|id| cluster.start_node(id, empty_disk()));
        cluster.wait_until_ready().await;
        cluster.start_node(1, survivor);
        let (error, survivor) = cluster.wait_for_refusal(1).await;
        assert!(error.contains("a different metadata log with the same cluster id"), "{error}");
        assert_eq!(survivor.contents(Path::new(SEGMENT)).unwrap(), before);
        cluster.create_on("later", &[2, 3]).await;

        // Without its metadata log it must not bring its replicas into the other history.
        sleep(Duration::from_secs(20)).await;
        survivor.remove_dir_all(Path::new(SEGMENT).parent().unwrap()).unwrap();
        for _ in 0..2 {
            cluster.start_node(1, survivor.clone());
            let (error, _) = cluster.wait_for_refusal(1).await;
            assert!(error.contains("metadata that the quorum does not have"), "{error}");
        }
    });
}

#[test]
fn an_empty_voter_does_not_elect_one_that_lacks_committed_metadata() {
    run(async {
        let mut cluster = Cluster::start().await;
        let behind = cluster.kill(3);
        let topic = cluster.create_on("kept", &[1]).await;
        let complete = cluster.kill(1);
        cluster.kill(2);
        cluster.start_node(2, empty_disk());
        cluster.start_node(3, behind);
        // Many elections, and longer than a formatted replacement waits.
        sleep(Duration::from_secs(4)).await;
        cluster.start_node(1, complete);
        cluster.wait_until_ready().await;
        assert_eq!(cluster.wait_until_known(3, "kept").await.id, topic.id);
    });
}

#[test]
fn a_formatted_replacement_of_a_static_voter_elects_the_survivor_after_a_wait() {
    run(async {
        let (mut cluster, topic, survivor) = Cluster::with_survivor().await;
        cluster.start_node(1, survivor);
        cluster.format_and_start(2, empty_disk(), Some(FirstVoters::Configured));
        cluster.wait_until_ready().await;
        assert_eq!(cluster.wait_until_known(2, "kept").await.id, topic.id);
    });
}

#[test]
fn a_node_that_expects_others_founds_a_quorum_only_when_it_is_formatted_to() {
    run(async {
        let options = vec![
            ("controller.quorum.voters", ""),
            ("controller.quorum.bootstrap.servers", "127.0.0.1:9191"),
        ];
        let mut cluster = Cluster::new(options);
        cluster.start_node(1, empty_disk());
        let (error, disk) = cluster.wait_for_refusal(1).await;
        assert!(error.contains("default.replication.factor=3"), "{error}");
        assert_eq!(disk.paths(), empty_disk().paths(), "it can still be formatted");

        cluster.format_and_start(1, empty_disk(), Some(FirstVoters::Unknown));
        let (error, _) = cluster.wait_for_refusal(1).await;
        assert!(error.contains("formatted with --no-initial-controllers"), "{error}");

        cluster.format_and_start(1, disk, Some(FirstVoters::Standalone));
        cluster.wait_until_ready().await;
        cluster.kill(1);

        // As Kafka's file for a single node.
        cluster.options.extend([("default.replication.factor", "1"), ("min.insync.replicas", "1")]);
        cluster.start_node(1, empty_disk());
        cluster.wait_until_ready().await;
    });
}

#[test]
fn the_last_controller_becomes_a_quorum_that_others_join() {
    run(async {
        for has_dynamic_voters in [false, true] {
            let join = ("controller.quorum.auto.join.enable", "true");
            let mut cluster = Cluster::start_with(vec![join]).await;
            if has_dynamic_voters {
                cluster.raise_kraft_version().await;
            }
            let topic = cluster.create_on("kept", &[1]).await;
            cluster.wait_until_known(1, "kept").await;
            let (env, start) = (cluster.env.clone(), cluster.config(1));
            let recover = async |disk: &MemoryDisk, dry_run| {
                recover_quorum(&env.with_disk(disk.clone()).erased(), &start, dry_run).await
            };
            let running =
                recover(&cluster.nodes[0].as_ref().unwrap().disk, false).await.unwrap_err();
            assert!(running.to_string().contains("is in use"), "{running}");

            let survivor = cluster.stop(1).await;
            cluster.wait_for_voters(&[1, 2, 3]).await;
            let refused = recover(&survivor, false).await;
            assert!(matches!(refused, Err(RecoverError::QuorumIsRunning { .. })), "{refused:?}");

            cluster.kill(2);
            cluster.kill(3);
            let before = recover(&survivor, true).await.unwrap();
            assert_eq!(before.other_voters, [NodeId(2), NodeId(3)]);
            assert_eq!(recover(&survivor, false).await.unwrap(), before);
            assert_eq!(recover(&survivor, false).await.unwrap().other_voters, []);

            cluster.start_node(1, survivor.after_power_loss(|_| 0));
            cluster.wait_until_ready().await;
            assert_eq!(cluster.wait_until_known(1, "kept").await.id, topic.id);
            (2..=3).for_each(|id| cluster.start_node(id, empty_disk()));
            cluster.wait_until_ready().await;
            cluster.wait_for_voters(&[1, 2, 3]).await;
            cluster.create_topic("later").await;
        }
    });
}

#[test]
fn a_second_process_with_the_id_of_a_voter_ends_before_it_takes_part() {
    run(async {
        let mut cluster = Cluster::start().await;
        cluster.options.extend([
            ("process.roles", "controller"),
            ("listeners", "CONTROLLER://127.0.0.1:9199"),
        ]);

        for id in 1..=3 {
            let voter = cluster.nodes[id - 1].take().unwrap();
            cluster.start_node(id, voter.disk.copy());
            let (error, _) = cluster.wait_for_refusal(id).await;
            assert!(
                error.contains(&format!("another running process has node.id={id}")),
                "{error}"
            );
            cluster.nodes[id - 1] = Some(voter);
        }
        cluster.create_topic("later").await;
    });
}
