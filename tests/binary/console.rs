//! The API of the web console, its guard and its login.

use ottla_client::group::assignor::encode_assignment;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use ottla_protocol::wire::Text;
use serde_json::json;

use super::harness::{ADMIN, Machine, OPEN_ACLS, Response};
use crate::node::harness::eventually;

const JSON: &str = "Content-Type: application/json";
const CREATE: &str = "POST /api/topics";
const ORDERS: &str = r#"{"name": "orders"}"#;

/// The header with which a browser goes on after this answer to its login.
pub fn cookie_of(login: &Response) -> String {
    let mut lines = login.head.lines();
    let cookie = lines.find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
    format!("Cookie: {}", cookie.expect("a login sets a cookie"))
}

#[test]
fn a_topic_is_created_written_searched_and_deleted() {
    let machine = Machine::with_open_node("");
    assert!(machine.get("/").body.contains("app.js"));

    machine.http(CREATE, &[JSON], ORDERS).json();
    assert_eq!(machine.get("/api/topics").json()["items"][0]["name"], "orders");

    let values = [r#"{"total":5}"#, r#"{"total":500}"#];
    for value in values {
        let record = json!({"topic": "orders", "value": value});
        machine.http("POST /api/records", &[JSON], &record.to_string()).json();
    }
    assert_eq!(machine.connect().read_all("orders"), values);

    let search = "/api/export?topic=orders&from=start&format=jsonl&filter=value.total%3E100";
    let only_match = machine.get(search).json();
    assert_eq!(only_match["offset"], 1);
    assert_eq!(only_match["value"], values[1]);

    machine.get(&search.replace("filter", "where")).refuses(400, r#"\"where\" is unknown"#);
    let with_own_parameter = machine.get(&format!("{search}&_=1"));
    assert!(with_own_parameter.head.contains("ottla-warning: the parameter \"_\" is unknown"));
    assert_eq!(with_own_parameter.json(), only_match);

    machine.http("DELETE /api/topic?name=orders", &[], "").json();
    assert_eq!(machine.get("/api/topics").json()["items"], json!([]));
}

#[test]
fn the_guard_refuses_what_another_web_page_could_send() {
    let machine = Machine::with_open_node("");
    let create = |headers: &[&str]| machine.http(CREATE, headers, ORDERS);

    create(&[JSON, "Host: other.example"]).refuses(403, "host name");
    create(&[JSON, "Origin: http://other.example"]).refuses(403, "another web page");
    create(&[JSON, "Sec-Fetch-Site: cross-site"]).refuses(403, "another web page");
    create(&["Content-Type: text/plain"]).refuses(415, "application/json");
    assert_eq!(machine.get("/api/topics").json()["items"], json!([]));

    create(&[JSON, "Origin: http://localhost", "Sec-Fetch-Site: same-origin"]).json();
}

#[test]
fn a_read_only_console_changes_nothing() {
    let machine = Machine::with_open_node("-D console.read.only=true");

    machine.http(CREATE, &[JSON], ORDERS).refuses(403, "read-only");
    assert_eq!(machine.get("/api/topics").json()["items"], json!([]));
}

#[test]
fn the_console_of_a_secure_node_needs_a_login_and_acts_as_its_user() {
    let machine = Machine::with_secure_node();
    machine.pipe("right\n", &format!("user add shop --password-stdin {ADMIN}")).succeeds();
    let log_in = |password: &str| {
        let form = json!({"user": "shop", "password": password});
        machine.http("POST /api/session", &[JSON], &form.to_string())
    };
    machine.get("/api/topics").refuses(401, "log in first");
    log_in("wrong").refuses(401, "the login was refused");

    let cookie = cookie_of(&log_in("right"));
    machine.http("GET /api/topics", &[&format!("{cookie}x")], "").refuses(401, "log in first");

    machine.http(CREATE, &[JSON, &cookie], ORDERS).refuses(403, "AUTHORIZATION_FAILED");
    machine.run(&format!("acl allow --user shop --operation create --topic orders {ADMIN}"));
    machine.http(CREATE, &[JSON, &cookie], ORDERS).json();

    machine.http("DELETE /api/session", &[&cookie], "").json();
    machine.http("GET /api/topics", &[&cookie], "").refuses(401, "log in first");
}

#[test]
fn a_session_ends_with_the_password_that_began_it() {
    let machine = Machine::with_secure_node();
    machine.pipe("leaked", &format!("user add shop --password-stdin {ADMIN}")).succeeds();
    let form = json!({"user": "shop", "password": "leaked"}).to_string();
    let cookie = cookie_of(&machine.http("POST /api/session", &[JSON], &form));
    let status = || machine.http("GET /api/topics", &[&cookie], "").status;

    machine.pipe("other", &format!("user add billing --password-stdin {ADMIN}")).succeeds();
    assert_eq!(status(), 200);

    machine.pipe("new", &format!("user password shop --password-stdin {ADMIN}")).succeeds();
    eventually("the session ends", || status() == 401);
}

#[test]
fn a_search_with_a_limit_goes_on_while_records_remain_and_one_with_a_page_size_ends() {
    let machine = Machine::with_open_node("");
    machine.pipe("a\nb\nc\nd\ne\n", "produce orders").succeeds();
    let offsets = |query: &str| {
        let request = format!("POST /api/search?topic=orders&{query}");
        let mut offsets = Vec::new();
        let mut cursor = json!(null);
        loop {
            let step =
                machine.http(&request, &[JSON], &json!({"cursor": cursor}).to_string()).json();
            let records = step["records"].as_array().unwrap();
            assert!(records.len() <= 2, "{step}");
            offsets.extend(records.iter().map(|record| record["offset"].as_i64().unwrap()));

            cursor = step["cursor"].clone();
            if cursor.is_null() {
                offsets.sort_unstable();
                return offsets;
            }
        }
    };

    assert_eq!(offsets("limit=2"), [0, 1, 2, 3, 4]);
    assert_eq!(offsets("limit=2&page_size=3"), [2, 3, 4]);
    let forward = "POST /api/search?topic=orders&from=start&page_size=3";
    machine.http(forward, &[JSON], "{}").refuses(400, "page_size");
}

/// Joins a classic group alone, and as its leader takes these partitions.
pub fn assign(machine: &Machine, group: &str, topic: &str, partitions: u32) {
    let mut wire = machine.connect();
    let protocols = vec![JoinGroupRequestProtocol { name: "range".into(), ..Default::default() }];
    let join = JoinGroupRequest {
        group_id: Text::new(group),
        session_timeout_ms: 300_000,
        rebalance_timeout_ms: 300_000,
        protocol_type: "consumer".into(),
        protocols,
        ..JoinGroupRequest::default()
    };
    let joined = wire.call(&join, 2);
    assert_eq!(joined.error_code, 0);

    let assignment = encode_assignment(&[(topic.to_owned(), (0..partitions).collect())].into());
    let own = SyncGroupRequestAssignment {
        member_id: joined.member_id.clone(),
        assignment: assignment.unwrap(),
    };
    let sync = SyncGroupRequest {
        group_id: Text::new(group),
        generation_id: joined.generation_id,
        member_id: joined.member_id,
        assignments: vec![own],
        ..SyncGroupRequest::default()
    };
    assert_eq!(wire.call(&sync, 1).error_code, 0);
}

#[test]
fn a_group_that_is_too_large_for_a_request_fails_its_own_page_and_no_other() {
    let machine =
        Machine::with_open_node(&format!("{OPEN_ACLS} -D group.initial.rebalance.delay.ms=0"));
    machine.pipe("one\n", "produce orders").succeeds();
    machine.run("group seek billing --topic orders --to start");
    assign(&machine, "long-name", &"x".repeat(30_000), 20_000);
    assign(&machine, "many", "orders", 230_000);

    // The pages of an operator have room for both groups.
    assert_eq!(machine.get("/api/overview/lag").json()["lag"], 2);
    assert_eq!(machine.get("/api/group?name=long-name").json()["partitions"]["total"], 0);
    assert_eq!(machine.get("/api/group?name=many").json()["partitions"]["total"], 1);

    machine.run("acl deny --user ANONYMOUS --operation describe --cluster");
    eventually("the user is no operator", || machine.get("/api/traffic").status == 403);
    machine.get("/api/group?name=many").refuses(409, "48 MiB");
    let groups = machine.get("/api/groups").json();
    assert_eq!(groups["items"][0]["lag"], 1);
    assert!(
        groups["warnings"][0].as_str().unwrap().contains("many (this is too large"),
        "{groups}"
    );
}

#[test]
fn brokers_are_listed_with_the_address_that_clients_use() {
    let mut machine = Machine::new();
    machine.serve(&format!(
        "--data-dir data -D listeners=CLIENT://{},INTERNAL://{} \
         -D listener.security.protocol.map=CLIENT:PLAINTEXT,INTERNAL:PLAINTEXT \
         -D inter.broker.listener.name=INTERNAL -D http.client.listener=CLIENT",
        machine.address(),
        machine.controller_address()
    ));

    assert_eq!(machine.get("/api/brokers").json()["brokers"][0]["address"], machine.address());
}
