//! `ottla::Node` and `ottla::Cluster`, as the tests of another crate use them.
//!
//! A binary of its own, whose tests take turns: they look at the threads, descriptors and limits of the process.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fs;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ottla::client::consumer::Consumer;
use ottla::client::producer::batch::Outcome;
use ottla::client::producer::{Producer, ProducerOptions};
use ottla::client::{Client, ClientOptions, Topic};
use ottla::config::listener::parse_address;
use ottla::env::tokio::{Descriptors, TokioEnv};
use ottla::protocol::records::build::NewRecord;
use ottla::types::Offset;
use ottla::{Cluster, Error, Node};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const PATIENCE: Duration = Duration::from_secs(60);
const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";

fn take_turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs the test as `#[tokio::test]` does: on a runtime with one thread.
fn in_runtime(test: impl Future<Output = ()>) {
    let _turn = take_turn();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
}

async fn connect(servers: &str) -> (Client<TokioEnv>, Topic) {
    let addresses = servers.split(',').map(|server| parse_address(server).unwrap());
    let bootstrap = addresses.map(|(host, port)| (host.to_owned(), port)).collect();
    // `TokioEnv::new` would raise the limit of open files.
    let env = TokioEnv::with_descriptors(tokio::runtime::Handle::current(), Descriptors::of(256));
    let mut client = Client::new(env, ClientOptions { bootstrap, ..ClientOptions::default() });
    // The topic is created in the background, and has no leader while one is elected.
    let begun = Instant::now();
    loop {
        match client.topic_or_create("t").await {
            Ok(topic) if topic.leaders[0].is_some() => return (client, topic),
            other => assert!(begun.elapsed() < PATIENCE, "{other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn write(servers: &str, value: &'static str) -> Topic {
    let (client, topic) = connect(servers).await;
    let mut producer = Producer::new(client, ProducerOptions::default());
    producer.init_producer_id().await.unwrap();
    let record = NewRecord { timestamp_ms: -1, value: Some(value.into()), ..Default::default() };
    let mut requests = [vec![producer.build_batch(&topic, 0, vec![record])]];
    producer.deliver(&mut requests).await;
    let outcome = requests[0][0].outcome();
    assert!(matches!(outcome, Some(Outcome::Acknowledged { .. })), "{outcome:?}");
    topic
}

async fn expect_records(servers: &str, expected: &[&str]) {
    let (client, topic) = connect(servers).await;
    let mut consumer = Consumer::new(client);
    consumer.assign(vec![(topic, [(0, Offset(0))].into())]);
    let mut values = vec![];
    while values.len() < expected.len() {
        let records = consumer.poll(PATIENCE, 100).await.unwrap();
        assert!(!records.is_empty(), "only {values:?}");
        values.extend(records.into_iter().map(|it| it.record.value.unwrap()));
    }
    assert_eq!(values, expected);
}

#[test]
fn a_node_keeps_its_records_and_its_address_across_stops_and_kills() {
    in_runtime(async {
        let node = Node::builder().option("num.partitions", "3").start().unwrap();
        let servers = node.bootstrap_servers();
        assert_eq!(write(&servers, "a").await.leaders.len(), 3);

        node.kill();
        assert!(!node.is_running() && !node.data_dir().join(CLEAN_SHUTDOWN).exists());
        assert!(TcpStream::connect(&servers).is_err());
        node.restart().unwrap();
        write(&servers, "b").await;

        node.stop().unwrap();
        assert!(!node.is_running() && node.data_dir().join(CLEAN_SHUTDOWN).exists());
        node.stop().unwrap();
        node.kill();
        node.restart().unwrap();
        node.restart().unwrap();
        assert!(node.is_running() && node.bootstrap_servers() == servers);
        expect_records(&servers, &["a", "b"]).await;
    });
}

#[test]
fn a_cluster_survives_the_loss_of_a_leader_and_of_all_nodes() {
    in_runtime(async {
        let cluster = Cluster::start(3).unwrap();
        let servers = cluster.bootstrap_servers();
        let leader = cluster.node(write(&servers, "a").await.leaders[0].unwrap().0);
        leader.kill();
        write(&servers, "b").await;
        leader.restart().unwrap();
        cluster.kill();
        assert!(cluster.nodes().iter().all(|node| !node.is_running()));
        cluster.restart().unwrap();
        expect_records(&servers, &["a", "b"]).await;
        cluster.stop().unwrap();
        assert!(cluster.nodes().iter().all(|node| node.data_dir().join(CLEAN_SHUTDOWN).exists()));
    });
}

#[test]
fn a_given_directory_is_kept_and_has_one_owner() {
    in_runtime(async {
        let dir = tempfile::tempdir().unwrap();
        let builder = Node::builder().data_dir(dir.path().join("data"));
        let node = builder.clone().start().unwrap();
        write(&node.bootstrap_servers(), "a").await;
        let second = builder.clone().start().unwrap_err();
        assert!(matches!(second, Error::Failed { node: 1, .. }), "{second}");
        drop(node);
        expect_records(&builder.start().unwrap().bootstrap_servers(), &["a"]).await;

        let refused = Cluster::builder().data_dir(dir.path().join("data")).start(3).unwrap_err();
        assert!(refused.to_string().contains("has the data of a single node"), "{refused}");
    });
}

#[test]
fn a_cluster_opens_its_directory_again_with_the_same_number_of_nodes_only() {
    in_runtime(async {
        let dir = tempfile::tempdir().unwrap();
        let builder = Cluster::builder().data_dir(dir.path());
        write(&builder.clone().start(3).unwrap().bootstrap_servers(), "a").await;
        let refused = builder.clone().start(2).unwrap_err();
        assert!(refused.to_string().ends_with("has a cluster of 3 nodes, not 2"), "{refused}");
        expect_records(&builder.start(3).unwrap().bootstrap_servers(), &["a"]).await;
    });
}

#[test]
fn bad_settings_are_errors_that_name_the_problem() {
    let _turn = take_turn();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = format!("PLAINTEXT://{}", taken.local_addr().unwrap());
    let node = Node::builder;
    for (builder, expected) in [
        (node().option("num.partitons", 3), "did you mean num.partitions?"),
        (node().option("num.partitions", "many"), "set by the builder"),
        (node().option("listeners", taken), "cannot listen on"),
        (node().option("log.dirs", "a").data_dir("b"), "either data_dir or the option log.dirs"),
        (node().data_dir("a,b"), "without a comma"),
        (node().data_dir(""), "cannot create the directory"),
        (node().worker_threads(0), "worker_threads is 0"),
    ] {
        let error = builder.start().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let error = Cluster::start(0).unwrap_err().to_string();
    assert!(error.ends_with("1 to 99 nodes, not 0"), "{error}");
    let error = Cluster::builder().option("node.id", 7).start(3).unwrap_err().to_string();
    assert!(error.contains("the cluster sets node.id itself"), "{error}");
}

#[test]
fn a_node_without_a_quorum_times_out_and_leaves_nothing_behind() {
    let _turn = take_turn();
    // The first runtime of a process opens descriptors that all later ones share.
    drop(tokio::runtime::Runtime::new());
    let before = ProcessState::now();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let id = "JEXY6aqzQY-32P5TStzaFg";
    let properties = format!("version=1\ncluster.id={id}\nnode.id=1\ndirectory.id={id}\n");
    fs::write(dir.path().join("meta.properties"), properties).unwrap();
    let builder = Node::builder()
        .data_dir(dir.path())
        .option("process.roles", "broker")
        .option("controller.listener.names", "CONTROLLER")
        .option("controller.quorum.voters", format!("2@{}", silent.local_addr().unwrap()))
        .timeout(Duration::from_millis(300));
    let error = builder.start().unwrap_err();
    assert!(matches!(error, Error::StartTimedOut { node: 1, .. }), "{error}");
    drop(silent);
    before.expect_again();
}

#[test]
fn the_port_of_a_stopped_node_stays_reserved() {
    let _turn = take_turn();
    let node = Node::start().unwrap();
    node.kill();
    let address: std::net::SocketAddr = node.bootstrap_servers().parse().unwrap();
    let bind = || tokio::net::TcpSocket::new_v4().unwrap().bind(address).map_err(|it| it.kind());
    assert_eq!(bind(), Err(std::io::ErrorKind::AddrInUse));
    drop(node);
    assert_eq!(bind(), Ok(()));
}

#[test]
fn nodes_change_nothing_global_and_leave_no_thread_descriptor_or_file() {
    in_runtime(async {
        let limit = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: Some(512), ..limit }).unwrap();
        let before = ProcessState::now();
        let (node, cluster) = (Node::start().unwrap(), Cluster::start(3).unwrap());
        let dirs = [node.data_dir(), cluster.node(1).data_dir().parent().unwrap().to_owned()];
        for servers in [node.bootstrap_servers(), cluster.bootstrap_servers()] {
            write(&servers, "a").await;
            connect(&servers).await.0.delete_topic("t").await.unwrap();
        }
        assert!(!ProcessState::now().threads.is_empty() && dirs.iter().all(|dir| dir.exists()));
        node.stop().unwrap();
        drop((node, cluster));
        before.expect_again();
        assert!(dirs.iter().all(|dir| !dir.exists()));
        assert!(!tracing::dispatcher::has_been_set());
        setrlimit(Resource::Nofile, limit).unwrap();
    });
}

#[derive(Debug, PartialEq)]
struct ProcessState {
    /// The names of Ottla's threads. Those of the test harness come and go.
    threads: Vec<String>,
    descriptors: usize,
    files_limit: Option<u64>,
    /// Among the standard signals; the C library catches one of its own once there are threads.
    caught_signals: u64,
}

impl ProcessState {
    fn now() -> ProcessState {
        let tasks = fs::read_dir("/proc/self/task").unwrap().flatten();
        let names = tasks.filter_map(|task| fs::read_to_string(task.path().join("comm")).ok());
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        ProcessState {
            threads: names.filter(|name| name.starts_with("ottla")).collect(),
            descriptors: fs::read_dir("/proc/self/fd").unwrap().count(),
            files_limit: getrlimit(Resource::Nofile).current,
            caught_signals: u64::from_str_radix(caught.trim(), 16).unwrap() & 0x7fff_ffff,
        }
    }

    /// The kernel lists a thread for a moment after it was joined. An idle thread that was left would stay for 10 s.
    fn expect_again(&self) {
        let begun = Instant::now();
        while ProcessState::now() != *self && begun.elapsed() < Duration::from_secs(5) {
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(ProcessState::now(), *self);
    }
}

#[test]
fn each_node_serves_the_schema_registry_at_a_url_that_outlives_a_restart() {
    let _turn = take_turn();
    let cluster = Cluster::builder().schema_registry().start(2).unwrap();
    let urls = cluster.schema_registry_url().unwrap();
    let post = |url: &str| {
        let body = r#"{"schema":"\"int\""}"#;
        let mut stream = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
        write!(stream, "POST /subjects/s/versions HTTP/1.0\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
        std::io::read_to_string(stream).unwrap()
    };

    for url in urls.split(',') {
        let response = post(url);
        assert!(response.contains(r#""id":1,"#), "{response}");
    }
    cluster.restart().unwrap();
    assert_eq!(cluster.schema_registry_url(), Some(urls));
}
