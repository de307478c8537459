//! Share groups on a topic whose partitions have several leaders.

use ottla_client::queue::letters::DeadLetters;
use ottla_client::share::{Acknowledge, ShareConsumer, ShareRecord};
use ottla_metadata::image::ConfigResource;
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

use super::transactions::Transactional;
use super::*;

const GROUP: &str = "workers";
const LOCK: Duration = Duration::from_secs(3);

type Worker = ShareConsumer<MemoryEnv>;

struct Queue {
    cluster: Cluster,
    topic: Topic,
}

impl Queue {
    async fn start(partitions: i32) -> Queue {
        let options = vec![
            ("offsets.topic.num.partitions", "1"),
            ("share.coordinator.state.topic.num.partitions", "1"),
            ("group.share.min.record.lock.duration.ms", "1000"),
            ("group.share.record.lock.duration.ms", "3000"),
            ("group.share.assignment.interval.ms", "0"),
            ("group.share.delivery.count.limit", "2"),
        ];
        let cluster = Cluster::start_with(options).await;
        let mut client = cluster.client();
        client.create_topic("jobs", partitions, &[]).await.unwrap();

        let queue = Queue { topic: client.topic("jobs").await.unwrap(), cluster };
        queue.configure("share.auto.offset.reset", "earliest").await;
        queue
    }

    async fn configure(&self, name: &str, value: &str) {
        self.set_option((ConfigResource::GROUP, GROUP), name, value).await;
    }

