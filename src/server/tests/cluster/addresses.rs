//! When the ports of a cluster accept connections, and whose.

use std::io;

use super::*;
use crate::client::connection::Connection;

async fn connect(cluster: &Cluster, client_id: &str) -> Option<Connection<MemoryEnv>> {
    let options = ClientOptions { client_id: client_id.to_owned(), ..cluster.client_options() };
    Connection::connect(&cluster.env, &options.bootstrap[..1], &options).await.ok()
}

#[tokio::test]
async fn the_port_of_clients_refuses_until_the_node_serves() {
    let env = MemoryEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
    let mut cluster = Cluster { env, options: vec![], nodes: Vec::from([None, None, None]) };
    cluster.start_node(1, empty_disk());
    let net = cluster.env.net().clone();
    let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
    while net.connect(at(9191)).await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let refused = net.connect(at(9091)).await.err().map(|error| error.kind());
    assert_eq!(refused, Some(io::ErrorKind::ConnectionRefused), "it waits for the quorum");
    (2..=3).for_each(|id| cluster.start_node(id, empty_disk()));
    cluster.wait_until_ready().await;
    assert!(connect(&cluster, "test").await.is_some());
}

#[tokio::test]
async fn nodes_get_into_a_shared_listener_that_clients_have_filled() {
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
}
