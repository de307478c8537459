//! `ottla queue redrive`, with letters that the tests write themselves.

use serde_json::json;

use super::harness::{ADMIN, Machine};
use crate::node::harness::eventually;

const REDRIVE: &str = "queue redrive workers";

/// The group `workers` has offsets in `jobs`, and its letters go to `dlq.jobs`.
fn set_up_queue(machine: &Machine, login: &str) {
    for line in [
        "topic create jobs dlq.jobs",
        "config set --group workers errors.deadletterqueue.topic.name=dlq.jobs",
        "group seek workers --share --topic jobs --to start",
    ] {
        machine.run(&format!("{line} {login}"));
    }
}

/// The command that writes a letter for each line of its input.
fn letter(topic: &str, offset: i64) -> String {
    let headers =
        ["group=workers", &format!("topic={topic}"), "partition=0", &format!("offset={offset}")];
    let flags = headers.map(|header| format!("-H__dlq.errors.{header}"));
    format!("produce dlq.jobs {}", flags.join(" "))
}

#[test]
fn with_acls_letters_go_only_to_the_topics_that_the_operator_names() {
    let machine = Machine::with_secure_node();
    let as_admin = |line: &str| machine.try_run(&format!("{line} {ADMIN}"));
    set_up_queue(&machine, ADMIN);
    as_admin("topic create payments").succeeds();
    as_admin("group seek workers --share --topic payments --to start").succeeds();
    for topic in ["jobs", "payments"] {
        machine.pipe("first", &format!("produce {topic} {ADMIN}")).succeeds();
        machine.pipe("first", &format!("{} {ADMIN}", letter(topic, 0))).succeeds();
    }

    as_admin(REDRIVE).fails(2, "--to TOPIC");
    as_admin(&format!("{REDRIVE} --dry-run")).fails(0, "--to TOPIC");
    as_admin(&format!("{REDRIVE} --to jobz")).fails(3, "jobz");
    assert!(!as_admin("topic list").succeeds().contains("redriven"));

    as_admin(&format!("{REDRIVE} --to jobs")).fails(7, "payments-0 not sent back: --to does not");
    assert_eq!(as_admin("consume jobs -e").succeeds(), "first\nfirst\n");
    assert_eq!(as_admin("consume payments -e").succeeds(), "first\n");
}

/// Appends a claim, as earlier releases wrote them, for the first letters of `dlq.jobs`.
/// Returns the beginning of the keys of such entries.
fn write_claim(machine: &Machine, letter_count: i64) -> String {
    let prefix = format!("{}:workers", machine.connect().describe("dlq.jobs").topic_id);
    let claim = json!({"claim": {
        "producer_id": 77, "letter_partition": 0, "topic": "jobs", "partition": 0, "log_end": 0,
        "letter_offsets": [{"start": 0, "end": letter_count}],
    }});
    let line = json!({"key": format!("{prefix}:1"), "value": claim.to_string()});

    machine.run("topic create dlq.jobs.redriven");
    machine.pipe(&line.to_string(), "produce dlq.jobs.redriven --input json").succeeds();
    prefix
}

#[test]
fn a_claim_in_the_journal_copies_no_record_of_another_topic() {
    let machine = Machine::with_open_node("");
    set_up_queue(&machine, "");
    for topic in ["jobs", "secrets"] {
        machine.pipe(topic, &format!("produce {topic}")).succeeds();
        machine.pipe(topic, &letter(topic, 0)).succeeds();
    }
    write_claim(&machine, 2);

    machine.try_run(&format!("{REDRIVE} --to jobs")).fails(7, "secrets-0 not sent back");
    assert_eq!(machine.run("consume jobs -e"), "jobs\njobs\n");
}

#[test]
fn a_letter_that_its_topic_refuses_blocks_no_other_even_in_the_claim_of_an_earlier_run() {
    let machine = Machine::with_open_node("");
    set_up_queue(&machine, "");
    let large = Vec::from_iter((0..999).map(|_| rand::random::<u32>().to_string())).concat();
    let jobs = ["a", "b", "c", &large, "d", "e"];
    machine.connect().append("jobs", &jobs);
    for (offset, job) in (0..).zip(jobs) {
        machine.pipe(job, &letter("jobs", offset)).succeeds();
    }
    write_claim(&machine, 6);
    machine.run("config set --topic jobs max.message.bytes=2000");

    // The released letters of that claim obey the filter.
    machine.run(&format!("{REDRIVE} --where offset==1"));
    machine.try_run(REDRIVE).fails(7, "offset 3 of jobs-0 not sent back: MESSAGE_TOO_LARGE");
    machine.try_run(REDRIVE).fails(1, "offset 3 of jobs-0");
    assert_eq!(machine.run("consume jobs -e -o 6"), "b\na\nc\nd\ne\n");

    machine.run("config unset --topic jobs max.message.bytes");
    machine.run(REDRIVE);
    assert_eq!(machine.run("consume jobs -e -o 11"), format!("{large}\n"));
}

