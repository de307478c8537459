//! The `metadata` and the `ruleSet` of a schema, which Confluent calls its data contract.
//!
//! The registry stores both as JSON and evaluates neither. Clients spell one contract in several
//! ways, so it is compared and hashed in a canonical form.

use serde_json::{Map, Value};

use super::content::Content;

/// The property in which Confluent's registry repeats the number of the version.
const VERSION_PROPERTY: &str = "confluent:version";
/// In the order in which a GUID covers them.
const METADATA_MEMBERS: [&str; 3] = ["tags", "properties", "sensitive"];
const RULE_LISTS: [&str; 3] = ["migrationRules", "domainRules", "encodingRules"];
const RULE_MEMBERS: [&str; 10] =
    ["name", "doc", "kind", "mode", "type", "tags", "params", "expr", "onSuccess", "onFailure"];

/// In canonical form. Absent metadata equals empty metadata.
#[derive(Debug, PartialEq, Eq)]
pub struct Metadata(Map<String, Value>);

/// In canonical form. An absent rule set equals an empty one.
#[derive(Debug, PartialEq, Eq)]
pub struct RuleSet(Map<String, Value>);

/// The metadata and the rules that a request asks for.
pub struct Contract {
    metadata: Metadata,
    rule_set: RuleSet,
}

impl Contract {
    pub fn of(content: &Content) -> Contract {
        Contract {
            metadata: Metadata::parse(content.metadata.as_deref()),
            rule_set: RuleSet::parse(content.rule_set.as_deref()),
        }
    }

    /// The same, whatever the number of the version is.
    pub fn of_any_version(mut self) -> Contract {
        self.metadata.forget_version();
        self
    }

    /// Whether a version with this content has what the request asks for.
    pub fn finds(&self, stored: &Content) -> bool {
        let stored = Contract::of(stored);
        self.rule_set == stored.rule_set && self.metadata.finds(stored.metadata)
    }
}

impl Metadata {
    pub fn parse(stored: Option<&str>) -> Metadata {
        let mut members = object(stored);
        canonicalize(&mut members);
        Metadata(members)
    }

    pub fn property(&self, name: &str) -> Option<&str> {
        self.0.get("properties")?.get(name)?.as_str()
    }

    /// Whether a request with this metadata means a version that has `stored`. The request need
    /// not know the number of the version.
    fn finds(&self, mut stored: Metadata) -> bool {
        if self.property(VERSION_PROPERTY).is_none() {
            stored.forget_version();
        }
        *self == stored
    }

    fn forget_version(&mut self) {
        if let Some(Value::Object(properties)) = self.0.get_mut("properties") {
            properties.remove(VERSION_PROPERTY);
            self.0.retain(|_, member| !is_empty(member));
        }
    }

    /// The JSON that the version with this number inherits from `stored`.
    pub fn inherited(stored: &str, version: i32) -> String {
        let mut members = object(Some(stored));
        let properties = members.get_mut("properties");
        if let Some(number) = properties.and_then(|properties| properties.get_mut(VERSION_PROPERTY))
        {
            *number = version.to_string().into();
        }
        Value::Object(members).to_string()
    }

    pub(crate) fn has_unknown_members(&self) -> bool {
        self.0.keys().any(|name| !METADATA_MEMBERS.contains(&name.as_str()))
    }

    /// What a GUID covers of it.
    pub(crate) fn hashed_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for member in METADATA_MEMBERS.iter().filter_map(|name| self.0.get(*name)) {
            append_texts(member, &mut bytes);
        }
        bytes
    }
}

impl RuleSet {
    pub fn parse(stored: Option<&str>) -> RuleSet {
        let mut lists = object(stored);
        lists.retain(|_, list| !is_empty(list));

        let rules = lists.values_mut().filter_map(Value::as_array_mut).flatten();
        for rule in rules.filter_map(Value::as_object_mut) {
            canonicalize(rule);
            rule.entry("kind").or_insert("TRANSFORM".into());
            rule.entry("mode").or_insert("WRITEREAD".into());
        }
        RuleSet(lists)
    }

