//! A run as one page for the browser: what was planned, what happened, what broke.
//!
//! Pure: from the plan, the report, the history and the trace to text. The page holds everything it
//! needs, asks nothing of any network, and is built of the files in `report/`.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdCollect;
use ottla_sim_invariants::Kind;
use ottla_sim_plan::Plan;
use ottla_sim_plan::clients::TopicPlan;
use ottla_sim_plan::fault::Class;
use ottla_sim_plan::store::StorePlan;
use ottla_sim_run::drills::tally::Tally;
use ottla_sim_run::runner::Report;
use ottla_sim_world::{history, trace};
use serde::Serialize;

use self::names::TopicNames;

pub mod clients;
pub mod events;
pub mod explanation;
pub mod names;
pub mod nodes;
pub mod series;

const PAGE: &str = include_str!("report/page.html");
const STYLE: &str = include_str!("report/page.css");
const SCRIPTS: [&str; 5] = [
    include_str!("report/page.js"),
    include_str!("report/events.js"),
    include_str!("report/lanes.js"),
    include_str!("report/timeline.js"),
    include_str!("report/begin.js"),
];

/// Trace entries that are worth keeping for a page. What is older is not shown.
pub const TRACE_KEPT_MAX: usize = 2_000_000;

/// What a page is made of.
pub struct Source<'a> {
    pub plan: &'a Plan,
    pub report: &'a Report,
    pub history: &'a [history::Entry],
    pub trace: &'a [trace::Entry],
    pub names: &'a TopicNames,
    /// What replays it.
    pub command: &'a str,
    pub commit: &'a str,
}

