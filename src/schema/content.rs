//! What an id stands for, and all that a reader of records needs to know about it.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::OnceLock;

use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::contract::{Metadata, RuleSet};
use super::json::{Comments, Json};
use super::model::{Import, Invalid, Strictness};
use super::{Format, Schema};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    pub format: Format,
    pub text: String,
    pub references: Vec<Reference>,
    /// JSON, which is stored and never evaluated.
    pub metadata: Option<String>,
    pub rule_set: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    pub name: String,
    pub subject: String,
    pub version: i32,
}

/// Clients compute it, too. It is an MD5, so equal ones prove nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Guid(pub [u8; 16]);

/// How a record names its schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SchemaKey {
    Id(i32),
    Guid(Guid),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Resolved {
    pub content: Content,
    pub guid: Guid,
    /// Names and texts, each after those that it refers to.
    pub imports: Vec<(String, String)>,
    /// Those with a version of it that is not deleted.
    pub subjects: BTreeSet<String>,
    /// Who may describe one of these may read it: all its subjects, and those of the schemas that refer to it.
    pub readers: BTreeSet<String>,
    #[serde(skip)]
    parsed: OnceLock<Result<Schema, Invalid>>,
}

impl Content {
    /// As Confluent's registry and its clients compute it.
    pub fn guid(&self) -> Guid {
        self.guid_with(self.metadata.is_some(), self.rule_set.is_some())
    }

    /// Confluent's registry also marks metadata and rules that are there and empty, which this
    /// content does not keep.
    pub fn guid_with(&self, has_metadata: bool, has_rule_set: bool) -> Guid {
        const PRESENT: [u8; 1] = [1];

        let metadata = Metadata::parse(self.metadata.as_deref());
        let rule_set = RuleSet::parse(self.rule_set.as_deref());

        // Confluent's hash leaves such members out, so different contents would share it.
        if metadata.has_unknown_members() || rule_set.has_unknown_members() {
            return self.former_guid().expect("the content has metadata or rules");
        }

        let mut hash = self.hash_of_schema();
        if has_metadata {
            hash.update(PRESENT);
            hash.update(metadata.hashed_bytes());
        }
        if has_rule_set {
            hash.update(PRESENT);
            hash.update(rule_set.hashed_bytes());
        }
        Guid(hash.finalize().into())
    }

    /// The other GUID that earlier releases gave to content with metadata or rules. Records in
    /// topics still name it. It covers all their JSON, so it also serves where Confluent's is
    /// ambiguous.
    pub fn former_guid(&self) -> Option<Guid> {
        if self.metadata.is_none() && self.rule_set.is_none() {
            return None;
        }

        let mut hash = self.hash_of_schema();
        self.metadata.iter().chain(&self.rule_set).for_each(|json| hash.update(json));
        Some(Guid(hash.finalize().into()))
    }

    /// Whether the text is JSON in which the members of each object are sorted by name.
    pub fn has_sorted_keys(&self) -> bool {
        Json::parse(&self.text, Comments::Refused).is_ok_and(|json| {
            let mut sorted = json.clone();
            sorted.sort();
            sorted == json
        })
    }

    fn hash_of_schema(&self) -> Md5 {
        let mut hash = Md5::new();
        hash.update(&self.text);
        for reference in &self.references {
            hash.update(&reference.name);
            hash.update(&reference.subject);
            hash.update(reference.version.to_be_bytes());
        }
        hash
    }

    /// About its memory.
    pub fn size_bytes(&self) -> usize {
        let references = self.references.iter().map(|reference| {
            size_of::<Reference>() + reference.name.len() + reference.subject.len()
        });
        let others = self.metadata.iter().chain(&self.rule_set).map(String::len);
        size_of::<Content>() + self.text.len() + references.chain(others).sum::<usize>()
    }
}

impl Resolved {
    pub fn new(content: Content, imports: Vec<(String, String)>) -> Resolved {
        Resolved { guid: content.guid(), content, imports, ..Resolved::default() }
    }

    /// The first call parses it.
    pub fn schema(&self) -> Result<&Schema, Invalid> {
        let parsed = self.parsed.get_or_init(|| self.parse(Strictness::Stored));
        parsed.as_ref().map_err(Invalid::clone)
    }

    /// `schema` for a caller that needs no reason.
    pub fn parsed(&self) -> Option<&Schema> {
        self.parsed.get_or_init(|| self.parse(Strictness::Stored)).as_ref().ok()
    }

    pub fn parse(&self, strictness: Strictness) -> Result<Schema, Invalid> {
        let import = |(name, text): &(String, String)| Import {
            name: name.clone(),
            text: text.as_str().into(),
        };
        let imports = Vec::from_iter(self.imports.iter().map(import));
        Schema::parse(self.content.format, &self.content.text, &imports, strictness)
    }

    pub fn is_parsed(&self) -> bool {
        self.parsed.get().is_some()
    }

    /// About its memory before it is parsed.
    pub fn text_bytes(&self) -> usize {
        let imports = self.imports.iter().map(|(name, text)| name.len() + text.len());
        let subjects = self.subjects.iter().chain(&self.readers).map(|name| 64 + name.len());
        self.content.size_bytes() + imports.chain(subjects).sum::<usize>()
    }

    /// About its memory.
    pub fn size_bytes(&self) -> usize {
        let parsed = self.parsed.get().into_iter().flatten().map(Schema::size_bytes);
        self.text_bytes() + parsed.sum::<usize>()
    }
}

impl Guid {
    pub fn parse(text: &str) -> Option<Guid> {
        Some(Guid(Uuid::try_parse(text).ok()?.into_bytes()))
    }
}

impl fmt::Display for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&Uuid::from_bytes(self.0), f)
    }
}

impl fmt::Display for SchemaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaKey::Id(id) => id.fmt(f),
            SchemaKey::Guid(guid) => guid.fmt(f),
        }
    }
}
