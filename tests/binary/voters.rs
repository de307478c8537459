//! Changes of the voters, and what the operator sees of them.

use super::harness::Machine;
use crate::node::harness::eventually;

const BOTH: &str = "broker,controller";

#[test]
fn only_a_controller_gets_a_vote_and_only_at_its_own_address() {
    let [mut one, mut broker, mut controller] = [(); 3].map(|()| Machine::new());
    // A controller would take a sole server with its own port on loopback for itself.
    let servers = format!("{},{}", one.controller_address(), controller.controller_address());
    let quorum = format!("-D controller.quorum.bootstrap.servers={servers} --cluster-id growing");
    let first = format!("{} {quorum}", one.flags_of_node(1, BOTH));
    one.run(&format!("storage format --standalone {first}"));
    one.serve(&first);
    broker.serve(&format!("{} {quorum}", broker.flags_of_node(2, "broker")));
    controller.serve(&format!("{} {quorum}", controller.flags_of_node(3, BOTH)));

    let add = |words: &str| one.try_run(&format!("cluster voters add {words}"));
    let at_controller = format!("CONTROLLER://{}", controller.controller_address());

    // A controller registers in the background, also after its node has begun to serve.
    let at_client_port = || add(&format!("3 CONTROLLER://{}", controller.address()));
    eventually("node 3 has registered", || at_client_port().stderr.contains("has registered"));

    add("2").fails(1, "node 2 has not registered as a controller");
    add(&format!("2 {at_controller}")).fails(1, "is another node");
    add(&format!("2 CONTROLLER://{}", broker.address())).fails(1, "answers as a broker");
    at_client_port().fails(1, &format!("has registered {}", controller.controller_address()));

    let voters = || one.run("cluster describe").matches("follower").count();
    assert_eq!(voters(), 0);
    add("3").succeeds();
    eventually("node 3 is a voter", || voters() == 1);
}

#[test]
fn a_second_controller_of_a_running_cluster_is_not_formatted_as_its_only_voter() {
    let [mut one, two] = [(); 2].map(|()| Machine::new());
    let quorum = format!(
        "-D controller.quorum.bootstrap.servers={},{} -D controller.quorum.request.timeout.ms=30000",
        one.controller_address(),
        two.controller_address()
    );
    let first = format!("{} {quorum} --cluster-id running", one.flags_of_node(1, BOTH));
    one.run(&format!("storage format --standalone {first}"));
    one.serve(&first);

    let second = format!("storage format --standalone {} {quorum}", two.flags_of_node(2, BOTH));
    two.try_run(&format!("{second} --cluster-id running")).fails(78, "--no-initial-controllers");
    assert!(!two.path("data").exists());
    two.run(&format!("{second} --cluster-id another"));
}

/// Three static voters. The last one starts when the others have given up on it and elected a leader.
fn static_voters() -> [Machine; 3] {
    let mut machines = [(); 3].map(|()| Machine::new());
    let voters =
        (1..).zip(&machines).map(|(id, node)| format!("{id}@{}", node.controller_address()));
    let voters = Vec::from_iter(voters).join(",");
    let quorum = format!("-D controller.quorum.voters={voters} --cluster-id static");

    // Neither of the first two serves without the other.
    let flags = |machine: &Machine, id| format!("{} {quorum}", machine.flags_of_node(id, BOTH));
    for (id, machine) in (1..).zip(&machines) {
        machine.run(&format!("storage format {}", flags(machine, id)));
    }
    let [one, two, three] = &mut machines;
    std::thread::scope(|scope| {
        scope.spawn(|| one.serve(&flags(one, 1)));
        two.serve(&flags(two, 2));
    });
    three.serve(&flags(three, 3));
    machines
}

#[test]
fn a_static_voter_is_not_removed_and_the_error_says_why() {
    let [one, _two, _three] = static_voters();
    one.run("cluster health --wait=60s");

    one.try_run("cluster voters remove 3 --yes").fails(1, "kraft.version is 0");
}

#[test]
fn no_voter_counts_as_unreachable_once_all_are_up() {
    for machine in &static_voters() {
        eventually("the gauge is 0", || {
            machine.get("/metrics").body.contains("\nottla_quorum_unreachable_voters 0\n")
        });
    }
}
