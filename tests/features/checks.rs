//! The checks for scripts: what holds them up, and that none passes over what it cannot see.

use std::fs;

use super::harness::Machine;
use crate::single_broker::harness::eventually;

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
