//! The checks for scripts: what holds them up, and that none passes over what it cannot see.

use std::fs;

use super::harness::{Machine, OPEN_ACLS};
use crate::node::harness::eventually;

const NO_ANSWER: i32 = 5;
const CHECK_FAILED: i32 = 10;

#[test]
fn the_gate_of_a_restart_does_not_wait_for_a_store_that_the_restart_would_fix() {
    let mut machine = Machine::new();
    fs::write(machine.path("store"), "a file, where a folder should be").unwrap();
    machine.start(&format!("-D object.store.url={}/prefix", machine.store()));

    let health = || machine.try_run("cluster health");
    eventually("the store is reported", || health().stdout.contains("store_unusable"));
    health().fails(CHECK_FAILED, "not healthy");
    assert!(machine.run("cluster health --wait=60s").contains("store_unusable"));
}

/// Only one address may connect to broker 2 from now on, and no client has it.
pub fn shut_out_of_broker_2(one: &Machine) {
    let only_one = "max.connections.per.ip=0 max.connections.per.ip.overrides=127.255.0.1:9";
    one.run(&format!("config set --broker 2 {only_one}"));
    eventually("broker 2 is unreachable", || one.run("cluster describe").contains("unreachable"));
}

#[test]
fn a_broker_that_does_not_answer_the_operator_is_judged_by_the_metadata() {
    let [one, _two] = Machine::cluster("");
    one.run("topic create orders --partitions 1 --replication-factor 2");
    one.run("cluster health --wait=60s");

    shut_out_of_broker_2(&one);
    one.run("cluster can-stop 2");

    one.run("config set --topic orders min.insync.replicas=2");
    let refusal = one.try_run("cluster can-stop 2");
    assert!(refusal.stdout.contains("under_min_isr"), "{refusal:?}");
    refusal.fails(CHECK_FAILED, "must not be stopped");
}

fn hide(machine: &Machine, topic: &str) {
    machine.run(&format!("acl deny --user ANONYMOUS --operation describe --topic {topic}"));
    eventually("the topic is hidden", || !machine.run("topic list").contains(topic));
}

#[test]
fn health_fails_for_a_hidden_topic_without_a_leader() {
    let [one, mut two] = Machine::cluster(OPEN_ACLS);
    one.run("topic create secret --partitions 2 --replication-factor 1");
    hide(&one, "secret");
    one.run("cluster health --wait=60s");

    two.kill();
    eventually("broker 2 is fenced", || one.try_run("cluster unregister 2 --yes").code == Some(0));

    let health = one.try_run("cluster health");
    assert!(health.stdout.contains("1 partition without a leader, in topics"), "{health:?}");
    assert!(!health.stdout.contains("secret"), "{health:?}");
    health.fails(CHECK_FAILED, "not healthy");
}

#[test]
fn a_queue_with_a_hidden_topic_has_no_totals() {
    const PARTLY_DONE: i32 = 7;

    let machine = Machine::with_open_node(OPEN_ACLS);
    machine.run("topic create jobs secret");
    for (group, topic) in
        [("open", "jobs"), ("mixed", "jobs"), ("mixed", "secret"), ("shut", "secret")]
    {
        machine.run(&format!("group seek {group} --share --topic {topic} --to start"));
    }
    machine.run("queue list");

    hide(&machine, "secret");
    machine.run("queue describe open");
    let listed = machine.try_run("queue list --json");
    assert_eq!(listed.stdout.matches(r#""locked":null"#).count(), 2, "{listed:?}");
    assert!(!format!("{listed:?}").contains("secret"), "{listed:?}");
    listed.fails(PARTLY_DONE, "'shut' is shown without some of its topics");

    let described = machine.try_run("queue describe mixed --json");
    assert!(described.stdout.contains(r#""locked":0"#), "{described:?}");
    described.fails(PARTLY_DONE, "need Describe");
}

#[test]
fn a_check_of_all_topics_does_not_pass_while_one_is_hidden() {
    const NOT_ALLOWED: i32 = 6;

    let machine = Machine::with_open_node(OPEN_ACLS);
    machine.run("topic create orders");
    machine.run("topic create secret");
    let checks = ["topic describe --unavailable --exit-code", "txn find-hanging"];
    for check in checks {
        machine.run(check);
    }

    hide(&machine, "secret");
    for check in checks {
        machine.try_run(check).fails(NOT_ALLOWED, "Name the topics");
        machine.run(&format!("{check} orders"));
    }
    machine.run("topic describe --unavailable --exit-code --regex .*");
}

#[test]
fn a_broker_without_a_quorum_does_not_confirm_that_nothing_is_to_be_done() {
    let [mut one, two] = Machine::cluster("");
    fs::write(two.path("topics.toml"), "[topics.orders]\npartitions = 1\n").unwrap();
    two.run("apply -f topics.toml");
    let commands = ["apply -f topics.toml --exit-code", "cluster elect", "cluster upgrade"];
    for command in commands {
        two.run(command);
    }

    one.kill();
    for command in commands {
        two.try_run(&format!("{command} --timeout 1s")).fails(NO_ANSWER, "error: ");
    }
}

#[test]
fn a_log_is_not_verified_by_a_checkpoint_that_cannot_be_read() {
    let mut machine = Machine::with_open_node("");
    machine.run("topic create orders");
    machine.pipe("one\n", "produce orders").succeeds();
    machine.kill();
    machine.run("storage replay --data-dir data");
    machine.run("log verify data");

    fs::write(machine.path("data/recovery-point-offset-checkpoint"), "0\n1\norders 0").unwrap();
    let verified = machine.try_run("log verify data");
    assert!(verified.stdout.contains("recovery-point-offset-checkpoint"), "{verified:?}");
    verified.fails(CHECK_FAILED, "corrupt");
}

#[test]
fn kafkas_tools_do_not_take_a_partition_without_a_leader_for_an_empty_one() {
    let [one, mut two] = Machine::cluster("");
    one.run("topic create orders --partitions 2 --replication-factor 1");
    one.run("cluster health --wait=60s");

    let flags = format!("--bootstrap-server {} --topic orders", one.address());
    let offsets = format!("kafka-get-offsets {flags}");
    let consumer = format!("kafka-console-consumer {flags} --from-beginning --timeout-ms 500");
    assert_eq!(one.run(&offsets).lines().count(), 2);
    eventually("the consumer is served in its time", || one.try_run(&consumer).code == Some(0));

    two.kill();
    eventually("broker 2 is fenced", || one.try_run("cluster unregister 2 --yes").code == Some(0));

    let partial = one.try_run(&offsets);
    assert_eq!(partial.stdout.lines().count(), 1, "{partial:?}");
    partial.fails(1, "1 of 2 offsets are unknown");
    eventually("the consumer fails", || {
        let consumed = one.try_run(&consumer);
        consumed.code == Some(1) && consumed.stderr.contains("there may be more records")
    });
}
