//! The records of `_schemas`, in the JSON of Confluent's registry.
//!
//! Other registries ignore the type NOOP, so it also carries what only we keep: the mark, and the ids of deleted schemas.

use std::sync::Arc;

use bytes::Bytes;
use ottla_base::types::Offset;
use ottla_schema::content::{Content, Guid};
use ottla_schema::rest::{Body, members};
use serde_json::{Value, json};

use super::settings::{Config, Mode};
use crate::runtime::Record;

/// A subject, or the whole registry.
pub(super) type Scope = Option<Arc<str>>;

/// One version of one subject.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub subject: Arc<str>,
    pub version: i32,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Schema(Place),
    Config(Scope),
    Mode(Scope),
    DeleteSubject(Arc<str>),
    ClearSubject(Scope),
    Noop,
    Mark,
    RetiredId(i32),
}

#[derive(Clone, Debug)]
pub(super) struct StoredSchema {
    pub id: i32,
    pub content: Arc<Content>,
    /// `None` stands for that of the content.
    pub guid: Option<Guid>,
    pub is_deleted: bool,
}

/// No id up to `max_id` is given out any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub max_id: i32,
    pub generation: String,
}

#[derive(Clone, Debug)]
pub(super) enum Entry {
    Schema(Place, StoredSchema),
    Config(Scope, Config),
    Mode(Scope, Mode),
    /// Soft-deletes the versions up to this one.
    DeleteSubject(Place),
    /// Forgets the soft-deleted versions.
    ClearSubject(Scope),
    Mark(Mark),
    /// With the fingerprint of its content.
    RetiredId(i32, String),
    /// With the bytes of the key.
    Tombstone(Key, Bytes),
    Noop,
}

/// A record that changes nothing. Its commit confirms the leader.
pub fn noop() -> Record {
    Entry::Noop.to_record()
}

