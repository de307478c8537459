//! No single step of a command or of the console locks everybody out, or ends all groups.

use serde_json::json;

use super::console::cookie_of;
use super::harness::{ADMIN, Machine, OPEN_ACLS, scram};
use crate::node::harness::eventually;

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
fn an_internal_topic_keeps_its_partitions_and_its_compaction() {
    let machine = Machine::with_open_node("");
    machine.pipe("one", "produce orders").succeeds();
    machine.run("group seek billing --topic orders --to end");

    for (change, reason) in [
        ("--partitions 77", "keeps its number of partitions"),
        ("-c cleanup.policy=compact,delete", "needs cleanup.policy=compact"),
        ("--unset cleanup.policy", "needs cleanup.policy=compact"),
    ] {
        let refused = machine.try_run(&format!("topic alter __consumer_offsets {change}"));
        assert!(refused.code != Some(0) && refused.stderr.contains(reason), "{refused:?}");
    }
    machine.run("topic alter __consumer_offsets -c segment.ms=1d -c cleanup.policy=compact");
}

#[test]
fn the_acls_of_the_cluster_are_changed_through_a_controller() {
    let mut machine = Machine::new();
    let own = machine.flags_of_node(1, "broker,controller");
    let controller = machine.controller_address();
    machine.serve(&format!(
        "{own} {OPEN_ACLS} -D controller.quorum.voters=1@{controller} --cluster-id one -D super.users=User:ANONYMOUS"
    ));

    let acl = format!(
        "kafka-acls --bootstrap-controller {controller} --allow-principal User:ops --cluster"
    );
    machine.run(&format!("{acl} --add"));
    machine.run(&format!("{acl} --remove --force"));
}

#[test]
fn the_last_administrator_keeps_a_mechanism_that_the_brokers_take() {
    let mut machine = Machine::new();
    machine.start_secure("-D sasl.enabled.mechanisms=SCRAM-SHA-512");

    let change = format!("user password admin --mechanism SCRAM-SHA-256 {ADMIN}");
    machine.try_run(&change).fails(CONFLICT, LAST_ADMINISTRATOR);
    machine.run(&format!("user list {ADMIN}"));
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
fn without_an_authorizer_the_only_user_stays_if_a_listener_takes_only_scram() {
    let mut machine = Machine::new();
    machine.serve(&format!(
        "-D listeners=SASL_PLAINTEXT://{} -D initial.scram.users=SCRAM-SHA-512=[name=admin,password=secret] \
         -D listener.name.sasl_plaintext.sasl.enabled.mechanisms=SCRAM-SHA-512",
        machine.address()
    ));

    let login = "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=SCRAM-SHA-512 \
                 -X sasl.username=admin -X sasl.password=secret";
    machine
        .try_run(&format!("user delete admin --yes {login}"))
        .fails(CONFLICT, LAST_ADMINISTRATOR);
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
