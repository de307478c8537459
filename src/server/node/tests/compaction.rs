//! A compacted topic on a whole node.

use ottla_protocol::records::batch::Batch;

use super::*;

const KEYS: u8 = 100;

/// Each key with a value of its own.
fn produce_all_keys(topic: &str, round: u8) -> ProduceRequest {
    produce_all_keys_at(topic, round, -1)
}

fn produce_all_keys_at(topic: &str, round: u8, timestamp_ms: i64) -> ProduceRequest {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    for key in 0..KEYS {
        let (key, value) = (Some(vec![key].into()), Some(vec![round; 4000].into()));
        batch.push(NewRecord { timestamp_ms, key, value, headers: vec![] });
    }
    let mut request = produce(1, -1);
    request.topic_data[0].name = Text::new(topic);
    request.topic_data[0].partition_data[0].records = Some(Records::Bytes(batch.build()));
    request
}

async fn write_rounds(peer: &mut Peer, topic: &str, rounds: u8) {
    for round in 0..rounds {
        let answer = peer.call(&produce_all_keys(topic, round), PRODUCE).await;
        assert_eq!(answer.responses[0].partition_responses[0].error_code, 0);
    }
}

/// The topic has several segments, and twelve values for each key. The cleaner has not run yet.
pub(super) async fn world_with_dirty_log() -> World {
    world_with_dirty_log_and(&[]).await
}

async fn world_with_dirty_log_and(options: &[(&str, &str)]) -> World {
    let own = [
        ("log.cleanup.policy", "compact"),
        ("log.segment.bytes", "1048576"),
        ("log.cleaner.backoff.ms", "1000"),
    ];
    let world = World::start(&[&own, options].concat()).await;
    let mut peer = world.connect().await;
    peer.create("t").await;
    write_rounds(&mut peer, "t", 12).await;
    world
}

pub(super) fn log_bytes(world: &World) -> usize {
    bytes_of(world, "t")
}

/// The entry of the topic in `cleaner-offset-checkpoint`.
fn cleaned_end(world: &World, topic: &str) -> i64 {
    let file = world.env.disk().contents(Path::new("/disk/data/cleaner-offset-checkpoint"));
    let (text, name) =
        (String::from_utf8(file.unwrap_or_default()).unwrap(), format!("{topic} 0 "));
    text.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).unwrap_or(0)
}

fn bytes_of(world: &World, topic: &str) -> usize {
    let (disk, dir) = (world.env.disk(), format!("/disk/data/{topic}-0"));
    let paths = disk.paths().into_iter().filter(|path| path.starts_with(&dir));
    let logs = paths.filter(|path| path.extension().is_some_and(|it| it == "log"));
    logs.filter_map(|path| disk.contents(&path)).map(|bytes| bytes.len()).sum()
}

#[tokio::test]
async fn a_compacted_topic_shrinks_to_the_last_value_of_each_key() {
    let world = world_with_dirty_log().await;
    let (disk, mut peer) = (world.env.disk(), world.connect().await);
    let before = log_bytes(&world);
    world.pass(30 * SECOND).await;
    assert!(log_bytes(&world) < before / 3, "{} of {before} bytes are left", log_bytes(&world));
    let checkpoint = disk.contents(Path::new("/disk/data/cleaner-offset-checkpoint")).unwrap();
    assert!(String::from_utf8(checkpoint).unwrap().starts_with("0\n2\nt 0 "));

    let mut latest = [0; KEYS as usize];
    let (mut next, end) = (0, 12 * i64::from(KEYS));
    while next < end {
        let mut request = fetch();
        request.topics[0].partitions[0].fetch_offset = next;
        let answer = peer.call(&request, 4).await;
        let partition = answer.responses[0].partitions[0].clone();
        let Some(Records::Bytes(mut records)) = partition.records else { panic!("{partition:?}") };
        while let Ok(Some(batch)) = Batch::split(&mut records) {
            next = batch.next_offset().0;
            for record in batch.records(1 << 20).map(Result::unwrap) {
                latest[usize::from(record.key.unwrap()[0])] = record.value.unwrap()[0];
            }
        }
    }
    assert_eq!(latest, [11; KEYS as usize]);
}

