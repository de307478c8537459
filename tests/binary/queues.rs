//! Share groups.

use super::harness::Machine;

/// A member learns of its partitions by a heartbeat.
const QUICK: &str = "-D group.share.min.heartbeat.interval.ms=100 \
    -D group.share.heartbeat.interval.ms=100 -D group.share.assignment.interval.ms=0";

#[test]
fn an_accepted_record_is_not_delivered_to_its_group_again_even_after_a_crash() {
    let mut machine = Machine::with_open_node(QUICK);
    let mut wire = machine.connect();
    wire.create("orders", 1, &[]);
    wire.append("orders", &["tea", "coffee", "milk"]);
    for group in ["packers", "auditors"] {
        machine.run(&format!("config set --group {group} share.auto.offset.reset=earliest"));
    }
    assert_eq!(machine.run("consume orders --share -g packers -n 1"), "tea\n");

    machine.kill();
    machine.start(QUICK);

    assert_eq!(machine.run("consume orders --share -g packers -e"), "coffee\nmilk\n");
    assert_eq!(machine.run("consume orders --share -g auditors -n 3"), "tea\ncoffee\nmilk\n");
}
