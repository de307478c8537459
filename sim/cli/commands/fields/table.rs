//! The list of all fields of the APIs that are served: who varies each, who checks it. Pure.
//!
//! `sim/fields.txt` has a line `FIELD | REASON` for each that nobody varies or checks; a field ends
//! there with `*` to stand for all that begin so, and begins with `*` for all that end so.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::ColdCollect;
use ottla_sim_world::fields::schema::{Field, Message, OPEN, Type};
use ottla_sim_world::fields::{Seen, Tables};

/// In the list, beside a field that needs somebody or a reason.
const NOBODY: &str = "**nobody**";

/// What is known of one field.
pub struct Row {
    pub field: String,
    pub is_request: bool,
    pub said: Said,
}

pub enum Said {
    /// So many values of it were seen.
    Varied(usize),
    /// This invariant sees that it is wrong.
    Checked(String),
    /// Neither, for this reason.
    Excused(String),
    /// Neither, and nobody says why.
    Nobody,
}

/// Fields that nobody varies or checks, each with its reason.
pub struct Reasons(Vec<(String, String)>);

impl Reasons {
    pub fn parse(text: &str) -> Result<Reasons, String> {
        let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let pair = |line: &str| match line.split_once(" | ") {
            Some((field, reason)) if !reason.trim().is_empty() => {
                Ok((field.trim().to_string(), reason.trim().to_string()))
            }
            _ => Err(format!("FIELD | REASON, not `{line}`")),
        };
        lines.map(pair).collect::<Result<_, _>>().map(Reasons)
    }

    pub fn of(&self, field: &str) -> Option<&str> {
        let is_it = |pattern: &str| match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
            (Some(end), _) => field.ends_with(end),
            (_, Some(start)) => field.starts_with(start),
            _ => field == pattern,
        };
        let found = self.0.iter().find(|(pattern, _)| is_it(pattern));
        found.map(|(_, reason)| reason.as_str())
    }
}

/// Every field that a message has in some version of `versions`, structures apart.
pub fn fields_of(message: &Message, versions: std::ops::RangeInclusive<i16>) -> BTreeSet<String> {
    let name = message.name.trim_end_matches("Request").trim_end_matches("Response");
    let mut found = BTreeSet::new();
    collect(message, &message.fields, name, &versions, &mut found);
    found
}

fn collect(
    message: &Message,
    fields: &[Field],
    path: &str,
    versions: &std::ops::RangeInclusive<i16>,
    found: &mut BTreeSet<String>,
) {
    for field in fields {
        let (from, to) = field.versions;
        let to = if to == OPEN { i16::MAX } else { to };
        if from > *versions.end() || to < *versions.start() {
            continue;
        }
        let path = format!("{path}.{}", field.name);
        match &field.ty {
            Type::Struct(name) => {
                let shared = message.shared.iter().find(|shared| shared.name == *name);
                let inner = match field.fields.is_empty() {
                    true => shared.map_or(&[][..], |shared| &shared.fields),
                    false => &field.fields,
                };
                collect(message, inner, &path, versions, found);
            }
            _ => drop(found.insert(path)),
        }
    }
}

pub fn rows(
    tables: &Tables,
    served: &[(i16, std::ops::RangeInclusive<i16>)],
    seen: &Seen,
    checkers: &BTreeMap<String, String>,
    reasons: &Reasons,
) -> Vec<Row> {
    let mut rows = vec![];
    for (api, versions) in served {
        for is_request in [true, false] {
            let message = &tables.messages[&(*api, is_request)];
            for field in fields_of(message, versions.clone()) {
                let values = seen.requests.get(&field).map_or(0, BTreeSet::len);
                let checker = checkers.get(&field).cloned();
                let said = match (is_request, checker) {
                    (true, _) if values > 1 => Said::Varied(values),
                    (false, Some(checker)) => Said::Checked(checker),
                    _ => match reasons.of(&field) {
                        Some(reason) => Said::Excused(reason.to_string()),
                        None => Said::Nobody,
                    },
                };
                rows.push(Row { field, is_request, said });
            }
        }
    }
    rows
}

/// What a list says is varied or checked, by the field and whether it is one of the request.
pub fn measured(list: &str) -> BTreeMap<(String, bool), Said> {
    let mut api = "";
    let rows = list.lines().filter_map(|line| {
        api = line.strip_prefix("## ").unwrap_or(api);
        let (name, rest) = line.strip_prefix("| `")?.split_once("` | ")?;
        let (half, said) = rest.strip_suffix(" |")?.split_once(" | ")?;
        let said = match said.strip_prefix("varied: ") {
            Some(values) => Said::Varied(values.split_once(' ')?.0.parse().ok()?),
            None => Said::Checked(said.strip_prefix("checked by ")?.to_string()),
        };
        Some(((format!("{api}.{name}"), half == "request"), said))
    });
    rows.cold_collect()
}

pub fn markdown(rows: &[Row]) -> String {
    let mut text = "# Who varies it, who checks it\n\n\
        Every field of every API that is served. A field of a request is varied when the simulated \
        clients send several values of it. A field of an answer is checked when an invariant \
        breaks in a run whose broker lies in that field alone. Written by `cargo sim fields \
        --write`; reasons stand in `sim/fields.txt`.\n"
        .to_string();
    let mut api = "";
    for Row { field, is_request, said } in rows {
        let (of, name) = field.split_once('.').expect("a field is of an API");
        if of != api {
            api = of;
            text += &format!("\n## {api}\n\n| field | of the | |\n|---|---|---|\n");
        }
        let half = if *is_request { "request" } else { "answer" };
        let said = match said {
            Said::Varied(values) => format!("varied: {values} values or more"),
            Said::Checked(by) => format!("checked by {by}"),
            Said::Excused(why) => why.clone(),
            Said::Nobody => NOBODY.to_string(),
        };
        text += &format!("| `{name}` | {half} | {said} |\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_may_stand_for_many_fields() {
        let reasons = Reasons::parse("*.throttle_time_ms | no quotas\nFetch.a* | b\n").unwrap();
        assert_eq!(reasons.of("Produce.throttle_time_ms"), Some("no quotas"));
        assert_eq!((reasons.of("Fetch.abc"), reasons.of("Fetch.b")), (Some("b"), None));
        assert!(Reasons::parse("Fetch.a").is_err());
    }

    #[test]
    fn a_list_gives_back_what_was_measured() {
        let row = |field: &str, is_request, said| Row { field: field.into(), is_request, said };
        let known =
            || [row("A.b.c", true, Said::Varied(3)), row("D.e", false, Said::Checked("F".into()))];
        let all: Vec<Row> = known().into_iter().chain([row("D.g", true, Said::Nobody)]).collect();
        let read = measured(&markdown(&all)).into_iter();
        let read: Vec<Row> = read.map(|(key, said)| row(&key.0, key.1, said)).collect();
        assert_eq!(markdown(&read), markdown(&known()));
    }

    #[test]
    fn fields_are_those_of_the_versions_that_are_served() {
        let tables = Tables::read();
        let fetch = &tables.messages[&(1, true)];
        assert!(fields_of(fetch, 4..=12).contains("Fetch.topics.topic"));
        let newest = fields_of(fetch, 13..=17);
        assert!(newest.contains("Fetch.topics.topic_id") && !newest.contains("Fetch.topics.topic"));
    }
}
