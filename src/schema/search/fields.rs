//! The parts of a record that an expression names, as values of CEL.
//!
//! A JSON text is read once, when the first of its fields is needed. Only the named fields are built; the rest is
//! skipped without allocation or recursion.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::OnceLock;

use cel::common::types::{
    CelBool, CelBytes, CelDouble, CelInt, CelList, CelMap, CelMapKey, CelNull, CelString, CelUInt,
};
use cel::common::value::{CowVal, Val};
use cel::context::VariableResolver;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::unions::{Spelled, Unions};
use super::{Candidate, Work};
use crate::branches::RecordBranches;
use crate::decoder;
use crate::frame::Part;
use crate::model::Selection;

/// The charge for one value, without the bytes of a text: about its memory.
const VALUE_COST: usize = 64;

type Boxed<'a> = Box<dyn Val + 'a>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Slot {
    /// A path into the value; empty for all of it.
    Value(Vec<String>),
    /// The content of a JSON string. Any other value as it is, so that `value == "7"` finds 7.
    ValueAsString,
    Key,
    KeyField(Vec<String>),
    Text,
    Headers,
    Header(String),
    Topic,
    Partition,
    Offset,
    Timestamp,
}

/// The slots of a query. The expression calls slot 3 `@3`, and asks with `?3` whether it is there.
#[derive(Default)]
pub(super) struct Slots {
    all: Vec<Slot>,
    value: Wanted,
    key: Wanted,
    pub spelled: Spelled,
    /// An expression reads `text`, or writes an object. The user may have copied what is shown.
    pub quotes_json: bool,
}

/// A tree of the wanted fields of a JSON text.
#[derive(Default)]
struct Wanted {
    slot: Option<usize>,
    fields: Vec<(String, Wanted)>,
}

impl Slots {
    /// Returns the name of the slot in the expression.
    pub fn add(&mut self, slot: Slot, is_test: bool) -> String {
        let index = self.all.iter().position(|it| *it == slot).unwrap_or(self.all.len());
        if index == self.all.len() {
            match &slot {
                Slot::Value(path) => self.value.add(path, index),
                Slot::KeyField(path) => self.key.add(path, index),
                _ => {}
            }
            self.all.push(slot);
        }
        format!("{}{index}", if is_test { '?' } else { '@' })
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether one is of the key, of the value, or of a header for which `is_wanted` holds.
    pub fn has_content(&self, is_wanted: fn(&str) -> bool) -> bool {
        self.all.iter().any(|slot| match slot {
            Slot::Topic | Slot::Partition | Slot::Offset | Slot::Timestamp => false,
            Slot::Header(name) => is_wanted(name),
            _ => true,
        })
    }

    pub fn wanted(&self) -> decoder::Wanted {
        let of_part = |tree: &Wanted, wholes: &[Slot]| match wholes
            .iter()
            .any(|slot| self.all.contains(slot))
        {
            true => Some(Selection::All),
            false => (tree.slot.is_some() || !tree.fields.is_empty()).then(|| tree.selection()),
        };
        decoder::Wanted {
            key: of_part(&self.key, &[Slot::Key]),
            value: of_part(&self.value, &[Slot::Text, Slot::ValueAsString]),
        }
    }

    /// What the user has written for this name.
    pub fn describe(&self, name: &str) -> String {
        match index_of(name).and_then(|index| self.all.get(index)) {
            Some(Slot::Value(path)) => format!("value.{}", path.join(".")),
            Some(Slot::KeyField(path)) => format!("key.{}", path.join(".")),
            Some(Slot::Header(name)) => format!("the header {name}"),
            _ => name.to_owned(),
        }
    }
}

fn index_of(name: &str) -> Option<usize> {
    name.strip_prefix(['@', '?'])?.parse().ok()
}

impl Wanted {
    fn add(&mut self, path: &[String], slot: usize) {
        let Some((name, rest)) = path.split_first() else { return self.slot = Some(slot) };
        let at = self.fields.iter().position(|it| it.0 == *name).unwrap_or_else(|| {
            self.fields.push((name.clone(), Wanted::default()));
            self.fields.len() - 1
        });
        self.fields[at].1.add(rest, slot);
    }

