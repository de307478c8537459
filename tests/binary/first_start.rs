//! A node whose volume is missing begins no empty cluster.

use std::fs;

use super::harness::Machine;

#[test]
fn an_installed_node_formats_only_with_the_flag_that_names_its_cluster() {
    let mut machine = Machine::new();
    let dir = machine.path("mount/ottla").display().to_string();
    fs::write(machine.path("node.properties"), format!("log.dirs={dir}")).unwrap();
    fs::write(machine.path("other.properties"), "num.partitions=2").unwrap();
    let listen = format!("--listen {}", machine.address());

    machine.serve(&format!("{listen} --config node.properties --cluster-id shop"));
    machine.pipe("tea", "produce orders").succeeds();
    machine.kill();

    fs::rename(machine.path("mount"), machine.path("volume")).unwrap();
    fs::create_dir(machine.path("mount")).unwrap();
    for variables in [vec![], vec![("OTTLA_CLUSTER_ID", "shop")]] {
        machine.variables = variables;
        for flags in
            ["--config node.properties", "--config other.properties", &format!("-D log.dirs={dir}")]
        {
            machine.try_run(&format!("{listen} --http off {flags}")).fails(65, "mount its volume");
        }
    }

    // The mount point is still empty.
    fs::remove_dir(machine.path("mount")).unwrap();
    fs::rename(machine.path("volume"), machine.path("mount")).unwrap();
    machine.serve(&format!("{listen} --config node.properties"));
    assert_eq!(machine.run("consume orders -e"), "tea\n");
}
