//! Tests of a cluster in which a batch on the leader is corrupt.

use super::*;
use crate::env::disk::{Disk, File, Open};
use crate::protocol::records::batch::Batch;

const OLD: &str = "/disk/data/old-0/00000000000000000000.log";

impl Cluster {
    fn segment(&self, id: usize) -> Vec<u8> {
        let disk = &self.nodes[id - 1].as_ref().expect("it runs").disk;
        disk.contents(Path::new(OLD)).unwrap_or_default()
    }

    /// Flips the lowest bit of a byte of the fifth batch. Returns the position of the batch.
    fn corrupt(&self, id: usize, byte: usize) -> usize {
        let segment = self.segment(id);
        let batches = Batch::split_all(Bytes::from(segment.clone())).unwrap();
        let at: usize = batches[..4].iter().map(|batch| batch.size_bytes() as usize).sum();
        let disk = &self.nodes[id - 1].as_ref().expect("it runs").disk;
        let file = disk.open(Path::new(OLD), Open::Existing).unwrap();
        let flipped = [segment[at + byte] ^ 1];
        file.write_at((at + byte) as u64, &[std::io::IoSlice::new(&flipped)]).unwrap();
        at
    }
}

#[test]
fn a_partition_that_cannot_be_copied_delays_no_other() {
    run(async {
        let options =
            vec![("replica.fetch.backoff.ms", "3600000"), ("replica.lag.time.max.ms", "3600000")];
        let cluster = Cluster::start_with(options).await;
        let old = cluster.create_on("old", &[1]).await;
        let other = cluster.create_on("other", &[1, 3]).await;
        let mut writer = Appender::new(&cluster).await;
        writer.write(&old, 10).await;
        let corrupt_at = cluster.corrupt(1, 70);
        cluster.begin_move(&old, &[1, 3]).await;
        wait_until("the batches before it are copied", || cluster.segment(3).len() == corrupt_at)
            .await;
        writer.write(&other, 10).await;
        assert_eq!(cluster.segment(3).len(), corrupt_at);
    });
}

/// The first segment of the topic is closed, and has more than five batches.
async fn scrubbed_topic(replicas: &[i32]) -> (Cluster, Topic) {
    let options = vec![
        ("log.scrub.interval.ms", "500"),
        ("log.index.size.max.bytes", "64"),
        ("log.index.interval.bytes", "1"),
    ];
    let cluster = Cluster::start_with(options).await;
    let old = cluster.create_on("old", replicas).await;
    Appender::new(&cluster).await.write(&old, 20).await;
    (cluster, old)
}

#[test]
fn the_scrubber_keeps_replicas_of_which_none_is_intact() {
    run(async {
        let (cluster, old) = scrubbed_topic(&[1, 2, 3]).await;
        for id in 1..=3 {
            cluster.corrupt(id, 70);
        }
        let corrupt = cluster.segment(1);

        sleep(Duration::from_secs(5)).await;

        assert!((1..=3).all(|id| cluster.segment(id) == corrupt));
        cluster.wait_for_isr(&old, 3).await;
    });
}

#[test]
fn a_replica_with_a_corrupt_batch_keeps_its_log_and_stays_in_the_isr() {
    run(async {
        let (cluster, old) = scrubbed_topic(&[1, 2, 3]).await;
        cluster.corrupt(2, 70);
        let corrupt = cluster.segment(2);

        sleep(Duration::from_secs(5)).await;

        assert_eq!(cluster.segment(2), corrupt);
        cluster.wait_for_isr(&old, 3).await;
    });
}