    fn selection(&self) -> Selection {
        if self.slot.is_some() {
            return Selection::All;
        }
        Selection::Fields(
            self.fields.iter().map(|(name, field)| (name.clone(), field.selection())).collect(),
        )
    }

    /// Fills the slots below one whose whole value was built.
    fn copy_fields<'a>(&self, value: &(dyn Val + 'a), found: &mut Found<'a>, work: &Work) {
        for (name, wanted) in &self.fields {
            let name = CelString::from(name.as_str());
            let Some(Ok(field)) = value.as_indexer().map(|it| it.get(&name)) else { continue };
            wanted.copy_fields(field.as_ref(), found, work);
            if let Some(slot) = wanted.slot.filter(|_| work.charge(size_of(field.as_ref()))) {
                found[slot] = Some(field.into_owned());
            }
        }
    }
}

/// By slot.
type Found<'a> = Vec<Option<Boxed<'a>>>;

/// The variables of one record.
pub(super) struct Fields<'a> {
    slots: &'a Slots,
    candidate: Candidate<'a>,
    branches: &'a RecordBranches,
    work: &'a Work,
    in_value: OnceLock<Option<Found<'a>>>,
    in_key: OnceLock<Option<Found<'a>>>,
    /// The part that was asked for a field, and is no JSON.
    pub not_json: OnceLock<&'static str>,
}

