//! Metrics and health checks.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::harness::{ADMIN, Machine, Response, SECURE_NODE, scram};
use crate::node::harness::eventually;

fn scrape_as(machine: &Machine, user: &str, password: &str) -> Response {
    let login = STANDARD.encode(format!("{user}:{password}"));
    machine.http("GET /metrics", &[&format!("Authorization: Basic {login}")], "")
}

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

#[test]
fn a_secure_node_gives_its_metrics_to_an_account_that_can_do_nothing_else() {
    let machine = Machine::with_secure_node();
    machine.pipe("one", &format!("produce salaries {ADMIN}")).succeeds();
    let password = machine.read("security/metrics.password");
    let password = password.trim();

    let stranger = machine.get("/metrics");
    assert!(stranger.head.contains("www-authenticate: Basic"), "{stranger:?}");
    stranger.refuses(401, "log in");
    scrape_as(&machine, "metrics", "wrong").refuses(401, "the login was refused");
    assert!(scrape_as(&machine, "metrics", password).body.contains(r#"topic="salaries""#));
    assert_eq!(machine.get("/readyz").status, 200);

    let login = scram("metrics", password);
    assert_eq!(machine.run(&format!("topic list --json {login}")), "");
    machine.try_run(&format!("consume salaries -e {login}")).fails(6, "AUTHORIZATION_FAILED");
    machine.try_run(&format!("acl list {login}")).fails(6, "AUTHORIZATION_FAILED");
}

#[test]
fn another_user_gets_the_metrics_while_it_has_the_right_and_its_password() {
    let machine = Machine::with_secure_node();
    let status = |password| scrape_as(&machine, "shop", password).status;
    machine.pipe("first", &format!("user add shop --password-stdin {ADMIN}")).succeeds();
    scrape_as(&machine, "shop", "first").refuses(403, "metrics.readers");

    machine.run(&format!("acl allow --user shop --operation describe --cluster {ADMIN}"));
    eventually("the right applies", || status("first") == 200);

    machine.pipe("second", &format!("user password shop --password-stdin {ADMIN}")).succeeds();
    eventually("the new password applies", || status("second") == 200);
    assert_eq!(status("first"), 401);
}

#[test]
fn a_secure_node_gives_its_metrics_without_a_login_if_it_is_told_to() {
    let mut machine = Machine::with_secure_node();
    machine.kill();
    machine.serve(&format!("{SECURE_NODE} -D metrics.readers=User:ANONYMOUS"));

    assert_eq!(machine.get("/metrics").status, 200);
    machine.get("/api/topics").refuses(401, "log in first");
}

#[test]
fn a_web_page_cannot_read_the_metrics_of_a_node_without_logins() {
    let machine = Machine::with_open_node("-D console.hosts=own.example");
    let scrape = |host: &str| machine.http("GET /metrics", &[&format!("Host: {host}")], "");

    scrape("other.example").refuses(403, "console.hosts");
    scrape("intranet").refuses(403, "console.hosts");
    assert_eq!(scrape("own.example").status, 200);
    assert_eq!(scrape("192.0.2.1:8092").status, 200);
}
