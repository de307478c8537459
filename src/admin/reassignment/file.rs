//! The JSON files of `kafka-reassign-partitions`. Pure.
//!
//! An unknown field is an error, because a misspelled `log_dirs` would move nothing without a word.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::ColdSort;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Move;
use crate::cluster::{Partition, PartitionId};

/// `--generate` prints these two lines, each above a file.
pub const CURRENT_HEADING: &str = "Current partition replica assignment";
pub const PROPOSED_HEADING: &str = "Proposed partition reassignment configuration";

const VERSION: u32 = 1;
const ANY_DIRECTORY: &str = "any";
const PLAN_EXAMPLE: &str =
    r#"{"version":1,"partitions":[{"topic":"orders","partition":0,"replicas":[1,2]}]}"#;
const TOPICS_EXAMPLE: &str = r#"{"version":1,"topics":[{"topic":"orders"}]}"#;

/// Where one partition should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub topic: String,
    pub partition: i32,
    pub replicas: Vec<i32>,
    /// By broker. The others choose a directory themselves.
    pub log_dirs: BTreeMap<i32, String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PlanFile {
    version: Option<u32>,
    partitions: Vec<Entry>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields, expecting = "an object with topic, partition and replicas")]
struct Entry {
    topic: String,
    partition: i32,
    replicas: Vec<i32>,
    log_dirs: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TopicsFile {
    version: Option<u32>,
    topics: Vec<TopicEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a topic")]
struct TopicEntry {
    topic: String,
}

impl Assignment {
    pub fn new(partition: &Partition, replicas: &[i32]) -> Assignment {
        let topic = partition.topic.clone();
        Assignment {
            topic,
            partition: partition.index,
            replicas: replicas.to_vec(),
            log_dirs: BTreeMap::new(),
        }
    }

    pub fn after(change: &Move) -> Assignment {
        let Move { topic, partition, to, log_dirs, .. } = change.clone();
        Assignment { topic, partition, replicas: to, log_dirs }
    }

    pub fn id(&self) -> PartitionId {
        (self.topic.clone(), self.partition)
    }

    pub fn name(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }
}

/// In the order of topics and partitions.
pub fn parse(text: &str) -> Result<Vec<Assignment>, String> {
    let file: PlanFile = parse_object(text, PLAN_EXAMPLE)?;
    check_version(file.version)?;

    let mut seen = BTreeSet::new();
    let mut assignments = Vec::new();
    for Entry { topic, partition, replicas, log_dirs } in file.partitions {
        let name = format!("{topic}-{partition}");
        check_replicas(&replicas).map_err(|problem| format!("{name} {problem}"))?;
        if !seen.insert((topic.clone(), partition)) {
            return Err(format!("{name} is listed twice"));
        }
        if log_dirs.as_ref().is_some_and(|dirs| dirs.len() != replicas.len()) {
            return Err(format!(
                "{name} needs as many log_dirs as replicas; \"any\" leaves the choice to the broker"
            ));
        }

        let named = replicas.iter().copied().zip(log_dirs.unwrap_or_default());
        let mut log_dirs = BTreeMap::new();
        log_dirs.extend(named.filter(|(_, directory)| directory != ANY_DIRECTORY));
        assignments.push(Assignment { topic, partition, replicas, log_dirs });
    }

    assignments.cold_sort_by_key(Assignment::id);
    Ok(assignments)
}

/// The error continues a sentence that begins with the name of the list.
pub fn check_replicas(replicas: &[i32]) -> Result<(), &'static str> {
    let mut seen = BTreeSet::new();
    match replicas {
        [] => Err("has no replicas"),
        _ if replicas.iter().all(|broker| seen.insert(broker)) => Ok(()),
        _ => Err("names a broker twice"),
    }
}

/// The file of `--topics-to-move-json-file`.
pub fn parse_topics(text: &str) -> Result<Vec<String>, String> {
    let file: TopicsFile = parse_object(text, TOPICS_EXAMPLE)?;
    check_version(file.version)?;
    Ok(file.topics.into_iter().map(|entry| entry.topic).collect())
}

fn parse_object<T: DeserializeOwned>(text: &str, example: &str) -> Result<T, String> {
    if text.contains(CURRENT_HEADING) || text.contains(PROPOSED_HEADING) {
        return Err(
            "it has the headings of kafka-reassign-partitions. Keep only the line of JSON to run"
                .to_owned(),
        );
    }
    if text.trim().is_empty() {
        return Err("it is empty".to_owned());
    }

    // Text that is pasted from a web page is indented with these.
    let text = text.replace('\u{a0}', " ");
    if !text.trim_start().starts_with('{') {
        let start: String =
            text.trim_start().chars().take_while(|&letter| letter != '\n').take(20).collect();
        return Err(format!(
            "it begins with {start:?}, and not with a JSON object. The form is {example}"
        ));
    }

    serde_json::from_str(&text).map_err(|error| {
        let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
        let hint = match error.is_syntax() {
            true if ["//", "/*", "#"].iter().any(|mark| line.contains(mark)) => {
                ": JSON has no comments"
            }
            true if line.contains(['\'', '“', '”']) => ": JSON needs plain double quotes",
            _ => "",
        };
        format!("{error}{hint}. The form is {example}")
    })
}

fn check_version(version: Option<u32>) -> Result<(), String> {
    match version {
        None | Some(VERSION) => Ok(()),
        Some(other) => Err(format!("its version is {other}, and only {VERSION} is known")),
    }
}

/// `line_end` stands around each partition: a line break for a review, or nothing as in Kafka's tool.
pub fn render(assignments: &[Assignment], line_end: &str) -> String {
    let entries =
        assignments.iter().cloned().map(|Assignment { topic, partition, replicas, log_dirs }| {
            let directory = |broker: &i32| {
                log_dirs.get(broker).map_or(ANY_DIRECTORY, String::as_str).to_owned()
            };
            let directories = replicas.iter().map(directory).collect();
            let entry = Entry { topic, partition, replicas, log_dirs: Some(directories) };
            serde_json::to_string(&entry).expect("an entry is plain data")
        });

    let entries = Vec::from_iter(entries).join(&format!(",{line_end}"));
    format!(r#"{{"version":{VERSION},"partitions":[{line_end}{entries}{line_end}]}}{line_end}"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: &str = r#"{"topic":"a","partition":0,"replicas":[2,1],"log_dirs":["any","/b"]}"#;

    fn file(entries: &str) -> String {
        format!(r#"{{"version":1,"partitions":[{entries}]}}"#)
    }

    #[test]
    fn a_plan_is_written_as_it_was_read() {
        let read = parse(&file(ENTRY)).unwrap();

        assert_eq!(read[0].log_dirs, BTreeMap::from([(1, "/b".to_owned())]));
        assert_eq!(render(&read, ""), file(ENTRY));
        assert_eq!(parse(&render(&read, "\n\u{a0}")), Ok(read));
        assert_eq!(parse(&render(&[], "\n")), Ok(Vec::new()));
    }

    #[test]
    fn a_mistake_is_refused_with_its_cause() {
        let changed = |from: &str, to: &str| file(ENTRY).replace(from, to);

        for (text, cause) in [
            (String::new(), "empty"),
            (format!("[{ENTRY}]"), "JSON object"),
            (format!("{CURRENT_HEADING}\n{}", file(ENTRY)), "headings"),
            (file(ENTRY).repeat(2), "trailing characters"),
            (file(&format!("{ENTRY},{ENTRY}")), "a-0 is listed twice"),
            (file(&format!("{ENTRY},\n")), "trailing comma at line 2"),
            (file(&format!("{ENTRY} // first\n")), "no comments"),
            (changed("\"", "”"), "double quotes"),
            (changed("log_dirs", "logdirs"), "unknown field `logdirs`"),
            (changed("[2,1]", "[2,2]"), "a-0 names a broker twice"),
            (changed("[2,1]", "[]"), "no replicas"),
            (changed("[2,1]", "[2]"), "as many log_dirs"),
            (changed(":1,", ":2,"), "version is 2"),
            (TOPICS_EXAMPLE.to_owned(), "unknown field `topics`"),
        ] {
            let problem = parse(&text).unwrap_err();
            assert!(problem.contains(cause), "{text}: {problem}");
        }
    }
}
