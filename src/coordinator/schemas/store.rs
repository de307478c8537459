//! The subjects and their versions, as the records of the log make them.
//!
//! **Invariant.** Everything but `spellings` and the counters follows from the last record of each key and their order,
//! so a replay gives the same before and after a compaction.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use ottla_base::types::Offset;
use ottla_schema::content::{Content, Guid, Reference, Resolved, SchemaKey};
use ottla_schema::model::{IMPORT_BYTES_MAX, IMPORTS_MAX, quoted};

use super::Counts;
use super::examination::Identity;
use super::record::{Entry, Key, Mark, Place, Scope, StoredSchema};
use super::settings::{Config, Mode};
use crate::runtime::Record;

/// What a version, a setting or a retired id takes beside its text.
pub(super) const VERSION_BYTES: usize = 600;

#[derive(Clone, Debug)]
pub(super) struct Version {
    pub id: i32,
    pub content: Arc<Content>,
    pub guid: Guid,
    pub is_deleted: bool,
    /// Of its record among the others.
    order: u64,
    /// The first examination that needs it computes it, or finds why the text cannot be parsed.
    pub identity: Arc<OnceLock<Box<Result<Identity, String>>>>,
}

pub(super) type Versions = BTreeMap<i32, Version>;
/// The contents that some schemas refer to.
pub(super) type Sources = BTreeMap<Place, Arc<Content>>;

#[derive(Default)]
pub(super) struct Store {
    /// None is empty.
    pub subjects: BTreeMap<Arc<str>, Versions>,
    by_id: Index<i32>,
    /// By each of `Version::guids`.
    by_guid: Index<Guid>,
    /// The versions that refer to one.
    referrers: Index<Place>,
    pub configs: BTreeMap<Scope, Config>,
    pub modes: BTreeMap<Scope, Mode>,
    pub mark: Option<Mark>,
    /// The ids that lost their last version, with the fingerprints of their contents.
    pub retired: BTreeMap<i32, String>,
    /// The other bytes that the log has for a key.
    spellings: BTreeMap<Key, BTreeSet<Bytes>>,
    pub unreadable: u64,
    /// Counts the changes that are no new version.
    pub revision: u64,
    insertions: u64,
}

struct Index<K>(BTreeMap<K, BTreeSet<Place>>);

impl<K> Default for Index<K> {
    fn default() -> Index<K> {
        Index(BTreeMap::new())
    }
}

impl<K: Ord> Index<K> {
    fn get(&self, key: &K) -> impl Iterator<Item = &Place> + use<'_, K> {
        self.0.get(key).into_iter().flatten()
    }

    fn insert(&mut self, key: K, place: &Place) {
        self.0.entry(key).or_default().insert(place.clone());
    }

    fn remove(&mut self, key: &K, place: &Place) {
        let Some(places) = self.0.get_mut(key) else { return };
        places.remove(place);
        if places.is_empty() {
            self.0.remove(key);
        }
    }
}

impl From<&Reference> for Place {
    fn from(reference: &Reference) -> Place {
        Place { subject: reference.subject.as_str().into(), version: reference.version }
    }
}

impl Version {
    /// The first one gives a key its schema. If another registry has used an id twice, it served the later one.
    pub fn precedence(&self) -> impl Ord + use<> {
        (self.id, Reverse(self.order))
    }

    /// All GUIDs that records may name it by. They may repeat. `computed` is that of its content.
    fn guids(&self, computed: Guid) -> impl Iterator<Item = Guid> {
        [self.guid, computed].into_iter().chain(self.content.former_guid())
    }

    pub fn stored(&self) -> StoredSchema {
        let guid = Some(self.guid).filter(|guid| *guid != self.content.guid());
        StoredSchema {
            id: self.id,
            content: self.content.clone(),
            guid,
            is_deleted: self.is_deleted,
        }
    }
}

/// Changes.
impl Store {
    pub fn replay(&mut self, at: Offset, record: &Record) {
        let Some(entry) = Entry::parse(at, record) else {
            self.unreadable += 1;
            return;
        };

        if matches!(entry, Entry::Config(..))
            && record.value.as_deref().is_some_and(Config::has_unsupported)
        {
            self.unreadable += 1;
        }

        let key = entry.key();
        let is_kept = !matches!(entry, Entry::Noop | Entry::Tombstone(..));
        if is_kept && record.key != key.to_bytes() {
            self.spellings.entry(key).or_default().insert(Bytes::copy_from_slice(&record.key));
        }
        self.apply(entry);
    }

