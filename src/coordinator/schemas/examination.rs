//! Parses a submitted schema, and compares it with a copy of its subject. It needs no lock.

use std::sync::Arc;

use ring::digest::{Context, SHA256};
use serde_json::json;

use super::access;
use super::read::{Output, find_version};
use super::record::Place;
use super::request::{Number, Numbers, Purpose, Shown, Submission};
use super::settings::{Config, Level, Mode};
use super::store::{Sources, Store, Version, imports_of};
use crate::metadata::authorizer::Access;
use crate::schema::content::{Content, Resolved};
use crate::schema::model::{Form, Roles, Strictness, quoted};
use crate::schema::rest::{Error, code};
use crate::schema::{Format, Schema};
use crate::security::acl::Operation;

/// Of the versions that one request compares, with their references.
const COMPARED_BYTES_MAX: usize = 64 << 20;

type Digest = [u8; 32];

/// Equal for the spellings of one schema. It is computed from the text, and never stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    plain: Digest,
    normalized: Digest,
}

/// The state that an examination has seen. Its result counts only while this is the same.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Basis {
    revision: u64,
    versions: usize,
}

pub struct Examination {
    /// With its references pinned.
    submission: Submission,
    basis: Basis,
    versions: Vec<(i32, Version)>,
    sources: Sources,
    config: Config,
    mode: Mode,
}

pub enum Verdict {
    Answer(Output),
    Accepted(Accepted),
}

/// A schema that may become a version.
pub struct Accepted {
    pub(super) submission: Submission,
    pub(super) numbers: Numbers,
    pub(super) basis: Basis,
    pub(super) mode: Mode,
    /// As it will be stored.
    pub(super) content: Arc<Content>,
    pub(super) fingerprint: String,
    /// Of a soft-deleted version with the same schema.
    pub(super) earlier: Option<Version>,
}

impl Basis {
    pub fn of(store: &Store, subject: &str) -> Basis {
        Basis {
            revision: store.revision,
            versions: store.subjects.get(subject).map_or(0, |versions| versions.len()),
        }
    }
}

impl Identity {
    fn of(schema: &Schema) -> Identity {
        let of_form = |form| digest([schema.text(form).as_bytes()]);
        Identity { plain: of_form(Form::Resolved), normalized: of_form(Form::ResolvedNormalized) }
    }
}

fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Digest {
    let mut hash = Context::new(&SHA256);
    for part in parts {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Of all that decides how a record is read. The log keeps it for a deleted id.
pub(super) fn fingerprint(resolved: &Resolved) -> String {
    let imports = resolved.imports.iter().flat_map(|(name, text)| [name.as_str(), text]);
    let parts = [resolved.content.format.name(), &resolved.content.text].into_iter().chain(imports);
    digest(parts.map(str::as_bytes)).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::new(code::INVALID_SCHEMA, format!("Invalid schema: {why}"))
}

impl Submission {
    pub fn check_access(&self, access: &Access) -> Result<(), Error> {
        let is_write = matches!(self.purpose, Purpose::Register(_));
        access::check(
            access,
            if is_write { Operation::Write } else { Operation::Describe },
            &self.subject,
        )
    }
}

impl Examination {
    pub(super) fn new(
        store: &Store,
        submission: &Submission,
        access: &Access,
    ) -> Result<Examination, Error> {
        submission.check_access(access)?;
        let subject = &submission.subject;
        let scope = Some(subject.clone());
        let mode = store.mode_in_force(&scope);
        match submission.purpose {
            Purpose::Register(_) if mode == Mode::Import => {
                access::check_cluster(access, Operation::Alter)?
            }
            Purpose::LookUp(shown) => _ = find_version(store, subject, Number::Latest, shown)?,
            Purpose::Check { against: Some(number @ Number::Exactly(_)), .. } => {
                find_version(store, subject, number, Shown::Live)
                    .map_err(|error| Error { error_code: code::NO_VERSION, ..error })?;
            }
            Purpose::Register(_) | Purpose::Check { .. } => {}
        }

        // An import has soft-deleted versions, too, and a look-up may be for one.
        let is_old = mode == Mode::Import || matches!(submission.purpose, Purpose::LookUp(_));
        let content = pinned(
            store,
            &submission.content,
            if is_old { Shown::All } else { Shown::Live },
            access,
        )?;
        let versions = Vec::from_iter(
            store.versions(subject).map(|(number, version)| (number, version.clone())),
        );
        let mut sources = Sources::new();
        store.add_sources(&content, &mut sources);
        versions.iter().for_each(|(_, version)| store.add_sources(&version.content, &mut sources));

        Ok(Examination {
            submission: Submission { content, ..submission.clone() },
            basis: Basis::of(store, subject),
            versions,
            sources,
            config: store.config_in_force(&scope),
            mode,
        })
    }

    pub fn run(self) -> Result<Verdict, Error> {
        let content = &self.submission.content;
        let is_registration = matches!(self.submission.purpose, Purpose::Register(_));
        let is_import = is_registration && self.mode == Mode::Import;
        let resolved = self.resolve(content).map_err(invalid)?;
        // What is there already must be found, even if it would be refused today.
        let schema = resolved.schema().map_err(invalid)?;
        let normalizes =
            !is_import && (self.submission.normalize || self.config.normalize == Some(true));
        let same = self.same_versions(schema, normalizes);
        let live = same.iter().find(|(_, version)| !version.is_deleted);

        match self.submission.purpose {
            Purpose::LookUp(shown) => {
                let found = live.or(same.first().filter(|_| shown != Shown::Live));
                let absent = || Error::new(code::NO_SCHEMA, "Schema not found");
                Ok(Verdict::Answer(self.entry(found.ok_or_else(absent)?)))
            }
            Purpose::Check { against, is_verbose } => {
                let messages = match live {
                    Some(_) if against.is_none() => Vec::new(),
                    _ => self.findings(&resolved.parse(Strictness::New).map_err(invalid)?, against),
                };
                let mut json = json!({"is_compatible": messages.is_empty()});
                if is_verbose {
                    json["messages"] = messages.into();
                }
                Ok(Verdict::Answer(json.into()))
            }
            Purpose::Register(numbers) if is_import => Ok(self.accept(numbers, &resolved, None)),
            Purpose::Register(numbers) => {
                let fits = |(number, version): &&&(i32, Version)| {
                    numbers.id.is_none_or(|id| id == version.id)
                        && numbers.version.is_none_or(|own| own == *number)
                };
                if let Some(found) = live.filter(fits) {
                    return Ok(Verdict::Answer(self.entry(found)));
                }

                if !self.mode.is_read_only() {
                    self.check_compatible(&resolved.parse(Strictness::New).map_err(invalid)?)?;
                }
                let text = schema.text(if normalizes { Form::Normalized } else { Form::Served });
                let stored = Resolved::new(
                    Content { text, ..(**content).clone() },
                    resolved.imports.clone(),
                );
                // The references of a soft-deleted version may be deleted, too.
                let mut earlier = same.iter().map(|(_, version)| version);
                let earlier =
                    earlier.find(|version| version.content.references == content.references);
                Ok(self.accept(numbers, &stored, earlier.cloned()))
            }
        }
    }

    fn accept(&self, numbers: Numbers, stored: &Resolved, earlier: Option<Version>) -> Verdict {
        Verdict::Accepted(Accepted {
            submission: self.submission.clone(),
            numbers,
            basis: self.basis,
            mode: self.mode,
            content: Arc::new(stored.content.clone()),
            fingerprint: fingerprint(stored),
            earlier,
        })
    }

    fn resolve(&self, content: &Content) -> Result<Resolved, String> {
        Ok(Resolved::new(content.clone(), imports_of(content, &self.sources)?))
    }

    fn entry(&self, (number, version): &(i32, Version)) -> Output {
        let place = Place { subject: self.submission.subject.clone(), version: *number };
        Output::entry(place, version.clone(), self.submission.view, self.sources.clone())
    }

    /// Those with the exact text come first, and the newest among equals.
    fn same_versions(&self, schema: &Schema, normalizes: bool) -> Vec<&(i32, Version)> {
        let own = &self.submission.content;
        let identity = Identity::of(schema);
        let is_inline = own.format == Format::Avro && own.references.is_empty();

        let is_same = |version: &Version| {
            let other = &version.content;
            let has_same_references = own.references.len() == other.references.len()
                && own.references.iter().all(|reference| other.references.contains(reference));
            if (own.format, &own.metadata, &own.rule_set)
                != (other.format, &other.metadata, &other.rule_set)
                || !(has_same_references || is_inline)
            {
                return false;
            }

            let compute = || Some(Identity::of(self.resolve(other).ok()?.schema().ok()?));
            version.identity.get_or_init(compute).is_some_and(|theirs| {
                theirs.plain == identity.plain
                    || (normalizes && theirs.normalized == identity.normalized)
            })
        };
        let (mut exact, others): (Vec<_>, Vec<_>) =
            self.versions.iter().rev().partition(|(_, version)| version.content == *own);
        if exact.iter().all(|(_, version)| version.is_deleted) {
            exact.extend(others.into_iter().filter(|(_, version)| is_same(version)));
        }
        exact
    }

    fn check_compatible(&self, schema: &Schema) -> Result<(), Error> {
        let findings = self.findings(schema, None);
        if findings.is_empty() {
            return Ok(());
        }

        let message = format!(
            "Schema being registered is incompatible with an earlier schema for subject {}, whose level is {}: {}",
            quoted(&self.submission.subject),
            self.level().name(),
            findings.join(" | ")
        );
        Err(Error::new(code::INCOMPATIBLE, message))
    }

    fn level(&self) -> Level {
        self.config.level.unwrap_or_default()
    }

    /// Those with the newest version that the schema does not fit.
    fn findings(&self, schema: &Schema, against: Option<Number>) -> Vec<String> {
        let level = self.level();
        let live = self.versions.iter().rev().filter(|(_, version)| !version.is_deleted);
        let compared: Vec<_> = match against {
            _ if level == Level::None => Vec::new(),
            Some(Number::Exactly(wanted)) => live.filter(|(number, _)| *number == wanted).collect(),
            None if level.is_transitive() => live.collect(),
            None | Some(Number::Latest) => live.take(1).collect(),
        };

        let mut bytes = 0;
        for (number, version) in compared {
            let findings = self.resolve(&version.content).and_then(|old| {
                bytes += old.size_bytes() + self.submission.content.text.len();
                if bytes > COMPARED_BYTES_MAX {
                    return Err(format!("the versions exceed {} MiB", COMPARED_BYTES_MAX >> 20));
                }
                Ok(self.compare(schema, old.schema().map_err(|error| error.0)?, *number))
            });
            let findings = findings.unwrap_or_else(|why| {
                vec![format!(
                    "version {number} cannot be compared: {why}; delete it, or lower the level"
                )]
            });
            if !findings.is_empty() {
                return findings;
            }
        }
        Vec::new()
    }

    fn compare(&self, new: &Schema, old: &Schema, number: i32) -> Vec<String> {
        let version = &format!("version {number}");
        let policy = self.config.policy();
        let mut findings = Vec::new();
        if self.level().is_backward() {
            findings.extend(new.cannot_read(
                old,
                Roles { reader: "the new schema", writer: version },
                policy,
            ));
        }
        if self.level().is_forward() {
            findings.extend(old.cannot_read(
                new,
                Roles { reader: version, writer: "the new schema" },
                policy,
            ));
        }
        findings.iter().map(ToString::to_string).collect()
    }
}

/// The content with a number in place of each reference to the latest version.
fn pinned(
    store: &Store,
    content: &Arc<Content>,
    among: Shown,
    access: &Access,
) -> Result<Arc<Content>, Error> {
    let mut content = content.clone();
    for index in 0..content.references.len() {
        let Place { subject, version } = Place::from(&content.references[index]);
        let found = match version {
            -1 => find_version(store, &subject, Number::Latest, Shown::Live),
            _ => find_version(store, &subject, Number::Exactly(version), among),
        };

        if !access.is_unlimited() {
            let readers = found.iter().flat_map(|(place, _)| store.readers(vec![place]));
            access::check_any(access, readers.chain([&*subject]))?;
        }
        let (place, _) = found.map_err(|_| {
            invalid(format!("it refers to version {version} of the subject {}, which does not exist: register that first", quoted(&subject)))
        })?;
        if version != place.version {
            Arc::make_mut(&mut content).references[index].version = place.version;
        }
    }
    Ok(content)
}
