//! Where a command acts, and what it asks or refuses before it does.

use std::fs;
use std::io::{BufRead, BufReader};

use rustix::process::Signal;

use super::harness::Machine;
use crate::node::process::Process;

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

/// Only root can give a directory away, and only root is refused.
#[test]
fn root_writes_into_the_directory_of_another_user_only_if_it_says_so() {
    const NOT_ALLOWED: i32 = 6;
    const STRANGER: u32 = 54_321;

    let machine = Machine::new();
    let format = "storage format -t owned --data-dir home/data";
    fs::create_dir(machine.path("home")).unwrap();
    if std::os::unix::fs::chown(machine.path("home"), Some(STRANGER), None).is_err() {
        machine.run(format);
        return;
    }

    let restore = format!("restore --from {} --data-dir home/data", machine.store());
    for command in [format, "storage recover-quorum --data-dir home/data", &restore] {
        machine.try_run(command).fails(NOT_ALLOWED, "sudo -u '#54321'");
    }
    assert!(!machine.path("home/data").exists());

    machine.run(&format!("{format} --ignore-owner"));
    machine.run(&format!("{format} --ignore-formatted"));
}

#[test]
fn a_mistake_in_a_chaos_run_is_named() {
    const USAGE: i32 = 2;

    let machine = Machine::new();
    let refusal = machine.try_run("chaos run --output invoices --output or/ders -- /bin/true");
    assert!(!refusal.stderr.contains("invoices"), "{refusal:?}");
    refusal.fails(USAGE, "the topic 'or/ders' is not created");

    for format in [r#""1""#, "1.0"] {
        fs::write(machine.path("plan.json"), format!(r#"{{"format": {format}}}"#)).unwrap();
        machine.try_run("chaos replay plan.json").fails(USAGE, "must be a whole number");
    }
}

#[test]
fn in_a_pipeline_apply_warns_of_a_shorter_retention_and_removes_no_option_unasked() {
    let machine = Machine::with_open_node("");
    let apply = |options: &str| {
        let file = format!("[topics.orders]\nconfig = {{ {options} }}\n");
        fs::write(machine.path("topics.toml"), file).unwrap();
        machine.try_run("apply -f topics.toml")
    };
    apply(r#"retention.ms = "7d""#).succeeds();

    let shortened = apply(r#"retention.ms = "3d""#);
    assert!(shortened.stderr.contains("delete records"), "{shortened:?}");
    shortened.succeeds();

    apply("").fails(2, "--yes");
    assert!(machine.run("config get --topic orders --json").contains("259200000"));
}

#[test]
fn only_a_client_property_replaces_the_brokers_of_the_variable() {
    let first = Machine::with_open_node("");
    let second = Machine::with_open_node("");
    first.run(&format!("profile create second -b {}", second.address()));
    first.run("profile use second");
    let property = format!("bootstrap.servers={}", second.address());

    first.pipe("one\n", &format!("produce orders -H {property}")).succeeds();
    assert_eq!(first.run("consume orders -e"), "one\n");

    second.run("topic create only-here");
    first.run(&format!("topic delete only-here -yX{property}"));

    fs::write(first.path("second.conf"), &property).unwrap();
    let both_flags = format!("-b {} -X {property}", first.address());
    for flags in ["--command-config second.conf", &both_flags] {
        let listed = first.try_run(&format!("topic list {flags}"));
        assert!(listed.stderr.contains("have no effect"), "{listed:?}");
        assert!(listed.succeeds().contains("orders"));
    }
}

/// More than a pipe and a fetch hold.
const LONG_TOPIC_RECORDS: usize = 6000;

fn with_long_topic() -> Machine {
    let machine = Machine::with_open_node("");
    let line = "x".repeat(1000) + "\n";
    machine.pipe(&line.repeat(LONG_TOPIC_RECORDS), "produce long").succeeds();
    machine
}

/// Runs `disturb` after the first line. Returns the exit code and the number of lines.
fn disturbed(machine: &Machine, line: &str, disturb: impl Fn(&Process)) -> (Option<i32>, usize) {
    let mut command = machine.spawn_piped(line);
    let mut lines = BufReader::new(command.child.stdout.take().unwrap()).lines();
    lines.next().unwrap().unwrap();

    disturb(&command);
    let count = 1 + lines.count();
    (command.wait().code(), count)
}

#[test]
fn a_signal_fails_a_consumer_that_was_to_read_to_the_end() {
    let machine = with_long_topic();
    let terminate = |command: &Process| command.signal(Signal::TERM);

    assert_eq!(disturbed(&machine, "consume long", terminate).0, Some(0));
    assert_eq!(disturbed(&machine, "consume long --until 5999", terminate).0, Some(143));

    machine.run("group seek workers --share --topic long --to start");
    assert_eq!(disturbed(&machine, "consume long -e -g workers --share", terminate).0, Some(143));

    let (code, printed) = disturbed(&machine, "consume long -e -g export", terminate);
    assert_eq!(code, Some(143));
    let rest = machine.run("consume long -e -g export").lines().count();
    assert_eq!(printed + rest, LONG_TOPIC_RECORDS, "what was printed is committed");
}

#[test]
fn a_consumer_names_the_records_that_were_deleted_while_it_was_reading() {
    let machine = with_long_topic();
    let trim = |_: &Process| drop(machine.run("topic trim long --before 5990 --yes"));

    let (code, printed) = disturbed(&machine, "consume long -e", trim);
    assert_eq!(code, Some(7));
    let warning = format!("offsets {} to 5989 of long-0 were deleted", printed - 10);
    assert!(machine.read("piped.err").contains(&warning), "{}", machine.read("piped.err"));
}

#[test]
fn the_file_of_a_kafka_tool_replaces_that_of_the_variable_if_it_names_a_protocol() {
    let mut secure = Machine::with_secure_node();
    let open = Machine::with_open_node("");
    secure.variables.push(("OTTLA_COMMAND_CONFIG", "security/admin.properties"));
    let list = |target: &Machine, file: &str| {
        fs::write(secure.path("own.conf"), file).unwrap();
        let flags = format!("--bootstrap-server {} --command-config own.conf", target.address());
        secure.try_run(&format!("kafka-topics --list {flags}"))
    };

    list(&secure, "request.timeout.ms=60000").succeeds();
    list(&secure, "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512")
        .fails(1, "sasl.username");
    list(&secure, &format!("bootstrap.servers={}", secure.address())).succeeds();
    list(&open, "security.protocol=PLAINTEXT").succeeds();
    list(&secure, "java.security.auth.login.config=missing.conf").fails(1, "missing.conf");
}

#[test]
fn timestamps_in_seconds_get_one_warning() {
    let machine = Machine::with_open_node("");
    let input = ["1700000000000", "1700000000", "1700000001"]
        .map(|time| format!("{{\"value\":\"v\",\"timestamp_ms\":{time}}}\n"));

    let produced = machine.pipe(&input.concat(), "produce orders --input json");

    assert_eq!(produced.stderr.matches("in seconds").count(), 1, "{produced:?}");
    produced.fails(0, "1700000000 of line 2");
}

#[test]
fn a_port_for_http_is_named_as_one() {
    let machine = Machine::with_open_node("--schema-registry 127.0.0.1:0");

    machine.try_run(&format!("topic list -b {}", machine.registry_url())).fails(1, "speaks HTTP");
}

#[test]
fn the_command_of_another_program_is_answered_with_ours() {
    let machine = Machine::new();
    for (typed, ours) in [
        ("topic consume orders", "'ottla consume'"),
        ("--json cluster info", "'ottla cluster describe'"),
        ("version", "'ottla --version'"),
    ] {
        machine.try_run(typed).fails(2, ours);
    }
}

#[test]
fn a_cluster_for_development_exits_with_4_on_a_taken_port() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();

    Machine::new().try_run(&format!("dev --port {port}")).fails(4, "is taken");
}
