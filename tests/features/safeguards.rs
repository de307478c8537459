//! No single step of a command or of the console locks everybody out, or ends all groups.

use serde_json::json;

use super::console::cookie_of;
use super::harness::{ADMIN, Machine, scram};
use crate::single_broker::harness::eventually;

const CONFLICT: i32 = 4;
const LAST_ADMINISTRATOR: &str = "is the last administrator";

#[test]
fn an_internal_topic_is_deleted_only_with_the_flag() {
    let machine = Machine::with_open_node("");
    machine.pipe("one", "produce orders").succeeds();
    machine.run("group seek billing --topic orders --to end");

    let delete = "topic delete orders __consumer_offsets --yes";
    machine.try_run(delete).fails(CONFLICT, "--allow-internal");
    machine.try_run(&format!("{delete} --dry-run")).fails(CONFLICT, "--allow-internal");
    let of_kafka = format!(
        "kafka-topics --bootstrap-server {} --delete --topic __consumer_offsets",
        machine.address()
    );
    let refused = machine.try_run(&of_kafka);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    let in_console = machine.http("DELETE /api/topic?name=__consumer_offsets", &[], "");
    in_console.refuses(409, "every group would lose its offsets");
    assert!(machine.run("group lag billing").contains("orders"));

    machine.run(&format!("{delete} --allow-internal"));
}

#[test]
fn the_last_administrator_is_deleted_only_with_the_flag() {
    let machine = Machine::with_secure_node();
    let delete = format!("user delete admin --yes {ADMIN}");
    machine.try_run(&delete).fails(CONFLICT, LAST_ADMINISTRATOR);

    let of_kafka = format!(
        "kafka-configs --bootstrap-server {} {ADMIN} --alter --entity-type users --entity-name admin \
         --delete-config SCRAM-SHA-512",
        machine.address()
    );
    machine.try_run(&of_kafka).fails(1, LAST_ADMINISTRATOR);

    let form = json!({"user": "admin", "password": machine.read("security/admin.password").trim()});
    let login =
        machine.http("POST /api/session", &["Content-Type: application/json"], &form.to_string());
    let in_console = machine.http("DELETE /api/users?name=admin", &[&cookie_of(&login)], "");
    in_console.refuses(409, LAST_ADMINISTRATOR);

    machine.run(&format!("user list {ADMIN}"));
    let _ = machine.try_run(&format!("{delete} --allow-lockout"));
    eventually("the account is gone", || {
        machine.try_run(&format!("user list {ADMIN}")).code == Some(6)
    });
}

#[test]
fn an_administrator_may_go_if_another_stays_who_then_keeps_the_right() {
    let machine = Machine::with_secure_node();
    machine.pipe("secret", &format!("user add ops --password-stdin {ADMIN}")).succeeds();
    machine.run(&format!("acl allow --user ops --operation all --cluster {ADMIN}"));

    let ops = scram("ops", "secret");
    machine.run(&format!("user delete admin --yes {ops}"));
    for step in [
        "acl delete --user ops --cluster --yes",
        "acl deny --user ops --operation alter --cluster",
        "user delete ops --yes",
    ] {
        machine.try_run(&format!("{step} {ops}")).fails(CONFLICT, LAST_ADMINISTRATOR);
    }
}