/// What the page's scripts read, times in microseconds of the run.
#[derive(Serialize)]
struct Page<'a> {
    sound: bool,
    title: String,
    over: Vec<(&'static str, String)>,
    sentence: String,
    evidence: String,
    explanation: String,
    facts: Vec<(&'static str, String)>,
    summary: Vec<String>,
    commands: Vec<(&'static str, String)>,
    end_us: u64,
    calm_us: u64,
    violation_us: Option<u64>,
    /// What stands at the violation.
    flag: String,
    classes: Vec<FaultClass>,
    places: Vec<String>,
    kinds: [&'static str; events::KINDS.len()],
    /// Kinds whose events deserve a second look.
    seldom: Vec<usize>,
    nodes: Vec<nodes::Node>,
    series: Vec<series::Series>,
    operations: [&'static str; clients::OUTCOMES.len()],
    operation_words: BTreeMap<&'static str, &'static str>,
    clients: Vec<clients::Client>,
    events: events::Columns,
    /// Ordinals of the events that broke the invariant.
    marked: Vec<u64>,
    capped: Vec<String>,
    options: Vec<(String, String, String)>,
    planned: Vec<(String, String, String)>,
    /// What else came about, and how often.
    coverage: Vec<(String, String)>,
    plan: &'a Plan,
}

#[derive(Serialize)]
struct FaultClass {
    name: String,
    text: &'static str,
    count: u64,
}

pub fn page(source: &Source) -> String {
    let Source { plan, report, trace, .. } = *source;
    let places = events::places(trace);
    let (clients, clients_capped) = clients::clients(source);
    let (columns, events_capped) = events::columns(source, &places);
    let last_us = trace.last().map_or(0, |entry| micros(entry.at));
    let failure = report.failure.as_ref();
    let page = Page {
        sound: failure.is_none(),
        title: title(report),
        over: vec![
            ("Ottla's simulator, seed", plan.seed.to_string()),
            ("commit", source.commit.to_string()),
            ("trace", format!("{:016x}", report.hash)),
        ],
        sentence: sentence(report),
        evidence: failure.map_or(String::new(), |failure| failure.evidence.clone()),
        explanation: report.explanation.join("\n"),
        facts: facts(source),
        summary: summary(source),
        commands: commands(source),
        end_us: last_us.max(1),
        calm_us: plan.lasts_ms * 1000,
        violation_us: failure.map(|failure| {
            explanation::moment_us(failure).map_or(last_us, |at_us| at_us.min(last_us))
        }),
        flag: failure.map_or(String::new(), |failure| match failure.invariant {
            Some(invariant) => format!("{invariant:?}"),
            None => format!("{:?}", failure.kind).to_lowercase(),
        }),
        classes: classes(report),
        kinds: events::KINDS.map(|kind| kind.name()),
        seldom: events::seldom(),
        nodes: nodes::nodes(source, &places),
        series: series::series(source),
        operations: clients::OUTCOMES.map(|outcome| outcome.name()),
        operation_words: clients::OUTCOMES.iter().map(|o| (o.name(), o.words())).cold_collect(),
        clients,
        events: columns,
        marked: events::marked(source),
        capped: [clients_capped, events_capped].into_iter().flatten().collect(),
        options: options(plan),
        planned: nodes::planned(plan),
        coverage: report.coverage.iter().map(|(what, n)| (what.clone(), thousands(*n))).collect(),
        places,
        plan,
    };
    // `<` would end the script that the data stands in.
    let data = serde_json::to_string(&page).expect("a page is plain data").replace('<', "\\u003c");
    let title = page.title.replace('<', "&lt;");
    let parts = [("style", STYLE), ("script", &SCRIPTS.join("\n")), ("title", &title)];
    let html = parts.iter().fold(PAGE.to_string(), |html, (name, text)| {
        html.replacen(&format!("{{{{{name}}}}}"), text, 1)
    });
    // Last, because it may hold anything.
    html.replacen("{{data}}", &data, 1)
}

pub fn micros(at: std::time::Duration) -> u64 {
    at.as_micros() as u64
}

pub fn title(report: &Report) -> String {
    let seed = report.seed;
    match &report.failure {
        None => format!("Seed {seed} is sound"),
        Some(failure) => match (failure.invariant, failure.kind) {
            (Some(invariant), _) => format!("Seed {seed} breaks {invariant:?}"),
            (None, Kind::Panic) => format!("Seed {seed}: the broker panics"),
            (None, kind) => format!("Seed {seed} fails ({kind:?})"),
        },
    }
}

fn sentence(report: &Report) -> String {
    let struck: u64 = report.faults.values().sum();
    match &report.failure {
        None => format!(
            "Everything held: {} records were acknowledged under {} faults, and no promise was \
             broken.",
            thousands(report.acknowledged),
            thousands(struck),
        ),
        Some(failure) => match failure.invariant {
            Some(invariant) => format!(
                "{} {invariant:?} does not hold: {}.",
                if invariant.is_liveness() { "Liveness:" } else { "Safety:" },
                invariant.describe()
            ),
            None if failure.kind == Kind::Panic => {
                "The broker panicked, failed an assertion, or stopped by itself.".to_string()
            }
            None => "The simulator itself is at fault, or the run proved nothing.".to_string(),
        },
    }
}

fn facts(source: &Source) -> Vec<(&'static str, String)> {
    let (report, records) = (source.report, clients::records(source.history));
    vec![
        ("simulated", format!("{:.1} s", report.simulated_ms as f64 / 1000.0)),
        ("events", thousands(report.events)),
        ("faults", thousands(report.faults.values().sum())),
        ("acknowledged", thousands(records[0])),
        ("unknown", thousands(records[1])),
        ("refused", thousands(records[2])),
    ]
}

/// Who meets, over what; what befell them.
fn summary(source: &Source) -> Vec<String> {
    let Source { plan, report, .. } = source;
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for role in ottla_sim_workload::roles(plan).iter().map(ToString::to_string) {
        let kind = role.trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '-');
        *counts.entry(kind.replace('-', " ")).or_default() += 1;
    }
    let clients = counts.iter().map(|(kind, count)| format!("{kind} {count}"));
    let clients = clients.collect::<Vec<_>>().join(", ");
    let topics: Vec<String> = plan.topics.iter().map(topic).collect();
    let struck: Vec<String> =
        report.faults.iter().map(|(class, count)| format!("{} {count}", name(*class))).collect();
    let struck = if struck.is_empty() { "none".to_string() } else { struck.join(", ") };
    let lasts = plan.lasts_ms as f64 / 1000.0;
    vec![
        format!("{} with {}.", counted(plan.nodes.len() as u64, "node"), topics.join(", ")),
        format!("Clients: {clients}."),
        match report.simulated_ms < plan.lasts_ms {
            true => format!("Faults were to strike for {lasts} s. Those that did: {struck}."),
            false => format!("Faults for {lasts} s: {struck}. Then everything healed."),
        },
    ]
    .into_iter()
    .chain(plan.store.as_ref().map(store_summary))
    .chain(Tally::summary([&report.drills]))
    .collect()
}

fn store_summary(store: &StorePlan) -> String {
    let faults = store.faults.iter().map(|fault| {
        let [from, lasts] = [fault.at_ms, fault.ms].map(|ms| ms as f64 / 1000.0);
        format!("; {:?} in {} % of the calls at {from} s for {lasts} s", fault.kind, fault.percent)
    });
    let count = counted(store.faults.len() as u64, "fault");
    format!("An object store with {count}{}.", faults.collect::<String>())
}

fn topic(topic: &TopicPlan) -> String {
    let configs = topic.configs.iter().map(|(name, value)| format!(", {name}={value}"));
    let partitions = counted(topic.partitions.into(), "partition");
    format!("{} ({partitions}{})", topic.name, configs.collect::<String>())
}

fn counted(count: u64, what: &str) -> String {
    if count == 1 { format!("1 {what}") } else { format!("{count} {what}s") }
}

fn commands(source: &Source) -> Vec<(&'static str, String)> {
    let mut commands = vec![("Replay", source.command.to_string())];
    if source.report.failure.is_some() {
        commands.push(("Shrink", source.command.replacen("replay", "shrink", 1)));
    }
    commands
}

fn classes(report: &Report) -> Vec<FaultClass> {
    let class = |class: Class| FaultClass {
        name: name(class),
        text: class.describe(),
        count: report.faults.get(&class).copied().unwrap_or_default(),
    };
    Class::ALL.map(class).into()
}

/// `PowerLoss` as people write it.
fn name(class: Class) -> String {
    let mut words = String::new();
    for letter in format!("{class:?}").chars() {
        if letter.is_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.extend(letter.to_lowercase());
    }
    words
}

fn options(plan: &Plan) -> Vec<(String, String, String)> {
    let of = |node: usize| {
        let named = move |(name, value)| (format!("broker-{node}"), name, value);
        plan.options_of(node).into_iter().map(named)
    };
    (0..plan.nodes.len()).flat_map(of).collect()
}

pub fn thousands(value: u64) -> String {
    let digits = value.to_string();
    let mut grouped = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            grouped.push('\u{2009}');
        }
        grouped.push(digit);
    }
    grouped
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ottla_base::env::probe::Event;
    use ottla_base::types::{Offset, TopicId};
    use ottla_sim_invariants::Invariant;
    use ottla_sim_run::runner::{Failure, RunOutcome};
    use ottla_sim_world::trace::{Trace, TraceEvent};
    use serde_json::Value;

    use super::*;

    const TOPIC: TopicId = TopicId([7; 16]);

    /// A process that starts and says that a log is durable, and a producer that knows it.
    fn trace() -> Vec<trace::Entry> {
        let trace = Trace::default();
        let durable = Event::Durable { topic: TOPIC, partition: 1, end: Offset(3) };
        trace.record(Duration::from_micros(5), "broker-0", TraceEvent::Start { incarnation: 1 });
        trace.record(Duration::from_micros(7), "broker-0", TraceEvent::Probe(durable));
        trace.kept()
    }

    fn history() -> Vec<history::Entry> {
        let topic = history::incarnation("orders", TOPIC);
        let lines = format!(
            r#"{{"at":1000,"what":"topic","topic":"{topic}","name":"orders","id":"{TOPIC}","partitions":2}}
               {{"at":2000,"what":"produce","topic":"{topic}","partition":1,"batch":0,"records":[1,2],"acks":-1,"idempotent":true,"once":true,"ordered":true,"bytes":0}}
               {{"at":9000,"what":"produced","batch":0,"base":1}}"#
        );
        history::parse(&lines.replace(r#""what""#, r#""process":"producer-0","what""#)).unwrap()
    }

    fn outcome(evidence: Option<&str>) -> RunOutcome {
        let failure = evidence.map(|evidence| Failure {
            kind: Kind::Safety,
            invariant: Some(Invariant::DurableBeforeAck),
            evidence: evidence.to_string(),
            events: vec![],
        });
        let mut outcome = RunOutcome {
            report: Report { seed: 4, events: 2, failure, ..Report::default() },
            history: history(),
            trace: trace(),
            earlier: vec![],
            topics: [(TOPIC, "orders".to_string())].into(),
            faults: vec![],
        };
        explanation::explain(&mut outcome);
        outcome
    }

    fn page_of(evidence: Option<&str>) -> String {
        let RunOutcome { report, history, trace, topics, .. } = &outcome(evidence);
        let plan = &Plan::draw(4, 60_000);
        let names = &TopicNames::new(topics);
        page(&Source { plan, report, history, trace, names, command: "replay 4", commit: "1a2b" })
    }

    #[test]
    fn a_failure_is_explained_by_the_events_of_its_partition() {
        let report = outcome(Some(&format!("orders#{TOPIC}-1: it is lost"))).report;
        assert_eq!(report.failure.unwrap().evidence, "orders-1: it is lost");
        assert_eq!(report.acknowledged, 2);
        let wanted = ["produce orders-1", "start 1", "Durable { orders-1", "produced orders-1"];
        assert_eq!(report.explanation.len(), wanted.len());
        for (line, wanted) in report.explanation.iter().zip(wanted) {
            assert!(line.contains(wanted), "{line}");
        }

        let other = outcome(Some("orders-10: it is lost")).report.explanation;
        assert!(other.iter().all(|line| !line.contains("produce")), "{other:?}");
    }

    #[test]
    fn a_kill_and_a_failed_write_are_told_however_many_faults_follow() {
        let trace = Trace::default();
        let record = |place, what| trace.record(Duration::from_micros(1), place, what);
        let path = || "/data/orders-1/0.log".into();
        record("broker-0", TraceEvent::Kill("Process".to_string()));
        record("broker-0", TraceEvent::Write { path: path(), at: 65536, bytes: 0 });
        record(
            "broker-0",
            TraceEvent::Failed { call: "write", path: path(), error: "full".into() },
        );
        record("mover", "Drain { node: 0 } is interrupted".into());
        for id in 0..20 {
            record("nemesis", format!("#{id} LateTasks {{ node: 1, ms: {id} }}").into());
        }

        let mut outcome = RunOutcome { trace: trace.kept(), ..outcome(Some("orders-1 is lost")) };
        explanation::explain(&mut outcome);

        let text = outcome.report.explanation.join("\n");
        for wanted in [
            "kill Process",
            "write 0 at 65536 of /data/orders-1/0.log",
            "failed write of /data/orders-1/0.log: full",
            "Drain",
            "LateTasks",
        ] {
            assert_eq!(text.matches(wanted).count(), 1, "{wanted} in\n{text}");
        }
    }

    fn data(page: &str) -> Value {
        let (_, after) = page.split_once("id=\"data\">").unwrap();
        let (json, _) = after.split_once("</script>").unwrap();
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn a_page_asks_nothing_of_any_network() {
        let page = page_of(None);
        for reference in
            ["http:", "https:", "//cdn", "src=", "<link", "@import", "url(", "fetch(", "{{"]
        {
            let (template, after) = page.split_once("id=\"data\">").unwrap();
            let scripts = after.split_once("</script>").unwrap().1;
            assert!(!template.contains(reference), "the head has {reference}");
            assert!(!scripts.contains(reference), "the scripts have {reference}");
        }
    }

    #[test]
    fn the_data_says_what_happened_whatever_is_in_it() {
        let evidence = format!("log {TOPIC}-1 </script><script>alert({{{{title}}}})");
        let page = page_of(Some(&evidence));
        assert_eq!(page.matches("<script").count(), 2);
        let data = data(&page);
        assert_eq!(data["evidence"], "log orders-1 </script><script>alert({{title}})");
        assert_eq!((&data["sound"], &data["flag"]), (&false.into(), &"DurableBeforeAck".into()));
        assert_eq!(data["violation_us"], 7);
        assert_eq!(data["nodes"][0]["lives"][0][0], 5);
        assert_eq!(data["series"][0]["name"], "orders-1");
        assert_eq!(data["series"][0]["lines"][1]["value"][0], 3);
        assert_eq!(data["events"]["ordinal"].as_array().unwrap().len(), 2);
        let batch = &data["clients"][0]["operations"][0];
        assert_eq!((&batch[0], &batch[1]), (&2.into(), &9.into()));
        assert_eq!(batch[3], "batch 0 of 2 records to orders-1: acknowledged at offset 1");
    }

    #[test]
    fn the_event_that_broke_it_is_marked() {
        let data = data(&page_of(Some(&format!("broker-0: log {TOPIC}-1 is not durable"))));
        assert_eq!(data["marked"], Value::from(vec![2]));
    }
}
