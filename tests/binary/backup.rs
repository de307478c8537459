//! The backup and its restore, with a directory as the object store.

use std::fs;
use std::path::{Path, PathBuf};

use super::harness::{Machine, SECURE_NODE, scram};
use crate::node::harness::eventually;

const ORDERS: [&str; 3] = ["first order", "second order", "third order"];

/// Its store has a topic with an option and `ORDERS`, and a group that has read the first one.
fn machine_that_lost_its_disk() -> Machine {
    let mut machine = Machine::new();
    let store = machine.store();
    let backup = "-D backup.enable=true -D backup.interval.ms=200 -D backup.hold.max.ms=10000";
    machine.start(&format!("-D object.store.url={store} {backup}"));

    let mut wire = machine.connect();
    wire.create("orders", 1, &[("max.message.bytes", "54321")]);
    wire.append("orders", &ORDERS[..1]);
    machine.run("group seek billing --topic orders --to end");
    wire.append("orders", &ORDERS[1..]);
    eventually("a restore point has all records", || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        let newest = machine.try_run(&format!("backup list --from {store} -n 1 --json")).stdout;
        // The commit of the group is a record, too.
        newest.contains(r#""offsets":4,"#) && newest.contains("complete")
    });

    machine.kill();
    fs::remove_dir_all(machine.path("data")).unwrap();
    machine
}

/// Flips a bit of `value` in each file below `dir` that has it.
fn corrupt(dir: &Path, value: &[u8]) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            corrupt(&path, value);
            continue;
        }

        let mut bytes = fs::read(&path).unwrap();
        if let Some(position) = bytes.windows(value.len()).position(|window| window == value) {
            bytes[position] ^= 1;
            fs::write(&path, bytes).unwrap();
        }
    }
}

#[test]
fn a_restore_brings_back_the_records_the_options_and_the_offsets_of_groups() {
    let mut machine = machine_that_lost_its_disk();
    let store = machine.store();
    let restore = format!("restore --from {store} --data-dir data");
    machine.run(&format!("backup verify --from {store}"));
    machine.run(&restore);
    machine.try_run(&restore).fails(4, "empty");

    machine.start("-D group.initial.rebalance.delay.ms=0");
    let mut wire = machine.connect();
    assert_eq!(wire.read_all("orders"), ORDERS);
    assert!(machine.run("config get --topic orders max.message.bytes").contains("54321"));
    assert_eq!(machine.run("consume orders -g billing -e"), "second order\nthird order\n");
    assert_eq!(wire.append("orders", &["after the restore"]), 3);

    let copy = format!("restore --from {store} --topic orders --as copy");
    machine.run(&copy);
    machine.try_run(&copy).fails(4, "was interrupted, it is incomplete");
    assert_eq!(wire.read_all("copy"), ORDERS);
}

#[test]
fn a_corrupt_backup_is_reported_and_not_restored() {
    let machine = machine_that_lost_its_disk();
    let store = machine.store();
    corrupt(&machine.path("store"), ORDERS[2].as_bytes());

    machine.try_run(&format!("backup verify --from {store}")).fails(10, "corrupt");
    machine.try_run(&format!("restore --from {store} --data-dir data")).fails(65, "corrupt");
}

fn machine_with_backup() -> Machine {
    let mut machine = Machine::new();
    machine.start(&machine.backup_flags());
    machine
}

struct Point {
    number: u64,
    time_ms: i64,
}

impl Point {
    fn make(machine: &Machine) -> Point {
        let mut made = String::new();
        eventually("a point is complete", || {
            made = machine.try_run("backup now --json").stdout;
            !made.is_empty()
        });

        let made: serde_json::Value = serde_json::from_str(&made).unwrap();
        Point {
            number: made["point"].as_u64().unwrap(),
            time_ms: made["time_ms"].as_i64().unwrap(),
        }
    }

    fn path(&self, machine: &Machine) -> PathBuf {
        machine.path(&format!("store/points/{:012}", self.number))
    }
}

