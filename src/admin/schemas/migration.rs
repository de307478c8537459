//! Takes over from another registry, with its ids: in the same topic, or by a copy through its API.

use std::collections::BTreeSet;

use ottla_config::values::schemas::{OWNER, PINNED, TOPIC, initial_options};
use ottla_schema::model::quoted;
use ottla_schema::rest::{Call, Error, Method, code, escaped, members};
use serde::Serialize;
use serde_json::{Value, json};

use super::{Entry, Registry, ask, entry, subjects, versions};
use crate::groups::description;
use crate::options::{self, Changes, Resource};
use crate::{Admin, cluster};

mod verification;

/// In it Confluent's registry and Karapace elect their writer.
const REGISTRY_GROUP: &str = "schema-registry";
const LEVEL: &str = "compatibilityLevel";
const COPIED_SETTINGS: [&str; 3] = [LEVEL, "normalize", "compatibilityPolicy"];

#[derive(Debug, Default, Serialize)]
pub struct Imported {
    pub subjects: usize,
    pub versions: usize,
    /// One line for each version or setting that was not copied, or is not served as by the source.
    pub failures: Vec<String>,
}

/// One version of one subject.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Place<'a> {
    subject: &'a str,
    version: i32,
}

/// Gives `_schemas` to the built-in registry. Returns false if it has it already.
pub async fn adopt(admin: &Admin) -> Result<bool, crate::Error> {
    let topic = Resource::Topic(TOPIC.to_owned());
    let settings = options::describe(admin, &topic, None).await?;
    if settings.iter().any(|setting| setting.name == OWNER && setting.value.is_some()) {
        return Ok(false);
    }

    match description::describe(admin, REGISTRY_GROUP).await {
        Ok(group) if !group.members.is_empty() => {
            let line =
                format!("the group {REGISTRY_GROUP} has members: stop the other registry first");
            return Err(crate::Error::Conflict(line));
        }
        Ok(_) | Err(crate::Error::NotFound(_)) => {}
        Err(error) if error.is(ottla_protocol::error::ErrorCode::GroupIdNotFound) => {}
        Err(error) => return Err(error),
    }

    let owner = format!("adopted-{}", admin.wall_ms());
    let topics = cluster::metadata(admin, Some(&[TOPIC.to_owned()])).await?.topics;
    let partition = topics.iter().flat_map(|topic| &topic.partitions).next();
    let initial = initial_options(partition.map_or(0, |partition| partition.replica_nodes.len()));

    let changes = PINNED.into_iter().chain(initial).chain([(OWNER, owner.as_str())]);
    let changes =
        Changes::from_iter(changes.map(|(name, value)| (name.to_owned(), Some(value.to_owned()))));
    options::alter(admin, &topic, &changes).await.map(|()| true)
}

/// One line for each thing that the registry cannot serve as the former one did.
pub async fn problems(registry: &dyn Registry) -> Result<Vec<String>, Error> {
    /// The registry parses every schema, and each attempt goes on where the last one timed out.
    const ATTEMPTS_MAX: usize = 30;

    let call = Call::get("/problems?skipValidation=true".to_owned());
    for _ in 1..ATTEMPTS_MAX {
        match ask(registry, call.clone()).await {
            Err(error) if error.error_code == code::TIMED_OUT => {}
            answered => return answered,
        }
    }
    ask(registry, call).await
}

/// Copies all versions and levels, and then checks them against the source. It may be repeated, and
/// then adds what is new. `on_progress` gets the versions that are done, and all.
pub async fn import(
    from: &dyn Registry,
    to: &dyn Registry,
    on_progress: &(dyn Fn(usize, usize) + Sync),
) -> Result<Imported, Error> {
    let mode: Value = ask(to, Call::get("/mode".to_owned())).await?;
    if mode["mode"].as_str().is_some_and(|mode| mode.starts_with("READONLY")) {
        return Err(Error::new(
            code::NOT_PERMITTED,
            "this registry is read-only: PUT READWRITE to /mode first",
        ));
    }

    let names = subjects(from, true).await?;
    let entries = in_order_of_references(read_all(from, &names).await?);
    let mut imported = Imported { subjects: names.len(), ..Imported::default() };

    set_mode(to, "IMPORT", "force").await?;
    let refused = copy_versions(to, &entries, &mut imported, on_progress).await?;

    // A deletion removes the settings of its subject, so these come last.
    for path in
        names.iter().map(|name| format!("/config/{}", escaped(name))).chain(["/config".to_owned()])
    {
        let copied = copy_config(from, to, &path).await;
        imported.note(copied, || path.clone())?;
    }
    // The source may have had higher ids, which it has forgotten or has not shown.
    set_mode(to, "READWRITE", "skipIds").await?;

    verification::verify(from, to, &refused, &mut imported).await?;
    Ok(imported)
}

