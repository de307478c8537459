//! The controller over a disk that loses what was not synced.

use std::path::Path;
use std::pin::pin;
use std::sync::OnceLock;
use std::task::{self, Wake, Waker};

use ottla_metadata::record::MetadataVersion;
use ottla_metadata::topic::Topic;
use ottla_os::TokioEnv;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use ottla_protocol::messages::no_op_record::NoOpRecord;
use ottla_protocol::wire::Text;
use ottla_testkit::memory::{MemoryDisk, MemoryEnv, settle};

use super::*;
use crate::snapshot_generator::write_snapshot;
use crate::testing::TestController;

const DIR: &str = "/data";

fn memory_env() -> MemoryEnv {
    MemoryEnv::new(TokioEnv::new(tokio::runtime::Handle::current()))
}

struct Node {
    started: Started,
    flusher: Flusher,
    epoch: i64,
}

async fn try_start(env: &MemoryEnv) -> Result<(Started, Flusher), StartError> {
    try_start_with(env, |_| ()).await
}

async fn try_start_with(
    env: &MemoryEnv,
    set: impl FnOnce(&mut Options),
) -> Result<(Started, Flusher), StartError> {
    let (flusher, mut options) = directory_and_options(env);
    set(&mut options);
    Ok((start(&env.erased(), flusher.clone(), options).await?, flusher))
}

fn directory_and_options(env: &MemoryEnv) -> (Flusher, Options) {
    use ottla_base::env::disk::Disk;
    env.disk().create_dir_all(Path::new(DIR)).unwrap();
    let directory_id = DirectoryId([101; 16]);
    let flusher = Flusher::start(&env.erased(), Path::new(DIR), directory_id);
    let second = Duration::from_secs(1);
    let name = "CONTROLLER".to_owned();
    let endpoint = VoterEndpoint { name, host: "localhost".to_owned(), port: 9093 };
    let options = Options {
        security: Default::default(),
        first_users: Vec::new(),
        metadata_dir: DIR.into(),
        directory_id,
        endpoints: vec![endpoint],
        is_address_guessed: false,
        is_reachable: false,
        auto_join: false,
        raft: raft::Options {
            election_timeout: second,
            fetch_timeout: second,
            election_backoff_max: second,
            retry_backoff: Duration::from_millis(20),
            bootstrap_servers: 0,
        },
        log: LogConfig { retention_ms: None, ..LogConfig::default() },
        clean: false,
        committed_end: Offset(0),
        voters: VoterSet::default(),
        bootstrap_servers: vec![],
        request_timeout: second,
        fetch_bytes_max: 1 << 20,
        snapshot_bytes_max: 1 << 20,
        session_timeout: second,
        retention_bytes: None,
        retention_ms: None,
        snapshot_after_bytes: u64::MAX,
        snapshot_interval: None,
        settings: TestController::empty().settings,
    };
    (flusher, options)
}

/// Starts the controller, and a broker that publishes everything at once.
async fn start_node(env: &MemoryEnv, incarnation: u8) -> Node {
    start_node_with(env, incarnation, |_| ()).await
}

async fn start_node_with(env: &MemoryEnv, incarnation: u8, set: impl FnOnce(&mut Options)) -> Node {
    let (mut started, flusher) = try_start_with(env, set).await.unwrap();
    let (publisher, metadata) = metadata_channel(Arc::default());
    let publisher = std::mem::replace(&mut started.publisher, publisher);
    let updates = watch::channel(Arc::default()).1;
    let mut updates = std::mem::replace(&mut started.updates, Subscription::new(updates));
    drop(metadata);
    tokio::spawn(async move {
        while let Some((_, image)) = updates.next().await {
            publisher.publish(image);
        }
    });
    let registration = TestController::registration(incarnation);
    let epoch = started.controller.handle(registration).await.broker_epoch;
    assert!(!started.controller.handle(TestController::heartbeat(epoch)).await.is_fenced);
    Node { started, flusher, epoch }
}

use ottla_base::types::{DirectoryId, NodeId, TopicId};

impl Node {
    async fn create(&self, name: &str) -> i16 {
        let topic = CreatableTopic {
            name: Text::new(name),
            num_partitions: 2,
            replication_factor: 1,
            ..CreatableTopic::default()
        };
        let topics = vec![topic];
        let request = CreateTopicsRequest { topics, timeout_ms: 60_000, validate_only: false };
        self.started.controller.handle(request).await.topics[0].error_code
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.started.metadata.image()
    }

    fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.image().topic(name).cloned()
    }
}

#[tokio::test]
async fn what_was_answered_survives_a_power_loss_at_any_time() {
    let env = memory_env();
    let node = start_node(&env, 1).await;
    let mut disks: Vec<(MemoryDisk, Vec<(String, TopicId)>)> = Vec::new();
    let mut answered = Vec::new();
    for n in 0..12 {
        let name = format!("topic-{n}");
        // Power may go before the answer.
        let creating = node.create(&name);
        tokio::pin!(creating);
        let early = tokio::time::timeout(Duration::ZERO, &mut creating).await;
        disks.push((env.disk().copy(), answered.clone()));
        let code = match early {
            Ok(code) => code,
            Err(_) => creating.await,
        };
        assert_eq!(code, 0);
        answered.push((name.clone(), node.topic(&name).expect("published").id));
        disks.push((env.disk().copy(), answered.clone()));
    }
    let mut seed = 7u32;
    for (disk, answered) in disks {
        let torn = disk.after_power_loss(|bound| {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (seed >> 8) % bound
        });
        let again = start_node(&env.with_disk(torn), 2).await;
        for (name, id) in answered {
            let topic = again.topic(&name).unwrap_or_else(|| panic!("{name} was acknowledged"));
            assert_eq!(topic.id, id);
        }
        assert_eq!(again.create("after").await, 0);
    }
}

#[tokio::test]
async fn a_follower_that_has_fetched_nothing_closes_its_log() {
    let env = memory_env();
    let (flusher, mut options) = directory_and_options(&env);
    (options.bootstrap_servers, options.raft.bootstrap_servers) =
        (vec![("127.0.0.1".into(), 1)], 1);
    let (started, _controller) = open(&env.erased(), flusher, options).await.unwrap();
    started.quorum.close().await.unwrap();
}

#[tokio::test]
async fn a_restart_leads_a_new_epoch_and_registers_anew() {
    let env = memory_env();
    let node = start_node(&env, 1).await;
    assert_eq!(node.create("kept").await, 0);
    let (before, epoch) = (node.started.quorum.describe(), node.epoch);
    node.started.quorum.close().await.unwrap();
    let files = env.disk().paths();
    assert!(files.iter().any(|path| path.ends_with("leader-epoch-checkpoint")), "{files:?}");
    node.flusher.close().await.unwrap();
    let again = start_node(&env.with_disk(env.disk().copy()), 2).await;
    let after = again.started.quorum.describe();
    assert_eq!(after.epoch.0, before.epoch.0 + 1);
    assert_eq!(after.leader, Some(NodeId(1)));
    assert!(after.high_watermark > before.high_watermark);
    assert!(again.epoch > epoch);
    assert_eq!(again.topic("kept").unwrap().id, node.topic("kept").unwrap().id);
    assert_eq!(after.voters.len(), 1);
}

#[tokio::test]
async fn a_snapshot_and_the_log_after_it_say_what_the_whole_log_said() {
    let env = memory_env();
    let node = start_node(&env, 1).await;
    for name in ["a", "b.c", "d"] {
        assert_eq!(node.create(name).await, 0);
    }
    write_snapshot(&env.erased(), &node.started.quorum, node.image()).await.unwrap();
    assert_eq!(node.create("later").await, 0);
    node.flusher.close().await.unwrap();
    let image = node.image();

    let (again, _) = try_start(&env.with_disk(env.disk().copy())).await.unwrap();
    assert!(again.image.has_same_contents(&image), "{:?}\n{image:?}", again.image);
    let snapshot = again.quorum.latest_snapshot().unwrap();
    assert!(snapshot.end > Offset(0));
}

#[tokio::test]
async fn a_log_that_is_longer_than_one_read_is_read_whole() {
    let env = memory_env();
    let node = start_node(&env, 1).await;
    for name in ["a", "b", "c", "d", "e"] {
        assert_eq!(node.create(name).await, 0);
    }
    node.flusher.close().await.unwrap();
    for bytes in [1, 150, 333, 700] {
        let env = env.with_disk(env.disk().copy());
        let (again, _) = try_start_with(&env, |set| set.fetch_bytes_max = bytes).await.unwrap();
        assert!(again.image.has_same_contents(&node.image()), "{bytes}");
    }
}