#[test]
fn no_command_steps_back_over_a_lost_point_and_succeeds() {
    let mut machine = machine_with_backup();
    let from = format!("--from {}", machine.store());
    let mut wire = machine.connect();
    wire.create("orders", 1, &[]);
    let [first, second, third] = ORDERS.map(|order| {
        wire.append("orders", &[order]);
        Point::make(&machine)
    });
    machine.run("topic delete orders --yes");
    let last = Point::make(&machine);
    machine.kill();

    let restore = |flags: &str| machine.try_run(&format!("restore {from} --data-dir new {flags}"));
    let choice = |point: &Point| format!("--point {} ", point.number);

    fs::write(third.path(&machine), "corrupt").unwrap();
    restore(&format!("--at {}", third.time_ms)).fails(4, &choice(&second));
    restore("--topic orders").fails(4, &choice(&second));
    let verify = format!("backup verify {from} --at {}", third.time_ms);
    machine.try_run(&verify).fails(10, "missing or corrupt");
    assert!(machine.try_run(&format!("backup list {from}")).stderr.contains("missing or corrupt"));

    for point in [&second, &last] {
        fs::remove_file(point.path(&machine)).unwrap();
    }
    restore("").fails(4, &choice(&first));
    assert!(!machine.path("new").exists());
    restore(&choice(&first)).succeeds();
}

#[test]
fn an_ordinary_topic_becomes_tiered_only_for_a_fast_start() {
    let mut machine = machine_with_backup();
    let mut wire = machine.connect();

    // Half of these bytes are enough to become a segment, and not to be packed. The node's own first
    // restore point may come at any moment, and divide them.
    let written = vec!["x".repeat(500_000); 40];
    wire.create("orders", 1, &[]);
    for value in &written {
        wire.append("orders", &[value]);
    }
    let point = Point::make(&machine).number;
    machine.kill();
    fs::remove_dir_all(machine.path("data")).unwrap();

    let restore = format!("restore --from {} --point {point} --json", machine.store());
    let own = format!("-D object.store.url={}", machine.store());
    machine.try_run(&format!("{restore} --data-dir fast --fast-start")).fails(2, "needs a store");
    let fast = machine.run(&format!("{restore} --data-dir fast --fast-start {own}-fast"));
    assert!(fast.contains(r#""tiered_topics":1"#), "{fast}");

    machine.run(&format!("{restore} --data-dir data {own}-new"));
    fs::remove_dir_all(machine.path("store")).unwrap();
    machine.start(&format!("{own}-new"));
    assert!(machine.connect().read_all("orders") == written);
    machine.run("config set --topic orders cleanup.policy=compact");
}

#[test]
fn a_repeated_deletion_ends_one_that_was_interrupted_after_the_points() {
    let machine = machine_that_lost_its_disk();
    let delete = format!("backup delete --from {} --all --yes", machine.store());
    fs::remove_dir_all(machine.path("store/points")).unwrap();

    machine.run(&delete);
    machine.try_run(&delete).fails(3, "has no restore point");
}

#[test]
fn a_restore_with_the_first_files_keeps_the_password_that_has_replaced_the_first() {
    let mut machine = Machine::new();
    machine.start_secure(&format!("--data-dir data {}", machine.backup_flags()));
    let first = scram("admin", machine.read("security/admin.password").trim());
    let current = scram("admin", "current");
    machine.pipe("current", &format!("user password admin --password-stdin {first}")).succeeds();
    eventually("a point is complete", || {
        machine.try_run(&format!("backup now {current}")).code == Some(0)
    });
    machine.kill();

    machine.run(&format!("restore --from {} {SECURE_NODE} --data-dir new", machine.store()));
    machine.serve(&format!("{SECURE_NODE} --data-dir new"));
    machine.run(&format!("user list {current}"));
    machine.try_run(&format!("user list {first}")).fails(6, "login");
}

#[test]
fn a_restore_without_the_old_file_keeps_records_for_as_long_as_that_said() {
    let mut machine = Machine::new();
    let lifetimes = "-D log.retention.hours=-1 -D offsets.retention.minutes=99999";
    machine.start(&format!("{} {lifetimes}", machine.backup_flags()));
    machine.pipe("one", "produce orders").succeeds();
    Point::make(&machine);
    machine.kill();
    fs::remove_dir_all(machine.path("data")).unwrap();

    let restore = format!("restore --from {} --data-dir data", machine.store());
    machine.try_run(&restore).fails(78, "offsets.retention.minutes=99999");
    assert!(!machine.path("data").exists());
    let printed = machine.run(&format!("{restore} -D offsets.retention.minutes=99999"));
    assert!(printed.contains("log.retention.ms=-1 is set for all brokers"), "{printed}");

    machine.start("");
    let retention = machine.run("config get --topic orders retention.ms --json");
    assert!(retention.contains(r#""value":"-1""#), "{retention}");
}
