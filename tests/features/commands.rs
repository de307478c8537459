//! Where a command acts, and what it asks or refuses before it does.

use std::fs;

use super::harness::Machine;

#[test]
fn a_command_goes_to_the_brokers_of_the_last_source_under_either_key() {
    let first = Machine::with_open_node("");
    let second = Machine::with_open_node("");
    second.run("topic create only-here");
    first.run(&format!("profile create first -b {}", first.address()));
    assert!(!first.run("topic list --profile first").contains("only-here"));

    for key in ["bootstrap.servers", "metadata.broker.list"] {
        let property = format!("{key}={}", second.address());
        fs::write(first.path("second.conf"), &property).unwrap();

        // Without a profile, the variable of the machine names the first node.
        for flags in [
            "--profile first --command-config second.conf".to_owned(),
            format!("--profile first -X {property}"),
            format!("-X {property}"),
        ] {
            assert!(first.run(&format!("topic list {flags}")).contains("only-here"), "{flags}");
        }
    }
}