impl<'a> Fields<'a> {
    pub fn new(
        slots: &'a Slots,
        candidate: Candidate<'a>,
        branches: &'a RecordBranches,
        work: &'a Work,
    ) -> Fields<'a> {
        Fields {
            slots,
            candidate,
            branches,
            work,
            in_value: OnceLock::new(),
            in_key: OnceLock::new(),
            not_json: OnceLock::new(),
        }
    }

    fn get<'b>(&'b self, index: usize) -> Option<CowVal<'b, 'b>> {
        let Candidate { topic, partition, offset, timestamp_ms, record } = self.candidate;
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        let field = |found: &'b Found<'a>| found[index].as_deref().map(CowVal::Borrowed);
        let owned: Boxed<'b> = match self.slots.all.get(index)? {
            Slot::Value(path) => {
                match self.in_value.get_or_init(|| self.read_json(Part::Value, &self.slots.value)) {
                    Some(found) => return field(found),
                    None if path.is_empty() => plain(value),
                    None => {
                        self.note_not_json("value", value);
                        return None;
                    }
                }
            }
            Slot::Key if !self.branches.key.is_empty() => {
                self.rewritten(Part::Key, Unions::content)?
            }
            Slot::ValueAsString if !self.branches.value.is_empty() => {
                self.rewritten(Part::Value, Unions::content)?
            }
            Slot::Text if !self.branches.value.is_empty() => {
                self.rewritten(Part::Value, Unions::text)?
            }
            Slot::ValueAsString => {
                match value.and_then(|bytes| serde_json::from_slice::<String>(bytes).ok()) {
                    Some(content) => Box::new(CelString::from(content)),
                    None => plain(value),
                }
            }
            Slot::KeyField(_) => {
                let found = self.in_key.get_or_init(|| self.read_json(Part::Key, &self.slots.key));
                if found.is_none() {
                    self.note_not_json("key", key);
                }
                return field(found.as_ref()?);
            }
            Slot::Key => plain(key),
            Slot::Text => Box::new(CelString::from(lossy(value.unwrap_or_default()))),
            Slot::Header(name) => {
                let headers = record.headers.iter();
                self.work.charge(headers.len() * VALUE_COST).then_some(())?;
                let last = headers.filter(|it| it.key == name.as_bytes()).last()?;
                copied(last.value.as_deref())
            }
            Slot::Headers => {
                let (headers, mut map) = (record.headers.iter(), CelMap::default().into_inner());
                self.work.charge(headers.len() * 2 * VALUE_COST).then_some(())?;
                for header in headers {
                    let name = CelMapKey::from(lossy(&header.key).into_owned());
                    map.insert(name, copied(header.value.as_deref()));
                }
                Box::new(CelMap::from(map))
            }
            Slot::Topic => Box::new(CelString::from(topic)),
            Slot::Partition => Box::new(CelInt::from(i64::from(partition))),
            Slot::Offset => Box::new(CelInt::from(offset)),
            Slot::Timestamp => Box::new(CelInt::from(timestamp_ms)),
        };
        Some(CowVal::Owned(owned))
    }

    /// A null just lacks all fields.
    fn note_not_json(&self, part: &'static str, bytes: Option<&[u8]>) {
        if bytes.is_some() {
            self.not_json.get_or_init(|| part);
        }
    }

    /// `None` if the bytes are no JSON, or a wanted part nests deeper than 128 levels.
    fn read_json(&self, part: Part, wanted: &Wanted) -> Option<Found<'a>> {
        let unions = self.unions(part)?;
        let text = std::str::from_utf8(without_schema_id(unions.json)).ok()?;
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let build = Build { work: self.work, unions: &unions };

        let mut found: Found<'a> = self.slots.all.iter().map(|_| None).collect();
        Pick { wanted, found: &mut found, build, follows_branches: false }.read(text)?;
        if unions.branches.is_empty() {
            return Some(found);
        }

        // A field wins over a branch of its name, so only the paths that found nothing try branches.
        let mut names = BTreeSet::new();
        names.extend(unions.branches.names(unions.json));
        for (index, slot) in self.slots.all.iter().enumerate() {
            if let (Slot::Value(path), Part::Value) | (Slot::KeyField(path), Part::Key) =
                (slot, part)
                && found[index].is_none()
                && path.iter().any(|name| names.contains(name.as_str()))
                && self.work.charge(text.len())
            {
                let mut only = Wanted::default();
                only.add(path, index);
                Pick { wanted: &only, found: &mut found, build, follows_branches: true }
                    .read(text)?;
            }
        }
        Some(found)
    }

    /// Whether the query may be written for the JSON as it is shown, with the names of its branches.
    pub fn may_expect_branches(&self) -> bool {
        let parts = [Part::Key, Part::Value].into_iter().filter_map(|part| self.unions(part));
        let mut names = parts.flat_map(|unions| unions.branches.names(unions.json));

        names.any(|name| self.slots.quotes_json || self.slots.spelled.has_branch(name))
    }

    /// `None` if the part is null.
    fn unions(&self, part: Part) -> Option<Unions<'a>> {
        let branches = match part {
            Part::Key => &self.branches.key,
            Part::Value => &self.branches.value,
        };
        let json = part.of(self.candidate.record)?;
        Some(Unions { json, branches, spelled: &self.slots.spelled })
    }

    /// A part with named branches as a string. The names are charged, because they are read.
    fn rewritten(&self, part: Part, rewrite: fn(Unions<'a>) -> Vec<u8>) -> Option<Boxed<'a>> {
        let unions = self.unions(part)?;
        self.work.charge(unions.json.len()).then(|| copied(Some(&rewrite(unions))))
    }
}

impl VariableResolver for Fields<'_> {
    fn resolve<'b>(&'b self, name: &str) -> Option<CowVal<'b, 'b>> {
        let index = index_of(name).filter(|_| self.work.charge(0))?;
        let value = self.get(index);
        let size = value.as_deref().map_or(0, size_of);
        self.work.charge(size).then_some(())?;
        match name.starts_with('?') {
            true => Some(CowVal::owned(CelBool::from(value.is_some()))),
            false => value,
        }
    }
}

