//! Answers the requests that only read. Under the lock it takes pointers; `Output::render` makes the JSON.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use ottla_metadata::authorizer::Access;
use ottla_schema::Format;
use ottla_schema::content::{Content, Guid, Resolved, SchemaKey};
use ottla_schema::contract::Metadata;
use ottla_schema::model::{Form, quoted};
use ottla_schema::rest::{Error, Reply, code, members};
use ottla_security::acl::Operation;
use serde_json::{Value, json};

use super::problems::Problems;
use super::record::{Place, Scope};
use super::request::{Listing, Number, Read, Shown, View};
use super::store::{Sources, Store, Version, imports_of};
use super::{Registry, access};

/// Of the schemas in one response.
const LISTED_BYTES_MAX: usize = 32 << 20;

pub struct Output(Shape);

enum Shape {
    Json(Value),
    Problems(Problems),
    One {
        place: Option<Place>,
        version: Version,
        view: View,
        sources: Sources,
        max_id: Option<i32>,
    },
    Many {
        versions: Vec<(Place, Version)>,
    },
    /// The first of the versions that has the properties. Their metadata is parsed outside the lock.
    FirstWith {
        versions: Vec<(Place, Version)>,
        properties: Vec<(String, String)>,
        view: View,
        sources: Sources,
    },
}

impl From<Value> for Output {
    fn from(json: Value) -> Output {
        Output(Shape::Json(json))
    }
}

impl Output {
    /// `sources` has all that the version refers to, if the view has a form.
    pub(super) fn entry(place: Place, version: Version, view: View, sources: Sources) -> Output {
        Output(Shape::One { place: Some(place), version, view, sources, max_id: None })
    }

    /// Whether `render` may take long.
    pub fn is_costly(&self) -> bool {
        match &self.0 {
            Shape::Json(_) => false,
            Shape::One { view, .. } => view.form.is_some(),
            Shape::Many { .. } | Shape::FirstWith { .. } | Shape::Problems(_) => true,
        }
    }

    pub fn render(self) -> Reply {
        match self.0 {
            Shape::Json(json) => Ok(json.to_string()),
            Shape::Problems(problems) => Ok(json!(problems.lines()).to_string()),
            Shape::One { place, version, view, sources, max_id } => {
                let converted = converted(&version.content, view, &sources)?;
                let content = converted.as_ref().unwrap_or(&version.content);
                if view.is_bare {
                    return Ok(content.text.clone());
                }

                let mut json = match place {
                    Some(place) => entry(&place, &version, content),
                    None => body(content, version.guid),
                };
                if let Some(max_id) = max_id {
                    json["maxId"] = max_id.into();
                }

                // `Display` would pass each piece between two escapes through a formatter.
                Ok(serde_json::to_string(&json).expect("all names are strings"))
            }
            Shape::FirstWith { versions, properties, view, sources } => {
                let has_all = |(_, version): &(Place, Version)| {
                    let metadata = Metadata::parse(version.content.metadata.as_deref());
                    properties
                        .iter()
                        .all(|(name, value)| metadata.property(name) == Some(value.as_str()))
                };
                let absent = || {
                    Error::new(code::NO_SCHEMA, "Schema not found: no version has this metadata")
                };

                let (place, version) = versions.into_iter().find(has_all).ok_or_else(absent)?;
                Output::entry(place, version, view, sources).render()
            }
            Shape::Many { versions } => {
                let entries = versions
                    .iter()
                    .map(|(place, version)| entry(place, version, &version.content).to_string());
                Ok(format!("[{}]", Vec::from_iter(entries).join(",")))
            }
        }
    }
}

/// Every response has the GUID. A serializer that names schemas in headers and gets none writes
/// records that nobody can read.
pub fn body(content: &Content, guid: Guid) -> Value {
    let mut json = Value::from(members(content));
    json["guid"] = guid.to_string().into();
    json
}

fn entry(place: &Place, version: &Version, content: &Content) -> Value {
    let mut json = body(content, version.guid);
    json["subject"] = json!(*place.subject);
    json["version"] = place.version.into();
    json["id"] = version.id.into();
    if version.is_deleted {
        json["deleted"] = true.into();
    }
    json
}

/// `None` if the format has no such form.
fn converted(content: &Content, view: View, sources: &Sources) -> Result<Option<Content>, Error> {
    let form = match (content.format, view.form) {
        (Format::Protobuf, Some(form @ Form::Serialized))
        | (Format::Avro, Some(form @ Form::Resolved)) => form,
        _ => return Ok(None),
    };

    let failed = |why: String| {
        Error::new(
            code::INVALID_SCHEMA,
            format!("the stored schema cannot be converted: {why}; leave out format"),
        )
    };
    let resolved = Resolved::new(content.clone(), imports_of(content, sources).map_err(failed)?);
    let text = resolved.schema().map_err(|error| failed(error.0))?.text(form);
    Ok(Some(Content { text, ..resolved.content }))
}

