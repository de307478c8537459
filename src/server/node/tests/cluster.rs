//! Three nodes in one world of memory, each broker and controller, each with tasks of its own: so one can be
//! killed while the others go on. Their time is virtual, and each run of a test is the same.

use ottla_base::types::{NodeId, Offset};
use ottla_client::fetch::{FetchOptions, FetchTarget};
use ottla_client::producer::batch::Outcome;
use ottla_client::producer::{Producer, ProducerOptions};
use ottla_client::{Client, ClientOptions, Topic};
use ottla_config::sources::builder::{ExpectedCluster, StartupConfig};
use ottla_testkit::memory::MemoryDisk;
use ottla_testkit::memory::scheduler::Process;
use tokio::sync::oneshot;

use self::virtual_time::{now, run, run_with_seed, sleep, test_process, timeout};
use super::*;
use crate::node::Ready;
use crate::node::format::{self, FirstVoters};

mod addresses;
mod compaction;
mod corruption;
mod counts;
mod disasters;
mod forwarding;
mod group_metrics;
mod growth;
mod missed_removals;
mod neighbours;
mod old_disks;
mod old_levels;
mod on_demand;
mod operations;
mod queues;
mod replicas;
mod restarts;
mod transactions;
mod virtual_time;
mod voters;

const CLUSTER: &str = "three-of-us";
const PATIENCE: Duration = Duration::from_secs(20);
/// Leaders are given up sooner than by default, so that the tests are short.
const OPTIONS: [(&str, &str); 9] = [
    ("controller.quorum.restart.wait.ms", "1000"),
    ("controller.quorum.voters", "1@127.0.0.1:9191,2@127.0.0.1:9192,3@127.0.0.1:9193"),
    ("controller.quorum.election.timeout.ms", "100"),
    ("controller.quorum.fetch.timeout.ms", "600"),
    ("broker.heartbeat.interval.ms", "100"),
    ("broker.session.timeout.ms", "1000"),
    ("default.replication.factor", "3"),
    ("min.insync.replicas", "2"),
    ("transaction.state.log.num.partitions", "3"),
];

struct Cluster {
    env: MemoryEnv,
    /// Instead of those of `OPTIONS`.
    options: Vec<(&'static str, &'static str)>,
    nodes: Vec<Option<RunningNode>>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // After a panic a task may find a poisoned lock when it is dropped, which would abort all tests.
        if !std::thread::panicking() {
            self.nodes.iter().flatten().for_each(|node| node.process.kill());
        }
    }
}

fn empty_disk() -> MemoryDisk {
    let disk = MemoryDisk::default();
    disk.put(Path::new("/disk/other"), Vec::new());
    disk
}

async fn wait_until(what: &str, is_done: impl Fn() -> bool) {
    let done = async {
        while !is_done() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, done).await.expect(what);
}

struct RunningNode {
    disk: MemoryDisk,
    process: Process,
    ready: Option<oneshot::Receiver<Ready>>,
    stop: oneshot::Sender<()>,
    stopped: oneshot::Receiver<Result<(), node::RunError>>,
}

impl Cluster {
    /// No node runs yet.
    fn new(options: Vec<(&'static str, &'static str)>) -> Cluster {
        let env = MemoryEnv::scheduled(test_process());
        Cluster { env, options, nodes: Vec::from([None, None, None]) }
    }

    async fn start() -> Cluster {
        Cluster::start_with(vec![]).await
    }

    async fn start_with(options: Vec<(&'static str, &'static str)>) -> Cluster {
        let mut cluster = Cluster::new(options);
        (1..=3).for_each(|id| cluster.start_node(id, empty_disk()));
        cluster.wait_until_ready().await;
        cluster
    }

    async fn wait_until_ready(&mut self) {
        for node in self.nodes.iter_mut().flatten() {
            if let Some(ready) = node.ready.take() {
                let ready = timeout(PATIENCE, ready).await;
                ready.expect("the quorum elects a leader").expect("the node serves");
            }
        }
    }

