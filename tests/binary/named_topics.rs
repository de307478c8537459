//! A command about one topic does not read the metadata of all, which has megabytes in a large cluster.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, thread};

use super::harness::Machine;

const WIDE_PARTITIONS: usize = 200;
/// The least that a partition takes in a Metadata response.
const PARTITION_BYTES: usize = 26;

/// Passes connections on to `target`, and adds the bytes of its responses to `received`.
fn relay(listener: &TcpListener, target: &str, received: &Arc<AtomicUsize>) {
    for client in listener.incoming().map_while(Result::ok) {
        let Ok(server) = TcpStream::connect(target) else { return };

        let mut requests = client.try_clone().unwrap();
        let mut to_server = server.try_clone().unwrap();
        thread::spawn(move || {
            let _ = io::copy(&mut requests, &mut to_server);
            let _ = to_server.shutdown(Shutdown::Both);
        });

        let received = received.clone();
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(count @ 1..) = (&server).read(&mut buffer) {
                received.fetch_add(count, Ordering::SeqCst);
                let _ = (&client).write_all(&buffer[..count]);
            }
        });
    }
}

#[test]
fn a_command_about_one_topic_asks_only_for_that_topic() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let relayed = listener.local_addr().unwrap();
    let machine =
        Machine::with_open_node(&format!("-D advertised.listeners=PLAINTEXT://{relayed}"));
    let received = Arc::new(AtomicUsize::new(0));
    let target = machine.address();
    let counter = received.clone();
    thread::spawn(move || relay(&listener, &target, &counter));

    machine.run("topic create orders -p 1");
    machine.run(&format!("topic create wide -p {WIDE_PARTITIONS}"));
    fs::write(machine.path("topics.toml"), "[topics.orders]\n").unwrap();
    let commands = [
        "kafka-topics --list --topic orders,absent",
        "kafka-get-offsets --topic orders",
        "apply -f topics.toml",
        "mirror status orders",
    ];
    let bytes_of = |command: &str| {
        received.store(0, Ordering::SeqCst);
        // The topic is no mirror, so that command may fail after it has asked.
        let _ = machine.try_run(&format!("{command} --bootstrap-server {relayed}"));
        received.load(Ordering::SeqCst)
    };

    let beside_wide = commands.map(bytes_of);
    machine.run("topic delete wide --yes");

    for (command, beside_wide) in commands.into_iter().zip(beside_wide) {
        let alone = bytes_of(command);
        let of_wide = WIDE_PARTITIONS * PARTITION_BYTES;
        assert!(
            alone > 0 && beside_wide < alone + of_wide / 2,
            "{command}: {beside_wide}, {alone}"
        );
    }
    let listed = machine.run(&format!("{} --bootstrap-server {relayed}", commands[0]));
    assert_eq!(listed.trim(), "orders");
}