    pub fn apply(&mut self, entry: Entry) {
        let is_addition = match &entry {
            Entry::Schema(place, _) => self.version(place).is_none(),
            other => matches!(other, Entry::Noop | Entry::Mark(_)),
        };
        self.revision += u64::from(!is_addition);

        match entry {
            Entry::Schema(place, schema) => self.insert(&place, schema),
            Entry::Config(scope, config) => _ = self.configs.insert(scope, config),
            Entry::Mode(scope, mode) => _ = self.modes.insert(scope, mode),
            Entry::DeleteSubject(last) => {
                let versions = self.subjects.get_mut(&last.subject).into_iter();
                let deleted = versions.flat_map(|versions| versions.range_mut(..=last.version));
                deleted.for_each(|(_, version)| version.is_deleted = true);
            }
            Entry::ClearSubject(scope) => self.clear(&scope),
            Entry::Mark(mark) => self.mark = Some(mark),
            Entry::RetiredId(id, fingerprint) => _ = self.retired.insert(id, fingerprint),
            Entry::Tombstone(key, spelling) => self.on_tombstone(key, &spelling),
            Entry::Noop => {}
        }
    }

    fn insert(&mut self, place: &Place, schema: StoredSchema) {
        self.remove(place);
        let same_id = self.by_id.get(&schema.id).next().and_then(|other| self.version(other));
        let (content, identity) = match same_id.filter(|other| other.content == schema.content) {
            Some(other) => (other.content.clone(), other.identity.clone()),
            None => (schema.content, Arc::default()),
        };

        let computed = content.guid();
        let guid = schema.guid.unwrap_or(computed);
        self.by_id.insert(schema.id, place);
        content.references.iter().for_each(|to| self.referrers.insert(to.into(), place));

        self.insertions += 1;
        let version = Version {
            id: schema.id,
            content,
            guid,
            is_deleted: schema.is_deleted,
            order: self.insertions,
            identity,
        };
        version.guids(computed).for_each(|guid| self.by_guid.insert(guid, place));
        self.subjects.entry(place.subject.clone()).or_default().insert(place.version, version);
    }

    fn remove(&mut self, place: &Place) {
        let Some(versions) = self.subjects.get_mut(&place.subject) else { return };
        let Some(version) = versions.remove(&place.version) else { return };
        if versions.is_empty() {
            self.subjects.remove(&place.subject);
        }

        self.by_id.remove(&version.id, place);
        version.guids(version.content.guid()).for_each(|guid| self.by_guid.remove(&guid, place));
        version.content.references.iter().for_each(|to| self.referrers.remove(&to.into(), place));
    }

    fn clear(&mut self, scope: &Scope) {
        let subjects = match scope {
            Some(subject) => vec![subject.clone()],
            None => self.subjects.keys().cloned().collect(),
        };
        for subject in subjects {
            let deleted = self.versions(&subject).filter(|(_, version)| version.is_deleted);
            for version in Vec::from_iter(deleted.map(|(number, _)| number)) {
                self.remove(&Place { subject: subject.clone(), version });
            }
        }
    }

    fn on_tombstone(&mut self, key: Key, spelling: &Bytes) {
        match &key {
            Key::Schema(place) => self.remove(place),
            Key::Config(scope) => _ = self.configs.remove(scope),
            Key::Mode(scope) => _ = self.modes.remove(scope),
            _ => {}
        }

        // Our own spelling is not tracked, so it may be there as well.
        let own = key.to_bytes();
        let mut spellings = self.spellings.remove(&key).unwrap_or_default();
        spellings.insert(own);
        spellings.remove(spelling);
        if !spellings.is_empty() {
            self.spellings.insert(key, spellings);
        }
    }

    /// One for each spelling of the key. Our own is the last.
    pub fn tombstones(&self, key: Key) -> Vec<Entry> {
        let own = key.to_bytes();
        let others = self.spellings.get(&key).into_iter().flatten().filter(|other| **other != own);
        let mut entries =
            Vec::from_iter(others.map(|other| Entry::Tombstone(key.clone(), other.clone())));
        entries.push(Entry::tombstone(key));
        entries
    }

