//! Gives an accepted schema its id and its version.

use std::sync::Arc;

use ottla_schema::content::{Content, SchemaKey};
use ottla_schema::model::{TEXT_BYTES_MAX, quoted};
use ottla_schema::rest::{Error, code};
use ottla_security::audit::Change;

use super::examination::{Accepted, Basis};
use super::read::Output;
use super::record::{Entry, Place, StoredSchema};
use super::settings::Mode;
use super::store::Sources;
use super::{Answer, Registry, RegistryContext};

/// Of one subject, with the soft-deleted ones. Each registration looks at all of them.
const VERSIONS_MAX: usize = 10_000;

impl Registry {
    /// `None` if the state has changed since the examination, which must then be repeated.
    pub fn register(
        &mut self,
        accepted: &Accepted,
        ctx: &mut RegistryContext<'_>,
    ) -> Result<Option<Answer>, Error> {
        let subject = &accepted.submission.subject;
        if Basis::of(&self.store, subject) != accepted.basis {
            return Ok(None);
        }
        self.check_writable(&Some(subject.clone()))?;

        let (place, schema) = match accepted.mode {
            Mode::Import => self.imported(accepted)?,
            _ => self.numbered(accepted, ctx)?,
        };
        let id = schema.id;
        let may_revive = accepted.numbers.is_deleted.is_none();
        let is_new = self.store.version(&place).is_none_or(|known| known.is_deleted && may_revive);
        if is_new {
            self.check_room(accepted)?;
            self.write(vec![Entry::Schema(place.clone(), schema)], ctx)?;
        }

        let named = format!("id {id} as version {} of subject {}", place.version, quoted(subject));
        let change = is_new.then_some(Change { action: "RegisterSchema", subject: named });
        let version = self.store.version(&place).expect("it was there, or has been written");
        let mut sources = Sources::new();
        self.store.add_sources(&version.content, &mut sources);
        let json = Output::entry(place, version.clone(), accepted.submission.view, sources);
        Ok(Some(Answer { json, change }))
    }

    fn check_room(&self, accepted: &Accepted) -> Result<(), Error> {
        let message = if accepted.content.text.len() > TEXT_BYTES_MAX {
            format!(
                "the schema has more than {TEXT_BYTES_MAX} bytes as it would be stored: split it, and use references"
            )
        } else if self.store.versions(&accepted.submission.subject).count() >= VERSIONS_MAX {
            format!("a subject may have {VERSIONS_MAX} versions: delete some permanently")
        } else {
            return Ok(());
        };
        Err(Error::new(code::TOO_LARGE, message))
    }

    fn next_place(&self, accepted: &Accepted) -> Result<Place, Error> {
        let subject = accepted.submission.subject.clone();
        let last = self.store.versions(&subject).next_back().map_or(0, |(number, _)| number);
        let exhausted = || {
            Error::new(
                code::INVALID_VERSION,
                "the subject has its highest version: use another subject",
            )
        };
        Ok(Place { subject, version: last.checked_add(1).ok_or_else(exhausted)? })
    }

    /// Equal content has one id in all subjects.
    fn numbered(
        &mut self,
        accepted: &Accepted,
        ctx: &mut RegistryContext<'_>,
    ) -> Result<(Place, StoredSchema), Error> {
        let place = self.next_place(accepted)?;
        if accepted.numbers.id.is_some() {
            let message = format!(
                "Subject {} is not in import mode: leave out the id",
                quoted(&place.subject)
            );
            return Err(Error::new(code::NOT_PERMITTED, message));
        }
        if accepted.numbers.version.is_some_and(|version| version != place.version) {
            let message = format!(
                "Invalid schema: the next version is {}; leave out the version",
                place.version
            );
            return Err(Error::new(code::INVALID_SCHEMA, message));
        }

        // An adopted text may have another spelling than ours.
        let text = accepted.submission.content.text.clone();
        let as_submitted = Arc::new(Content { text, ..(*accepted.content).clone() });
        let contents = [&accepted.content, &as_submitted];
        let users =
            contents.iter().flat_map(|content| self.store.users(SchemaKey::Guid(content.guid())));
        let equal = users
            .map(|(_, version)| version)
            .filter(|version| contents.contains(&&version.content));
        if let Some(known) = accepted.earlier.as_ref().or(equal.min_by_key(|version| version.id)) {
            return Ok((place, StoredSchema { is_deleted: false, ..known.stored() }));
        }

        if let Some(mark) = self.due_mark(ctx.wall_ms) {
            self.write(vec![Entry::Mark(mark)], ctx)?;
        }
        let exhausted =
            || Error::new(code::NOT_PERMITTED, "the registry has given out the highest id");
        let id = self.store.max_id().checked_add(1).ok_or_else(exhausted)?;

        // Confluent's hash has no separators, so the properties `a=bc` and `ab=c` have the same one.
        let content = accepted.content.clone();
        let is_guid_taken = !self.store.users(SchemaKey::Guid(content.guid())).is_empty();
        let guid = content.former_guid().filter(|_| is_guid_taken);
        Ok((place, StoredSchema { id, content, guid, is_deleted: false }))
    }

    /// The same import may come again.
    fn imported(&self, accepted: &Accepted) -> Result<(Place, StoredSchema), Error> {
        let subject = &accepted.submission.subject;
        let Some(id) = accepted.numbers.id else {
            let message = format!(
                "Subject {} is in import mode: send an id, or end the import: repeat `ottla schema import`, or PUT READWRITE to /mode",
                quoted(subject)
            );
            return Err(Error::new(code::NOT_PERMITTED, message));
        };

        let users = self.store.users(SchemaKey::Id(id));
        let is_taken = users.iter().any(|(_, version)| version.content != accepted.content)
            || self
                .store
                .retired
                .get(&id)
                .is_some_and(|fingerprint| *fingerprint != accepted.fingerprint);
        if is_taken {
            let message = format!(
                "Overwrite new schema with id {id} is not permitted: the id has stood for another schema"
            );
            return Err(Error::new(code::NOT_PERMITTED, message));
        }

        if accepted.numbers.is_deleted.is_some()
            && users.is_empty()
            && self.store.retired.contains_key(&id)
        {
            let message =
                format!("the schema with id {id} was deleted here for good, and stays so");
            return Err(Error::new(code::VERSION_DELETED, message));
        }

        let own =
            users.iter().find(|(place, version)| place.subject == *subject && !version.is_deleted);
        let place = match (accepted.numbers.version, own) {
            (Some(version), _) => Place { subject: subject.clone(), version },
            (None, Some((place, _))) => (*place).clone(),
            (None, None) => self.next_place(accepted)?,
        };
        if let Some(other) = self.store.version(&place).filter(|version| version.id != id) {
            let message = format!(
                "version {} of subject {} has the id {}, not {id}",
                place.version,
                quoted(subject),
                other.id
            );
            return Err(Error::new(code::ID_DIFFERS, message));
        }

        let guid = accepted.numbers.guid.filter(|guid| *guid != accepted.content.guid());
        let is_deleted = accepted.numbers.is_deleted.unwrap_or(false);
        Ok((place, StoredSchema { id, content: accepted.content.clone(), guid, is_deleted }))
    }
}