#[test]
fn a_deleted_record_that_may_have_been_aborted_goes_back_only_with_a_flag() {
    let machine = Machine::with_open_node("");
    set_up_queue(&machine, "");
    // The topic was created again, and has another record at the first offset.
    machine.connect().append("jobs", &["other"]);
    machine.pipe("unmarked", &letter("jobs", 0)).succeeds();
    for (value, header) in [("transactional", true), ("plain", false)] {
        let line = format!("{} -H__dlq.errors.transactional={header}", letter("jobs", 9));
        machine.pipe(value, &line).succeeds();
    }
    write_claim(&machine, 3);

    machine.try_run(&format!("{REDRIVE} --dry-run")).fails(7, "--assume-committed");
    machine.try_run(REDRIVE).fails(7, "--assume-committed");
    machine.try_run(REDRIVE).fails(4, "--assume-committed");
    assert_eq!(machine.run("consume jobs -e -o 1"), "plain\n");

    machine.run(&format!("{REDRIVE} --assume-committed"));
    assert_eq!(machine.run("consume jobs -e -o 2"), "unmarked\ntransactional\n");
}

/// The topic `jobs` has the records `a`, `b` and `c`, and each has a letter.
fn machine_with_backup() -> Machine {
    let mut machine = Machine::new();
    let store = machine.store();
    machine.start(&format!(
        "-D object.store.url={store} -D backup.enable=true -D backup.hold.max.ms=10000"
    ));
    set_up_queue(&machine, "");

    let jobs = ["a", "b", "c"];
    machine.connect().append("jobs", &jobs);
    for (offset, job) in (0..).zip(jobs) {
        machine.pipe(job, &letter("jobs", offset)).succeeds();
    }
    machine
}

fn delete_and_restore_letters(machine: &Machine) {
    eventually("a point has the letters", || machine.try_run("backup now").code == Some(0));
    machine.run("topic delete dlq.jobs --yes");
    machine.run(&format!("restore --from {} --topic dlq.jobs", machine.store()));
}

