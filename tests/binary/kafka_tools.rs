//! Where the stand-ins for Kafka's tools fail, although the originals exit with 0.

use std::fs;

use super::checks::shut_out_of_broker_2;
use super::console::assign;
use super::harness::{Finished, Machine};
use crate::node::harness::eventually;

fn groups(machine: &Machine, flags: &str) -> Finished {
    let address = machine.address();
    machine.try_run(&format!("kafka-consumer-groups --bootstrap-server {address} {flags}"))
}

#[test]
fn a_group_that_is_not_reset_deleted_or_described_fails_the_tool() {
    let machine = Machine::with_open_node("-D group.initial.rebalance.delay.ms=0");
    machine.pipe("one\n", "produce orders").succeeds();
    for group in ["busy", "idle"] {
        machine.run(&format!("group seek {group} --topic orders --to start"));
    }
    assign(&machine, "busy", "orders", 1);
    fs::write(machine.path("plan.csv"), "idle,orders,0,0").unwrap();
    fs::write(machine.path("absent.csv"), "absent,orders,0,0").unwrap();

    let reset = "--reset-offsets --execute";
    for (flags, reason) in [
        (format!("{reset} --all-groups --all-topics --to-latest"), "'busy' is inactive"),
        (format!("{reset} --group idle --topic orders:0,7 --to-earliest"), "do not exist"),
        (format!("{reset} --group other --from-file plan.csv"), "No reset plan"),
        (format!("{reset} --all-groups --from-file absent.csv"), "absent of the plan"),
        ("--delete --group busy".to_owned(), "not empty"),
        ("--delete-offsets --group busy --topic orders".to_owned(), "subscribed"),
        ("--describe --group idle --group other".to_owned(), "not found"),
    ] {
        let done = groups(&machine, &flags);
        assert!(done.code == Some(1) && done.stdout.contains(reason), "{flags}: {done:?}");
    }
    assert!(machine.run("group lag idle --json").contains(r#""committed":1"#));

    groups(&machine, &format!("{reset} --all-groups --from-file plan.csv")).succeeds();
    groups(&machine, &format!("{reset} --group typo --all-topics --to-earliest"))
        .fails(0, "no offsets");
    groups(&machine, "--delete --group other").succeeds();
    groups(&machine, "--describe --group other").succeeds();
}

#[test]
fn a_lag_that_is_unknown_fails_the_description() {
    let [one, mut two] = Machine::cluster("-D offsets.topic.replication.factor=1");
    one.run("topic create orders --partitions 2 --replication-factor 1");
    one.run("group seek billing --topic orders --to start");
    one.run("cluster reassign __consumer_offsets --replicas 1 --yes");
    one.run("cluster health --wait=60s");
    groups(&one, "--describe --group billing").succeeds();

    two.kill();
    eventually("broker 2 is fenced", || one.try_run("cluster unregister 2 --yes").code == Some(0));

    let described = groups(&one, "--describe --group billing");
    assert_eq!(described.stdout.matches("orders").count(), 2, "{described:?}");
    described.fails(1, "some log end offsets are unknown");
}

#[test]
fn the_versions_of_a_named_broker_must_be_known() {
    let [one, two] = Machine::cluster("");
    one.run("cluster health --wait=60s");
    let of_one = format!("kafka-broker-api-versions --bootstrap-server {}", one.address());
    let of_both = format!("{of_one},{}", two.address());
    one.run(&of_both);

    shut_out_of_broker_2(&one);
    one.try_run(&of_both).fails(1, "broker 2 are unknown");
    one.try_run(&of_one).fails(0, "broker 2 are unknown");
}

#[test]
fn brokers_and_controllers_tell_the_id_of_the_cluster() {
    let [machine] = Machine::cluster("");
    fs::write(machine.path("client.properties"), "client.id=check").unwrap();

    for flags in [
        format!("--bootstrap-server {}", machine.address()),
        format!("-b {} --config client.properties", machine.address()),
        format!("--bootstrap-controller {}", machine.controller_address()),
    ] {
        let printed = machine.run(&format!("kafka-cluster.sh cluster-id {flags}"));
        assert_eq!(printed, "Cluster ID: several\n");
    }
}

#[test]
fn the_round_robin_partitioner_spreads_the_records_of_one_key() {
    let machine = Machine::with_open_node("");
    machine.run("topic create orders --partitions 3");
    let produce = format!(
        "kafka-console-producer --bootstrap-server {} --topic orders --property parse.key=true \
         --producer-property partitioner.class=org.apache.kafka.clients.producer",
        machine.address()
    );

    machine.pipe(&"k\tv\n".repeat(6), &format!("{produce}.RoundRobinPartitioner")).succeeds();
    machine.pipe("k\tv\n", &format!("{produce}.Other")).fails(1, "Kafka's own tool");

    for partition in 0..3 {
        assert_eq!(machine.run(&format!("consume orders -e -p {partition}")), "v\nv\n");
    }
}
