//! The fields of outputs that are the same in each run, unlike timestamps and random numbers. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::Value;

use super::run::Output;
use super::verdict::by_id;

const KEY: &str = "key";
const VALUE: &str = "value";
/// An object below a longer name counts as one field.
const NAME_BYTES_MAX: usize = 200;

/// The contents of a record by names such as `key` and `value.order.total`. The items of a list
/// share its name, and a value that is no JSON is the one field `value`.
pub type Fields = BTreeMap<String, Vec<Bytes>>;

/// The names of fields, by topic.
type Names = BTreeMap<String, BTreeSet<String>>;

#[derive(Clone, Debug, Default)]
pub struct StablePart {
    stable: Names,
    /// The fields that differ between runs without faults.
    pub changing: Names,
}

impl StablePart {
    /// Of two runs without faults.
    pub fn between(first: &[Output], second: &[Output], ignored: &[String]) -> StablePart {
        let mut part = StablePart::default();
        for output in second {
            let names = fields(output, ignored).into_keys();
            part.stable.entry(output.topic.clone()).or_default().extend(names);
        }

        part.narrow(first, second);
        part
    }

    /// Drops the fields in which two runs without faults differ.
    pub fn narrow(&mut self, first: &[Output], second: &[Output]) {
        let later = by_id(second);
        for (name, once) in by_id(first) {
            let Some(again) = later.get(&name).filter(|again| again.len() == once.len()) else {
                continue;
            };

            // The outputs of one id may agree field by field, and still combine them differently.
            for differing in [differing_columns, differing_rows] {
                let names = differing(&self.sorted(&once), &self.sorted(again));
                self.drop_fields(&name.topic, &names);
            }
        }
    }

    /// Drops the fields that are known to change with another input of the same program.
    pub fn inherit(&mut self, other: &StablePart) {
        other.changing.iter().for_each(|(topic, names)| self.drop_fields(topic, names));
    }

    pub fn of(&self, output: &Output) -> Fields {
        let stable = self.stable.get(&output.topic);
        let mut fields = fields(output, &[]);
        fields.retain(|name, _| stable.is_some_and(|stable| stable.contains(name)));
        fields
    }

    /// Whether something of the values of this topic is compared.
    pub fn has_values(&self, topic: &str) -> bool {
        self.stable.get(topic).is_some_and(|names| names.iter().any(|name| name != KEY))
    }

    fn sorted(&self, outputs: &[&Output]) -> Vec<Fields> {
        let mut rows = Vec::from_iter(outputs.iter().map(|output| self.of(output)));
        rows.sort();
        rows
    }

    fn drop_fields(&mut self, topic: &str, names: &BTreeSet<String>) {
        for name in names {
            self.stable.entry(topic.to_owned()).or_default().remove(name);
            self.changing.entry(topic.to_owned()).or_default().insert(name.clone());
        }
    }
}

fn differing_columns(once: &[Fields], again: &[Fields]) -> BTreeSet<String> {
    let columns = |rows: &[Fields]| {
        let mut columns = BTreeMap::<String, Vec<Vec<Bytes>>>::new();
        for (name, contents) in rows.iter().flatten() {
            columns.entry(name.clone()).or_default().push(contents.clone());
        }
        columns.values_mut().for_each(|column| column.sort());
        columns
    };
    differing_names(&columns(once), &columns(again))
}

fn differing_rows(once: &[Fields], again: &[Fields]) -> BTreeSet<String> {
    once.iter().zip(again).flat_map(|(one, other)| differing_names(one, other)).collect()
}

pub fn differing_names<T: PartialEq>(
    one: &BTreeMap<String, T>,
    other: &BTreeMap<String, T>,
) -> BTreeSet<String> {
    let names = one.keys().chain(other.keys());
    names.filter(|name| one.get(*name) != other.get(*name)).cloned().collect()
}

/// All fields but those of `--ignore-field`.
pub fn fields(output: &Output, ignored: &[String]) -> Fields {
    let mut fields = Fields::new();
    fields.insert(KEY.to_owned(), Vec::from_iter(output.record.key.clone()));

    let value = &output.record.value;
    match value.as_ref().and_then(|bytes| serde_json::from_slice::<Value>(bytes).ok()) {
        Some(json) if json.is_object() || json.is_array() => flatten(VALUE, &json, &mut fields),
        _ => drop(fields.insert(VALUE.to_owned(), Vec::from_iter(value.clone()))),
    }

    fields.retain(|name, _| !ignored.iter().any(|outer| is_within(name, outer)));
    fields
}

/// Whether the field `name` is `outer` or a part of it.
pub fn is_within(name: &str, outer: &str) -> bool {
    name.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// The parser has limited the depth.
fn flatten(name: &str, json: &Value, fields: &mut Fields) {
    match json {
        Value::Object(members) if !members.is_empty() && name.len() < NAME_BYTES_MAX => {
            for (member, inner) in members {
                flatten(&format!("{name}.{member}"), inner, fields);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            items.iter().for_each(|item| flatten(name, item, fields));
        }
        leaf => fields.entry(name.to_owned()).or_default().push(leaf.to_string().into()),
    }
}
