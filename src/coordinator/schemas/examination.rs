//! Parses a submitted schema, and compares it with a copy of its subject. It needs no lock.

use std::cell::OnceCell;
use std::sync::Arc;

use ottla_metadata::authorizer::Access;
use ottla_schema::content::{Content, Resolved};
use ottla_schema::contract::{Contract, Metadata};
use ottla_schema::model::{Form, Roles, Strictness, quoted};
use ottla_schema::rest::{Error, code};
use ottla_schema::{Format, Schema};
use ottla_security::acl::Operation;
use ring::digest::{Context, SHA256};
use serde_json::json;

use super::access;
use super::read::{Output, find_version};
use super::record::Place;
use super::request::{Number, Numbers, Purpose, Shown, Submission};
use super::settings::{Config, Level, Mode};
use super::store::{Sources, Store, Version, imports_of};

/// Of the versions that one request compares, with their references.
const COMPARED_BYTES_MAX: usize = 64 << 20;

type Digest = [u8; 32];

/// Equal for the spellings of one schema. It is computed from the text, and never stored.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    plain: Digest,
    normalized: Digest,
    /// Whether a text with the members of its objects in another order finds this one. Avro calls
    /// such schemas equal. Karapace stores any text with sorted keys, and finds it in any order.
    is_found_in_any_order: bool,
    /// Not a part of the identity, but found by the same parse.
    pub flaw: Option<String>,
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
    fn of(resolved: &Resolved) -> Result<Identity, String> {
        let schema = resolved.schema().map_err(|error| error.0)?;
        let of_form = |form| digest([schema.text(form).as_bytes()]);
        Ok(Identity {
            plain: of_form(Form::Resolved),
            normalized: of_form(Form::ResolvedNormalized),
            is_found_in_any_order: resolved.content.format == Format::Avro
                || resolved.content.has_sorted_keys(),
            flaw: schema.flaw(),
        })
    }
}

impl Version {
    /// Or why its text cannot be parsed. `sources` has all that the version refers to.
    pub(super) fn identity(&self, sources: &Sources) -> &Result<Identity, String> {
        let compute = || {
            let imports = imports_of(&self.content, sources)?;
            Identity::of(&Resolved::new((*self.content).clone(), imports))
        };
        self.identity.get_or_init(|| Box::new(compute()))
    }
}

fn has_live(versions: &[&(i32, Version)]) -> bool {
    versions.iter().any(|(_, version)| !version.is_deleted)
}

fn has_same_references(one: &Content, other: &Content) -> bool {
    one.references.len() == other.references.len()
        && one.references.iter().all(|reference| other.references.contains(reference))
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
    hex::encode(digest(parts.map(str::as_bytes)))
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
        let resolved = self.resolve(&self.submission.content).map_err(invalid)?;
        if let Purpose::Register(numbers) = self.submission.purpose
            && self.mode == Mode::Import
        {
            // The other registry has accepted the schema, and records name it. So it is stored
            // unread, as a replay would store it.
            return Ok(self.accept(numbers, &resolved, None));
        }

        let next = self.with_inherited_contract();
        let same = self.same_versions(&resolved, &next)?;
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
            Purpose::Register(numbers) => {
                let fits = |(number, version): &&&(i32, Version)| {
                    numbers.id.is_none_or(|id| id == version.id)
                        && numbers.version.is_none_or(|own| own == *number)
                };
                if let Some(found) = live.filter(fits) {
                    // A repetition: the subject has this schema.
                    return Ok(Verdict::Answer(self.entry(found)));
                }

                if !self.mode.is_read_only() {
                    self.check_compatible(&resolved.parse(Strictness::New).map_err(invalid)?)?;
                }
                let form = if self.normalizes() { Form::Normalized } else { Form::Served };
                let text = resolved.schema().map_err(invalid)?.text(form);
                let stored = Resolved::new(Content { text, ..next }, resolved.imports.clone());

                // The references of a soft-deleted version may be deleted, too.
                let contract = Contract::of(&stored.content);
                let earlier = same.iter().map(|(_, version)| version).find(|version| {
                    version.content.references == stored.content.references
                        && contract.finds(&version.content)
                });
                Ok(self.accept(numbers, &stored, earlier.cloned()))
            }
        }
    }

    fn normalizes(&self) -> bool {
        self.submission.normalize || self.config.normalize == Some(true)
    }

    /// The submitted content, with the metadata and the rules of the latest version where the
    /// request has omitted them. An application that has only the schema's file must not drop them.
    fn with_inherited_contract(&self) -> Content {
        let mut content = (*self.submission.content).clone();
        let Some((_, latest)) = self.versions.iter().rfind(|(_, version)| !version.is_deleted)
        else {
            return content;
        };

        if self.submission.omitted.metadata {
            let next = self.versions.last().map_or(1, |(number, _)| number.saturating_add(1));
            let stored = latest.content.metadata.as_deref();
            content.metadata = stored.map(|stored| Metadata::inherited(stored, next));
        }
        if self.submission.omitted.rule_set {
            content.rule_set.clone_from(&latest.content.rule_set);
        }
        content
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

    /// The versions that the submission stands for, the best first, and the newest among equals.
    /// The search ends with the first kind of likeness that a live version has.
    fn same_versions(
        &self,
        resolved: &Resolved,
        next: &Content,
    ) -> Result<Vec<&(i32, Version)>, Error> {
        let own = &resolved.content;
        let is_inline = own.format == Format::Avro && own.references.is_empty();
        let own_identity = OnceCell::new();

        let mut same = Vec::new();
        for contract in [Contract::of(own), Contract::of(next).of_any_version()] {
            let candidates = Vec::from_iter(self.versions.iter().rev().filter(|(_, version)| {
                let other = &version.content;
                own.format == other.format
                    && (is_inline || has_same_references(own, other))
                    && contract.finds(other)
            }));

            // A stored text is found without the parser, which may not understand it.
            let mut found = candidates.clone();
            found.retain(|(_, version)| {
                version.content.text == own.text && has_same_references(own, &version.content)
            });
            if !has_live(&found)
                && let Some(identity) = own_identity.get_or_init(|| Identity::of(resolved).ok())
            {
                found.extend(self.respelled(identity, &candidates));
            }

            same.extend(found);
            if has_live(&same) {
                break;
            }
        }

        if same.is_empty() {
            resolved.schema().map_err(invalid)?;
        }
        Ok(same)
    }

    /// The candidates that are another spelling of the schema with this identity.
    fn respelled<'a>(
        &self,
        own: &Identity,
        candidates: &[&'a (i32, Version)],
    ) -> Vec<&'a (i32, Version)> {
        let mut same = Vec::new();
        let mut reordered = Vec::new();
        for &candidate in candidates {
            let Ok(theirs) = candidate.1.identity(&self.sources) else { continue };
            let is_reordered = theirs.normalized == own.normalized;
            if theirs.plain == own.plain || (is_reordered && self.normalizes()) {
                same.push(candidate);
            } else if is_reordered && theirs.is_found_in_any_order {
                reordered.push(candidate);
            }
        }

        same.extend(reordered);
        same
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
