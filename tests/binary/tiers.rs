//! Tiered storage, with a directory as the object store.

use super::harness::Machine;
use crate::node::harness::eventually;

#[test]
fn records_that_have_left_the_disk_are_read_from_the_store_even_after_a_crash() {
    let mut machine = Machine::new();
    let store = machine.store();
    let flags = format!("-D object.store.url={store} -D log.retention.check.interval.ms=100");
    machine.start(&flags);
    machine.run("topic create clicks -c remote.storage.enable=true");
    machine.connect().append("clicks", &["first", "second"]);
    let segment = machine.path("data/clicks-0/00000000000000000000.log");
    assert!(segment.exists());

    machine.run("config set --topic clicks local.retention.ms=1");
    eventually("the segment leaves the disk", || !segment.exists());
    assert_eq!(machine.run("consume clicks -e"), "first\nsecond\n");

    machine.kill();
    machine.start(&flags);

    assert_eq!(machine.connect().append("clicks", &["third"]), 2);
    assert_eq!(machine.run("consume clicks -e"), "first\nsecond\nthird\n");
}