impl Registry {
    pub fn resolve(&self, key: SchemaKey) -> Option<Resolved> {
        self.store.resolve(key)
    }

    pub fn max_id(&self) -> i32 {
        self.store.max_id()
    }
}

pub(super) fn answer(store: &Store, read: &Read, access: &Access) -> Result<Output, Error> {
    let reader = Reader { store, access };
    Ok(match read {
        Read::Problems { lists_gaps } => {
            access::check_cluster(access, Operation::DescribeConfigs)?;
            Output(Shape::Problems(Problems::of(store, *lists_gaps)))
        }
        Read::Subjects(listing) => reader.subjects(listing).into(),
        Read::Entries { listing, latest_only } => reader.entries(listing, *latest_only)?,
        Read::Versions { subject, listing } => reader.versions(subject, listing)?.into(),
        Read::Version { subject, number, shown, view } => {
            let (place, version) = reader.version(subject, *number, *shown)?;
            Output::entry(place, version.clone(), *view, reader.sources(version, *view))
        }
        Read::VersionWith { subject, properties, shown, view } => {
            reader.version_with(subject, properties, *shown, *view)?
        }
        Read::Referrers { subject, number, listing } => {
            let (place, _) = reader.version(subject, *number, Shown::All)?;
            let referrers = reader.visible(store.referrers(&place), listing);
            page(BTreeSet::from_iter(referrers.map(|(_, version)| version.id)), listing).into()
        }
        Read::Schema { key, view, with_max_id } => {
            let users = reader.users(*key)?;
            let (_, version) = users
                .into_iter()
                .min_by_key(|(_, version)| version.precedence())
                .expect("it has a user");
            let max_id = with_max_id.then(|| store.max_id());
            let sources = reader.sources(version, *view);
            Output(Shape::One {
                place: None,
                version: version.clone(),
                view: *view,
                sources,
                max_id,
            })
        }
        Read::SubjectsOfSchema { key, listing } => {
            let users = reader.visible(reader.users(*key)?.into_iter(), listing);
            page(BTreeSet::from_iter(users.map(|(place, _)| &*place.subject)), listing).into()
        }
        Read::VersionsOfSchema { key, listing } => {
            let users = reader.visible(reader.users(*key)?.into_iter(), listing);
            let places = users
                .map(|(place, _)| json!({"subject": *place.subject, "version": place.version}));
            page(places, listing).into()
        }
        Read::IdsOfSchema { key } => {
            let ids =
                BTreeSet::from_iter(reader.users(*key)?.iter().map(|(_, version)| version.id));
            Value::from_iter(ids.into_iter().map(|id| json!({"context": ".", "id": id}))).into()
        }
        Read::Config { scope, or_global } => {
            reader.check_setting(
                scope,
                store.configs.contains_key(scope) || *or_global,
                code::NO_LEVEL,
            )?;
            store.config_in_force(scope).to_json("compatibilityLevel").into()
        }
        Read::Mode { scope, or_global } => {
            reader.check_setting(
                scope,
                store.modes.contains_key(scope) || *or_global,
                code::NO_MODE,
            )?;
            json!({"mode": store.mode_in_force(scope)}).into()
        }
    })
}

fn page<T: Into<Value>>(items: impl IntoIterator<Item = T>, listing: &Listing) -> Value {
    items.into_iter().skip(listing.offset).take(listing.limit).collect()
}

pub(super) fn no_subject(subject: &str) -> Error {
    Error::new(code::NO_SUBJECT, format!("Subject '{subject}' not found."))
}

pub fn no_schema(key: SchemaKey) -> Error {
    Error::new(code::NO_SCHEMA, format!("Schema {key} not found"))
}

/// The version with this number among those that are shown.
pub(super) fn find_version<'a>(
    store: &'a Store,
    subject: &Arc<str>,
    number: Number,
    shown: Shown,
) -> Result<(Place, &'a Version), Error> {
    let all = || store.versions(subject).filter(|(_, version)| shown.includes(version.is_deleted));
    let latest = all().next_back().ok_or_else(|| no_subject(subject))?;

    let (version, found) = match number {
        Number::Latest => latest,
        Number::Exactly(wanted) => all()
            .find(|(own, _)| *own == wanted)
            .ok_or_else(|| Error::new(code::NO_VERSION, format!("Version {wanted} not found.")))?,
    };
    Ok((Place { subject: subject.clone(), version }, found))
}

struct Reader<'a> {
    store: &'a Store,
    access: &'a Access,
}

impl<'a> Reader<'a> {
    fn may_describe(&self, subject: &str) -> bool {
        access::allows(self.access, Operation::Describe, subject)
    }

