//! What became of generated changes: a line for each, a table by layer, the survivors in full.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use ottla_weaver::generated::{area_of, key};
use ottla_weaver::sites::Rule;
use ottla_weaver::weave::Numbered;
use serde::{Deserialize, Serialize};

use super::equivalent::Equivalents;
use super::path_from_layer;

/// The check and the run that have noticed a change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Noticed {
    pub by: String,
    pub seed: u64,
    /// The arguments of the simulator that show it.
    pub command: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Judged {
    pub number: u32,
    pub path: String,
    pub line: usize,
    pub rule: Rule,
    /// As `sim/data/mutants/equivalent.txt` would name it.
    pub key: String,
    /// Whether that list has it. It is judged like the others, because the list may be wrong.
    pub is_listed: bool,
    /// The simulated runs to which the change would make a difference, and which passed.
    pub runs: u32,
    /// `None`: nobody. It is equivalent, or a check is missing.
    pub noticed: Option<Noticed>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Summary {
    pub first_seed: u64,
    pub seeds: usize,
    /// Changes that do not compile.
    pub refused: usize,
    pub judged: Vec<Judged>,
}

#[derive(Default)]
struct Counts {
    all: usize,
    simulator: usize,
    equivalent: usize,
}

impl Judged {
    pub fn new(numbered: Numbered, equivalents: &Equivalents) -> Judged {
        let Numbered { number, path, change } = numbered;
        let (key, is_listed) = (key(&path, &change), equivalents.has(&path, &change));
        let (line, rule) = (change.line, change.rule);
        Judged { number, line, rule, path, key, is_listed, runs: 0, noticed: None }
    }

    pub fn line(&self) -> String {
        let Judged { number, path, line, rule, key, is_listed, runs, noticed } = self;
        let noticed = match noticed {
            Some(Noticed { by, command, .. }) => {
                format!("{by} in `{command}` after {runs} others")
            }
            None => format!("NOT NOTICED in {runs} runs that come by"),
        };
        let change = key.splitn(3, " | ").nth(2).unwrap_or_default();
        let listed = if *is_listed { ", LISTED AS EQUIVALENT" } else { "" };
        format!("{number}: {path}:{line} {rule:?}: {change}: {noticed}{listed}")
    }

    /// Its area of the core, or else its layer.
    fn layer(&self) -> &str {
        let below = path_from_layer(&self.path);
        area_of(&self.path).or(below.split(['/', '.']).next()).unwrap_or(below)
    }
}

impl Summary {
    #[allow(clippy::disallowed_methods)]
    pub fn read(path: &Path) -> Result<Summary, String> {
        let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
        let summary =
            text.and_then(|text| serde_json::from_str(&text).map_err(|it| it.to_string()));
        summary.map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Two changes may have one key. Then both must have been noticed.
    pub fn noticed_by_simulator(&self, key: &str) -> Option<Noticed> {
        let same = self.judged.iter().filter(|judged| judged.key == key);
        let noticed = same.map(|judged| judged.noticed.clone());
        noticed.collect::<Option<Vec<_>>>()?.pop()
    }

    /// The changes that nothing has noticed, and that are not listed as equivalent.
    fn missed(&self) -> impl Iterator<Item = &Judged> {
        self.judged.iter().filter(|judged| judged.noticed.is_none() && !judged.is_listed)
    }

    pub fn text(&self) -> String {
        let mut layers: BTreeMap<&str, Counts> = BTreeMap::new();
        for judged in &self.judged {
            for layer in [judged.layer(), "together"] {
                let counts = layers.entry(layer).or_default();
                counts.all += 1;
                match judged.noticed {
                    Some(_) => counts.simulator += 1,
                    None => counts.equivalent += usize::from(judged.is_listed),
                }
            }
        }
        let mut text = format!("{} trials, with seeds from {} on\n\n", self.seeds, self.first_seed);
        text += "| layer | changes | equivalent | noticed | not noticed |\n";
        text += "|---|---|---|---|---|\n";
        for (layer, Counts { all, simulator, equivalent }) in layers {
            let others = all - equivalent;
            let percent = |part: usize| format!("{part} ({} %)", 100 * part / others.max(1));
            let survivors = percent(others - simulator);
            text += &format!(
                "| {layer} | {all} | {equivalent} | {} | {survivors} |\n",
                percent(simulator)
            );
        }
        text += "\nNot noticed, the most triggered first. Each needs a check, or its condition can \
                 go, or it is harmless\n";

        let mut missed = Vec::from_iter(self.missed());
        missed.sort_by_key(|judged| Reverse(judged.runs));
        for Judged { number, line, runs, key, .. } in missed {
            text += &format!("  {number}: line {line}, {runs} runs: {key}\n");
        }
        text
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn noticed() -> Noticed {
        Noticed { by: "RecordsIntact".to_string(), seed: 1, command: "replay 1".to_string() }
    }

    pub fn judged(path: &str, noticed: Option<Noticed>) -> Judged {
        let key = format!("{path} | f | a => b");
        Judged {
            number: 1,
            path: path.to_string(),
            line: 7,
            rule: Rule::Comparison,
            key,
            is_listed: false,
            runs: 3,
            noticed,
        }
    }

    #[test]
    fn counts_by_layer_and_names_the_survivors() {
        let caught = noticed();
        let judged = vec![
            judged("src/storage/log/append.rs", Some(caught)),
            judged("src/storage/log.rs", None),
            Judged { is_listed: true, ..judged("src/storage/log/append.rs", None) },
            Judged { runs: 4, ..judged("src/broker/api/fetch.rs", None) },
        ];
        let text = Summary { first_seed: 1, seeds: 3, refused: 0, judged }.text();
        assert!(text.contains("| log | 3 | 1 | 1 (50 %) | 1 (50 %) |"), "{text}");
        assert!(
            text.contains("| together | 4 |") && text.contains("src/storage/log.rs | f | a => b")
        );
        assert!(!text.contains("append.rs"));
        assert!(text.find("api/fetch.rs") < text.find("storage/log.rs"), "{text}");
    }
}
