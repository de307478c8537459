//! Work that must not grow with the partitions of a broker, or begin again with each restart.

use ottla_client::fetch_session::request_without_session;
use ottla_protocol::wire::Records;

use super::*;

mod memory;
mod meter;
mod played;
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
fn batches_above_the_limit_of_their_partitions_keep_no_other_partition_out_of_a_response() {
    run(async {
        let mut cluster = Cluster::start().await;
        let mut writer = Appender::new(&cluster).await;
        let mut topics = Vec::new();
        for value_bytes in [1000; 12].into_iter().chain([10]) {
            let topic = cluster.create_on(&format!("log-{}", topics.len()), &[1]).await;
            let value = Some(Bytes::from(vec![7; value_bytes]));
            let record =
                NewRecord { timestamp_ms: 1_767_225_600_000, value, ..NewRecord::default() };
            let mut requests = [vec![writer.producer.build_batch(&topic, 0, vec![record])]];
            writer.producer.deliver(&mut requests).await;
            topics.push(topic);
        }
        restart_first_node(&mut cluster).await;

        let mut client = cluster.client();
        let mut targets = Vec::new();
        for topic in &topics {
            cluster.read(topic, 1).await;
            targets.push(FetchTarget::new(&client.topic(&topic.name).await.unwrap(), 0, Offset(0)));
        }

        let options = FetchOptions { bytes_max: 500, ..FetchOptions::default() };
        let mut request = request_without_session(&targets, &options);
        request.max_bytes = 1 << 20;

        let response = client.call(Some(NodeId(1)), &request).await.unwrap();
        let small = &response.responses.last().unwrap().partitions[0];
        assert!(matches!(&small.records, Some(Records::Bytes(bytes)) if !bytes.is_empty()));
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