    fn listed(&self, listing: &Listing) -> impl Iterator<Item = &'a Arc<str>> {
        let from = (Bound::Included(listing.prefix.as_str()), Bound::Unbounded);
        let names = self.store.subjects.range::<str, _>(from).map(|(name, _)| name);
        names
            .take_while(|name| name.starts_with(&listing.prefix))
            .filter(|name| self.may_describe(name))
    }

    fn visible(
        &self,
        versions: impl Iterator<Item = (&'a Place, &'a Version)>,
        listing: &Listing,
    ) -> impl Iterator<Item = (&'a Place, &'a Version)> {
        versions.filter(|(place, version)| {
            listing.shown.includes(version.is_deleted) && self.may_describe(&place.subject)
        })
    }

    fn subjects(&self, listing: &Listing) -> Value {
        let is_deleted = |name: &str| self.store.live_versions(name).next_back().is_none();
        let names = self.listed(listing).filter(|name| listing.shown.includes(is_deleted(name)));
        page(names.map(|name| &**name), listing)
    }

    fn entries(&self, listing: &Listing, latest_only: bool) -> Result<Output, Error> {
        let of_subject = |subject: &'a Arc<str>| {
            let shown = || {
                self.store
                    .versions(subject)
                    .filter(|(_, version)| listing.shown.includes(version.is_deleted))
            };
            let first = shown().next_back().filter(|_| latest_only).map_or(0, |(latest, _)| latest);
            shown().filter(move |(number, _)| *number >= first).map(move |(number, version)| {
                (Place { subject: subject.clone(), version: number }, version.clone())
            })
        };

        let mut versions = Vec::new();
        let mut bytes = 0;
        for (place, version) in
            self.listed(listing).flat_map(of_subject).skip(listing.offset).take(listing.limit)
        {
            bytes += version.content.size_bytes();
            if bytes > LISTED_BYTES_MAX {
                let message = format!(
                    "the list exceeds {} MiB: use subjectPrefix, or offset and limit",
                    LISTED_BYTES_MAX >> 20
                );
                return Err(Error::new(code::TOO_LARGE, message));
            }
            versions.push((place, version));
        }
        Ok(Output(Shape::Many { versions }))
    }

    fn versions(&self, subject: &Arc<str>, listing: &Listing) -> Result<Value, Error> {
        access::check(self.access, Operation::Describe, subject)?;
        let among = if listing.shown == Shown::Live { Shown::Live } else { Shown::All };
        find_version(self.store, subject, Number::Latest, among)?;

        let shown = self
            .store
            .versions(subject)
            .filter(|(_, version)| listing.shown.includes(version.is_deleted));
        Ok(page(shown.map(|(number, _)| number), listing))
    }

    /// A schema brings its references along.
    fn version(
        &self,
        subject: &Arc<str>,
        number: Number,
        shown: Shown,
    ) -> Result<(Place, &'a Version), Error> {
        let found = find_version(self.store, subject, number, shown);
        let is_brought_along = |place: &Place| {
            self.store.readers(vec![place]).into_iter().any(|reader| self.may_describe(reader))
        };
        if !self.may_describe(subject)
            && !found.as_ref().is_ok_and(|(place, _)| is_brought_along(place))
        {
            access::check(self.access, Operation::Describe, subject)?;
        }
        found
    }

    fn version_with(
        &self,
        subject: &Arc<str>,
        properties: &[(String, String)],
        shown: Shown,
        view: View,
    ) -> Result<Output, Error> {
        access::check(self.access, Operation::Describe, subject)?;
        find_version(self.store, subject, Number::Latest, shown)?;

        let mut versions = Vec::new();
        let mut sources = Sources::new();
        for (number, version) in self.store.versions(subject).rev() {
            if shown.includes(version.is_deleted) {
                sources.extend(self.sources(version, view));
                versions
                    .push((Place { subject: subject.clone(), version: number }, version.clone()));
            }
        }
        Ok(Output(Shape::FirstWith { versions, properties: properties.to_vec(), view, sources }))
    }

    /// Not empty.
    fn users(&self, key: SchemaKey) -> Result<Vec<(&'a Place, &'a Version)>, Error> {
        let users = self.store.users(key);
        if users.is_empty() {
            return Err(no_schema(key));
        }

        access::check_any(
            self.access,
            self.store.readers(users.iter().map(|(place, _)| *place).collect()),
        )?;
        Ok(users)
    }

    fn sources(&self, version: &Version, view: View) -> Sources {
        let mut sources = Sources::new();
        if view.form.is_some() {
            self.store.add_sources(&version.content, &mut sources);
        }
        sources
    }

    /// Anybody may read the settings of the whole registry, because they hold for every subject.
    fn check_setting(&self, scope: &Scope, is_found: bool, error_code: u32) -> Result<(), Error> {
        let Some(subject) = scope else { return Ok(()) };
        access::check(self.access, Operation::Describe, subject)?;

        let what = if error_code == code::NO_MODE { "mode" } else { "compatibility" };
        let message =
            || format!("Subject {} does not have subject-level {what} configured", quoted(subject));
        if is_found { Ok(()) } else { Err(Error::new(error_code, message())) }
    }
}