    /// For the keys that are deleted in one spelling, and may remain in another.
    pub fn stray_tombstones(&self) -> Vec<Record> {
        let is_deleted = |key: &&Key| match key {
            Key::Schema(place) => self.version(place).is_none(),
            Key::Config(scope) => !self.configs.contains_key(scope),
            Key::Mode(scope) => !self.modes.contains_key(scope),
            _ => false,
        };
        let entries =
            self.spellings.keys().filter(is_deleted).flat_map(|key| self.tombstones(key.clone()));
        entries.map(|entry| entry.to_record()).collect()
    }
}

/// Questions.
impl Store {
    pub fn version(&self, place: &Place) -> Option<&Version> {
        self.subjects.get(&place.subject)?.get(&place.version)
    }

    /// Also the soft-deleted ones.
    pub fn versions(
        &self,
        subject: &str,
    ) -> impl DoubleEndedIterator<Item = (i32, &Version)> + use<'_> {
        self.subjects.get(subject).into_iter().flatten().map(|(number, version)| (*number, version))
    }

    pub fn live_versions(
        &self,
        subject: &str,
    ) -> impl DoubleEndedIterator<Item = (i32, &Version)> + use<'_> {
        self.versions(subject).filter(|(_, version)| !version.is_deleted)
    }

    /// The versions with this id or GUID.
    pub fn users(&self, key: SchemaKey) -> Vec<(&Place, &Version)> {
        let places: Vec<&Place> = match key {
            SchemaKey::Id(id) => self.by_id.get(&id).collect(),
            SchemaKey::Guid(guid) => self.by_guid.get(&guid).collect(),
        };
        places.into_iter().map(|place| (place, self.indexed(place))).collect()
    }

    pub fn referrers(&self, place: &Place) -> impl Iterator<Item = (&Place, &Version)> + use<'_> {
        self.referrers.get(place).map(|referrer| (referrer, self.indexed(referrer)))
    }

    fn indexed(&self, place: &Place) -> &Version {
        self.version(place).expect("an index names only versions that exist")
    }

    /// The highest that was ever given out, as far as the log shows.
    pub fn max_id(&self) -> i32 {
        let mark = self.mark.as_ref().map(|mark| &mark.max_id);
        let highest = [self.by_id.0.keys().next_back(), self.retired.keys().next_back(), mark];
        highest.into_iter().flatten().copied().fold(0, i32::max)
    }

    pub fn config_in_force(&self, scope: &Scope) -> Config {
        let own = |scope: &Scope| self.configs.get(scope).copied().unwrap_or_default();
        own(scope).or(own(&None)).with_level()
    }

    pub fn mode_in_force(&self, scope: &Scope) -> Mode {
        match self.modes.get(&None).copied().unwrap_or_default() {
            Mode::ReadOnlyOverride => Mode::ReadOnlyOverride,
            global => self.modes.get(scope).copied().unwrap_or(global),
        }
    }

    /// Adds what `content` refers to, also through others, as far as it exists.
    pub fn add_sources(&self, content: &Content, sources: &mut Sources) {
        let mut pending = Vec::from_iter(content.references.iter().map(Place::from));
        let end = sources.len() + IMPORTS_MAX;
        while let Some(place) = pending.pop()
            && sources.len() <= end
        {
            if let Some(version) = self.version(&place).filter(|_| !sources.contains_key(&place)) {
                pending.extend(version.content.references.iter().map(Place::from));
                sources.insert(place, version.content.clone());
            }
        }
    }

    /// The subjects of these versions, and of all that refer to them, also through others.
    pub fn readers<'a>(&'a self, places: Vec<&'a Place>) -> BTreeSet<&'a str> {
        let mut pending = places;
        let mut seen = BTreeSet::new();
        while let Some(place) = pending.pop() {
            if seen.insert(place) {
                pending.extend(self.referrers.get(place));
            }
        }
        seen.into_iter().map(|place| &*place.subject).collect()
    }

    pub fn resolve(&self, key: SchemaKey) -> Option<Resolved> {
        let users = self.users(key);
        let (_, first) = users.iter().min_by_key(|(_, version)| version.precedence())?;
        let users =
            Vec::from_iter(users.iter().filter(|(_, version)| version.content == first.content));

        let mut resolved = self.with_imports(&first.content);
        resolved.guid = first.guid;
        let live = users.iter().filter(|(_, version)| !version.is_deleted);
        resolved.subjects = live.map(|(place, _)| place.subject.to_string()).collect();
        let readers = self.readers(users.iter().map(|(place, _)| *place).collect());
        resolved.readers = readers.into_iter().map(str::to_owned).collect();
        Some(resolved)
    }

    /// Without imports if one is missing. The text can be served all the same.
    pub fn with_imports(&self, content: &Content) -> Resolved {
        let mut sources = Sources::new();
        self.add_sources(content, &mut sources);
        Resolved::new(content.clone(), imports_of(content, &sources).unwrap_or_default())
    }

    /// What is wrong with the records of another registry.
    pub fn problems(&self) -> Vec<String> {
        let unreadable = (self.unreadable > 0).then(|| {
            format!("{} records are ignored, or a part of them: contexts, aliases, default rules, or what is not understood", self.unreadable)
        });
        let ambiguous = self.by_id.0.iter().filter_map(|(id, places)| {
            let first = places.first()?;
            let other = places.iter().find(|place| self.indexed(place).content != self.indexed(first).content)?;
            let [one, other] = [first, other].map(|place| quoted(&place.subject));
            Some(format!("id {id} stands for different schemas in {one} and {other}, and the later one is served"))
        });
        let shared_guids = self.by_guid.0.iter().filter_map(|(guid, places)| {
            let text = |place| &self.indexed(place).content.text;
            let first = places.first()?;
            let other = places.iter().find(|place| text(place) != text(first))?;
            let [one, other] = [first, other].map(|place| quoted(&place.subject));
            Some(format!("the GUID {guid} stands for different schemas in {one} and {other}, and the lower id is served"))
        });
        unreadable.into_iter().chain(ambiguous).chain(shared_guids).collect()
    }

    pub fn counts(&self) -> Counts {
        let versions = self.subjects.values().map(Versions::len).sum();
        Counts { subjects: self.subjects.len(), versions, unreadable: self.unreadable }
    }

    pub fn size_bytes(&self) -> usize {
        let firsts = self.by_id.0.values().filter_map(BTreeSet::first);
        let contents: usize = firsts.map(|place| self.indexed(place).content.size_bytes()).sum();
        let others =
            self.configs.len() + self.modes.len() + self.retired.len() + self.spellings.len();
        contents + VERSION_BYTES * (self.counts().versions + others)
    }
}