#[test]
fn restored_letters_that_were_sent_are_not_sent_again_although_their_offsets_have_changed() {
    let machine = machine_with_backup();
    machine.run(&format!("{REDRIVE} --where offset==1"));
    machine.run("topic trim dlq.jobs --before 1 --yes");
    delete_and_restore_letters(&machine);

    assert!(machine.run("queue list --json").contains(r#""dead":1,"#));
    machine.run(REDRIVE);
    assert_eq!(machine.run("consume jobs -e -o 3"), "b\nc\n");
}

#[test]
fn letters_that_were_restored_under_another_name_go_back_only_with_a_flag() {
    let machine = machine_with_backup();
    machine.run("topic trim dlq.jobs --before 3 --yes");
    let named = format!("{} -H__dlq.errors.letter.topic=dlq.jobs", letter("jobs", 0));
    machine.pipe("a", &named).succeeds();
    machine.run(REDRIVE);

    eventually("a point has the letter", || machine.try_run("backup now").code == Some(0));
    machine.run(&format!("restore --from {} --topic dlq.jobs --as dlq.old", machine.store()));
    machine.run("config set --group workers errors.deadletterqueue.topic.name=dlq.old");
    machine.try_run(REDRIVE).fails(4, "--assume-unsent");
    assert_eq!(machine.run("consume jobs -e -o 3"), "a\n");

    machine.run(&format!("{REDRIVE} --assume-unsent"));
    assert!(machine.run(REDRIVE).contains("no dead letters"));
    assert_eq!(machine.run("consume jobs -e -o 3"), "a\na\n");
}

#[test]
fn letters_of_an_earlier_release_are_doubted_under_another_name_too() {
    let machine = machine_with_backup();
    machine.run(REDRIVE);
    machine.pipe("no letter", "produce dlq.jobs").succeeds();

    eventually("a point has the letters", || machine.try_run("backup now").code == Some(0));
    machine.run(&format!("restore --from {} --topic dlq.jobs --as dlq.old", machine.store()));
    machine.run("config set --group workers errors.deadletterqueue.topic.name=dlq.old");
    machine.try_run(REDRIVE).fails(4, "--assume-unsent");
    assert_eq!(machine.run("consume jobs -e -o 3"), "a\nb\nc\n");

    let other = machine.run("consume dlq.old -e -o 3 --json");
    assert!(other.contains("no letter") && !other.contains("__dlq"), "{other}");
}

#[test]
fn the_journal_of_an_earlier_release_counts_before_and_after_a_restore_of_the_letters() {
    let machine = machine_with_backup();
    let prefix = write_claim(&machine, 3);
    let sent = json!({"key": format!("{prefix}:2"), "value": r#"{"sent":{"producer_id":77}}"#});
    machine.pipe(&sent.to_string(), "produce dlq.jobs.redriven --input json").succeeds();
    assert!(machine.run(REDRIVE).contains("no dead letters"));

    delete_and_restore_letters(&machine);
    machine.pipe("b", &letter("jobs", 1)).succeeds();
    machine.try_run(REDRIVE).fails(7, "--assume-unsent");
    assert_eq!(machine.run("consume jobs -e -o 3"), "b\n");

    machine.run(&format!("{REDRIVE} --assume-unsent --where offset==2"));
    assert_eq!(machine.run("consume jobs -e -o 3"), "b\nc\n");
}

#[test]
fn a_filter_sees_the_fields_of_a_letter_with_a_schema_which_goes_back_unchanged() {
    let machine = Machine::with_open_node("--schema-registry 127.0.0.1:0");
    set_up_queue(&machine, "");
    let schema = r#"{"type":"record","name":"Job","fields":[{"name":"shop","type":"int"}]}"#;
    std::fs::write(machine.path("job.avsc"), schema).unwrap();
    for topic in ["jobs", "dlq.jobs"] {
        machine.run(&format!("schema register {topic}-value job.avsc"));
    }
    for (offset, job) in (0..).zip([r#"{"shop":6}"#, r#"{"shop":7}"#]) {
        machine.pipe(job, "produce jobs --schema").succeeds();
        machine.pipe(job, &format!("{} --schema", letter("jobs", offset))).succeeds();
    }

    for filter in ["value.shop==7", "!(has(value.shop)&&value.shop==6)", "!has(value.shop)"] {
        machine.try_run(&format!("{REDRIVE} --where {filter}")).fails(3, "it needs --decode");
    }
    machine.run(&format!("{REDRIVE} --where offset>5"));
    machine.run(&format!("{REDRIVE} --where value.shop==7 --decode"));
    assert_eq!(machine.run("consume jobs -e -o 2 --decode"), "{\"shop\":7}\n");
    assert_eq!(machine.run("consume jobs -e -o 2"), machine.run("consume jobs -n 1 -o 1"));
}

#[test]
fn a_filter_that_reads_a_key_with_a_schema_needs_it_decoded() {
    let machine = Machine::with_open_node("");
    set_up_queue(&machine, "");
    let line = json!({"key": "\0\0\0\0\u{1}\u{2}a", "value": r#"{"shop":7}"#});
    let plain = "-H__dlq.errors.transactional=false --input json";
    machine.pipe(&line.to_string(), &format!("{} {plain}", letter("jobs", 0))).succeeds();

    machine.try_run(&format!(r#"{REDRIVE} --where key!="a""#)).fails(3, "it needs --decode");
    machine.run(&format!("{REDRIVE} --where value.shop==7"));
    assert_eq!(machine.run("consume jobs -e"), "{\"shop\":7}\n");
}

#[test]
fn a_filter_that_asks_about_a_deleted_record_fails_the_command() {
    let machine = Machine::with_open_node("");
    set_up_queue(&machine, "");
    let without_copy = format!("{} -H__dlq.errors.copy.omitted=deleted", letter("jobs", 0));
    machine.pipe("x", &without_copy).succeeds();

    for filter in ["tea", "value.shop==7", r#"headers.trace=="a""#] {
        machine.try_run(&format!("{REDRIVE} --where {filter}")).fails(3, "saw only the headers");
    }
    for filter in ["offset>0", r#"headers["__dlq.errors.topic"]=="other""#] {
        machine.run(&format!("{REDRIVE} --where {filter}"));
    }
}

#[test]
fn the_letters_of_a_topic_without_offsets_count_as_dead() {
    let machine = Machine::with_open_node("");
    set_up_queue(&machine, "");
    for topic in ["jobs", "former"] {
        machine.pipe("job", &letter(topic, 0)).succeeds();
    }

    assert!(machine.run("queue list --json").contains(r#""dead":2,"#));
}

#[test]
fn a_letter_at_the_size_limit_is_restored_under_another_name() {
    let machine = machine_with_backup();
    let options = "errors.deadletterqueue.group.enable=true max.message.bytes=1000";
    machine.run(&format!("config set --topic dlq.jobs {options}"));
    let value = "x".repeat(825);
    machine.pipe(&value, &letter("jobs", 0)).succeeds();

    eventually("a point has the letters", || machine.try_run("backup now").code == Some(0));
    machine.run(&format!("restore --from {} --topic dlq.jobs --as dlq.old", machine.store()));

    assert_eq!(machine.run("consume dlq.old -e -o 3").trim_end(), value);
}