/// The serializers of a schema registry write a zero and an id of four bytes first.
fn without_schema_id(bytes: &[u8]) -> &[u8] {
    match bytes {
        [0, _, _, _, _, b'{' | b'[', ..] => &bytes[5..],
        _ => bytes,
    }
}

/// Much faster than `from_utf8_lossy` for valid text.
pub(super) fn lossy(bytes: &[u8]) -> Cow<'_, str> {
    std::str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
}

/// A string if the bytes are UTF-8.
fn plain(bytes: Option<&[u8]>) -> Boxed<'_> {
    match bytes.map(|bytes| std::str::from_utf8(bytes).map_err(|_| bytes)) {
        None => Box::new(CelNull),
        Some(Ok(text)) => Box::new(CelString::from(text)),
        Some(Err(bytes)) => Box::new(CelBytes::from(bytes)),
    }
}

fn copied<'a>(bytes: Option<&[u8]>) -> Boxed<'a> {
    match bytes.map(|bytes| String::from_utf8(bytes.to_vec())) {
        None => Box::new(CelNull),
        Some(Ok(text)) => Box::new(CelString::from(text)),
        Some(Err(error)) => Box::new(CelBytes::from(error.into_bytes())),
    }
}

/// About the memory of a copy of the value.
pub(super) fn size_of(value: &dyn Val) -> usize {
    let inner = if let Some(text) = value.downcast_ref::<CelString>() {
        text.len()
    } else if let Some(bytes) = value.downcast_ref::<CelBytes>() {
        bytes.len()
    } else if let Some(list) = value.downcast_ref::<CelList>() {
        list.iter().map(|item| size_of(item.as_ref())).sum()
    } else if let Some(map) = value.downcast_ref::<CelMap>() {
        map.inner().iter().map(|(key, item)| size_of(key.inner()) + size_of(item.as_ref())).sum()
    } else {
        0
    };
    VALUE_COST + inner
}

/// Reads one JSON value, and keeps its wanted parts.
struct Pick<'p, 'a> {
    wanted: &'p Wanted,
    found: &'p mut Found<'a>,
    build: Build<'p>,
    /// Whether a wanted name may be that of a union's branch.
    follows_branches: bool,
}

impl<'a> Pick<'_, 'a> {
    fn read(self, text: &'a str) -> Option<()> {
        let mut json = serde_json::Deserializer::from_str(text);
        self.deserialize(&mut json).ok()?;
        json.end().ok()
    }
}

impl<'a> DeserializeSeed<'a> for Pick<'_, 'a> {
    type Value = ();

    fn deserialize<D: Deserializer<'a>>(self, json: D) -> Result<(), D::Error> {
        let Some(slot) = self.wanted.slot else { return json.deserialize_any(self) };
        let value = self.build.deserialize(json)?;
        self.wanted.copy_fields(value.as_ref(), self.found, self.build.work);
        self.found[slot] = Some(value);
        Ok(())
    }
}

/// A value that is no object has none of the wanted fields.
macro_rules! without_fields {
    ($($visit:ident($type:ty)),*) => {
        $(fn $visit<E: Error>(self, _: $type) -> Result<(), E> { Ok(()) })*
    };
}

impl<'a> Visitor<'a> for Pick<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut map: M) -> Result<(), M::Error> {
        while let Some(name) = map.next_key_seed(Name)? {
            let field = self.wanted.fields.iter().find(|it| it.0 == name).map(|(_, field)| field);
            let inner = if self.build.unions.is_branch(&name) {
                field.filter(|_| self.follows_branches).or(Some(self.wanted))
            } else {
                field
            };

            match inner {
                Some(wanted) => map.next_value_seed(Pick { wanted, found: self.found, ..self })?,
                None => map.next_value::<IgnoredAny>().map(drop)?,
            }
        }
        Ok(())
    }

    fn visit_seq<S: SeqAccess<'a>>(self, items: S) -> Result<(), S::Error> {
        IgnoredAny.visit_seq(items).map(drop)
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    without_fields!(
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64),
        visit_str(&str)
    );
}