    pub(crate) fn has_unknown_members(&self) -> bool {
        let rules = self.0.values().filter_map(Value::as_array).flatten();
        let mut of_rules = rules.filter_map(Value::as_object).flat_map(Map::keys);

        self.0.keys().any(|name| name != "enableAt" && !RULE_LISTS.contains(&name.as_str()))
            || of_rules.any(|name| name != "disabled" && !RULE_MEMBERS.contains(&name.as_str()))
    }

    /// What a GUID covers of it.
    pub(crate) fn hashed_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for rule in RULE_LISTS.iter().filter_map(|name| self.0.get(*name)?.as_array()).flatten() {
            for member in RULE_MEMBERS.iter().filter_map(|name| rule.get(name)) {
                append_texts(member, &mut bytes);
            }
            if rule["disabled"] == true {
                bytes.push(1);
            }
        }
        bytes
    }
}

/// Whether a member of a contract says no more than its absence.
pub(crate) fn is_empty(member: &Value) -> bool {
    match member {
        Value::Null | Value::Bool(false) => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        Value::Bool(true) | Value::Number(_) | Value::String(_) => false,
    }
}

/// JSON that is no object is kept under the empty name, so that it still compares.
fn object(stored: Option<&str>) -> Map<String, Value> {
    match stored.and_then(|json| serde_json::from_str(json).ok()) {
        Some(Value::Object(members)) => members,
        other => Map::from_iter(other.map(|value| (String::new(), value))),
    }
}

/// For the members of metadata or of a rule. Their lists are sets, and their maps hold texts or sets.
fn canonicalize(members: &mut Map<String, Value>) {
    members.retain(|_, member| !is_empty(member));

    for member in members.values_mut() {
        match member {
            Value::Array(set) => sort_set(set),
            Value::Object(map) => {
                for value in map.values_mut() {
                    match value {
                        Value::Array(set) => sort_set(set),
                        Value::Bool(_) | Value::Number(_) => *value = value.to_string().into(),
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
}

fn sort_set(set: &mut Vec<Value>) {
    set.sort_by_cached_key(|item| java_order(item.as_str().unwrap_or_default()));
    set.dedup();
}

/// Java orders strings by their units of UTF-16.
fn java_order(text: &str) -> Vec<u16> {
    text.encode_utf16().collect()
}

/// Appends all names and strings, without any separator.
fn append_texts(value: &Value, bytes: &mut Vec<u8>) {
    match value {
        Value::String(text) => bytes.extend(text.as_bytes()),
        Value::Array(items) => items.iter().for_each(|item| append_texts(item, bytes)),
        Value::Object(members) => {
            let mut members = Vec::from_iter(members);
            members.sort_by_cached_key(|(name, _)| java_order(name));
            for (name, member) in members {
                bytes.extend(name.as_bytes());
                append_texts(member, bytes);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spellings_of_a_contract_are_equal_and_hash_in_a_fixed_order() {
        let metadata = |json| Metadata::parse(Some(json));
        let written = metadata(r#"{"properties":{"p":1},"sensitive":null,"tags":{"f":["B","A"]}}"#);
        assert_eq!(written, metadata(r#"{"tags":{"f":["A","B"]},"properties":{"p":"1"}}"#));
        assert_eq!(written.hashed_bytes(), b"fABp1");

        let rules = RuleSet::parse(Some(
            r#"{"domainRules":[{"expr":"e","name":"d","type":"CEL","disabled":true}],
                "migrationRules":[{"name":"m","mode":"UPGRADE","params":{"k":"v"},"disabled":false}]}"#,
        ));
        assert_eq!(rules.hashed_bytes(), b"mTRANSFORMUPGRADEkvdTRANSFORMWRITEREADCELe\x01");
    }

    #[test]
    fn the_number_of_a_version_is_neither_needed_nor_inherited() {
        let stored = r#"{"properties":{"confluent:version":"3"}}"#;
        assert!(Metadata::parse(None).finds(Metadata::parse(Some(stored))));

        let next = Metadata::parse(Some(&Metadata::inherited(stored, 4)));
        assert_eq!(next.property(VERSION_PROPERTY), Some("4"));
        assert!(!next.finds(Metadata::parse(Some(stored))));
    }
}