    async fn set_option(&self, (kind, resource): (i8, &'static str), name: &str, value: &str) {
        let option = AlterableConfig {
            name: Text::new(name),
            config_operation: 0,
            value: Some(Text::new(value)),
        };
        let resources = vec![AlterConfigsResource {
            resource_type: kind,
            resource_name: resource.into(),
            configs: vec![option],
        }];
        let request = IncrementalAlterConfigsRequest { resources, validate_only: false };

        let response = self.cluster.client().call(None, &request).await.unwrap();
        assert_eq!(response.responses[0].error_code, 0);
        sleep(SECOND / 2).await;
    }

    /// As one compressed batch.
    async fn add(&self, partition: u32, values: impl IntoIterator<Item: Into<Bytes>>) {
        let options =
            ProducerOptions { compression: Codec::Zstd.into(), ..ProducerOptions::default() };
        let mut producer = Producer::new(self.cluster.client(), options);
        producer.init_producer_id().await.unwrap();

        let records = values.into_iter().map(|value| NewRecord {
            timestamp_ms: 1_767_225_600_000,
            value: Some(value.into()),
            ..NewRecord::default()
        });
        let mut requests =
            [vec![producer.build_batch(&self.topic, partition, Vec::from_iter(records))]];
        producer.deliver(&mut requests).await;
        assert!(matches!(requests[0][0].outcome(), Some(Outcome::Acknowledged { .. })));
    }

    fn worker(&self) -> Worker {
        let options = ClientOptions { request_timeout_ms: 10_000, ..self.cluster.client_options() };
        ShareConsumer::new(
            Client::new(self.cluster.env.clone(), options),
            GROUP,
            &["jobs".to_owned()],
        )
    }
}

async fn take(worker: &mut Worker, count_max: usize) -> Vec<ShareRecord> {
    let records = worker.poll(PATIENCE, count_max).await.unwrap();
    assert!(!records.is_empty());
    records
}

async fn answer(worker: &mut Worker, records: &[ShareRecord], how: Acknowledge) {
    records.iter().for_each(|record| worker.acknowledge(record, how));
    worker.commit().await.unwrap();
}

fn attempts(records: &[ShareRecord]) -> Vec<i16> {
    records.iter().map(|record| record.delivery_count).collect()
}

#[test]
fn a_last_attempt_is_alone_in_its_response() {
    run(async {
        let queue = Queue::start(6).await;
        for partition in 0..6 {
            queue.add(partition, ["a", "b"]).await;
        }

        let worker = &mut queue.worker();
        let mut last_attempts = 0;
        while last_attempts < 12 {
            let records = take(worker, 100).await;
            if attempts(&records).contains(&2) {
                assert_eq!(records.len(), 1);
                last_attempts += 1;
            }
            answer(worker, &records, Acknowledge::Release).await;
        }
    });
}

#[test]
fn an_error_comes_at_once_and_its_repetition_after_the_wait() {
    use ottla_protocol::messages::share_fetch_request as share;
    run(async {
        let queue = Queue::start(1).await;
        let mut client = queue.cluster.client();
        client.topic("jobs").await.unwrap();

        // The leader finds no state of the group, and the others do not lead.
        for node in (1..=3).map(NodeId) {
            for share_session_epoch in 0..3 {
                let partitions = vec![share::FetchPartition::default()];
                let request = share::ShareFetchRequest {
                    group_id: Some(GROUP.into()),
                    member_id: Some("a".into()),
                    share_session_epoch,
                    max_wait_ms: 1000,
                    max_records: 1,
                    topics: vec![share::FetchTopic { topic_id: queue.topic.id, partitions }],
                    ..Default::default()
                };

                let sent = now();
                let response = client.call(Some(node), &request).await.unwrap();
                assert_ne!(response.responses[0].partitions[0].error_code, 0);
                assert_eq!(now().since(sent) >= SECOND, share_session_epoch > 0);

                let leader = queue.topic.leaders[0].filter(|leader| *leader != node);
                let hint = &response.responses[0].partitions[0].current_leader;
                assert_eq!(hint.leader_id, leader.map_or(-1, |leader| leader.0));
            }
        }
    });
}

#[test]
fn the_stop_of_a_leader_costs_no_attempt_and_the_death_of_a_worker_costs_one() {
    run(async {
        let mut queue = Queue::start(1).await;
        queue.add(0, ["job"]).await;
        assert_eq!(attempts(&take(&mut queue.worker(), 1).await), [1]);

        let worker = &mut queue.worker();
        assert_eq!(attempts(&take(worker, 1).await), [2]);
        sleep(SECOND / 2).await;

        let leader = queue.cluster.leader(&queue.topic).await;
        queue.cluster.stop(leader).await;
        assert_eq!(attempts(&take(worker, 1).await), [2]);
    });
}

#[test]
fn locks_outlast_reassignments_that_keep_the_leader() {
    run(async {
        let queue = Queue::start(1).await;
        queue.configure("share.record.lock.duration.ms", "60000").await;
        queue.add(0, ["first", "second"]).await;
        let worker = &mut queue.worker();
        let held = take(worker, 1).await;

        let leader = queue.cluster.leader(&queue.topic).await as i32;
        for follower in (1..=3).filter(|node| *node != leader) {
            queue.cluster.move_to(&queue.topic, &[leader, follower]).await;
        }
        sleep(SECOND).await;
        assert!(worker.client().topic("jobs").await.unwrap().leader_epoch(0).0 >= 2);

        answer(worker, &held, Acknowledge::Accept).await;
        assert_eq!(take(worker, 9).await[0].consumed.offset, Offset(1));
    });
}

#[test]
fn a_retry_comes_after_its_delay_also_to_a_new_worker() {
    run(async {
        let queue = Queue::start(3).await;
        queue.configure("share.retry.backoff.ms", "4000").await;
        queue.add(1, ["job"]).await;

        let mut worker = queue.worker();
        let held = take(&mut worker, 1).await;
        let failed_at = now();
        answer(&mut worker, &held, Acknowledge::Release).await;
        worker.close().await.unwrap();
        sleep(2 * SECOND).await;

        assert_eq!(attempts(&take(&mut queue.worker(), 1).await), [2]);
        assert_eq!(now().since(failed_at).as_secs(), 4);
    });
}

/// Bytes that no codec makes shorter.
fn noise(queue: &Queue, len: usize) -> Vec<u8> {
    (0..len / 8).flat_map(|_| queue.cluster.env.random_u64().to_le_bytes()).collect()
}

#[test]
fn a_quota_is_used_up_and_costs_no_attempt_although_its_debt_outlasts_a_lock() {
    use ottla_protocol::messages::alter_client_quotas_request as quotas;
    run(async {
        let queue = Queue::start(1).await;
        let entity =
            vec![quotas::EntityData { entity_type: "client-id".into(), entity_name: None }];
        let ops =
            vec![quotas::OpData { key: "consumer_byte_rate".into(), value: 1000.0, remove: false }];
        let request = quotas::AlterClientQuotasRequest {
            entries: vec![quotas::EntryData { entity, ops }],
            validate_only: false,
        };
        queue.cluster.client().call(None, &request).await.unwrap();
        queue.add(0, (0..25).map(|_| noise(&queue, 1000))).await;

        let worker = &mut queue.worker();
        let mut times = Vec::new();
        for _ in 0..5 {
            let records = take(worker, 5).await;
            times.push(now());
            assert_eq!(attempts(&records), [1; 5]);
            answer(worker, &records, Acknowledge::Accept).await;
        }

        // The bucket holds the first two responses.
        assert_eq!(times[4].since(times[0]).as_secs(), 10);
        assert!(times[4].since(times[3]) > LOCK);
    });
}

impl Queue {
    async fn keep_letters(&self, options: &[(&str, &str)]) -> Topic {
        let mut client = self.cluster.client();
        let options = [options, &[("errors.deadletterqueue.group.enable", "true")]].concat();
        client.create_topic("dlq.jobs", 1, &options).await.unwrap();

        self.configure("errors.deadletterqueue.topic.name", "dlq.jobs").await;
        self.configure("errors.deadletterqueue.copy.record.enable", "true").await;
        client.topic("dlq.jobs").await.unwrap()
    }

