//! The metadata logs of a real Kafka: opened in place, they say what clients saw; a snapshot of
//! ours and what follows say the same; and the log goes on.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use flate2::read::GzDecoder;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{DirectoryId, IncarnationId, LeaderEpoch, NodeId, Offset, TopicId};
use ottla_config::layers::Layers;
use ottla_controller::context::Settings;
use ottla_controller::driver::{Options, Started, start};
use ottla_controller::features;
use ottla_controller::quorum::raft;
use ottla_controller::quorum::snapshot::SnapshotId;
use ottla_controller::quorum::voters::{VoterEndpoint, VoterSet};
use ottla_controller::snapshot_generator::write_snapshot;
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_os::TokioEnv;
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use ottla_storage::directory::flusher::Flusher;
use ottla_storage::log::LogConfig;
use serde_json::Value;

const SECOND: Duration = Duration::from_secs(1);

struct Golden {
    dir: tempfile::TempDir,
    expected: Value,
}

impl Golden {
    fn unpack(name: &str) -> Golden {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
        let dir = tempfile::tempdir().unwrap();
        let archive = fs::File::open(golden.join(format!("{name}.tar.gz"))).unwrap();
        let mut archive = tar::Archive::new(GzDecoder::new(archive));
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            let path = entry.path().unwrap().into_owned();
            if path.components().count() < 3 || path.starts_with("data/__cluster_metadata-0") {
                entry.unpack_in(dir.path()).unwrap();
            }
        }
        let text = fs::read_to_string(golden.join("expected.json")).unwrap();
        let expected: Value = serde_json::from_str(&text).unwrap();
        Golden { dir, expected: expected[name].clone() }
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }
}

fn registration(incarnation: u8) -> BrokerRegistrationRequest {
    BrokerRegistrationRequest {
        broker_id: 1,
        incarnation_id: IncarnationId([incarnation; 16]),
        features: features::of_broker(),
        log_dirs: vec![directory_id()],
        ..BrokerRegistrationRequest::default()
    }
}

fn directory_id() -> DirectoryId {
    DirectoryId::parse("dNSyhqcwRnafEM9FIKcE8A").unwrap()
}

async fn open(data: &Path, directory_id: DirectoryId) -> (Started, Flusher) {
    let env = DynEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
    let flusher = Flusher::start(&env, data, directory_id);
    let settings = Settings {
        node: NodeId(1),
        cluster_id: String::new(),
        layers: Layers::default(),
        num_partitions: 1,
        default_replication_factor: None,
        delete_topics: true,
        balance_interval: None,
        idle_interval: None,
    };
    let (name, host) = ("CONTROLLER".to_owned(), "127.0.0.1".to_owned());
    let options = Options {
        security: Default::default(),
        first_users: vec![],
        metadata_dir: data.to_owned(),
        directory_id,
        endpoints: vec![VoterEndpoint { name, host, port: 49193 }],
        is_address_guessed: false,
        is_reachable: false,
        auto_join: false,
        raft: raft::Options {
            election_timeout: SECOND,
            fetch_timeout: SECOND,
            election_backoff_max: SECOND,
            retry_backoff: Duration::from_millis(20),
            bootstrap_servers: 0,
        },
        log: LogConfig { retention_ms: None, ..LogConfig::default() },
        clean: false,
        committed_end: Offset(0),
        voters: VoterSet::default(),
        bootstrap_servers: vec![],
        request_timeout: SECOND,
        fetch_bytes_max: 1 << 20,
        snapshot_bytes_max: 1 << 20,
        session_timeout: SECOND,
        retention_bytes: None,
        retention_ms: None,
        snapshot_after_bytes: u64::MAX,
        snapshot_interval: None,
        settings,
    };
    (start(&env, flusher.clone(), options).await.unwrap(), flusher)
}

fn check(image: &MetadataImage, expected: &Value) {
    let entries = |field: &str| expected[field].as_object().unwrap().clone();
    for (topic, id) in entries("topic_ids") {
        let id = TopicId::parse(id.as_str().unwrap()).unwrap();
        assert_eq!(image.topic(&topic).unwrap().id, id, "{topic}");
    }
    let visible = image.topic_ids.keys().filter(|name| !name.starts_with("__")).count();
    assert_eq!(visible, entries("topic_ids").len());
    for (topic, partitions) in entries("topics") {
        let held = image.topic(&topic).unwrap();
        assert_eq!(held.partitions.len(), partitions.as_object().unwrap().len(), "{topic}");
    }
    for (topic, configs) in entries("topic_configs") {
        let held = image.config(&ConfigResource::topic(&topic));
        let held: serde_json::Map<String, Value> =
            held.iter().map(|(name, value)| (name.to_string(), (**value).into())).collect();
        assert_eq!(Value::Object(held), configs, "{topic}");
    }
    for (broker, configs) in entries("broker_configs") {
        let held = image.config(&ConfigResource::new(ConfigResource::BROKER, &broker));
        for (name, value) in configs.as_object().unwrap() {
            assert_eq!(held.get(name.as_str()).map(|held| &**held), value.as_str(), "{name}");
        }
    }
    let users = entries("scram_users");
    let mechanisms: usize = users.values().map(|user| user.as_object().unwrap().len()).sum();
    assert_eq!(image.credentials.scram.len(), mechanisms);
    for ((user, mechanism), credential) in image.credentials.scram.iter() {
        let name = ["", "SCRAM_SHA_256", "SCRAM_SHA_512"][*mechanism as usize];
        assert_eq!(users[&**user][name], credential.iterations);
    }
    let quotas = entries("client_quotas");
    assert_eq!(image.quotas.entities().len(), quotas.len());
    for (entity, rates) in image.quotas.entities().iter() {
        let part = |(kind, name): (&Arc<str>, &Option<Arc<str>>)| {
            format!("{kind}={}", name.as_deref().unwrap_or("<default>"))
        };
        let mut parts: Vec<String> = entity.0.iter().map(part).collect();
        parts.sort_by(|a, b| b.cmp(a));
        let expected = quotas[&parts.join(",")].as_object().unwrap();
        assert_eq!(rates.len(), expected.len());
        for (key, rate) in rates.iter() {
            assert_eq!(expected[&**key], rate.0);
        }
    }
}

