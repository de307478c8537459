//! `security init` in the directory of an existing cluster.

use std::fs;

use super::harness::Machine;

const THREE: &str = "security init --node a.test,b.test,c.test";
const FIVE: &str = "security init --node a.test,b.test,c.test,d.test,e.test";
const VOTERS: &str = "controller.quorum.voters=1@a.test:9093,2@b.test:9093,3@c.test:9093\n";
const BAD_CONFIGURATION: i32 = 78;

fn with_three_nodes() -> Machine {
    let machine = Machine::new();
    assert!(machine.run(THREE).contains("a NEW certificate authority"));
    machine
}

fn options_file(id: usize) -> String {
    format!("security/node{id}/server.properties")
}

#[test]
fn a_later_node_is_a_broker_of_the_first_quorum() {
    let machine = with_three_nodes();
    let saved_on_windows =
        format!("\u{feff}{}", machine.read(&options_file(1)).replace('\n', "\r\n"));
    fs::write(machine.path(&options_file(1)), saved_on_windows).unwrap();
    fs::remove_dir_all(machine.path("security/node3")).unwrap();

    assert!(!machine.run(FIVE).contains("NEW"));
    for (id, roles) in [(3, "broker,controller"), (4, "broker"), (5, "broker")] {
        let options = machine.read(&options_file(id));
        assert!(options.contains(VOTERS), "{options}");
        assert!(options.contains(&format!("process.roles={roles}\n")), "{options}");
    }
}

#[test]
fn hosts_that_contradict_the_directory_are_refused_and_change_nothing() {
    let machine = with_three_nodes();
    machine.run(FIVE);
    fs::remove_dir_all(machine.path("security/node3")).unwrap();
    fs::remove_dir_all(machine.path("security/node4")).unwrap();
    let certificate = machine.read("security/node1/node.pem");

    for (hosts, reason) in [
        ("a.test,c.test,b.test", "advertises CLIENT://b.test:9092"),
        ("a.test,b.test:9192", "advertises CLIENT://b.test:9092"),
        ("a.test,b.test,x.test", "the voter at c.test:9093"),
        ("a.test,b.test,c.test,e.test", "the address of node 5"),
    ] {
        machine.try_run(&format!("security init --node {hosts}")).fails(BAD_CONFIGURATION, reason);
    }
    assert_eq!(machine.read("security/node1/node.pem"), certificate);
    assert!(!machine.path("security/node3").exists());
}

#[test]
fn a_lost_authority_id_or_quorum_is_not_made_again() {
    for name in ["ca.key", "ca.pem", "cluster.id"] {
        let machine = with_three_nodes();
        let path = machine.path("security").join(name);
        fs::remove_file(&path).unwrap();

        machine.try_run(FIVE).fails(BAD_CONFIGURATION, name);
        assert!(!path.exists());
    }

    let machine = with_three_nodes();
    (1..=3).for_each(|id| fs::remove_file(machine.path(&options_file(id))).unwrap());
    machine.try_run(FIVE).fails(BAD_CONFIGURATION, "lacks the options of its nodes");
    machine.run(THREE);
}

#[test]
fn a_renewal_leaves_the_files_of_the_administrator_alone() {
    let machine = with_three_nodes();
    let certificate = machine.read("security/node1/node.pem");
    fs::write(machine.path("security/admin.properties"), "sasl.password=changed").unwrap();

    machine.run(THREE);
    assert_ne!(machine.read("security/node1/node.pem"), certificate);
    assert_eq!(machine.read("security/admin.properties"), "sasl.password=changed");

    fs::remove_file(machine.path("security/admin.password")).unwrap();
    machine.run(THREE);
    assert!(!machine.path("security/admin.password").exists());
}

#[test]
fn a_node_with_a_quorum_of_its_own_is_named_until_its_options_are_made_again() {
    let machine = with_three_nodes();
    machine.run(&format!("{FIVE} --dir other"));
    fs::rename(machine.path("other/node4"), machine.path("security/node4")).unwrap();
    assert!(machine.try_run(FIVE).stderr.contains("node 4 name other voters"));

    fs::remove_file(machine.path(&options_file(4))).unwrap();
    assert_eq!(machine.try_run(FIVE).stderr, "");
    assert!(machine.read(&options_file(4)).contains(VOTERS));
}