    /// Returns the sorted values of all records that wait.
    async fn drain(&self, how: Acknowledge) -> Vec<Bytes> {
        let mut worker = self.worker();
        let mut values = Vec::new();
        let mut records = take(&mut worker, 100).await;
        while !records.is_empty() {
            answer(&mut worker, &records, how).await;
            values.extend(records.into_iter().filter_map(|taken| taken.consumed.record.value));
            records = worker.poll(SECOND, 100).await.unwrap();
        }

        worker.close().await.unwrap();
        values.sort();
        values
    }
}

#[test]
fn a_letter_that_its_topic_refuses_gets_a_key_or_is_compressed_or_loses_its_copy() {
    run(async {
        let queue = Queue::start(1).await;
        let letters = queue
            .keep_letters(&[("max.message.bytes", "2000"), ("cleanup.policy", "compact")])
            .await;
        queue.add(0, [vec![7; 50_000], noise(&queue, 4000), vec![7; 10]]).await;
        queue.drain(Acknowledge::Reject).await;

        let copies = timeout(PATIENCE, queue.cluster.read(&letters, 3)).await.unwrap();
        assert_eq!(Vec::from_iter(copies.iter().map(Bytes::len)), [50_000, 0, 10]);
    });
}

#[test]
fn workers_that_take_one_record_and_dawdle_cost_the_others_no_attempt() {
    run(async {
        let queue = Queue::start(3).await;
        for partition in 0..3 {
            queue.add(partition, ["a", "b"]).await;
        }

        for pause in [0, 2, 0, 0, 0, 0] {
            let mut worker = queue.worker();
            let records = take(&mut worker, 1).await;
            assert_eq!(attempts(&records), [1]);
            answer(&mut worker, &records, Acknowledge::Accept).await;
            sleep(pause * LOCK).await;
            worker.close().await.unwrap();
        }
    });
}

#[test]
fn a_cancelled_poll_gives_its_records_back() {
    run(async {
        let queue = Queue::start(1).await;
        let idle = &mut queue.worker();
        assert!(idle.poll(LOCK, 1).await.unwrap().is_empty());

        assert!(timeout(SECOND / 100, idle.poll(SECOND, 1)).await.is_err());
        queue.add(0, ["job"]).await;
        sleep(2 * LOCK).await;
        assert_eq!(attempts(&take(&mut queue.worker(), 1).await), [1]);
    });
}

/// Returns the offsets of the records that were not sent back.
async fn try_redrive(queue: &Queue) -> Vec<i64> {
    let mut failed = Vec::new();
    let mut letters =
        DeadLetters::open(queue.cluster.client(), GROUP, "dlq.jobs").await.unwrap().unwrap();
    while let Some(mut page) = letters.next_page().await.unwrap() {
        for letter in &mut page {
            letters.restore(letter).await.unwrap();
        }
        let batches = letters.send_back(page).await.unwrap();
        let refused = batches.into_iter().filter(|batch| batch.outcome.is_err());
        failed.extend(refused.flat_map(|batch| batch.letters).map(|letter| letter.origin.offset));
    }
    failed
}

async fn redrive(queue: &Queue) {
    assert_eq!(try_redrive(queue).await, [0; 0]);
}

/// Drops the work when it has waited so often. Returns whether it has finished before.
async fn interrupt(work: impl Future<Output = ()>, mut waits: u32) -> bool {
    use std::task::Poll;
    let mut work = Box::pin(work);
    std::future::poll_fn(|cx| {
        waits -= 1;
        match work.as_mut().poll(cx) {
            Poll::Pending if waits > 0 => Poll::Pending,
            polled => Poll::Ready(polled.is_ready()),
        }
    })
    .await
}

#[test]
fn redrives_that_are_interrupted_or_overlap_send_each_letter_once() {
    run(async {
        let queue = Queue::start(3).await;
        queue.keep_letters(&[("max.message.bytes", "2000")]).await;
        for partition in 0..3 {
            queue.add(partition, [noise(&queue, 8), noise(&queue, 4000)]).await;
        }
        let jobs = queue.drain(Acknowledge::Reject).await;
        assert_eq!(jobs.len(), 6);

        let mut waits = 1;
        while !interrupt(redrive(&queue), waits).await {
            waits += 1;
        }
        assert_eq!(queue.drain(Acknowledge::Reject).await, jobs);

        tokio::join!(Box::pin(redrive(&queue)), Box::pin(redrive(&queue)));
        assert_eq!(queue.drain(Acknowledge::Accept).await, jobs);
    });
}

#[test]
fn redrives_that_are_interrupted_or_overlap_send_all_but_the_refused_letters_once() {
    run(async {
        let queue = Queue::start(1).await;
        queue.keep_letters(&[]).await;
        let job = |offset: u8| vec![offset; if offset % 5 == 2 { 1 } else { 2 }];
        let mut producer = Producer::new(queue.cluster.client(), ProducerOptions::default());
        producer.init_producer_id().await.unwrap();
        let records = Vec::from_iter((0..10).map(|offset| NewRecord {
            timestamp_ms: 1_767_225_600_000,
            key: (job(offset).len() == 2).then(|| job(offset).into()),
            value: Some(job(offset).into()),
            ..NewRecord::default()
        }));
        let mut requests = [vec![producer.build_batch(&queue.topic, 0, records)]];
        producer.deliver(&mut requests).await;

        let mut jobs = queue.drain(Acknowledge::Reject).await;
        jobs.retain(|job| job.len() == 2);
        assert_eq!(jobs.len(), 8);
        // A compacted topic refuses the records without a key.
        queue.set_option((ConfigResource::TOPIC, "jobs"), "cleanup.policy", "compact").await;

        let mut waits = 1;
        while !interrupt(async { drop(try_redrive(&queue).await) }, waits).await {
            waits += 1 + waits / 16;
        }
        assert_eq!(queue.drain(Acknowledge::Reject).await, jobs);

        let (first, _) = tokio::join!(Box::pin(try_redrive(&queue)), Box::pin(try_redrive(&queue)));
        assert_eq!(first, [2, 7]);
        assert_eq!(queue.drain(Acknowledge::Accept).await, jobs);
    });
}

#[test]
fn only_committed_records_go_back_with_and_without_copies() {
    for copies in ["true", "false"] {
        run(async {
            let queue = Queue::start(1).await;
            queue.keep_letters(&[]).await;
            queue.configure("errors.deadletterqueue.copy.record.enable", copies).await;

            let mut writer = Transactional::begin(&queue.cluster, "writer").await;
            for (value, commits) in [("aborted", false), ("committed", true)] {
                writer.produce(&queue.topic, value).await;
                writer.end(commits).await;
            }
            writer.produce(&queue.topic, "open").await;
            queue.add(0, ["plain"]).await;
            assert_eq!(queue.drain(Acknowledge::Reject).await.len(), 4);

            assert_eq!(try_redrive(&queue).await, [0, 4]);
            assert_eq!(queue.drain(Acknowledge::Accept).await, ["committed", "plain"]);

            writer.end(true).await;
            sleep(SECOND).await;
            assert_eq!(try_redrive(&queue).await, [0]);
            assert_eq!(queue.drain(Acknowledge::Accept).await, ["open"]);
        });
    }
}