/// The names and texts of all that `content` refers to, each after its own references.
pub(super) fn imports_of(
    content: &Content,
    sources: &Sources,
) -> Result<Vec<(String, String)>, String> {
    let mut walk = ImportWalk {
        sources,
        path: Vec::new(),
        seen: BTreeSet::new(),
        imports: Vec::new(),
        bytes: 0,
    };
    walk.visit(content)?;
    Ok(walk.imports)
}

struct ImportWalk<'a> {
    sources: &'a Sources,
    path: Vec<Place>,
    seen: BTreeSet<&'a str>,
    imports: Vec<(String, String)>,
    bytes: usize,
}

impl<'a> ImportWalk<'a> {
    fn visit(&mut self, content: &'a Content) -> Result<(), String> {
        for reference in &content.references {
            let place = Place::from(reference);
            let named =
                || format!("version {} of the subject {}", place.version, quoted(&place.subject));
            if self.path.contains(&place) {
                return Err(format!("{} refers to itself", named()));
            }
            // As in Confluent's registry, the first version with a name counts.
            if !self.seen.insert(&reference.name) {
                continue;
            }

            let source = self.sources.get(&place);
            self.bytes += source.map_or(0, |source| source.text.len());
            if self.seen.len() > IMPORTS_MAX || self.bytes > IMPORT_BYTES_MAX {
                let mib = IMPORT_BYTES_MAX >> 20;
                return Err(format!(
                    "its references exceed {IMPORTS_MAX} schemas or {mib} MiB together"
                ));
            }
            let source =
                source.ok_or_else(|| format!("it refers to {}, which does not exist", named()))?;

            self.path.push(place);
            self.visit(source)?;
            self.path.pop();
            self.imports.push((reference.name.clone(), source.text.clone()));
        }
        Ok(())
    }
}