/// Reads the name of a field. It is copied only if it has escapes.
struct Name;

impl<'a> DeserializeSeed<'a> for Name {
    type Value = Cow<'a, str>;

    fn deserialize<D: Deserializer<'a>>(self, json: D) -> Result<Cow<'a, str>, D::Error> {
        json.deserialize_str(self)
    }
}

impl<'a> Visitor<'a> for Name {
    type Value = Cow<'a, str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_borrowed_str<E: Error>(self, name: &'a str) -> Result<Cow<'a, str>, E> {
        Ok(Cow::Borrowed(name))
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Cow<'a, str>, E> {
        Ok(Cow::Owned(name.to_owned()))
    }
}

/// Builds a whole JSON value.
#[derive(Clone, Copy)]
struct Build<'p> {
    work: &'p Work,
    unions: &'p Unions<'p>,
}

impl Build<'_> {
    /// The value of a union. If the query spells the name of its branch, an object also has itself
    /// under that name, so that `in` and loops can ask for it.
    fn branch<'a>(self, name: Cow<'a, str>, value: Boxed<'a>) -> Boxed<'a> {
        if let Some(object) = value.downcast_ref::<CelMap>()
            && self.unions.spelled.has_branch(&name)
            && self.work.charge(size_of(value.as_ref()))
        {
            let mut members = object.inner().clone();
            members.entry(CelMapKey::String(name.into())).or_insert(value);
            return Box::new(CelMap::from(members));
        }
        value
    }
}

impl<'a> DeserializeSeed<'a> for Build<'_> {
    type Value = Boxed<'a>;

    fn deserialize<D: Deserializer<'a>>(self, json: D) -> Result<Boxed<'a>, D::Error> {
        match self.work.charge(VALUE_COST) {
            true => json.deserialize_any(self),
            false => Err(Error::custom("too large")),
        }
    }
}

impl<'a> Visitor<'a> for Build<'_> {
    type Value = Boxed<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E: Error>(self) -> Result<Boxed<'a>, E> {
        Ok(Box::new(CelNull))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Boxed<'a>, E> {
        Ok(Box::new(CelBool::from(value)))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Boxed<'a>, E> {
        Ok(Box::new(CelInt::from(number)))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Boxed<'a>, E> {
        i64::try_from(number).map_or_else(
            |_| Ok(Box::new(CelUInt::from(number)) as Boxed<'a>),
            |number| self.visit_i64(number),
        )
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Boxed<'a>, E> {
        Ok(Box::new(CelDouble::from(number)))
    }

    fn visit_borrowed_str<E: Error>(self, text: &'a str) -> Result<Boxed<'a>, E> {
        Ok(Box::new(CelString::from(text)))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Boxed<'a>, E> {
        Ok(Box::new(CelString::from(text.to_owned())))
    }

    fn visit_seq<S: SeqAccess<'a>>(self, mut items: S) -> Result<Boxed<'a>, S::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(self)? {
            list.push(item);
        }
        Ok(Box::new(CelList::from(list)))
    }

    fn visit_map<M: MapAccess<'a>>(self, mut fields: M) -> Result<Boxed<'a>, M::Error> {
        let mut map = CelMap::default().into_inner();
        while let Some(name) = fields.next_key_seed(Name)? {
            if self.unions.is_branch(&name) {
                return Ok(self.branch(name, fields.next_value_seed(self)?));
            }

            self.work.charge(VALUE_COST);
            map.insert(CelMapKey::String(name.into()), fields.next_value_seed(self)?);
        }
        Ok(Box::new(CelMap::from(map)))
    }
}