#[tokio::test]
async fn an_operation_that_comes_too_late_is_not_begun() {
    let env = memory_env();
    let node = start_node(&env, 1).await;
    let topics = vec![CreatableTopic { name: Text::new("never"), ..CreatableTopic::default() }];
    let request = CreateTopicsRequest { topics, timeout_ms: 0, validate_only: false };
    let response = node.started.controller.handle(request).await;
    assert_eq!(response.topics[0].error_code, 7);
    assert!(node.topic("never").is_none());
}

#[tokio::test]
async fn a_failed_disk_stops_the_controller_and_answers_everyone() {
    let env = memory_env();
    let node = start_node(&env, 1).await;
    node.flusher.take_offline(std::io::Error::other("pulled out"));
    assert_eq!(node.create("lost").await, 41, "NOT_CONTROLLER: the client asks again elsewhere");
    assert!(node.topic("lost").is_none());
}

#[tokio::test]
async fn a_controller_that_cannot_read_a_record_takes_its_directory_offline() {
    let env = memory_env();
    let node = start_node(&env, 1).await;
    let quorum = &node.started.quorum;
    let end = quorum.append(quorum.describe().epoch, vec![vec![9; 9].into()]).unwrap();
    quorum.status().wait_for(|status| status.committed_end >= end).await.unwrap();
    let env = env.with_disk(env.disk().copy());
    let (flusher, options) = directory_and_options(&env);
    let (_started, controller) = open(&env.erased(), flusher.clone(), options).await.unwrap();
    controller.run().await;
    assert!(flusher.offline().is_some(), "otherwise the node serves on without metadata");
}

/// Another thread may run the woken task at once, and nothing wakes it a second time.
#[tokio::test]
async fn who_waits_for_a_flush_is_woken_after_the_log_knows_of_it() {
    struct Witness(Quorum, OnceLock<Offset>);
    impl Wake for Witness {
        fn wake(self: Arc<Self>) {
            self.1.get_or_init(|| self.0.durable_end());
        }
    }
    let node = start_node(&memory_env(), 1).await;
    let (quorum, level) = (&node.started.quorum, MetadataVersion::of(&node.image()));
    let record = encode(&NoOpRecord::default().into(), level).unwrap();
    let end = quorum.append(quorum.describe().epoch, vec![record]).unwrap();
    let witness = Arc::new(Witness(quorum.clone(), OnceLock::new()));
    let (waker, closing) = (Waker::from(witness.clone()), pin!(quorum.close()));
    assert!(closing.poll(&mut task::Context::from_waker(&waker)).is_pending());
    settle().await;
    assert_eq!(witness.1.get(), Some(&end));
}

#[tokio::test]
async fn a_log_of_other_voters_is_not_led() {
    let env = memory_env();
    use ottla_base::env::disk::Disk;
    env.disk().create_dir_all(Path::new(DIR)).unwrap();
    let key = ReplicaKey { id: NodeId(2), directory: Some(DirectoryId([50; 16])) };
    let other = Voter { key, endpoints: vec![], kraft_versions: 0..=1 };
    driver::open::format(
        &env.erased(),
        Path::new(DIR),
        Some(&[other].into_iter().collect()),
        vec![],
    )
    .await
    .unwrap();
    let refused = try_start(&env).await.map(|_| ()).unwrap_err();
    assert!(matches!(refused, StartError::Quorum(QuorumError::NotSoleVoter { .. })), "{refused}");
}

/// A Kafka that led before may have died in the middle of one.
#[tokio::test]
async fn a_transaction_that_was_left_open_is_aborted_before_anything_else() {
    use ottla_protocol::messages::begin_transaction_record::BeginTransactionRecord;
    use ottla_protocol::messages::topic_record::TopicRecord;
    let env = memory_env();
    let node = start_node(&env, 1).await;
    assert_eq!(node.create("whole").await, 0);
    let begin = BeginTransactionRecord::default().into();
    let half = TopicRecord { name: Text::new("half"), topic_id: TopicId([9; 16]) }.into();
    let level = MetadataVersion::of(&node.image());
    let values = [begin, half].iter().map(|record| encode(record, level).unwrap()).collect();
    let quorum = &node.started.quorum;
    let end = quorum.append(quorum.describe().epoch, values).unwrap();
    quorum.status().wait_for(|status| status.committed_end >= end).await.unwrap();

    for incarnation in 2..4 {
        let again = start_node(&env.with_disk(env.disk().copy()), incarnation).await;
        assert!(again.topic("whole").is_some() && again.topic("half").is_none());
        assert_eq!(again.create("half").await, 0);
        assert_ne!(again.topic("half").unwrap().id, TopicId([9; 16]));
    }
}

mod long_steps;
mod new_voters;
mod snapshots;