    fn start_node(&mut self, id: usize, disk: MemoryDisk) {
        self.format_and_start(id, disk, None);
    }

    fn config(&self, id: usize) -> StartupConfig {
        let mut settings = ConfigBuilder::default();
        let (client, controller) = (9090 + id, 9190 + id);
        let listeners =
            format!("PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{controller}");
        let own = [
            ("node.id", &*id.to_string()),
            ("listeners", &listeners),
            ("log.dirs", "/disk/data"),
            ("broker.rack", &format!("rack-{id}")),
        ];
        let mut cluster = CLUSTER;
        for (name, value) in own.iter().chain(&OPTIONS).chain(&self.options) {
            match *name {
                "--cluster-id" => cluster = value,
                _ => settings.set(name, value, Origin::CommandLine),
            }
        }
        let mut start = settings.build("localhost", true).unwrap();
        start.cluster = ExpectedCluster::Exactly(cluster.to_owned());
        start
    }

    /// With `first`, formats the disk before the start.
    fn format_and_start(&mut self, id: usize, disk: MemoryDisk, first: Option<FirstVoters>) {
        let process = test_process().sibling();
        let env = self.env.with_disk(disk.clone()).with_process(process.clone());
        let start = self.config(id);
        let (ready, is_ready) = oneshot::channel();
        let (stop, told_to_stop) = oneshot::channel();
        let (ended, stopped) = oneshot::channel();
        env.clone().spawn("node", async move {
            let stop = async {
                if told_to_stop.await.is_err() {
                    std::future::pending().await
                }
            };
            if let Some(first) = first {
                format::format(&env.erased(), &start, &first).await.expect("the disk is good");
            }
            let node =
                node::run(env, start, Default::default(), |told| drop(ready.send(told)), stop);
            let _ = ended.send(node.await.inspect_err(|error| eprintln!("node {id}: {error}")));
        });
        let ready = Some(is_ready);
        self.nodes[id - 1] = Some(RunningNode { disk, process, ready, stop, stopped });
    }

    /// Stops a node like SIGTERM. Returns its disk.
    async fn stop(&mut self, id: usize) -> MemoryDisk {
        let node = self.nodes[id - 1].take().expect("it runs");
        node.stop.send(()).expect("it listens");
        let stopped = timeout(PATIENCE, node.stopped).await;
        stopped.expect("it stops").expect("it does not panic").expect("it stops cleanly");
        node.process.kill();
        node.disk
    }

    /// Waits until a node ends by itself. Returns its error and its disk.
    async fn wait_for_refusal(&mut self, id: usize) -> (String, MemoryDisk) {
        let stopped = &mut self.nodes[id - 1].as_mut().expect("it runs").stopped;
        let stopped = timeout(PATIENCE, stopped).await.expect("it ends");
        let error = stopped.expect("it does not panic").expect_err("it has a reason");
        (error.to_string(), self.kill(id))
    }

    /// Kills a node like kill -9. Returns its disk.
    fn kill(&mut self, id: usize) -> MemoryDisk {
        let node = self.nodes[id - 1].take().expect("it runs");
        node.process.kill();
        node.disk
    }

    fn client(&self) -> Client<MemoryEnv> {
        Client::new(self.env.clone(), self.client_options())
    }

    fn client_options(&self) -> ClientOptions {
        let bootstrap = (1..=3).map(|id| ("127.0.0.1".to_owned(), 9090 + id)).collect();
        ClientOptions { bootstrap, request_timeout_ms: 2000, ..ClientOptions::default() }
    }

