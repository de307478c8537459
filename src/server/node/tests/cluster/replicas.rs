//! Tests of what happens to the replicas of a cluster when brokers or their disks misbehave.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_base::env::disk::{Disk, SleepingCalls};
use ottla_base::types::{IncarnationId, LeaderEpoch};
use ottla_client::fetch::{Fetched, fetched_partitions};
use ottla_client::fetch_session::request_without_session;
use ottla_controller::features;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_protocol::messages::broker_registration_request::{BrokerRegistrationRequest, Listener};
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla_protocol::wire::Request;
use ottla_storage::directory::meta_properties::MetaProperties;
use ottla_testkit::memory::Call;

use super::*;

impl Cluster {
    /// Sends the request to the controllers until the active one has answered it.
    pub(super) async fn ask_controller<R: Request>(
        &self,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> R::Response {
        let answered = async {
            for id in (1..=3u16).cycle() {
                let bootstrap = vec![("127.0.0.1".to_owned(), 9190 + id)];
                let options = ClientOptions { bootstrap, ..ClientOptions::default() };
                let answer = Client::new(self.env.clone(), options).call(None, request).await;
                match answer {
                    Ok(answer) if code(&answer) != ErrorCode::NotController.code() => {
                        return answer;
                    }
                    _ => sleep(Duration::from_millis(20)).await,
                }
            }
            unreachable!("it asks for ever")
        };
        timeout(PATIENCE, answered).await.expect("there is a controller")
    }

    async fn wait_for_brokers(&self, count: usize) {
        let wait = async {
            loop {
                let request = DescribeClusterRequest { endpoint_type: 1, ..Default::default() };
                let described = self.client().call(None, &request).await;
                if described.is_ok_and(|it| it.brokers.len() == count) {
                    return;
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, wait).await.expect("the brokers serve");
    }
}

#[test]
fn a_broker_registers_again_when_an_older_registration_arrives_late() {
    run(async {
        let cluster = Cluster::start().await;
        let topic = cluster.create_topic("kept").await;
        let disk = &cluster.nodes[1].as_ref().expect("it runs").disk;
        let properties = disk.contents(Path::new("/disk/data/meta.properties")).unwrap();
        let properties = MetaProperties::parse(std::str::from_utf8(&properties).unwrap()).unwrap();
        let listener = Listener {
            name: Text::new("PLAINTEXT"),
            host: Text::new("127.0.0.1"),
            port: 9092,
            security_protocol: 0,
        };
        let late = BrokerRegistrationRequest {
            broker_id: 2,
            cluster_id: Text::new(CLUSTER),
            incarnation_id: IncarnationId([9; 16]),
            listeners: vec![listener],
            features: features::of_broker(),
            log_dirs: vec![properties.directory_id.unwrap()],
            ..BrokerRegistrationRequest::default()
        };
        // It is refused while the broker serves, so the broker is fenced first. Its epoch is one of the first offsets.
        let mut fence = BrokerHeartbeatRequest {
            broker_id: 2,
            broker_epoch: 0,
            want_fence: true,
            ..Default::default()
        };
        let accepted = async {
            loop {
                if cluster.ask_controller(&fence, |it| it.error_code).await.error_code != 0 {
                    fence.broker_epoch += 1;
                    continue;
                }
                let registered = cluster.ask_controller(&late, |it| it.error_code).await;
                if registered.error_code == 0 {
                    return registered;
                }
            }
        };
        let registered = timeout(PATIENCE, accepted).await.expect("it is accepted");
        // Asking with its epoch shows whether the late registration still counts.
        let request = BrokerHeartbeatRequest { broker_epoch: registered.broker_epoch, ..fence };
        let replaced = async {
            while cluster.ask_controller(&request, |it| it.error_code).await.error_code == 0 {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, replaced).await.expect("the living process registers again");
        cluster.wait_for_brokers(3).await;
        cluster.wait_for_isr(&topic, 3).await;
        let mut writer = Appender::new(&cluster).await;
        writer.write(&topic, 5).await;
        assert_eq!(cluster.read(&topic, 5).await, writer.written);
    });
}

/// Fetches as a consumer in `rack`, for up to 10 seconds, until there is a record.
async fn fetch_in_rack(
    client: &mut Client<MemoryEnv>,
    node: usize,
    target: &FetchTarget,
    rack: usize,
) -> Result<Fetched, ErrorCode> {
    let options = FetchOptions { wait_ms_max: 10_000, ..FetchOptions::default() };
    let mut request = request_without_session(std::slice::from_ref(target), &options);
    request.rack_id = Text::new(&format!("rack-{rack}"));
    let node = Some(NodeId(node as i32));
    let answer = client.call_within(node, &request, PATIENCE).await.unwrap();
    fetched_partitions(answer, std::slice::from_ref(target)).remove(0).fetched
}

#[test]
fn a_consumer_reads_the_replica_in_its_own_rack() {
    run(async {
        let selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
        let cluster = Cluster::start_with(vec![("replica.selector.class", selector)]).await;
        let topic = cluster.create_topic("near").await;
        cluster.wait_for_isr(&topic, 3).await;
        let mut writer = Appender::new(&cluster).await;
        writer.write(&topic, 3).await;
        let leader = cluster.leader(&topic).await;
        let follower = leader % 3 + 1;
        let mut client = cluster.client();
        let topic = client.topic(&topic.name).await.unwrap();
        let target = |at| FetchTarget::new(&topic, 0, Offset(at));

        let sent_away = fetch_in_rack(&mut client, leader, &target(0), follower).await.unwrap();
        assert_eq!(sent_away.preferred_replica, Some(NodeId(follower as i32)));
        assert!(sent_away.records.is_empty());
        for rack in [leader, 99] {
            let served = fetch_in_rack(&mut client, leader, &target(0), rack).await.unwrap();
            assert!(
                served.preferred_replica.is_none() && !served.records.is_empty(),
                "rack {rack}"
            );
        }
        // The follower learns of the committed records at once, and not with its next fetch.
        let mut other = cluster.client();
        other.topic(&topic.name).await.unwrap();
        let next = target(3);
        let started = now();
        let (served, ()) =
            tokio::join!(fetch_in_rack(&mut other, follower, &next, follower), async {
                sleep(Duration::from_millis(100)).await;
                writer.write(&topic, 1).await;
            });
        let batches = served.unwrap().batches().unwrap();
        assert_eq!(batches[0].base_offset(), Offset(3));
        assert!(now().since(started) < Duration::from_secs(5), "{:?}", now().since(started));

        let past_its_end = fetch_in_rack(&mut client, follower, &target(99), follower).await;
        assert_eq!(past_its_end.unwrap_err(), ErrorCode::OffsetOutOfRange);
        for (epoch, code) in
            [(-1, ErrorCode::FencedLeaderEpoch), (1, ErrorCode::UnknownLeaderEpoch)]
        {
            let leader_epoch = LeaderEpoch(topic.leader_epoch(0).0 + epoch);
            let other = FetchTarget { leader_epoch, ..target(0) };
            if leader_epoch.0 >= 0 {
                let refused = fetch_in_rack(&mut client, follower, &other, follower).await;
                assert_eq!(refused.unwrap_err(), code);
            }
        }
    });
}

impl Cluster {
    async fn set(&self, resource_type: i8, name: &str, configs: &[(&str, &str)]) {
        let configs = configs.iter().map(|(name, value)| AlterableConfig {
            name: Text::new(name),
            config_operation: 0,
            value: Some(Text::new(value)),
        });
        let resource = AlterConfigsResource {
            resource_type,
            resource_name: Text::new(name),
            configs: configs.collect(),
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
        let altered = self.client().call(None, &request).await.unwrap();
        assert_eq!(altered.responses[0].error_code, 0, "{altered:?}");
    }
}

#[test]
fn replicas_stay_in_sync_while_the_number_of_fetchers_changes() {
    run(async {
        const BROKER: i8 = 4;
        // A replica that no task fetches would hold up the writes for longer than the test waits.
        let options = vec![("num.replica.fetchers", "2"), ("replica.lag.time.max.ms", "600000")];
        let cluster = Cluster::start_with(options).await;
        let mut topics = Vec::new();
        for name in ["a", "b", "c", "d", "e", "f"] {
            topics.push(cluster.create_on(name, &[1, 2, 3]).await);
        }
        let mut writer = Appender::new(&cluster).await;
        for count in ["4", "3", "2", "1"] {
            cluster.set(BROKER, "", &[("num.replica.fetchers", count)]).await;
            for topic in &topics {
                writer.write(topic, 2).await;
            }
        }
        for topic in &topics {
            assert_eq!(cluster.read(topic, 8).await.len(), 8);
            cluster.wait_for_isr(topic, 3).await;
        }
    });
}

#[test]
fn a_follower_fetches_while_it_syncs_and_acknowledges_as_soon_as_that_has_ended() {
    run(async {
        let cluster = Cluster::start().await;
        let topic = cluster.create_on("busy", &[1, 2]).await;
        let mut first = Appender::new(&cluster).await;
        let mut second = Appender::new(&cluster).await;
        first.write(&topic, 1).await;
        second.write(&topic, 1).await;
        // A new leader answers its followers early for a while.
        sleep(Duration::from_secs(3)).await;

        let disk_of = |id: usize| &cluster.nodes[id - 1].as_ref().unwrap().disk;
        let segment = Path::new("/disk/data/busy-0/00000000000000000000.log");
        let held = disk_of(2).hold_syncs().await;
        let began = now();
        let hold_time = Duration::from_millis(100);

        let write = async |writer: &mut Appender, after: Duration| {
            sleep(after).await;
            writer.write(&topic, 1).await;
            now().since(began)
        };
        let release = async {
            sleep(hold_time).await;
            assert!(disk_of(2).contents(segment) == disk_of(1).contents(segment));
            drop(held);
        };
        let (one, other, ()) = tokio::join!(
            write(&mut first, Duration::ZERO),
            write(&mut second, hold_time / 2),
            release
        );

        for took in [one, other] {
            assert!((hold_time..hold_time * 5 / 4).contains(&took), "{took:?}");
        }
    });
}

/// What `kafka-reassign-partitions --throttle` sets, and `--verify` removes.
#[test]
fn a_throttled_replica_catches_up_slowly_and_the_others_stay_in_sync() {
    run(async {
        const TOPIC: i8 = 2;
        const BROKER: i8 = 4;
        for throttled in ["leader", "follower"] {
            let cluster = Cluster::start_with(vec![("replica.fetch.max.bytes", "20000")]).await;
            let topic = cluster.create_on("heavy", &[1, 2]).await;
            let mut writer = Appender::new(&cluster).await;
            let record = || NewRecord {
                timestamp_ms: 1_767_225_600_000,
                key: None,
                value: Some(Bytes::from(vec![7; 10_000])),
                headers: vec![],
            };
            for _ in 0..30 {
                let mut requests = [vec![writer.producer.build_batch(&topic, 0, vec![record()])]];
                writer.producer.deliver(&mut requests).await;
            }
            let replicas = format!("{throttled}.replication.throttled.replicas");
            let rate = format!("{throttled}.replication.throttled.rate");
            cluster.set(TOPIC, &topic.name, &[(&replicas, "0:1,0:2,0:3")]).await;
            cluster.set(BROKER, "", &[(&rate, "100000")]).await;
            let started = now();
            tokio::join!(cluster.move_to(&topic, &[3, 1, 2]), async {
                for _ in 0..5 {
                    let writing = now();
                    writer.write(&topic, 1).await;
                    assert!(
                        now().since(writing) < Duration::from_secs(1),
                        "{:?}",
                        now().since(writing)
                    );
                }
            });
            let took = now().since(started);
            assert!(
                took > Duration::from_millis(1500),
                "300 kB at 100 kB/s took {took:?} ({throttled})"
            );
            cluster.wait_for_isr(&topic, 3).await;
        }
    });
}

const KEPT: &str = "/disk/data/kept-0/00000000000000000000.log";

/// Waits until the checkpoint on this disk says that the log is whole up to its end.
async fn wait_for_checkpoint(disk: &MemoryDisk, end: usize) {
    let path = Path::new("/disk/data/recovery-point-offset-checkpoint");
    let is_written = || {
        let text = String::from_utf8(disk.contents(path).unwrap_or_default()).unwrap();
        text.lines().any(|line| line == format!("kept 0 {end}"))
    };
    let written = async {
        while !is_written() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, written).await.expect("checkpoints are written");
}

/// All nodes lose their power, so all of them are in sync. Some logs are cut off below their recovery points.
async fn restart_with_damage(cluster: &mut Cluster, damaged: &[usize]) {
    let disks: Vec<MemoryDisk> = (1..=3).map(|id| cluster.kill(id)).collect();
    for (id, disk) in (1..).zip(disks) {
        let whole = disk.contents(Path::new(KEPT)).unwrap();
        if damaged.contains(&id) {
            disk.put(Path::new(KEPT), whole[..whole.len() / 2].to_vec());
        }
        cluster.start_node(id, disk);
    }
    cluster.wait_until_ready().await;
}

#[test]
fn damaged_replicas_are_copied_anew_from_one_that_is_whole() {
    run(async {
        let often = vec![("log.flush.offset.checkpoint.interval.ms", "100")];
        let mut cluster = Cluster::start_with(often).await;
        let topic = cluster.create_topic("kept").await;
        let mut writer = Appender::new(&cluster).await;
        writer.write(&topic, 20).await;
        cluster.wait_for_isr(&topic, 3).await;
        for node in cluster.nodes.iter().flatten() {
            wait_for_checkpoint(&node.disk, 20).await;
        }
        let leader = cluster.leader(&topic).await;
        let other = leader % 3 + 1;
        restart_with_damage(&mut cluster, &[leader, other]).await;
        let mended = async {
            let is_whole = |cluster: &Cluster, id: usize| {
                let disk = &cluster.nodes[id - 1].as_ref().unwrap().disk;
                let was_set_aside = disk.paths().iter().any(|path| {
                    path.to_string_lossy().contains("kept-0.")
                        && path.ends_with("00000000000000000000.log")
                });
                let whole =
                    cluster.nodes[other % 3].as_ref().unwrap().disk.contents(Path::new(KEPT));
                was_set_aside && disk.contents(Path::new(KEPT)) == whole
            };
            while !is_whole(&cluster, leader) || !is_whole(&cluster, other) {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(PATIENCE, mended).await.expect("both copies are whole again");
        cluster.wait_for_isr(&topic, 3).await;
        writer.write(&topic, 5).await;
        assert_eq!(cluster.read(&topic, 25).await, writer.written, "once each, and in order");
    });
}

#[test]
fn a_replica_whose_directory_was_removed_is_copied_anew() {
    run(async {
        let often = vec![("log.flush.offset.checkpoint.interval.ms", "100")];
        let mut cluster = Cluster::start_with(often).await;
        let topic = cluster.create_topic("kept").await;
        Appender::new(&cluster).await.write(&topic, 20).await;
        let follower = cluster.leader(&topic).await % 3 + 1;
        wait_for_checkpoint(&cluster.nodes[follower - 1].as_ref().unwrap().disk, 20).await;
        let (disk, segment) = (cluster.kill(follower), Path::new(KEPT));
        let whole = disk.contents(segment);
        disk.remove_dir_all(segment.parent().unwrap()).unwrap();
        cluster.start_node(follower, disk.clone());
        let copied = async {
            while disk.contents(segment) != whole {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(PATIENCE, copied).await.expect("the copy is whole again");
    });
}

#[test]
fn the_only_copy_is_never_set_aside() {
    run(async {
        let often = vec![("log.flush.offset.checkpoint.interval.ms", "100")];
        let mut cluster = Cluster::start_with(often).await;
        let topic = cluster.create_topic("kept").await;
        let mut writer = Appender::new(&cluster).await;
        writer.write(&topic, 20).await;
        cluster.wait_for_isr(&topic, 3).await;
        for node in cluster.nodes.iter().flatten() {
            wait_for_checkpoint(&node.disk, 20).await;
        }
        restart_with_damage(&mut cluster, &[1, 2, 3]).await;
        // Longer than a broker takes to look at its damaged logs again.
        sleep(Duration::from_millis(2500)).await;
        for node in cluster.nodes.iter().flatten() {
            let left = node.disk.contents(Path::new(KEPT)).unwrap();
            assert!(!left.is_empty(), "an operator may still save what is left");
        }
    });
}

#[test]
fn a_leader_whose_reads_hang_hands_over_and_returns() {
    run(async {
        let cluster = Cluster::start().await;
        let topic = cluster.create_topic("read").await;
        let leader = cluster.leader(&topic).await;
        let disk = &cluster.nodes[leader - 1].as_ref().unwrap().disk;

        disk.set_sleeping_calls(SleepingCalls::new(None, None, Some(PATIENCE)));
        cluster.wait_for_isr(&topic, 2).await;
        assert_ne!(cluster.leader(&topic).await, leader);

        disk.set_sleeping_calls(SleepingCalls::default());
        cluster.wait_for_isr(&topic, 3).await;
    });
}

#[test]
fn an_idle_leader_whose_appends_keep_failing_is_replaced_whether_or_not_its_syncs_work() {
    for failing in [&[Call::Write][..], &[Call::Write, Call::Remove, Call::Sync]] {
        run(async {
            // Without idle records and after the last checkpoint, nothing else writes or syncs.
            let cluster = Cluster::start_with(vec![("metadata.max.idle.interval.ms", "0")]).await;
            let topic = cluster.create_on("quiet", &[1, 2, 3]).await;
            let mut writer = Appender::new(&cluster).await;
            writer.write(&topic, 3).await;
            sleep(Duration::from_secs(130)).await;

            let leader = cluster.leader(&topic).await;
            let disk = &cluster.nodes[leader - 1].as_ref().unwrap().disk;
            disk.set_hook(move |_, call| match failing.contains(&call) {
                true => Err(std::io::Error::other("the disk has failed")),
                false => Ok(()),
            });

            writer.write(&topic, 3).await;
            assert_ne!(cluster.leader(&topic).await, leader);
            assert_eq!(cluster.read(&topic, 6).await, writer.written);
        });
    }
}

#[test]
fn a_leader_whose_metadata_disk_fails_does_not_wait_for_a_write_that_no_follower_can_confirm() {
    run(async {
        let options = vec![("metadata.log.dir", "/disk/metadata"), ("log.dir.impaired.ms", "0")];
        let mut cluster = Cluster::start_with(options).await;
        let topic = cluster.create_on("t", &[1, 2]).await;
        Appender::new(&cluster).await.write(&topic, 1).await;
        let [leader, follower] = [0, 1].map(|at| cluster.nodes[at].as_ref().unwrap().disk.clone());

        let mut client = cluster.client();
        client.topic("t").await.unwrap();
        follower.set_space(Some(0));
        let mut waiting = ProduceRequest { timeout_ms: 30_000, ..produce(1000, -1) };
        waiting.topic_data[0].topic_id = topic.id;
        let mut response = pin!(client.call_within(Some(NodeId(1)), &waiting, PATIENCE));
        let early = timeout(Duration::from_millis(100), &mut response).await;
        assert!(early.is_err(), "it must wait for the follower: {early:?}");

        // Only the metadata log has something to sync, with its next idle record.
        let has_failed = Arc::new(AtomicBool::new(false));
        let failure = has_failed.clone();
        leader.set_hook(move |_, call| match call == Call::Sync {
            true if !failure.swap(true, Ordering::Relaxed) => {
                Err(std::io::Error::other("it fails"))
            }
            _ => Ok(()),
        });
        wait_until("a sync fails", || has_failed.load(Ordering::Relaxed)).await;
        let failed_at = now();
        follower.set_space(None);

        let (error, _) = cluster.wait_for_refusal(1).await;
        assert!(error.contains("/disk/metadata"), "{error}");
        assert_eq!(cluster.leader(&topic).await, 2);
        assert!(now().since(failed_at) < Duration::from_secs(4), "{:?}", now().since(failed_at));
    });
}

#[test]
fn a_node_that_cannot_append_to_its_metadata_log_ends_whether_or_not_it_leads_the_quorum() {
    for id in 1..=3 {
        run(async {
            let mut cluster = Cluster::start().await;
            let disk = &cluster.nodes[id - 1].as_ref().unwrap().disk;

            // Without a topic, only the idle records of the metadata log are written.
            disk.set_hook(|_, call| match call {
                Call::Write => Err(std::io::Error::other("the disk has failed")),
                _ => Ok(()),
            });
            let failed_at = now();

            let (error, _) = cluster.wait_for_refusal(id).await;
            assert!(error.contains("the disk has failed"), "{error}");
            assert!(now().since(failed_at) < Duration::from_secs(3), "node {id}: {error}");
        });
    }
}
