//! Metrics and health checks.

use super::harness::Machine;

#[test]
fn a_scrape_shows_the_traffic_the_offsets_and_the_lag() {
    let machine = Machine::with_open_node("");
    let mut wire = machine.connect();
    wire.create("orders", 1, &[]);
    wire.append("orders", &["a"]);
    machine.run("group seek billing --topic orders --to end");
    wire.append("orders", &["b", "c"]);

    assert_eq!(machine.get("/livez").status, 200);
    assert_eq!(machine.get("/readyz").status, 200);
    assert_eq!(machine.get("/readyz/caught-up").status, 200);
    let metrics = machine.get("/metrics").body;
    for sample in [
        "ottla_ready 1",
        r#"kafka_server_brokertopicmetrics_messagesin_total{topic="orders"} 3"#,
        r#"kafka_topic_partition_current_offset{topic="orders",partition="0"} 3"#,
        r#"kafka_consumergroup_lag{consumergroup="billing",topic="orders",partition="0"} 2"#,
    ] {
        assert!(metrics.lines().any(|line| line == sample), "{sample} is not in:\n{metrics}");
    }
}

#[test]
fn a_scrape_has_the_partitions_of_all_log_directories() {
    let mut machine = Machine::new();
    let flags = format!("--listen {} -D log.dirs=first,second", machine.address());
    machine.serve(&flags);
    machine.connect().create("orders", 4, &[]);
    machine.run("group seek billing --topic orders --to end");

    let metrics = machine.get("/metrics").body;
    let lags = metrics.lines().filter(|line| line.starts_with("kafka_consumergroup_lag{"));
    assert_eq!(lags.count(), 4, "{metrics}");
}
