//! When the ports of a cluster accept connections, and whose.

use std::io;

use ottla_client::connection::Connection;

use super::*;

async fn connect(cluster: &Cluster, client_id: &str) -> Option<Connection<MemoryEnv>> {
    let options = ClientOptions { client_id: client_id.to_owned(), ..cluster.client_options() };
    Connection::connect(&cluster.env, &options.bootstrap[..1], &options).await.ok()
}

#[test]
fn the_port_of_clients_refuses_until_the_node_serves() {
    run(async {
        let mut cluster = Cluster::new(vec![]);
        cluster.start_node(1, empty_disk());
        let net = cluster.env.net().clone();
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        while net.connect(at(9191)).await.is_err() {
            sleep(Duration::from_millis(10)).await;
        }
        let refused = net.connect(at(9091)).await.err().map(|error| error.kind());
        assert_eq!(refused, Some(io::ErrorKind::ConnectionRefused), "it waits for the quorum");
        (2..=3).for_each(|id| cluster.start_node(id, empty_disk()));
        cluster.wait_until_ready().await;
        assert!(connect(&cluster, "test").await.is_some());
    });
}

#[test]
fn nodes_get_into_a_shared_listener_that_clients_have_filled() {
    run(async {
        let cluster = Cluster::start_with(vec![("max.connections", "20")]).await;
        cluster.create_topic("known-to-all").await;
        let mut clients = Vec::new();
        while let Some(client) = connect(&cluster, "node-rdkafka").await {
            clients.push(client);
            assert!(clients.len() <= 20);
        }
        for client_id in ["node-2", "broker-3-fetcher-0"].repeat(10) {
            clients.push(connect(&cluster, client_id).await.expect("a node is admitted"));
        }
        assert!(connect(&cluster, "test").await.is_none());
    });
}

#[test]
fn a_twin_of_the_active_controller_ends_and_says_why() {
    run(async {
        use ottla_protocol::messages::describe_quorum_request::{
            DescribeQuorumRequest, PartitionData, TopicData,
        };

        let mut cluster = Cluster::start().await;
        let partitions = vec![PartitionData { partition_index: 0 }];
        let topics = vec![TopicData { topic_name: Text::new("__cluster_metadata"), partitions }];
        let described =
            cluster.client().call(None, &DescribeQuorumRequest { topics }).await.unwrap();
        let id = described.topics[0].partitions[0].leader_id as usize;
        let listeners = "PLAINTEXT://127.0.0.1:9099,CONTROLLER://127.0.0.1:9199";
        cluster.options =
            vec![("listeners", listeners), ("controller.quorum.restart.wait.ms", "0")];
        let env = cluster.env.with_disk(empty_disk());
        let twin = node::run(
            env,
            cluster.config(id),
            Default::default(),
            |_| panic!("it serves"),
            std::future::pending(),
        );
        let ended = timeout(6 * PATIENCE, Box::pin(twin)).await.expect("it ends");
        let line = ended.unwrap_err().to_string();
        assert!(line.starts_with(&format!("another running process has node.id={id}")), "{line}");
    });
}
