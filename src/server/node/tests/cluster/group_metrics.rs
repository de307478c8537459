//! Which groups have series in `/metrics` when there is no room for all.

use ottla_client::group::Committer;
use ottla_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;

use super::*;

const HTTP_ADDRESS: &str = "127.0.0.1:8080";
const PARTITIONS: u32 = 5;

impl Cluster {
    /// Starts node 1, with an HTTP listener.
    pub(super) fn start_with_metrics(&mut self, disk: MemoryDisk) {
        self.options.push(("http.listener", HTTP_ADDRESS));
        self.start_node(1, disk);
        self.options.pop();
    }

    pub(super) async fn scrape(&self) -> String {
        let connection = self.env.net().connect(HTTP_ADDRESS.parse().unwrap()).await;
        let (mut reader, mut writer) = connection.unwrap().split();
        let request = "GET /metrics HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n";
        writer.write_all(request.as_bytes()).await.unwrap();

        let mut response = String::new();
        reader.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        response
    }
}

/// Of the only member of a group that node 1 coordinates. Epoch 0 joins, and -1 leaves.
pub(super) async fn heartbeat(
    client: &mut Client<MemoryEnv>,
    group: &str,
    topic: &str,
    member_epoch: i32,
) -> Committer {
    let request = ConsumerGroupHeartbeatRequest {
        group_id: Text::new(group),
        member_id: "only".into(),
        member_epoch,
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![Text::new(topic)]),
        topic_partitions: Some(Vec::new()),
        ..ConsumerGroupHeartbeatRequest::default()
    };
    let response = client.call(Some(NodeId(1)), &request).await.unwrap();
    assert_eq!(response.error_code, 0, "{response:?}");
    Committer { member_id: request.member_id, generation: response.member_epoch }
}

/// A scrape with room for 1,000 series. Beside the abandoned groups, one has a member. Its name
/// comes last in the coordinator's order.
async fn scrape_beside_abandoned_groups(count: usize) -> String {
    let mut cluster = Cluster::new(vec![("metrics.series.max", "1000")]);
    cluster.start_with_metrics(empty_disk());
    (2..=3).for_each(|id| cluster.start_node(id, empty_disk()));
    cluster.wait_until_ready().await;
    cluster.create_on("__consumer_offsets", &[1]).await;

    let mut client = cluster.client();
    client.create_topic("orders", PARTITIONS as i32, &[]).await.unwrap();
    let topic = client.topic("orders").await.unwrap();
    Appender::new(&cluster).await.write(&topic, 7).await;
    let offsets = [(topic, (0..PARTITIONS).map(|index| (index, Offset(0))).collect())];

    let no_member = Committer::administrator();
    for number in 0..count {
        client.commit_offsets(&format!("abandoned-{number}"), &no_member, &offsets).await.unwrap();
    }
    let member = heartbeat(&mut client, "with-member", "orders", 0).await;
    client.commit_offsets("with-member", &member, &offsets).await.unwrap();

    // Node 1 may be a follower, which learns the high watermark with its next fetch.
    sleep(SECOND).await;
    cluster.scrape().await
}

fn count_series(text: &str, start: &str) -> usize {
    text.lines().filter(|line| line.starts_with(start)).count()
}

fn assert_has_all_series(text: &str, group: &str) {
    let families = [
        "kafka_consumergroup_lag",
        "kafka_consumergroup_current_offset",
        "ottla_consumergroup_lag",
        "ottla_consumergroup_lag_seconds",
    ];
    for family in families {
        let start = format!("{family}{{consumergroup=\"{group}\",");
        assert_eq!(count_series(text, &start), PARTITIONS as usize, "{start}");
    }
}

#[test]
fn groups_with_recent_commits_have_all_their_series() {
    run(async {
        let text = scrape_beside_abandoned_groups(15).await;
        assert_has_all_series(&text, "abandoned-9");
        assert_eq!(count_series(&text, "ottla_metrics_series_dropped 0"), 1);
    });
}

#[test]
fn many_groups_without_members_get_half_of_the_room_and_the_scrape_says_what_it_lacks() {
    run(async {
        let text = scrape_beside_abandoned_groups(60).await;
        assert_has_all_series(&text, "with-member");

        // Each group has 23 series, and 488 are for those without members.
        assert_eq!(
            count_series(&text, "kafka_consumergroup_lag{consumergroup=\"abandoned"),
            21 * 5
        );
        assert_eq!(count_series(&text, "ottla_metrics_series_dropped 0"), 0);
    });
}

#[test]
fn a_flood_of_groups_without_members_displaces_neither_a_live_group_nor_a_replica() {
    run(async {
        let text = scrape_beside_abandoned_groups(300).await;
        assert_has_all_series(&text, "with-member");
        assert_eq!(count_series(&text, "kafka_log_log_numlogsegments{topic=\"orders\""), 5);
    });
}
