//! Deletes subjects and versions, and changes levels and modes.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_metadata::authorizer::Access;
use ottla_schema::content::SchemaKey;
use ottla_schema::model::quoted;
use ottla_schema::rest::{Error, code};
use ottla_security::acl::Operation;
use ottla_security::audit;
use serde_json::{Value, json};

use super::examination::fingerprint;
use super::read::{find_version, no_subject};
use super::record::{Entry, Key, Place, Scope};
use super::request::{Change, Number, Shown};
use super::settings::{Config, Mode};
use super::{Answer, Registry, RegistryContext, access};

/// The versions whose permanent deletion goes into one batch.
const DELETED_AT_ONCE: usize = 100;

impl Change {
    /// Whether it can succeed in a registry that has nothing yet.
    pub fn needs_log(&self) -> bool {
        matches!(
            self,
            Change::SetConfig { .. }
                | Change::SetMode { .. }
                | Change::DeleteConfig { scope: None }
                | Change::DeleteMode { scope: None }
        )
    }

    /// The least that it needs. `SetConfig` needs more if it changes something.
    pub fn check_access(&self, access: &Access) -> Result<(), Error> {
        match self {
            Change::DeleteSubject { subject, .. } | Change::DeleteVersion { subject, .. } => {
                access::check(access, Operation::Delete, subject)
            }
            Change::SetConfig { scope: Some(subject), .. }
                if access::allows(access, Operation::Write, subject) =>
            {
                Ok(())
            }
            // An import chooses ids, which all subjects share.
            Change::SetMode { mode: Mode::Import, .. } => {
                access::check_cluster(access, Operation::Alter)
            }
            Change::SetConfig { scope, .. }
            | Change::DeleteConfig { scope }
            | Change::SetMode { scope, .. }
            | Change::DeleteMode { scope } => check_may_configure(access, scope),
        }
    }
}

fn check_may_configure(access: &Access, scope: &Scope) -> Result<(), Error> {
    match scope {
        Some(subject) => access::check(access, Operation::AlterConfigs, subject),
        None => access::check_cluster(access, Operation::Alter),
    }
}

/// For a deletion in a cluster that has no topic for the registry yet.
pub(super) fn refusal_without_log(change: &Change, access: &Access) -> Error {
    let absent = Error::new(
        code::NO_SUBJECT,
        "Subject not found: the registry has no subject and no setting yet.",
    );
    change.check_access(access).err().unwrap_or(absent)
}

fn answer(json: Value, action: &'static str, subject: String) -> Answer {
    Answer { json: json.into(), change: Some(audit::Change { action, subject }) }
}

fn name_of(scope: &Scope) -> String {
    scope
        .as_ref()
        .map_or("the registry".to_owned(), |subject| format!("subject {}", quoted(subject)))
}

impl Registry {
    pub(super) fn change(
        &mut self,
        change: &Change,
        access: &Access,
        ctx: &mut RegistryContext<'_>,
    ) -> Result<Answer, Error> {
        change.check_access(access)?;
        match change {
            Change::DeleteSubject { subject, is_permanent } => {
                self.check_writable(&Some(subject.clone()))?;
                let numbers = match is_permanent {
                    true => self.purge_subject(subject, ctx)?,
                    false => self.delete_subject(subject, ctx)?,
                };
                let action = if *is_permanent { "PurgeSubject" } else { "DeleteSubject" };
                Ok(answer(json!(numbers), action, name_of(&Some(subject.clone()))))
            }
            Change::DeleteVersion { subject, number, is_permanent } => {
                self.check_writable(&Some(subject.clone()))?;
                let place = match is_permanent {
                    true => self.purge_version(subject, *number, ctx)?,
                    false => self.delete_version(subject, *number, ctx)?,
                };
                let action =
                    if *is_permanent { "PurgeSchemaVersion" } else { "DeleteSchemaVersion" };
                let named = format!("version {} of subject {}", place.version, quoted(subject));
                Ok(answer(json!(place.version), action, named))
            }
            Change::SetConfig { scope, config } => self.set_config(scope, *config, access, ctx),
            Change::SetMode { scope, mode, is_forced, skips_ids } => {
                if *mode == Mode::Import && !is_forced {
                    self.check_empty(scope)?;
                }
                let mark = skips_ids.then(|| Entry::Mark(self.mark_beyond_all(ctx.wall_ms)));
                self.write(
                    Vec::from_iter(mark.into_iter().chain([Entry::Mode(scope.clone(), *mode)])),
                    ctx,
                )?;
                Ok(answer(
                    json!({"mode": mode}),
                    "SetSchemaMode",
                    format!("{}: {}", name_of(scope), json!(mode)),
                ))
            }
            Change::DeleteConfig { scope } => {
                self.check_writable(scope)?;
                check_is_set(scope, self.store.configs.contains_key(scope))?;
                let old = self.store.config_in_force(scope).to_json("compatibilityLevel");
                self.write(self.store.tombstones(Key::Config(scope.clone())), ctx)?;
                Ok(answer(old, "DeleteSchemaConfig", name_of(scope)))
            }
            Change::DeleteMode { scope } => {
                check_is_set(scope, self.store.modes.contains_key(scope))?;
                let old = self.store.modes.get(scope).copied().unwrap_or_default();
                self.write(self.store.tombstones(Key::Mode(scope.clone())), ctx)?;
                Ok(answer(json!({"mode": old}), "DeleteSchemaMode", name_of(scope)))
            }
        }
    }