#[tokio::test]
async fn a_closed_segment_is_compacted_without_waiting_for_the_periodic_checkpoint() {
    let rare = [("log.flush.offset.checkpoint.interval.ms", "3600000")];
    let world = world_with_dirty_log_and(&rare).await;
    world.pass(15 * SECOND).await;
    assert_eq!(cleaned_end(&world, "t"), 10 * i64::from(KEYS));
}

#[tokio::test]
async fn old_values_leave_a_quiet_topic_after_the_longest_lag() {
    // The timestamps are missing, far in the past, or far in the future.
    for (flush_messages, timestamp_ms) in [("1000000", -1), ("1", 1), ("1", i64::MAX / 2)] {
        // The partition is packed after its checkpoint, and no dirty ratio asks for a cleaning.
        let world = World::start(&[
            ("log.cleanup.policy", "compact"),
            ("log.cleaner.backoff.ms", "1000"),
            ("log.cleaner.max.compaction.lag.ms", "130000"),
            ("log.cleaner.min.cleanable.ratio", "1"),
            ("log.flush.interval.messages", flush_messages),
            ("log.message.timestamp.after.max.ms", "9223372036854775807"),
        ])
        .await;
        let mut peer = world.connect().await;
        peer.create("t").await;
        for round in 0..3 {
            peer.call(&produce_all_keys_at("t", round, timestamp_ms), PRODUCE).await;
        }
        let written = log_bytes(&world);

        world.pass(125 * SECOND).await;
        assert_eq!(log_bytes(&world), written);

        world.pass(20 * SECOND).await;
        assert_eq!(cleaned_end(&world, "t"), 3 * i64::from(KEYS));
        assert!(log_bytes(&world) < written / 2);
    }
}

#[tokio::test]
async fn a_slow_cleaning_ends_under_retention_and_steady_writes_and_other_logs_follow() {
    let world = world_with_dirty_log_and(&[
        ("log.cleanup.policy", "compact,delete"),
        ("log.retention.bytes", "4000000"),
        ("log.retention.check.interval.ms", "1000"),
        ("log.cleaner.io.max.bytes.per.second", "1000000"),
    ])
    .await;
    let mut peer = world.connect().await;
    peer.create("other").await;
    write_rounds(&mut peer, "other", 5).await;
    let mut largest = 0;
    for _ in 0..40 {
        write_rounds(&mut peer, "t", 1).await;
        world.pass(SECOND).await;
        largest = largest.max(log_bytes(&world));
    }
    assert_eq!(cleaned_end(&world, "other"), 4 * i64::from(KEYS));
    assert!(cleaned_end(&world, "t") > 20 * i64::from(KEYS), "{}", cleaned_end(&world, "t"));
    assert!(largest < 12_000_000, "retention follows each cleaning: {largest} bytes");
}

#[tokio::test]
async fn a_log_whose_cleaning_always_fails_does_not_hold_up_the_others() {
    let world = world_with_dirty_log().await;
    let is_cleaned_file = |path: &Path| {
        path.starts_with("/disk/data/t-0") && path.extension().is_some_and(|it| it == "cleaned")
    };
    let full = std::io::ErrorKind::StorageFull;
    let mut is_open = false;
    // The removal that follows a failed open succeeds.
    world.env.disk().set_fault(move |path| {
        is_open = is_cleaned_file(path) && !is_open;
        is_open.then_some(full)
    });
    let mut peer = world.connect().await;
    peer.create("other").await;
    write_rounds(&mut peer, "other", 5).await;
    world.pass(15 * SECOND).await;
    // This part is less dirty than the other log.
    write_rounds(&mut peer, "other", 6).await;
    world.pass(15 * SECOND).await;
    assert_eq!((cleaned_end(&world, "t"), cleaned_end(&world, "other")), (0, 10 * i64::from(KEYS)));
}
