//! Replicas that move from one log directory to another.

use ottla_base::env::disk::Disk;
use ottla_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use ottla_protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use ottla_protocol::messages::describe_log_dirs_response::DescribeLogDirsTopic;
use ottla_protocol::records::batch::Batch;

use super::*;

const OPTIONS: [(&str, &str); 2] =
    [("log.dirs", "/disk/a,/disk/b"), ("log.segment.bytes", "1048576")];

impl Peer {
    /// The error codes of moves of partition `index` of the topic to `path`.
    async fn move_to(&mut self, path: &str, index: i32) -> i16 {
        let topic = AlterReplicaLogDirTopic { name: Text::new("t"), partitions: vec![index] };
        let dir = AlterReplicaLogDir { path: Text::new(path), topics: vec![topic] };
        let answer = self.call(&AlterReplicaLogDirsRequest { dirs: vec![dir] }, 2).await;
        answer.results[0].partitions[0].error_code
    }

    /// The directory that serves the topic, and the one that it moves to.
    async fn places(&mut self) -> (String, Option<String>) {
        let answer = self.call(&DescribeLogDirsRequest { topics: None }, 4).await;
        let of = |is_future: bool| {
            let has = |topics: &[DescribeLogDirsTopic]| {
                let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
                partitions.any(|partition| partition.is_future_key == is_future)
            };
            let found = answer.results.iter().find(|result| has(&result.topics));
            found.map(|result| result.log_dir.to_string())
        };
        (of(false).expect("it is served"), of(true))
    }

    /// Writes some records. False if the partition does not take them now.
    async fn write(&mut self, count: usize) -> bool {
        let answer = self.call(&produce(count, -1), PRODUCE).await;
        match answer.responses[0].partition_responses[0].error_code {
            0 => true,
            // The client asks who leads, and comes back.
            6 => false,
            code => panic!("error {code}"),
        }
    }

    /// Reads from the start to the end, and counts the records.
    async fn read_all(&mut self) -> i64 {
        let mut next = 0;
        loop {
            let mut request = fetch();
            request.topics[0].partitions[0].fetch_offset = next;
            let answer = self.call(&request, 4).await;
            let partition = answer.responses[0].partitions[0].clone();
            if partition.error_code == 6 {
                // The log is just taking its new place.
                settle().await;
                continue;
            }
            assert_eq!(partition.error_code, 0);
            let Some(Records::Bytes(mut records)) = partition.records else {
                panic!("{partition:?}");
            };
            let before = next;
            while let Ok(Some(batch)) = Batch::split(&mut records) {
                batch.verify_crc().unwrap();
                assert_eq!(batch.base_offset().0, next, "nothing is missing");
                next = batch.next_offset().0;
            }
            if next == before {
                return next;
            }
        }
    }
}

#[tokio::test]
async fn a_replica_moves_while_it_is_written_and_a_power_loss_at_any_point_loses_nothing() {
    let world = World::start(&OPTIONS).await;
    let mut peer = world.connect().await;
    peer.create("t").await;
    let mut written = 0;
    for _ in 0..30 {
        assert!(peer.write(500).await);
        written += 500;
    }
    let (from, none) = peer.places().await;
    assert_eq!(none, None);
    let to = if from == "/disk/a" { "/disk/b" } else { "/disk/a" };
    world.env.disk().record_power_losses(7);
    let before = written;
    assert_eq!(peer.move_to(to, 0).await, 0);
    let mut rounds = 0;
    while peer.places().await != (to.to_owned(), None) {
        written += if peer.write(1).await { 1 } else { 0 };
        rounds += 1;
        assert!(rounds < 200, "{:?}", peer.places().await);
    }
    assert!(peer.write(1).await);
    written += 1;
    // A record may be there although its client was sent to look for the leader.
    assert!(peer.read_all().await >= written);
    let losses = world.env.disk().power_losses();
    let last = world.env.disk().after_power_loss(|bound| bound - 1);
    assert!(losses.len() > 10, "{} syncs", losses.len());
    for (at, (disk, least)) in
        losses.into_iter().map(|disk| (disk, before)).chain([(last, written)]).enumerate()
    {
        let world = World::start_on(disk, &OPTIONS).await;
        let found = world.connect().await.read_all().await;
        assert!(found >= least, "{found} of {least} records are left after power loss {at}");
    }
}