    pub(super) fn check_writable(&self, scope: &Scope) -> Result<(), Error> {
        if !self.store.mode_in_force(scope).is_read_only() {
            return Ok(());
        }
        let message =
            format!("{} is in read-only mode: PUT READWRITE to /mode first", name_of(scope));
        Err(Error::new(code::NOT_PERMITTED, message))
    }

    fn check_empty(&self, scope: &Scope) -> Result<(), Error> {
        let is_live = |subject: &Arc<str>| self.store.live_versions(subject).next_back().is_some();
        let has_versions =
            scope.as_ref().map_or_else(|| self.store.subjects.keys().any(is_live), is_live);
        if has_versions && self.store.mode_in_force(scope) != Mode::Import {
            let message =
                "Cannot import since found existing subjects: add force=true to import beside them";
            return Err(Error::new(code::NOT_PERMITTED, message));
        }
        Ok(())
    }

    fn set_config(
        &mut self,
        scope: &Scope,
        config: Config,
        access: &Access,
        ctx: &mut RegistryContext<'_>,
    ) -> Result<Answer, Error> {
        let echo = config.to_json("compatibility");
        let in_force = self.store.config_in_force(scope);
        let may_configure = scope
            .as_ref()
            .is_none_or(|subject| access::allows(access, Operation::AlterConfigs, subject));
        if !may_configure && config.or(in_force) == in_force {
            // KafkaJS's client sets the default level after its first registration.
            return Ok(Answer { json: echo.into(), change: None });
        }

        check_may_configure(access, scope)?;
        self.check_writable(scope)?;
        let merged = config.or(self.store.configs.get(scope).copied().unwrap_or_default());
        self.write(vec![Entry::Config(scope.clone(), merged)], ctx)?;
        let named = format!("{}: {echo}", name_of(scope));
        Ok(answer(echo, "SetSchemaConfig", named))
    }

    fn delete_subject(
        &mut self,
        subject: &Arc<str>,
        ctx: &mut RegistryContext<'_>,
    ) -> Result<Vec<i32>, Error> {
        let (last, _) = find_version(&self.store, subject, Number::Latest, Shown::All)?;
        let numbers = Vec::from_iter(self.store.live_versions(subject).map(|(number, _)| number));
        if numbers.is_empty() {
            let message = format!(
                "Subject '{subject}' was soft deleted. Set permanent=true to delete permanently"
            );
            return Err(Error::new(code::SUBJECT_DELETED, message));
        }
        self.check_unreferenced(subject, &numbers, Shown::Live)?;

        let mut entries = vec![Entry::DeleteSubject(last)];
        entries.extend(self.setting_tombstones(subject));
        self.write(entries, ctx)?;
        Ok(numbers)
    }

    fn purge_subject(
        &mut self,
        subject: &Arc<str>,
        ctx: &mut RegistryContext<'_>,
    ) -> Result<Vec<i32>, Error> {
        let numbers = Vec::from_iter(self.store.versions(subject).map(|(number, _)| number));
        if numbers.is_empty() {
            return Err(no_subject(subject));
        }
        if self.store.live_versions(subject).next().is_some() {
            let message = format!(
                "Subject '{subject}' was not deleted first before being permanently deleted"
            );
            return Err(Error::new(code::SUBJECT_NOT_DELETED, message));
        }
        self.check_unreferenced(subject, &numbers, Shown::All)?;

        // A later version may refer to an earlier one.
        for some in numbers.rchunks(DELETED_AT_ONCE) {
            self.write(self.purge_entries(subject, some), ctx)?;
        }
        Ok(numbers)
    }

