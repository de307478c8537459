//! Reads the file of `ottla apply`.

use std::collections::BTreeMap;
use std::path::Path;

use ottla_config::sources::encoding::{self, Comments};
use serde::Deserialize;
use toml::{Table, Value};

use crate::config::Changes;
use crate::config_file;
use crate::failure::Failure;

/// `None` leaves the choice to the brokers, and an existing topic as it is.
pub struct Wanted {
    pub partitions: Option<i32>,
    pub replication_factor: Option<i16>,
    pub options: Changes,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    topics: BTreeMap<String, Topic>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Topic {
    partitions: Option<i32>,
    #[serde(alias = "replication-factor", alias = "replicas")]
    replication_factor: Option<i16>,
    #[serde(default, alias = "configs")]
    config: Table,
}

pub fn read(path: &Path) -> Result<BTreeMap<String, Wanted>, Failure> {
    let bytes = config_file::read(path).map_err(|error| format!("cannot read it: {error}"));
    let parsed = bytes.and_then(|bytes| parse(&bytes));
    parsed.map_err(|problem| {
        Failure::Usage(format!("nothing applied: {}: {problem}", path.display()))
    })
}

fn parse(bytes: &[u8]) -> Result<BTreeMap<String, Wanted>, String> {
    let text = encoding::decode(bytes, Comments::Toml).map_err(|error| error.to_string())?;
    let file: File = toml::from_str(&text).map_err(|error| {
        let line = text[..error.span().map_or(0, |span| span.start)].matches('\n').count() + 1;
        let has_dot = error.message().contains("expected one of `config`")
            || error.message().contains("`partitions`");
        let hint = if has_dot { ". A name with a dot needs quotes: [topics.\"a.b\"]" } else { "" };
        format!("line {line}: {}{hint}", error.message().trim_end())
    })?;
    check_collisions(&file)?;

    let topics = file.topics.into_iter().map(|(name, topic)| {
        let Topic { partitions, replication_factor, config } = topic;
        if partitions.is_some_and(|it| it < 1) || replication_factor.is_some_and(|it| it < 1) {
            return Err(format!("topic '{name}' needs at least one partition and one replica"));
        }
        let mut assignments = Vec::new();
        flatten("", &config, &mut assignments);
        let options =
            Changes::parse(&assignments, &[]).map_err(|it| format!("topic '{name}': {it}"))?;
        if options.0.len() < assignments.len() {
            return Err(format!("topic '{name}' has an option twice, with and without quotes"));
        }
        Ok((name, Wanted { partitions, replication_factor, options }))
    });
    topics.collect()
}

/// Brokers validate each topic against the existing ones only, so both would pass, and the first be created.
fn check_collisions(file: &File) -> Result<(), String> {
    let mut seen = BTreeMap::new();
    for name in file.topics.keys() {
        if let Some(other) = seen.insert(name.replace('.', "_"), name) {
            return Err(format!(
                "the topics '{other}' and '{name}' collide: '.' and '_' count as the same. Rename one"
            ));
        }
    }
    Ok(())
}

/// TOML reads `retention.ms = 1` as a table `retention`.
fn flatten(prefix: &str, table: &Table, assignments: &mut Vec<String>) {
    for (key, value) in table {
        match value {
            Value::Table(inner) => flatten(&format!("{prefix}{key}."), inner, assignments),
            value => assignments.push(format!("{prefix}{key}={}", text(value))),
        }
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "[topics.\"a.b\"]\npartitions = 2\n[topics.\"a.b\".config]\nretention.ms = \"1d\"\n\
                        \"cleanup.policy\" = [\"compact\", \"delete\"]\nmin.cleanable.dirty.ratio = 0.25\n";

    #[test]
    fn a_file_gives_the_same_however_it_was_saved() {
        let utf16 =
            [0xfeff].into_iter().chain(FILE.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        let texts = [
            FILE.to_owned(),
            FILE.replace('\n', "\r\n"),
            FILE.replace('\n', "\r"),
            format!("\u{feff}{FILE}"),
        ];
        for bytes in texts.map(String::into_bytes).into_iter().chain([utf16]) {
            let wanted = parse(&bytes).unwrap().remove("a.b").unwrap();
            let values: Vec<_> = wanted.options.0.into_values().flatten().collect();
            assert_eq!(
                (wanted.partitions, values.join(" ")),
                (Some(2), "compact,delete 0.25 86400000".into())
            );
        }
    }

    #[test]
    fn a_mistake_is_named_with_its_line() {
        let problem = |text: &str| parse(text.as_bytes()).err().unwrap();
        assert!(
            problem("[topics.a]\n\npartition = 2").starts_with("line 3: unknown field `partition`")
        );
        assert!(problem("[topics.a.b]\npartitions = 2").contains("needs quotes"));
        assert!(problem("[topics.\"a.b\"]\n[topics.a_b]").contains("'a.b' and 'a_b' collide"));
        assert!(problem("").contains("missing field `topics`"));
        assert!(problem("[topics.a]\npartitions = -1").contains("at least one"));
        assert!(problem("[topics.a.config]\na.b = 1\n\"a.b\" = 2").contains("twice"));
    }
}