#[tokio::test]
async fn what_cannot_move_is_answered_with_kafkas_codes() {
    let world = World::start(&OPTIONS).await;
    let mut peer = world.connect().await;
    peer.create("t").await;
    assert_eq!(peer.move_to("/disk/c", 0).await, 57);
    assert_eq!(peer.move_to("/disk/a", 9).await, 3);
    let (here, _) = peer.places().await;
    assert_eq!(peer.move_to(&here, 0).await, 0, "it is there already");
}

#[tokio::test]
async fn a_log_that_is_gone_does_not_begin_empty_in_another_directory() {
    let options = [OPTIONS[0], ("log.flush.offset.checkpoint.interval.ms", "1000")];
    let world = World::start(&options).await;
    let mut peer = world.connect().await;
    peer.create("t").await;
    assert!(peer.write(20).await);
    assert_eq!(peer.places().await.0, "/disk/a");
    assert_eq!(peer.move_to("/disk/b", 0).await, 0);
    // Long enough for a checkpoint. The controller learns of the move after ten seconds.
    world.pass(5 * SECOND).await;
    assert_eq!(peer.places().await, ("/disk/b".to_owned(), None));
    let disk = world.env.disk().after_power_loss(|bound| bound - 1);
    disk.remove_dir_all(Path::new("/disk/b/t-0")).unwrap();
    let world = World::start_on(disk, &OPTIONS).await;
    let answer = world.connect().await.call(&produce(1, -1), PRODUCE).await;
    assert_eq!(answer.responses[0].partition_responses[0].error_code, 56, "records are missing");
    assert!(!world.env.disk().exists(Path::new("/disk/a/t-0")).unwrap());
}

#[tokio::test]
async fn the_metadata_does_not_wait_until_a_full_disk_has_freed_a_deleted_topic() {
    use ottla_protocol::messages::delete_topics_request::DeleteTopicsRequest;

    let world = World::start(&[]).await;
    let mut peer = world.connect().await;
    peer.create("t").await;
    peer.call(&produce(1, -1), PRODUCE).await;
    world.pass(70 * SECOND).await;

    let disk = world.env.disk();
    let removals = disk.hold_removals().await;
    disk.set_fault(|path| {
        let is_checkpoint = path.to_string_lossy().contains("offset-checkpoint");
        is_checkpoint.then_some(std::io::ErrorKind::StorageFull)
    });
    let topic_names = vec![Text::new("t")];
    let request = DeleteTopicsRequest { topic_names, timeout_ms: 60_000, ..Default::default() };
    let frame = peer.frame(&request, 4);
    peer.send(&frame).await;
    let has_log = || disk.paths().iter().any(|path| path.starts_with("/disk/data/t-0"));

    world.pass(2 * SECOND).await;
    assert!(world.broker.image().topic("t").is_some(), "the deletion holds the metadata up");
    world.pass(10 * SECOND).await;
    assert!(world.broker.image().topic("t").is_none() && has_log());

    disk.set_fault(|_| None);
    drop(removals);
    world.pass(20 * SECOND).await;
    assert!(!has_log());
}

#[tokio::test]
async fn a_deleted_topic_leaves_a_disk_that_becomes_full_afterwards() {
    use ottla_protocol::messages::delete_topics_request::DeleteTopicsRequest;

    let world = World::start(&[]).await;
    let mut peer = world.connect().await;
    peer.create("t").await;
    peer.create("deleted").await;
    let topic_names = vec![Text::new("deleted")];
    peer.call(&DeleteTopicsRequest { topic_names, timeout_ms: 60_000, ..Default::default() }, 4)
        .await;

    let disk = world.env.disk();
    let has_log = || disk.paths().iter().any(|path| path.to_string_lossy().contains("deleted-0"));
    world.pass(10 * SECOND).await;
    assert!(has_log(), "its files remain for readers");

    world.broker.directories()[0].condition().on_full();
    world.pass(5 * SECOND).await;
    assert!(!has_log());
}