    fn delete_version(
        &mut self,
        subject: &Arc<str>,
        number: Number,
        ctx: &mut RegistryContext<'_>,
    ) -> Result<Place, Error> {
        let shown = if number == Number::Latest { Shown::Live } else { Shown::All };
        let (place, version) = find_version(&self.store, subject, number, shown)?;
        if version.is_deleted {
            let message = format!(
                "Subject '{subject}' Version {} was soft deleted. Set permanent=true to delete permanently",
                place.version
            );
            return Err(Error::new(code::VERSION_DELETED, message));
        }
        self.check_unreferenced(subject, &[place.version], Shown::Live)?;

        let mut deleted = version.stored();
        deleted.is_deleted = true;
        let mut entries = vec![Entry::Schema(place.clone(), deleted)];
        if self.store.live_versions(subject).nth(1).is_none() {
            entries.extend(self.setting_tombstones(subject));
        }
        self.write(entries, ctx)?;
        Ok(place)
    }

    fn purge_version(
        &mut self,
        subject: &Arc<str>,
        number: Number,
        ctx: &mut RegistryContext<'_>,
    ) -> Result<Place, Error> {
        let (place, version) = find_version(&self.store, subject, number, Shown::All)?;
        if !version.is_deleted {
            let message = format!(
                "Subject '{subject}' Version {} was not deleted first before being permanently deleted",
                place.version
            );
            return Err(Error::new(code::VERSION_NOT_DELETED, message));
        }
        self.check_unreferenced(subject, &[place.version], Shown::All)?;

        self.write(self.purge_entries(subject, &[place.version]), ctx)?;
        Ok(place)
    }

    /// The id of a soft-deleted schema still resolves, so its references must stay as they are.
    fn check_unreferenced(
        &self,
        subject: &Arc<str>,
        numbers: &[i32],
        among: Shown,
    ) -> Result<(), Error> {
        assert!(numbers.is_sorted(), "versions are listed in order");
        let goes_too = |place: &Place| {
            place.subject == *subject && numbers.binary_search(&place.version).is_ok()
        };
        for &version in numbers {
            let place = Place { subject: subject.clone(), version };
            let mut referrers = self.store.referrers(&place);
            if let Some((_, referrer)) = referrers
                .find(|(from, referrer)| among.includes(referrer.is_deleted) && !goes_too(from))
            {
                let how = if referrer.is_deleted { " permanently" } else { "" };
                let message = format!(
                    "One or more references exist to version {version} of subject '{subject}': delete schema {}{how} first",
                    referrer.id
                );
                return Err(Error::new(code::REFERENCED, message));
            }
        }
        Ok(())
    }

    /// The records of the ids come first, so that no id is ever without a record.
    fn purge_entries(&self, subject: &Arc<str>, numbers: &[i32]) -> Vec<Entry> {
        let goes = |place: &Place| place.subject == *subject && numbers.contains(&place.version);
        let versions = self.store.versions(subject).filter(|(number, _)| numbers.contains(number));

        let mut entries = Vec::new();
        let mut retired = BTreeSet::new();
        for (_, version) in versions {
            let is_last_user =
                self.store.users(SchemaKey::Id(version.id)).iter().all(|(place, _)| goes(place));
            if is_last_user && retired.insert(version.id) {
                let resolved = self.store.with_imports(&version.content);
                entries.push(Entry::RetiredId(version.id, fingerprint(&resolved)));
            }
        }

        for &version in numbers {
            entries.extend(
                self.store.tombstones(Key::Schema(Place { subject: subject.clone(), version })),
            );
        }
        if self.store.versions(subject).count() == numbers.len() {
            entries.extend(self.store.tombstones(Key::DeleteSubject(subject.clone())));
        }
        entries
    }

    /// As in Confluent's registry, a subject loses its settings with its last version.
    fn setting_tombstones(&self, subject: &Arc<str>) -> Vec<Entry> {
        let scope = Some(subject.clone());
        let config = self.store.configs.contains_key(&scope).then(|| Key::Config(scope.clone()));
        let mode = self.store.modes.contains_key(&scope).then(|| Key::Mode(scope.clone()));
        config.into_iter().chain(mode).flat_map(|key| self.store.tombstones(key)).collect()
    }
}

fn check_is_set(scope: &Scope, is_set: bool) -> Result<(), Error> {
    match scope {
        Some(subject) if !is_set => Err(no_subject(subject)),
        _ => Ok(()),
    }
}