/// Returns the versions that were refused.
async fn copy_versions<'a>(
    to: &dyn Registry,
    entries: &'a [Entry],
    imported: &mut Imported,
    on_progress: &(dyn Fn(usize, usize) + Sync),
) -> Result<BTreeSet<Place<'a>>, Error> {
    let mut stored = BTreeSet::new();
    let mut refused = BTreeSet::new();
    let mut deleted_since = Vec::new();
    for (done, entry) in entries.iter().enumerate() {
        on_progress(done, entries.len());

        // Its subject and version may stand for another schema here.
        let mut references = entry.content.references.iter();
        let written = match references
            .find(|to| !stored.contains(&Place { subject: &to.subject, version: to.version }))
        {
            None => write(to, entry).await,
            Some(lacking) => {
                let message = format!(
                    "it refers to version {} of {}, which was not imported",
                    lacking.version,
                    quoted(&lacking.subject)
                );
                Err(Error::new(code::INVALID_SCHEMA, message))
            }
        };
        if entry.is_deleted && written.as_ref().is_ok_and(|here| here["deleted"] != true) {
            deleted_since.push(entry);
        }

        if imported.note(written.map(drop), || named(entry))? {
            imported.versions += 1;
            stored.insert(Place::of(entry));
        } else {
            refused.insert(Place::of(entry));
        }
    }

    // The source has deleted these since an earlier import. Those that refer to others go first.
    for entry in deleted_since.into_iter().rev() {
        let target = format!("/subjects/{}/versions/{}", escaped(&entry.subject), entry.version);
        let deleted = to.call(&Call::without_body(Method::Delete, target)).await;
        if !imported.note(deleted.map(drop), || format!("the deletion of {}", named(entry)))? {
            refused.insert(Place::of(entry));
        }
    }
    Ok(refused)
}

impl<'a> Place<'a> {
    fn of(entry: &'a Entry) -> Place<'a> {
        Place { subject: &entry.subject, version: entry.version }
    }
}

impl Imported {
    /// Returns whether the step has succeeded. A registry that does not answer ends the import.
    fn note(
        &mut self,
        outcome: Result<(), Error>,
        what: impl FnOnce() -> String,
    ) -> Result<bool, Error> {
        match outcome {
            Ok(()) => return Ok(true),
            Err(error) if error.is_transient() => return Err(error),
            Err(error) => self.failures.push(format!("{}: {error}", what())),
        }
        Ok(false)
    }
}

fn named(entry: &Entry) -> String {
    format!("version {} of {} (id {})", entry.version, quoted(&entry.subject), entry.id)
}

async fn read_all(from: &dyn Registry, names: &[String]) -> Result<Vec<Entry>, Error> {
    let mut entries = Vec::new();
    for subject in names {
        let live = match versions(from, subject, false).await {
            Err(error) if error.status() == 404 => Vec::new(),
            live => live?,
        };
        for version in versions(from, subject, true).await? {
            let is_deleted = !live.contains(&version);
            entries.push(Entry { is_deleted, ..entry(from, subject, Some(version)).await? });
        }
    }
    Ok(entries)
}

/// Those whose references are missing or cyclic come last, and fail.
fn in_order_of_references(mut pending: Vec<Entry>) -> Vec<Entry> {
    pending.sort_by_key(|entry| entry.id);
    let mut placed = BTreeSet::new();
    let mut ordered = Vec::new();
    loop {
        let count = ordered.len();
        ordered.extend(pending.extract_if(.., |entry| {
            let is_ready = entry
                .content
                .references
                .iter()
                .all(|to| placed.contains(&(to.subject.clone(), to.version)));
            is_ready && placed.insert((entry.subject.clone(), entry.version))
        }));
        if ordered.len() == count {
            ordered.append(&mut pending);
            return ordered;
        }
    }
}

async fn set_mode(to: &dyn Registry, mode: &str, flag: &str) -> Result<(), Error> {
    to.call(&Call::with_body(Method::Put, format!("/mode?{flag}=true"), &json!({"mode": mode})))
        .await
        .map(drop)
}

/// Returns the version as the registry has it now.
async fn write(to: &dyn Registry, entry: &Entry) -> Result<Value, Error> {
    let mut body = Value::from(members(&entry.content));
    body["id"] = entry.id.into();
    body["version"] = entry.version.into();
    body["guid"] = json!(entry.guid.map(|guid| guid.to_string()));
    body["deleted"] = entry.is_deleted.into();

    let target = format!("/subjects/{}/versions", escaped(&entry.subject));
    ask(to, Call::with_body(Method::Post, target, &body)).await
}

/// A setting that we do not have is sent along, so that it is refused by name.
async fn copy_config(from: &dyn Registry, to: &dyn Registry, path: &str) -> Result<(), Error> {
    let config: Value = match ask(from, Call::get(path.to_owned())).await {
        Err(error) if error.status() == 404 => return Ok(()),
        config => config?,
    };
    check_level_unchanged(to, path, &config[LEVEL]).await?;
    let put = |body: Value| Call::with_body(Method::Put, path.to_owned(), &body);

    let known = COPIED_SETTINGS.iter().filter_map(|name| Some((*name, config.get(name)?.clone())));
    let known = Value::from_iter(known);
    if known != json!({}) {
        to.call(&put(known.clone())).await?;
    }
    if known != config {
        to.call(&put(config)).await?;
    }
    Ok(())
}

/// A level that somebody has chosen here stays. The registry's own may just be the default.
async fn check_level_unchanged(to: &dyn Registry, path: &str, new: &Value) -> Result<(), Error> {
    let own: Value = match ask(to, Call::get(path.to_owned())).await {
        Err(error) if error.status() == 404 => return Ok(()),
        own => own?,
    };

    let own = &own[LEVEL];
    if new.is_null() || own == new || (path == "/config" && own == "BACKWARD") {
        return Ok(());
    }
    Err(Error::new(
        code::NOT_PERMITTED,
        format!("the level stays {own}, and the source has {new}: see `ottla schema level`"),
    ))
}
