//! A compacted topic on a whole node.

use super::*;
use crate::protocol::records::batch::Batch;

const KEYS: u8 = 100;

/// Each key with a value of its own.
fn produce_all_keys(round: u8) -> ProduceRequest {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    for key in 0..KEYS {
        let (key, value) = (Some(vec![key].into()), Some(vec![round; 4000].into()));
        batch.push(NewRecord { timestamp_ms: -1, key, value, headers: vec![] });
    }
    let mut request = produce(1, -1);
    request.topic_data[0].partition_data[0].records = Some(Records::Bytes(batch.build()));
    request
}

/// The topic has several segments, and twelve values for each key. The cleaner has not run yet.
pub(super) async fn world_with_dirty_log() -> World {
    let world = World::start(&[
        ("log.cleanup.policy", "compact"),
        ("log.segment.bytes", "1048576"),
        ("log.cleaner.backoff.ms", "1000"),
        ("log.flush.offset.checkpoint.interval.ms", "1000"),
    ])
    .await;
    let mut peer = world.connect().await;
    peer.create("t").await;
    for round in 0..12 {
        let answer = peer.call(&produce_all_keys(round), PRODUCE).await;
        assert_eq!(answer.responses[0].partition_responses[0].error_code, 0);
    }
    world
}

pub(super) fn log_bytes(world: &World) -> usize {
    let disk = world.env.disk();
    let paths = disk.paths().into_iter().filter(|path| path.starts_with("/disk/data/t-0"));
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
    assert!(String::from_utf8(checkpoint).unwrap().starts_with("0\n1\nt 0 "));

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
