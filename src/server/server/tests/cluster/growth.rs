//! Work that must not grow with the partitions of a broker, or begin again with each restart.

use super::*;

mod meter;
mod scene;
mod table;

async fn topics_with_one_record(cluster: &Cluster, count: usize, replicas: &[i32]) -> Vec<Topic> {
    let mut writer = Appender::new(cluster).await;
    let mut topics = Vec::new();
    for number in 0..count {
        let topic = cluster.create_on(&format!("log-{number}"), replicas).await;
        writer.write(&topic, 1).await;
        topics.push(topic);
    }
    topics
}

async fn restart_first_node(cluster: &mut Cluster) -> MemoryDisk {
    let disk = cluster.stop(1).await;
    cluster.start_node(1, disk.clone());
    cluster.wait_until_ready().await;
    disk
}

#[test]
fn a_full_response_searches_no_further_partition() {
    run(async {
        let mut cluster = Cluster::start().await;
        let topics = topics_with_one_record(&cluster, 30, &[1]).await;
        // Afterwards no batch is found in memory.
        let disk = restart_first_node(&mut cluster).await;

        let mut client = cluster.client();
        let mut targets = Vec::new();
        for topic in &topics {
            cluster.read(topic, 1).await;
            targets.push(FetchTarget::new(&client.topic(&topic.name).await.unwrap(), 0, Offset(0)));
        }

        // A batch has about 76 bytes. After the first one there is no room, or room for a header.
        for bytes_max in [1, 145] {
            let options = FetchOptions { bytes_max, ..FetchOptions::default() };
            let mut bytes_read = Vec::new();
            for named in [&targets[..10], &targets[..]] {
                let before = disk.bytes_read();
                client.fetch_partitions(Some(NodeId(1)), named, &options, None).await.unwrap();
                bytes_read.push(disk.bytes_read() - before);
            }
            assert!(bytes_read[1] < bytes_read[0] + 5 * 76, "{bytes_max}: {bytes_read:?}");
        }
    });
}

#[test]
fn the_scrubber_reaches_every_log_although_no_run_is_long_enough_for_a_pass() {
    const RECORDS: usize = 70;
    run(async {
        // Each log takes one second.
        let options =
            vec![("log.scrub.interval.ms", "1000"), ("log.scrub.io.max.bytes.per.second", "65536")];
        let mut cluster = Cluster::start_with(options).await;
        let topics = topics_with_one_record(&cluster, 16, &[2, 1]).await;
        let segment = |topic: &Topic| format!("/disk/data/{}-0/{:020}.log", topic.name, 0);

        let disk = cluster.stop(1).await;
        let contents = || -> Vec<_> {
            topics.iter().map(|topic| disk.contents(Path::new(&segment(topic))).unwrap()).collect()
        };
        let intact = contents();
        topics.iter().for_each(|topic| disk.flip_bit(Path::new(&segment(topic)), RECORDS));
        cluster.start_node(1, disk.clone());
        cluster.wait_until_ready().await;

        for _ in 0..5 {
            sleep(Duration::from_millis(4500)).await;
            restart_first_node(&mut cluster).await;
        }
        assert!(contents() == intact, "each corrupt batch is found and repaired");
    });
}