async fn opens_and_goes_on(name: &str) {
    let golden = Golden::unpack(name);
    let before: Vec<String> = listed(&golden.data());
    let (first, flusher) = open(&golden.data(), directory_id()).await;
    check(&first.image, &golden.expected);
    assert_eq!(first.image.feature("metadata.version"), 33);
    let epoch = first.quorum.describe().epoch;
    assert!(epoch > LeaderEpoch(1), "a new epoch for a new leader");
    let after = listed(&golden.data());
    let holds_records = |file: &&String| file.ends_with(".log") || file.ends_with(".checkpoint");
    for file in before.iter().filter(holds_records) {
        assert!(after.contains(file), "{file} is gone without need");
    }

    // A broker comes, and everything is led again.
    let (registered, _) = first.controller.commit(registration(7)).await.unwrap();
    let heartbeat = BrokerHeartbeatRequest {
        broker_id: 1,
        broker_epoch: registered.broker_epoch,
        current_metadata_offset: registered.broker_epoch,
        ..BrokerHeartbeatRequest::default()
    };
    let (served, end) = first.controller.commit(heartbeat).await.unwrap();
    assert!(!served.is_fenced);
    let image = committed_image(first, end).await;
    for topic in image.topics.values() {
        for partition in topic.partitions.values() {
            assert_eq!(partition.leader, Some(NodeId(1)), "{}", topic.name);
            assert_eq!(partition.isr, [NodeId(1)]);
        }
    }
    check(&image, &golden.expected);
    flusher.close().await.unwrap();

    // From the log alone, and from a snapshot of ours.
    let (second, flusher) = open(&golden.data(), directory_id()).await;
    assert!(second.image.has_same_contents(&image), "{:#?}\n{image:#?}", second.image);
    let env = DynEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
    write_snapshot(&env, &second.quorum, second.image.clone()).await.unwrap();
    flusher.close().await.unwrap();
    let (third, _flusher) = open(&golden.data(), directory_id()).await;
    assert_eq!(third.quorum.latest_snapshot().unwrap().end, second.image.provenance.end);
    assert!(third.image.has_same_contents(&image));
    check(&third.image, &golden.expected);
}

async fn committed_image(mut started: Started, end: Offset) -> Arc<MetadataImage> {
    loop {
        let (_, image) = started.updates.next().await.unwrap();
        if image.provenance.end >= end {
            return image;
        }
    }
}

fn listed(data: &Path) -> Vec<String> {
    let entries = fs::read_dir(data.join("__cluster_metadata-0")).unwrap();
    let mut names: Vec<String> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[tokio::test]
async fn kafkas_metadata_after_a_clean_stop() {
    opens_and_goes_on("clean").await;
}

#[tokio::test]
async fn kafkas_metadata_after_a_kill() {
    opens_and_goes_on("killed").await;
}

#[tokio::test]
async fn a_new_cluster_is_formatted_as_kafka_formats_one() {
    let dir = tempfile::tempdir().unwrap();
    let (started, flusher) = open(dir.path(), DirectoryId([7; 16])).await;
    let image = &started.image;
    assert_eq!(image.feature("metadata.version"), 33);
    assert_eq!(image.broker_config(NodeId(1), "min.insync.replicas"), Some("1"));
    let description = started.quorum.describe();
    assert_eq!(description.voters[0].key.directory, Some(DirectoryId([7; 16])));
    assert_eq!(description.endpoints[0].endpoints[0].port, 49193);
    let files = listed(dir.path());
    assert!(files.contains(&SnapshotId::BOOTSTRAP.to_string()), "{files:?}");
    assert!(files.contains(&"quorum-state".to_owned()), "{files:?}");
    flusher.close().await.unwrap();
    let (again, _flusher) = open(dir.path(), DirectoryId([7; 16])).await;
    assert!(again.image.has_same_contents(image), "the first records are written once");
}
