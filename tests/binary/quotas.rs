//! Quotas of clients.

use std::time::{Duration, Instant};

use super::harness::Machine;
use crate::node::harness::calls::{PRODUCE, batch, produce_request};

#[test]
fn a_producer_above_its_quota_is_served_and_then_paused() {
    let machine = Machine::with_open_node("");
    let mut wire = machine.connect();
    wire.create("t", 1, &[]);
    // A second's worth more than the ten that may be used at once.
    let request = produce_request("t", 0, batch(&[&"x".repeat(110_000)]), -1);

    machine.run("quota set --client-id other producer_byte_rate=10000");
    assert_eq!(wire.call(&request, PRODUCE).throttle_time_ms, 0);

    machine.run("quota set --client-id test producer_byte_rate=10000");
    let sent = Instant::now();
    let response = wire.call(&request, PRODUCE);
    assert_eq!(response.responses[0].partition_responses[0].base_offset, 1);
    assert!((1000..1100).contains(&response.throttle_time_ms), "{response:?}");

    wire.expect_service();
    assert!(sent.elapsed() >= Duration::from_secs(1), "the connection was read during its pause");
}
