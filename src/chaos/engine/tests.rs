//! Verdicts, ids, seeds and plans, on runs that are written down here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::types::Instant;
use ottla_protocol::records::record::Record;

use super::baseline::{Baseline, find_ids};
use super::coverage::Coverage;
use super::hazards::{self, Hazard};
use super::plan::{Comparison, Data, Disturbance, Input, Plan, Promise, Setup};
use super::run::{Ending, Fed, Outcome, Output, Stall};
use super::seeds::{Choices, Seeds};
use super::shrink::{Part, candidates};
use super::verdict::{self, Doubt, Kind};
use crate::fault::{Action, Point};
use crate::history::{
    Call, Commit, DeliveredRecord, Delivery, Event, Place, Position, ProcessNumber, Produce, Reply,
    Step,
};

fn setup(expect: Promise) -> Setup {
    let input = |number: u32| Input {
        topic: "in".to_owned(),
        partition: 0,
        key: Some(Data(format!("k{number}").into())),
        value: Some(Data(format!(r#"{{"id":"o{number}","n":{number}}}"#).into())),
        headers: vec![],
        timestamp_ms: None,
        decoded: None,
    };
    Setup {
        command: vec!["true".to_owned()],
        instances: 1,
        partitions: 1,
        port: None,
        options: vec![],
        outputs: vec!["out".to_owned()],
        dead_letters: Some("dead".to_owned()),
        expect,
        ordered: false,
        compare: Comparison::Counts,
        input_id: None,
        output_id: None,
        reset: None,
        check: None,
        patience_ms: 1000,
        ignored_fields: vec![],
        scram_password: None,
        schemas: vec![],
        decodes_records: true,
        waves: (1..=4).map(|number| vec![input(number)]).collect(),
    }
}

fn place(topic: &str) -> Place {
    Place { topic: topic.to_owned(), partition: 0 }
}

/// Each word is `KEY=VALUE`, and a dead letter begins with `!`.
fn outcome(words: &str) -> Outcome {
    let output = |word: &str| {
        let (key, value) = word.trim_start_matches('!').split_once('=').unwrap();
        let bytes = |text: &str| Some(Bytes::from(text.to_owned()));
        let record = Record { key: bytes(key), value: bytes(value), ..Record::default() };
        Output {
            topic: if word.starts_with('!') { "dead" } else { "out" }.to_owned(),
            id: key.to_owned(),
            record,
        }
    };
    let fed = |offset| Fed {
        id: format!("k{offset}"),
        record: Record::default(),
        position: Position { place: place("in"), offset },
        is_committed: true,
    };

    Outcome {
        ending: Ending::Finished,
        steps: vec![],
        inputs: (1..=4).map(fed).collect(),
        outputs: words.split_whitespace().map(output).collect(),
        has_shifted_input: false,
        has_late_instance: false,
        check_failure: None,
        fired: BTreeSet::new(),
        groups: BTreeMap::new(),
        log: String::new(),
        took: Duration::ZERO,
    }
}

fn baseline(setup: &Setup, words: &str) -> Baseline {
    Baseline::new(setup, &outcome(words), &outcome(words)).unwrap()
}

fn kind(setup: &Setup, expected: &str, run: &Outcome) -> Option<Kind> {
    verdict::find(setup, &baseline(setup, expected), run).map(|violation| violation.kind)
}

#[test]
fn each_promise_forbids_its_own_differences() {
    let lost = Some(Kind::Lost);
    let doubled = Some(Kind::Doubled);
    for (actual, by_promise) in [
        ("k1=a k2=b k2=c", [None, None, None]),
        ("k1=other k2=c k2=b", [None, Some(Kind::WrongValue), None]),
        ("k2=b k2=c", [lost, lost, None]),
        ("k1=a k1=a k2=b k2=c", [None, doubled, doubled]),
        ("k1=a k2=b k2=b", [lost, lost, doubled]),
        ("!k1=a k2=b k2=c", [None, None, None]),
        ("!k1=a k1=a k2=b k2=c", [None, doubled, doubled]),
        ("k1=a k2=b k2=c k3=d", [Some(Kind::Unexpected); 3]),
    ] {
        let promises = [Promise::AtLeastOnce, Promise::ExactlyOnce, Promise::AtMostOnce];
        let found =
            promises.map(|promise| kind(&setup(promise), "k1=a k2=b k2=c", &outcome(actual)));
        assert_eq!(found, by_promise, "{actual}");
    }
}

#[test]
fn one_dead_letter_stands_for_all_outputs_of_its_input() {
    let exact = setup(Promise::ExactlyOnce);
    assert_eq!(kind(&exact, "k1=a k1=b k2=c", &outcome("!k1=a k2=c")), None);
    assert_eq!(kind(&exact, "k1=a k1=b k2=c", &outcome("!k1=a")), Some(Kind::Lost));
}

#[test]
fn a_dead_letter_may_be_a_copy_of_its_input() {
    let by_field = Setup { input_id: Some("value.id".to_owned()), ..setup(Promise::AtLeastOnce) };
    assert_eq!(kind(&by_field, "o1=a o2=b", &outcome(r#"!x={"id":"o1"} o2=b"#)), None);
    assert_eq!(kind(&by_field, "o1=a o2=b", &outcome("!k1=failed o2=b")), None);
    assert_eq!(kind(&by_field, "o1=a o2=b", &outcome("!k1=failed o1=a")), Some(Kind::Lost));
}

#[test]
fn a_dead_letter_excuses_only_its_own_record() {
    let setup = setup(Promise::AtLeastOnce);
    for (actual, expected) in [
        ("!k1=bad !k1=bad k3=c", Some(Kind::Lost)),
        ("!k1=bad !k1=again k3=c", Some(Kind::Lost)),
        ("!k1=bad !k4=filtered k3=c", Some(Kind::Lost)),
        (r#"!k1=bad !x={"failed":{"n":3,"id":"o3"}} k3=c"#, Some(Kind::Lost)),
        (r#"!k1=bad !x={"failed":{"n":2,"id":"o2"}} k3=c"#, None),
        ("!k1=bad !x=failed:k2 k3=c", None),
    ] {
        let usual = "!k1=bad k2=b k3=c";
        assert_eq!(kind(&setup, usual, &outcome(actual)), expected, "{actual}");
        assert!(verdict::doubt(&setup, &baseline(&setup, usual), &outcome(actual)).is_none());
    }
}

#[test]
fn outputs_with_ids_of_their_own_may_belong_to_a_letter_that_names_another_output() {
    let setup = setup(Promise::AtLeastOnce);
    let usual = "k1=a line1=b k2=c";
    let run = outcome("!k1=a k2=c");

    assert_eq!(kind(&setup, usual, &run), None);
    assert_eq!(verdict::doubt(&setup, &baseline(&setup, usual), &run), Some(Doubt::UnknownLetters));
    assert_eq!(kind(&setup, usual, &outcome("!k1=a")), Some(Kind::Lost));
    assert_eq!(kind(&setup, usual, &outcome("k1=a k2=c")), Some(Kind::Lost));
}

#[test]
fn a_dead_letter_that_names_no_record_leaves_a_loss_undecided() {
    let setup = setup(Promise::AtLeastOnce);
    let is_undecided = |words| {
        verdict::doubt(&setup, &baseline(&setup, "k1=a"), &outcome(words))
            == Some(Doubt::UnknownLetters)
    };

    assert!(is_undecided("!other=a") && !is_undecided("!other=a k1=a"));
    assert_eq!(kind(&setup, "k1=a", &outcome("!other=a")), None);
    assert_eq!(kind(&setup, "line1=a line2=b", &outcome("!k1=a")), None, "both may be of k1");
}

#[test]
fn under_exactly_once_each_stable_field_counts_unless_it_is_ignored() {
    let run =
        |total: u8, at: u8| outcome(&format!(r#"k1={{"sums":[{{"total":{total},"at":{at}}}]}}"#));
    let exact = setup(Promise::ExactlyOnce);
    let mut baseline = Baseline::new(&exact, &run(5, 1), &run(5, 2)).unwrap();

    assert_eq!(verdict::find(&exact, &baseline, &run(5, 3)), None);
    assert_eq!(verdict::find(&exact, &baseline, &run(4, 3)).unwrap().kind, Kind::WrongValue);
    assert_eq!(
        verdict::changes(&exact, &baseline, &run(4, 3).outputs)[0].text(),
        "value.sums.total is '4', and without faults '5'"
    );

    let lenient = Setup { ignored_fields: vec!["value.sums".to_owned()], ..exact.clone() };
    let without_field = Baseline::new(&lenient, &run(5, 1), &run(5, 2)).unwrap();
    assert_eq!(verdict::find(&lenient, &without_field, &run(4, 3)), None);

    baseline.stable_part.narrow(&baseline.outputs, &run(6, 4).outputs);
    assert_eq!(verdict::find(&exact, &baseline, &run(4, 3)), None, "a third run has changed it");
}

#[test]
fn a_stall_is_a_finding_only_if_an_output_is_owed_after_all_patience() {
    let setup = setup(Promise::AtLeastOnce);
    let found = |words, stall| {
        let run = Outcome {
            ending: Ending::Stalled(String::new(), stall),
            fired: [0].into(),
            ..outcome(words)
        };
        verdict::of_stall(&setup, &baseline(&setup, "k1=a k2=b"), &run).map(|found| found.kind)
    };

    assert_eq!(found("k1=a", Stall::Silent), Some(Kind::Stalled));
    assert_eq!(found("k1=a", Stall::Unproven), None);
    assert_eq!(found("k1=a k2=b", Stall::Silent), None);
}

#[test]
fn a_duplicate_hides_no_loss_behind_timestamps() {
    let setup = setup(Promise::AtLeastOnce);
    let run = |lines: [u8; 2], at: u8| {
        outcome(&lines.map(|line| format!(r#"k1={{"line":{line},"at":{at}}}"#)).join(" "))
    };
    let baseline = Baseline::new(&setup, &run([0, 1], 1), &run([0, 1], 2)).unwrap();

    assert_eq!(verdict::find(&setup, &baseline, &run([0, 1], 3)), None);
    assert_eq!(verdict::find(&setup, &baseline, &run([1, 1], 3)).unwrap().kind, Kind::Lost);
}

#[test]
fn input_is_not_aborted_where_ids_may_be_made_of_offsets() {
    let setup = setup(Promise::AtLeastOnce);
    let choices = Choices { outage: Duration::ZERO, duplicates_input: false };
    let aborts = |words| {
        let seeds = Seeds { setup: &setup, baseline: &baseline(&setup, words), choices: &choices };
        (1..40)
            .flat_map(|seed| seeds.draw(seed))
            .any(|planned| planned.fault == Disturbance::AbortedInput)
    };
    assert!(aborts("k1=a") && !aborts("0-0=a"));
}

#[test]
fn a_repetition_keeps_the_order_and_a_late_first_output_breaks_it() {
    let ordered = Setup { ordered: true, ..setup(Promise::AtLeastOnce) };
    assert_eq!(kind(&ordered, "k1=a k1=b k1=c", &outcome("k1=a k1=b k1=a k1=b k1=c")), None);
    assert_eq!(kind(&ordered, "k1=a k1=b k1=c", &outcome("k1=a k1=c k1=b")), Some(Kind::Reordered));
}

#[test]
fn an_aggregate_is_judged_by_its_last_value() {
    let table = Setup { compare: Comparison::LastValue, ..setup(Promise::ExactlyOnce) };
    assert_eq!(kind(&table, "k1=1 k1=2", &outcome("k1=2")), None);
    assert_eq!(kind(&table, "k1=1 k1=2", &outcome("k1=2 k1=3")), Some(Kind::WrongValue));
}

#[test]
fn a_stall_is_a_loss_only_where_the_input_is_committed() {
    let mut stalled =
        Outcome { ending: Ending::Stalled(String::new(), Stall::Silent), ..outcome("k1=a") };
    assert_eq!(kind(&setup(Promise::AtLeastOnce), "k1=a k2=b", &stalled), Some(Kind::Lost));

    stalled.inputs[1].is_committed = false;
    assert_eq!(kind(&setup(Promise::AtLeastOnce), "k1=a k2=b", &stalled), None);
}

fn steps(events: Vec<Event>) -> Vec<Step> {
    let step = |event| Step { at: Instant(Duration::ZERO), process: Some(ProcessNumber(1)), event };
    events.into_iter().map(step).collect()
}

fn write() -> Arc<Call> {
    write_to("out", "k1")
}

fn write_to(topic: &str, id: &str) -> Arc<Call> {
    let ids = vec![id.to_owned()];
    Arc::new(Call::Produce(Produce {
        place: place(topic),
        ids,
        checksum: 0,
        acks: -1,
        is_idempotent: true,
        transaction: None,
    }))
}

fn commit(offset: i64) -> Arc<Call> {
    Arc::new(Call::Commit(Commit {
        group: "g".to_owned(),
        place: place("in"),
        offset,
        transaction: None,
        has_member: true,
    }))
}

#[test]
fn an_acknowledged_record_that_the_log_lacks_is_the_brokers_fault() {
    let run = Outcome { steps: steps(vec![Event::Applied(write())]), ..outcome("") };
    assert_eq!(kind(&setup(Promise::AtMostOnce), "k1=a", &run), Some(Kind::BrokerLoss));
}

#[test]
fn commits_are_hazards_when_they_are_early_skip_or_go_back() {
    let records = vec![DeliveredRecord { offset: 0, id: "k1".to_owned() }];
    let fetch = Event::Delivered(Delivery { place: place("in"), records, offset_end: 2 });
    let written = || Event::Replied(write(), Reply::Ok);
    let found = |events: &[Event]| {
        Vec::from_iter(
            hazards::find(&steps([std::slice::from_ref(&fetch), events].concat())).into_keys(),
        )
    };

    assert_eq!(found(&[written(), Event::Sent(commit(2))]), []);
    assert_eq!(found(&[Event::Sent(commit(1))]), [], "a filtered record has no output");
    assert_eq!(found(&[Event::Sent(commit(1)), written()]), [Hazard::EarlyCommit]);
    assert_eq!(found(&[Event::Sent(commit(3))]), [Hazard::CommitSkips]);
    assert_eq!(
        found(&[Event::Applied(commit(2)), Event::Applied(commit(1))]),
        [Hazard::CommitBackwards]
    );

    let handed_over = Event::Replied(write_to("retries", "other"), Reply::Ok);
    let retried =
        Event::Delivered(Delivery { place: place("retries"), records: vec![], offset_end: 1 });
    assert_eq!(found(&[handed_over, Event::Sent(commit(1)), retried, written()]), []);
}

#[test]
fn the_write_that_made_an_input_is_not_its_output() {
    let records = vec![DeliveredRecord { offset: 0, id: "k1".to_owned() }];
    let fetch = Event::Delivered(Delivery { place: place("in"), records, offset_end: 1 });
    let late_response = Event::Replied(write_to("in", "k1"), Reply::Ok);

    let found = hazards::find(&steps(vec![fetch, Event::Sent(commit(1)), late_response]));
    assert!(found.is_empty(), "{found:?}");
}

#[test]
fn ids_are_found_in_keys_and_fields_but_not_in_counters() {
    let found = |words: &str| {
        let ids = find_ids(&setup(Promise::AtLeastOnce), &outcome(words).outputs);
        [ids.input, ids.output].map(|expression| expression.unwrap_or("key".to_owned()))
    };

    assert_eq!(found(r#"k1={"id":"o1"} k2={"id":"o2"}"#), ["key", "key"]);
    assert_eq!(found("o1=a o2=b"), ["value.id", "key"]);
    assert_eq!(found(r#"c={"order":"o1"} c={"order":"o2"}"#), ["value.id", "value.order"]);
    assert_eq!(found(r#"c={"count":1} c={"count":2}"#), ["key", "key"]);
}

#[test]
fn each_seed_gives_one_legal_plan_that_is_read_back_and_shrinks() {
    let setup = setup(Promise::ExactlyOnce);
    let mut baseline = baseline(&setup, "k1=a k2=b k3=c k4=d");
    baseline.habits.points =
        [Point::Produce, Point::Fetch, Point::Commit, Point::EndTransaction, Point::Assignment]
            .into();
    let choices = Choices { outage: Duration::from_secs(1), duplicates_input: true };
    let seeds = Seeds { setup: &setup, baseline: &baseline, choices: &choices };

    for seed in 0..200 {
        let plan = Plan::new(seed, setup.clone(), seeds.draw(seed));
        assert!(!plan.faults.is_empty() && plan.faults == seeds.draw(seed), "{seed}");

        for smaller in
            [vec![plan.clone()], candidates(&plan, Part::Faults), candidates(&plan, Part::Input)]
                .concat()
        {
            let read = Plan::parse(&serde_json::to_string(&smaller).unwrap()).unwrap();
            assert_eq!(read.faults, smaller.faults);
        }
    }
}

#[test]
fn the_first_seeds_strike_each_topic_at_a_record_that_goes_there() {
    let setup = setup(Promise::AtLeastOnce);
    let calls = [write(), write_to("unnamed", "k4"), commit(4)];
    let run = Outcome { steps: steps(calls.map(Event::Sent).into()), ..outcome("k1=a") };
    let baseline = Baseline::new(&setup, &run, &run).unwrap();

    let mut coverage = Coverage::new(&baseline);
    (1..8).for_each(|seed| coverage.on_fired(seed));
    assert_eq!(
        coverage.lines(),
        [
            "  The program        killed before  killed after   fails          times out",
            "  writes to out      seed 1         -              seed 4         seed 6",
            "  writes to unnamed  seed 2         -              seed 5         seed 7",
            "  commits in         seed 3         NOT TRIED      -              -",
        ]
    );

    let choices = Choices { outage: Duration::from_secs(1), duplicates_input: false };
    let planned = Seeds { setup: &setup, baseline: &baseline, choices: &choices }.draw(5).remove(0);
    let Disturbance::Traffic(fault) = planned.fault else { panic!("a write is struck") };
    assert_eq!((planned.wave, fault.action), (3, Action::Deny));
    assert_eq!(
        (fault.when.topic.unwrap(), fault.when.output.unwrap()),
        ("unnamed".into(), "k4".into())
    );
}

#[test]
fn a_service_is_not_accused_of_a_batch_that_the_runs_without_faults_did_not_wait_for() {
    let setup = Setup { waves: vec![], ..setup(Promise::AtLeastOnce) };
    let baseline = Baseline { commits_all: false, ..baseline(&setup, "e1=a") };

    for run in ["e1=a e2=b", "!e1=a e2=b"].map(outcome) {
        assert_eq!(verdict::find(&setup, &baseline, &run), None);
        assert_eq!(verdict::doubt(&setup, &baseline, &run), Some(Doubt::ShortBaseline));
    }
}

#[test]
fn the_run_that_confirms_a_wrong_value_reorders_partitions_across_waves() {
    let mut setup = setup(Promise::ExactlyOnce);
    setup.waves.iter_mut().step_by(2).for_each(|wave| wave[0].partition = 1);

    let reversed = setup.with_partitions_reversed();
    let keys = Vec::from_iter(reversed.inputs().filter_map(|input| input.record().key));
    assert_eq!(keys, ["k2", "k4", "k1", "k3"]);
}