    async fn create_topic(&self, name: &str) -> Topic {
        let topic = CreatableTopic {
            name: Text::new(name),
            num_partitions: 1,
            replication_factor: -1,
            ..CreatableTopic::default()
        };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 5000, validate_only: false };
        let mut client = self.client();
        let created = client.call(None, &request).await.unwrap();
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
        client.topic(name).await.unwrap()
    }

    async fn leader(&self, topic: &Topic) -> usize {
        let found = async {
            loop {
                if let Ok(Topic { leaders, .. }) = self.client().topic(&topic.name).await
                    && let Some(leader) = leaders[0]
                    && self.nodes[leader.0 as usize - 1].is_some()
                {
                    return leader.0 as usize;
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, found).await.expect("somebody leads")
    }

    async fn wait_for_isr(&self, topic: &Topic, len: usize) {
        use ottla_protocol::messages::metadata_request::MetadataRequest;
        let everything = MetadataRequest { topics: None, ..MetadataRequest::default() };
        let wait = async {
            loop {
                let described = self.client().call(None, &everything).await;
                let topics = described.map(|it| it.topics).unwrap_or_default();
                let found = topics.iter().find(|it| it.topic_id == topic.id);
                if found.is_some_and(|it| it.partitions[0].isr_nodes.len() == len) {
                    return;
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, wait).await.expect("the in-sync set changes");
    }

    /// Reads all records of the partition from its leader.
    async fn read(&self, topic: &Topic, count: usize) -> Vec<Bytes> {
        let mut client = self.client();
        let (mut found, mut at) = (Vec::new(), Offset(0));
        while found.len() < count {
            sleep(Duration::from_millis(20)).await;
            let leader = Some(NodeId(self.leader(topic).await as i32));
            // A fetch names the epoch of the leader.
            let Ok(topic) = client.topic(&topic.name).await else { continue };
            let target = FetchTarget::new(&topic, 0, at);
            let options = FetchOptions::default();
            let fetched = client.fetch_partitions(leader, &[target], &options, None).await;
            let Ok(mut fetched) = fetched else { continue };
            let Ok(fetched) = fetched.remove(0).fetched else { continue };
            for batch in fetched.batches().unwrap() {
                for record in batch.records(1 << 20) {
                    let record = record.unwrap();
                    if batch.offset_of(&record) >= at {
                        found.push(record.value.unwrap());
                    }
                }
                at = batch.next_offset();
            }
        }
        found
    }
}

struct Appender {
    producer: Producer<MemoryEnv>,
    written: Vec<Bytes>,
}

impl Appender {
    async fn new(cluster: &Cluster) -> Appender {
        let options = ProducerOptions {
            retry_backoff_ms: 20,
            delivery_timeout_ms: 10_000,
            ..ProducerOptions::default()
        };
        let mut producer = Producer::new(cluster.client(), options);
        producer.init_producer_id().await.unwrap();
        Appender { producer, written: Vec::new() }
    }

    async fn write(&mut self, topic: &Topic, count: usize) {
        for _ in 0..count {
            let value = Bytes::from(format!("record {}", self.written.len()));
            let record = NewRecord {
                timestamp_ms: 1_767_225_600_000,
                key: None,
                value: Some(value.clone()),
                headers: vec![],
            };
            let mut requests = [vec![self.producer.build_batch(topic, 0, vec![record])]];
            self.producer.deliver(&mut requests).await;
            let outcome = requests[0][0].outcome();
            assert!(matches!(outcome, Some(Outcome::Acknowledged { .. })), "{outcome:?}");
            self.written.push(value);
        }
    }
}

#[test]
fn a_seed_decides_the_whole_run() {
    let metadata_log_after_failover = |seed| {
        let mut log = None;
        run_with_seed(seed, async {
            let mut cluster = Cluster::start().await;
            let topic = cluster.create_topic("t").await;
            cluster.kill(3);
            cluster.wait_for_isr(&topic, 2).await;
            log = cluster.kill(1).contents(Path::new(disasters::SEGMENT));
        });
        log.expect("the node has a metadata log")
    };

    let first = metadata_log_after_failover(1);
    assert_eq!(metadata_log_after_failover(1), first);
    assert_ne!(metadata_log_after_failover(2), first);
}

#[test]
fn a_topic_that_is_created_anywhere_is_known_everywhere() {
    run(async {
        let cluster = Cluster::start().await;
        for id in 1..=3 {
            let name = format!("from-{id}");
            let node = ClientOptions {
                bootstrap: vec![("127.0.0.1".to_owned(), 9090 + id)],
                ..ClientOptions::default()
            };
            let created = Client::new(cluster.env.clone(), node.clone());
            let created = { created }.create_topic(&name, 3, &[]).await.unwrap();
            let topic = Client::new(cluster.env.clone(), node).topic(&name).await.unwrap();
            assert_eq!(topic.id, created, "who created it can use it at once");
            assert!(topic.leaders.iter().all(Option::is_some), "{topic:?}");
        }
    });
}

#[test]
fn records_survive_the_loss_of_one_leader_after_another() {
    run(async {
        let mut cluster = Cluster::start().await;
        let topic = cluster.create_topic("kept").await;
        let mut writer = Appender::new(&cluster).await;
        writer.write(&topic, 20).await;
        for round in 0..3 {
            cluster.wait_for_isr(&topic, 3).await;
            let leader = cluster.leader(&topic).await;
            let disk = cluster.kill(leader);
            writer.write(&topic, 20).await;
            cluster.start_node(leader, disk.after_power_loss(|bound| round % bound));
            cluster.wait_until_ready().await;
            writer.write(&topic, 5).await;
        }
        let read = cluster.read(&topic, writer.written.len()).await;
        assert_eq!(read, writer.written, "once each, and in order");
    });
}

#[test]
fn a_killed_leader_is_replaced_long_before_its_session_ends() {
    run(async {
        let mut cluster = Cluster::start_with(vec![("broker.session.timeout.ms", "6000")]).await;
        let topic = cluster.create_topic("quick").await;
        cluster.wait_for_isr(&topic, 3).await;
        // Brokers are not fenced early while the cluster may still be starting.
        sleep(Duration::from_millis(2200)).await;
        let leader = cluster.leader(&topic).await;
        let started = now();
        cluster.kill(leader);
        let next = cluster.leader(&topic).await;
        assert!(now().since(started) < Duration::from_secs(4), "{:?}", now().since(started));
        assert_ne!(next, leader);
    });
}

#[test]
fn a_connection_that_swallows_a_heartbeat_does_not_end_the_session() {
    run(async {
        const BROKER_HEARTBEAT: i16 = 63;
        // The controller must stay the same, because a new one gets a heartbeat at once.
        let options = vec![
            ("broker.session.timeout.ms", "5000"),
            ("controller.quorum.fetch.timeout.ms", "5000"),
        ];
        let cluster = Cluster::start_with(options).await;
        let topic = cluster.create_topic("calm").await;
        cluster.env.net().lose_request(BROKER_HEARTBEAT);
        sleep(Duration::from_secs(6)).await;
        // Shorter than the 30 seconds of the request.
        cluster.wait_for_isr(&topic, 3).await;
    });
}

/// With acks=0 there are no responses, so a later request on the same connection must not wait for them.
#[test]
fn a_producer_without_acknowledgements_finds_the_leader_after_a_time_without_one() {
    run(async {
        let cluster = Cluster::start().await;
        let options = ProducerOptions {
            acks: 0,
            idempotent: false,
            retry_backoff_ms: 20,
            ..ProducerOptions::default()
        };
        let mut producer = Producer::new(cluster.client(), options);
        for (name, known) in [("lost", None), ("kept", Some(NodeId(99)))] {
            let topic = cluster.create_topic(name).await;
            cluster.leader(&topic).await;
            let value = Some(Bytes::from_static(b"value"));
            let record = NewRecord { timestamp_ms: 0, key: None, value, headers: vec![] };
            let outdated = Topic { leaders: vec![known], ..topic.clone() };
            let mut requests = [vec![producer.build_batch(&outdated, 0, vec![record])]];
            producer.deliver(&mut requests).await;
            if known.is_some() {
                assert_eq!(cluster.read(&topic, 1).await, ["value"]);
            }
        }
    });
}
