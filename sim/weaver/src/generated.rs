//! The generated changes of one build. The woven programs always have those of the core.

use std::collections::{BTreeMap, BTreeSet};

use crate::at_path;
use crate::sites::{self, Change, Rule};
use crate::weave::{Numbered, Woven, weave};
use crate::workshop::Workshop;

/// The areas of the core. Each has the files and folders that begin with these paths below `src/`.
const AREAS: [(&str, &[&str]); 5] = [
    (
        "quorum",
        &[
            "controller/quorum/raft",
            "controller/quorum/progress",
            "controller/quorum/divergence",
            "controller/quorum/voters",
            "controller/quorum/driver/effects",
        ],
    ),
    (
        "controller",
        &[
            "controller/alter_partition",
            "controller/broker_heartbeat",
            "controller/brokers",
            "controller/elect",
            "controller/partition_change",
            "controller/sessions",
        ],
    ),
    (
        "replication",
        &[
            "storage/partition/replica",
            "storage/partition/leader",
            "storage/partition/follower",
            "storage/partition/isr.rs",
            "storage/replicas/truncate.rs",
            "storage/log/truncate",
            "storage/log/epochs",
            "broker/replication/isr",
            "broker/replication/replica_fetchers",
        ],
    ),
    ("log", &["storage/log/recovery"]),
    ("journal", &["storage/directory/journal", "storage/directory/flusher"]),
];

/// The borrow checker needs the statements that begin so. The build would find that out by itself,
/// but each refusal makes it compile a crate again.
const NEEDED_BY_COMPILER: [&str; 4] = [
    "drop(",
    "logs = shared.take_waiting(",
    "next = scan.on_read(",
    "shared.queue().queued.splice(",
];

/// Of the code in the name of a change.
const CHARS_MAX: usize = 100;

/// Changes, and the files that they are for.
#[derive(Default)]
pub struct Changes {
    pub sources: BTreeMap<String, String>,
    pub all: Vec<Numbered>,
}

impl Changes {
    /// All changes of the core.
    pub fn of_core(workshop: &Workshop) -> Result<Changes, String> {
        let mut changes = Changes::default();
        let paths = workshop.list(&["src/*.rs"])?;

        for path in paths.iter().filter(|path| is_product(path) && area_of(path).is_some()) {
            let source = workshop.read_text(path)?;
            let found = sites::find(&source).map_err(at_path(path))?;
            for change in found.into_iter().filter(is_for_core) {
                let number = changes.all.len() as u32 + 1;
                changes.all.push(Numbered { number, path: path.clone(), change });
            }
            changes.sources.insert(path.clone(), source);
        }
        Ok(changes)
    }

    /// Every file, also those without a change: an earlier round may have left one there.
    pub fn weave(&self, refused: &BTreeSet<u32>) -> BTreeMap<String, Woven> {
        let woven = self.sources.iter().map(|(path, source)| {
            let is_here = |each: &&Numbered| each.path == *path && !refused.contains(&each.number);
            let here: Vec<&Numbered> = self.all.iter().filter(is_here).collect();
            (path.clone(), weave(source, &here))
        });
        woven.collect()
    }
}

pub fn is_area(name: &str) -> bool {
    AREAS.iter().any(|(area, _)| *area == name)
}

pub fn area_of(path: &str) -> Option<&'static str> {
    let below_src = path.strip_prefix("src/")?;
    let has_it = |places: &[&str]| places.iter().any(|place| below_src.starts_with(place));
    AREAS.iter().find(|(_, places)| has_it(places)).map(|(name, _)| *name)
}

/// Whether the file has code of the broker, and not of its tests or its build.
fn is_product(path: &str) -> bool {
    let has_tests = path.ends_with("tests.rs") || path.contains("tests/");
    !has_tests && !path.ends_with("testing.rs") && !path.ends_with("/build.rs")
}

fn is_for_core(change: &Change) -> bool {
    match change.rule {
        Rule::ConditionNegated | Rule::ConditionDropped | Rule::Comparison => true,
        Rule::StatementLeftOut | Rule::AwaitLeftOut => {
            // Assertions and probes only watch the broker.
            let text = &change.original;
            let is_idle = text == "self.check();" || text.contains("probe");
            let is_needed = NEEDED_BY_COMPILER.iter().any(|start| text.starts_with(start));
            !is_idle && !is_needed
        }
    }
}

/// The name of a change, which outlives changes of other code: `FILE | FUNCTION | BEFORE => AFTER`.
pub fn key(path: &str, change: &Change) -> String {
    words(path, change, &change.original)
}

pub fn words(path: &str, change: &Change, original: &str) -> String {
    let Change { function, mutated, .. } = change;
    format!("{path} | {function} | {} => {}", short(original), short(mutated))
}

fn short(code: &str) -> String {
    let words: Vec<&str> = code.split_whitespace().collect();
    words.join(" ").replace('|', "¦").chars().take(CHARS_MAX).collect()
}