impl Key {
    /// Compaction compares bytes, so the order of the members is that of Confluent's registry.
    pub fn to_bytes(&self) -> Bytes {
        let of_scope = |kind: &str, scope: Option<&str>| {
            format!(r#"{{"keytype":"{kind}","subject":{},"magic":0}}"#, json!(scope))
        };
        Bytes::from(match self {
            Key::Schema(Place { subject, version }) => {
                let subject = json!(**subject);
                format!(
                    r#"{{"keytype":"SCHEMA","subject":{subject},"version":{version},"magic":1}}"#
                )
            }
            Key::Config(scope) => of_scope("CONFIG", scope.as_deref()),
            Key::Mode(scope) => of_scope("MODE", scope.as_deref()),
            Key::DeleteSubject(subject) => of_scope("DELETE_SUBJECT", Some(subject)),
            Key::ClearSubject(scope) => of_scope("CLEAR_SUBJECT", scope.as_deref()),
            Key::Noop => r#"{"keytype":"NOOP","magic":0}"#.to_owned(),
            Key::Mark => r#"{"keytype":"NOOP","subject":"ottla:mark","magic":0}"#.to_owned(),
            Key::RetiredId(id) => {
                format!(r#"{{"keytype":"NOOP","subject":"ottla:id:{id}","magic":0}}"#)
            }
        })
    }

    fn parse(key: &Body) -> Option<Key> {
        let subject = key.text("subject").ok()?;
        // Each context has ids of its own.
        if subject.is_some_and(|name| name.starts_with(":.")) {
            return None;
        }

        let scope: Scope =
            subject.filter(|name| !name.is_empty() && *name != "__GLOBAL").map(Arc::from);
        Some(match key.text("keytype").ok()?? {
            "SCHEMA" => {
                let version = key.number("version").ok()?.filter(|version| *version > 0)?;
                Key::Schema(Place { subject: subject?.into(), version })
            }
            "CONFIG" => Key::Config(scope),
            "MODE" => Key::Mode(scope),
            "DELETE_SUBJECT" => Key::DeleteSubject(scope?),
            "CLEAR_SUBJECT" => Key::ClearSubject(scope),
            "NOOP" if subject == Some("ottla:mark") => Key::Mark,
            "NOOP" => {
                let id =
                    subject.and_then(|subject| subject.strip_prefix("ottla:id:")?.parse().ok());
                id.map_or(Key::Noop, Key::RetiredId)
            }
            _ => return None,
        })
    }
}

impl Entry {
    pub fn tombstone(key: Key) -> Entry {
        let bytes = key.to_bytes();
        Entry::Tombstone(key, bytes)
    }

    pub fn key(&self) -> Key {
        match self {
            Entry::Schema(place, _) => Key::Schema(place.clone()),
            Entry::Config(scope, _) => Key::Config(scope.clone()),
            Entry::Mode(scope, _) => Key::Mode(scope.clone()),
            Entry::DeleteSubject(last) => Key::DeleteSubject(last.subject.clone()),
            Entry::ClearSubject(scope) => Key::ClearSubject(scope.clone()),
            Entry::Mark(_) => Key::Mark,
            Entry::RetiredId(id, _) => Key::RetiredId(*id),
            Entry::Tombstone(key, _) => key.clone(),
            Entry::Noop => Key::Noop,
        }
    }

    /// Deletions must pass when the memory is full.
    pub fn is_growth(&self) -> bool {
        match self {
            Entry::Schema(_, schema) => !schema.is_deleted,
            Entry::Config(scope, _) | Entry::Mode(scope, _) => scope.is_some(),
            _ => false,
        }
    }

    pub fn to_record(&self) -> Record {
        let value = match self {
            Entry::Schema(place, schema) => Some(schema.to_json(place)),
            Entry::Config(_, config) => Some(config.to_json("compatibilityLevel")),
            Entry::Mode(_, mode) => Some(json!({"mode": mode})),
            Entry::DeleteSubject(last) => {
                Some(json!({"subject": *last.subject, "version": last.version}))
            }
            Entry::ClearSubject(scope) => Some(json!({"subject": scope.as_deref()})),
            Entry::Mark(mark) => Some(json!({"maxId": mark.max_id, "generation": mark.generation})),
            Entry::RetiredId(_, fingerprint) => Some(json!({"sha256": fingerprint})),
            Entry::Tombstone(_, key) => return Record { key: key.clone(), value: None },
            Entry::Noop => None,
        };
        Record { key: self.key().to_bytes(), value: value.map(|value| value.to_string().into()) }
    }

    /// `None` if it cannot be read.
    pub fn parse(at: Offset, record: &Record) -> Option<Entry> {
        let body = |bytes: &Bytes| Body::parse(std::str::from_utf8(bytes).ok()?).ok();
        let members = body(&record.key)?;
        let key = Key::parse(&members)?;
        if key == Key::Noop {
            return Some(Entry::Noop);
        }

        // Karapace deletes with an empty value.
        let Some(value) = record.value.as_ref().filter(|value| !value.is_empty()) else {
            return Some(Entry::Tombstone(key, Bytes::copy_from_slice(&record.key)));
        };

        // Redpanda's writers guess the offset, and the record of one that was too late does not count.
        if members.number::<i64>("seq").ok()?.is_some_and(|seq| seq != at.0) {
            return None;
        }
        let value = body(value)?;
        Some(match key {
            Key::Schema(place) => Entry::Schema(place, StoredSchema::parse(&value)?),
            Key::Config(scope) => {
                Entry::Config(scope, Config::parse(&value, "compatibilityLevel").ok()?)
            }
            Key::Mode(scope) => Entry::Mode(scope, Mode::parse(&value).ok()?),
            Key::DeleteSubject(subject) => {
                Entry::DeleteSubject(Place { subject, version: value.number("version").ok()?? })
            }
            Key::ClearSubject(scope) => Entry::ClearSubject(scope),
            Key::Mark => Entry::Mark(Mark {
                max_id: value.number("maxId").ok()??,
                generation: value.text("generation").ok()??.to_owned(),
            }),
            Key::RetiredId(id) => Entry::RetiredId(id, value.text("sha256").ok()??.to_owned()),
            Key::Noop => Entry::Noop,
        })
    }
}

impl StoredSchema {
    fn to_json(&self, place: &Place) -> Value {
        let mut value = Value::from(members(&self.content));
        value["subject"] = json!(*place.subject);
        value["version"] = place.version.into();
        value["id"] = self.id.into();
        value["deleted"] = self.is_deleted.into();

        // A leader of an earlier release computes the former GUID, and learns ours from here.
        let is_computed_otherwise = self.content.former_guid().is_some();
        if let Some(guid) = self.guid.or(is_computed_otherwise.then(|| self.content.guid())) {
            value["guid"] = guid.to_string().into();
        }
        value
    }

    fn parse(value: &Body) -> Option<StoredSchema> {
        let content = value.content().ok()?;
        let has_metadata = value.has("metadata");
        let has_rule_set = value.has("ruleSet");
        let implied =
            (has_metadata || has_rule_set).then(|| content.guid_with(has_metadata, has_rule_set));

        Some(StoredSchema {
            id: value.number("id").ok()??,
            content: Arc::new(content),
            guid: value.text("guid").ok()?.and_then(Guid::parse).or(implied),
            is_deleted: value.flag("deleted").ok()?.unwrap_or(false),
        })
    }
}
