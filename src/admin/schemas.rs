//! A client of a schema registry: the cluster's own, through a Kafka connection, or any, through HTTP.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_base::env::erased::Boxed;
use ottla_config::sources::encoding::{self, Comments};
use ottla_protocol::messages::envelope_request::EnvelopeRequest;
use ottla_schema::Format;
use ottla_schema::content::{Content, Guid, Reference, Resolved, SchemaKey};
use ottla_schema::frame::{self, Part};
use ottla_schema::model::{IMPORT_BYTES_MAX, IMPORTS_MAX, Invalid};
use ottla_schema::rest::{Body, Call, Error, Method, Reply, SCHEMAS_MARK, code, escaped, members};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Admin, check};

pub mod migration;
pub mod review;
pub mod web;

const LISTED_AT_ONCE: usize = 1000;

/// The way to one registry.
pub trait Registry: Send + Sync {
    fn call<'a>(&'a self, call: &'a Call) -> Boxed<'a, Reply>;
}

/// One version of a subject.
#[derive(Clone, Debug, Serialize)]
pub struct Entry {
    pub subject: String,
    pub version: i32,
    pub id: i32,
    pub format: Format,
    #[serde(skip)]
    pub guid: Option<Guid>,
    #[serde(skip)]
    pub content: Content,
    /// Not every other registry says so.
    #[serde(skip)]
    pub is_deleted: bool,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Summary {
    pub(crate) subject: String,
    version: i32,
    pub(crate) id: i32,
    #[serde(default, alias = "schemaType")]
    format: Format,
}

#[derive(Clone, Copy)]
pub struct Deletion<'a> {
    pub subject: &'a str,
    /// `None`: all of them.
    pub version: Option<i32>,
    pub is_permanent: bool,
}

/// Makes keys or values of JSON.
#[derive(Debug)]
pub struct Encoder {
    part: Part,
    id: i32,
    resolved: Resolved,
    message: Option<String>,
}

impl Registry for Admin {
    fn call<'a>(&'a self, call: &'a Call) -> Boxed<'a, Reply> {
        Box::pin(async move {
            let mut request_data = SCHEMAS_MARK.to_vec();
            postcard::to_extend(call, &mut request_data).expect("a vector takes all");
            let request =
                EnvelopeRequest { request_data: request_data.into(), ..EnvelopeRequest::default() };
            let sent = match call.method {
                // A registration that is there already changes nothing.
                Method::Get | Method::Post | Method::Put => self.ask(None, &request).await,
                Method::Delete => self.change(None, &request).await,
            };

            let unanswered = |why: String| {
                Error::new(code::NOT_FORWARDED, format!("the registry does not answer: {why}"))
            };
            let response =
                sent.and_then(|response| check(response.error_code, None).map(|()| response));
            let bytes = response.map_err(|error| unanswered(error.to_string()))?.response_data;
            postcard::from_bytes(&bytes.unwrap_or_default())
                .map_err(|error| unanswered(error.to_string()))?
        })
    }
}

fn unreadable(why: impl std::fmt::Display) -> Error {
    Error::new(code::STORE_FAILED, format!("the answer is not that of a schema registry: {why}"))
}

pub async fn ask<T: DeserializeOwned>(registry: &dyn Registry, call: Call) -> Result<T, Error> {
    serde_json::from_str(&registry.call(&call).await?).map_err(unreadable)
}

async fn ask_for_body(registry: &dyn Registry, target: String) -> Result<Body, Error> {
    Body::parse(&registry.call(&Call::get(target)).await?).map_err(unreadable)
}

pub async fn subjects(registry: &dyn Registry, with_deleted: bool) -> Result<Vec<String>, Error> {
    ask(registry, Call::get(format!("/subjects?deleted={with_deleted}"))).await
}

pub async fn versions(
    registry: &dyn Registry,
    subject: &str,
    with_deleted: bool,
) -> Result<Vec<i32>, Error> {
    ask(
        registry,
        Call::get(format!("/subjects/{}/versions?deleted={with_deleted}", escaped(subject))),
    )
    .await
}

/// The latest version that is not deleted, or the one with this number, deleted or not.
pub async fn entry(
    registry: &dyn Registry,
    subject: &str,
    version: Option<i32>,
) -> Result<Entry, Error> {
    let version = version.map_or("latest".to_owned(), |number| format!("{number}?deleted=true"));
    let body = ask_for_body(registry, format!("/subjects/{}/versions/{version}", escaped(subject)))
        .await?;
    let number = |name| {
        body.number(name).ok().flatten().ok_or_else(|| unreadable(format!("it has no {name}")))
    };
    let content = body.content().map_err(unreadable)?;

    Ok(Entry {
        subject: subject.to_owned(),
        format: content.format,
        version: number("version")?,
        id: number("id")?,
        guid: body.text("guid").map_err(unreadable)?.and_then(Guid::parse),
        content,
        is_deleted: body.is_set("deleted"),
    })
}

/// Of each subject.
pub async fn latest_versions(registry: &dyn Registry) -> Result<Vec<Summary>, Error> {
    let mut rows: Vec<Summary> = Vec::new();
    let mut limit = LISTED_AT_ONCE;
    loop {
        let target = format!("/schemas?latestOnly=true&offset={}&limit={limit}", rows.len());
        let page: Vec<Summary> = match ask(registry, Call::get(target)).await {
            Err(error) if error.error_code == code::TOO_LARGE && limit > 1 => {
                limit /= 2;
                continue;
            }
            page => page?,
        };

        // Another registry may know neither parameter.
        let is_repeated =
            page.first().zip(rows.first()).is_some_and(|(new, old)| new.subject == old.subject);
        let is_last = page.len() != limit || is_repeated;
        rows.extend(page.into_iter().filter(|_| !is_repeated));
        if is_last {
            return Ok(rows);
        }
    }
}

pub async fn all_versions(registry: &dyn Registry, subject: &str) -> Result<Vec<Summary>, Error> {
    let mut rows = Vec::new();
    for number in versions(registry, subject, false).await? {
        let Entry { subject, version, id, format, .. } =
            entry(registry, subject, Some(number)).await?;
        rows.push(Summary { subject, version, id, format });
    }
    Ok(rows)
}

/// The level that is in force.
pub async fn level(registry: &dyn Registry, subject: Option<&str>) -> Result<String, Error> {
    let config: Value =
        ask(registry, Call::get(format!("{}?defaultToGlobal=true", config_path(subject)))).await?;
    config["compatibilityLevel"]
        .as_str()
        .map(str::to_owned)
        .ok_or_else(|| unreadable("it has no level"))
}

pub async fn set_level(
    registry: &dyn Registry,
    subject: Option<&str>,
    level: &str,
) -> Result<(), Error> {
    registry
        .call(&Call::with_body(Method::Put, config_path(subject), &json!({"compatibility": level})))
        .await
        .map(drop)
}

fn config_path(subject: Option<&str>) -> String {
    subject.map_or("/config".to_owned(), |subject| format!("/config/{}", escaped(subject)))
}

/// A permanent deletion begins with the soft one.
pub async fn delete(
    registry: &dyn Registry,
    Deletion { subject, version, is_permanent }: Deletion<'_>,
) -> Result<(), Error> {
    let version = version.map(|number| format!("/versions/{number}")).unwrap_or_default();
    let target = format!("/subjects/{}{version}", escaped(subject));
    match registry.call(&Call::without_body(Method::Delete, target.clone())).await {
        Err(error)
            if is_permanent
                && matches!(error.error_code, code::SUBJECT_DELETED | code::VERSION_DELETED) => {}
        deleted => _ = deleted?,
    }

    if is_permanent {
        registry
            .call(&Call::without_body(Method::Delete, format!("{target}?permanent=true")))
            .await?;
    }
    Ok(())
}

/// Returns the id.
pub async fn register(
    registry: &dyn Registry,
    subject: &str,
    content: &Content,
    normalize: bool,
) -> Result<i32, Error> {
    let target = format!("/subjects/{}/versions?normalize={normalize}", escaped(subject));
    let answer: Value =
        ask(registry, Call::with_body(Method::Post, target, &members(content).into())).await?;
    answer["id"]
        .as_i64()
        .and_then(|id| id.try_into().ok())
        .ok_or_else(|| unreadable("it has no id"))
}

fn path_of(key: SchemaKey) -> String {
    match key {
        SchemaKey::Id(id) => format!("/schemas/ids/{id}"),
        SchemaKey::Guid(guid) => format!("/schemas/guids/{guid}"),
    }
}

/// `None` if the registry has no such schema. Its subjects are not filled in.
pub async fn resolve(registry: &dyn Registry, key: SchemaKey) -> Result<Option<Resolved>, Error> {
    match ask_for_body(registry, path_of(key)).await {
        Ok(body) => with_imports(registry, body.content().map_err(unreadable)?).await.map(Some),
        Err(error) if error.error_code == code::NO_SCHEMA => Ok(None),
        Err(error) => Err(error),
    }
}

pub async fn resolve_with_subjects(
    registry: &dyn Registry,
    key: SchemaKey,
) -> Result<Option<Resolved>, Error> {
    let Some(mut resolved) = resolve(registry, key).await? else { return Ok(None) };

    let mut ids = Vec::new();
    match key {
        SchemaKey::Id(id) => ids.push(id),
        SchemaKey::Guid(_) => {
            let found: Vec<Value> =
                ask(registry, Call::get(format!("{}/ids", path_of(key)))).await?;
            ids.extend(found.iter().filter_map(|item| i32::try_from(item["id"].as_i64()?).ok()));
        }
    }
    for id in ids {
        let target = format!("{}/subjects", path_of(SchemaKey::Id(id)));
        resolved.subjects.extend(ask::<Vec<String>>(registry, Call::get(target)).await?);
    }
    Ok(Some(resolved))
}

/// Fetches all that the content refers to.
pub async fn with_imports(registry: &dyn Registry, content: Content) -> Result<Resolved, Error> {
    /// A schema whose own references come first.
    struct Open {
        import: Option<(String, String)>,
        pending: Vec<Reference>,
    }

    let open = |import, content: &Content| Open {
        import,
        pending: content.references.iter().rev().cloned().collect(),
    };
    let mut path = vec![open(None, &content)];
    let mut seen = BTreeSet::new();
    let mut imports = Vec::new();
    let mut bytes = 0;
    while let Some(innermost) = path.last_mut() {
        let Some(reference) = innermost.pending.pop() else {
            imports.extend(path.pop().and_then(|done| done.import));
            continue;
        };
        if !seen.insert(reference.name.clone()) {
            continue;
        }

        let version = Some(reference.version).filter(|version| *version > 0);
        let source = entry(registry, &reference.subject, version).await?.content;
        bytes += source.text.len();
        if seen.len() > IMPORTS_MAX || bytes > IMPORT_BYTES_MAX {
            let message = format!(
                "its references exceed {IMPORTS_MAX} schemas or {} MiB",
                IMPORT_BYTES_MAX >> 20
            );
            return Err(Error::new(code::TOO_LARGE, message));
        }
        path.push(open(Some((reference.name, source.text.clone())), &source));
    }
    Ok(Resolved::new(content, imports))
}

impl Encoder {
    /// `schema` is an id, or a subject for its latest version. `message` is one of a Protobuf file.
    pub async fn open(
        registry: &dyn Registry,
        part: Part,
        schema: &str,
        message: Option<&str>,
    ) -> Result<Encoder, Error> {
        let (id, resolved) = match schema.parse() {
            Ok(id) => {
                let absent = || Error::new(code::NO_SCHEMA, format!("Schema {id} not found"));
                (id, resolve(registry, SchemaKey::Id(id)).await?.ok_or_else(absent)?)
            }
            Err(_) => {
                let latest = entry(registry, schema, None).await?;
                (latest.id, with_imports(registry, latest.content).await?)
            }
        };

        resolved.schema().map_err(|error| Error::new(code::INVALID_SCHEMA, error.0))?;
        Ok(Encoder { part, id, resolved, message: message.map(str::to_owned) })
    }

    /// A key may also be the text of a string, as `consume --decode` prints it.
    pub fn encode(&self, json: &[u8]) -> Result<Bytes, Invalid> {
        let unfit = |why: String| {
            Invalid(format!("the {} does not fit schema {}: {why}", self.part.name(), self.id))
        };
        let json =
            encoding::decode(json, Comments::None).map_err(|error| unfit(error.to_string()))?;
        let schema = self.resolved.schema()?;

        let encode = |json: &str| schema.encode(json, self.message.as_deref());
        let encoded = encode(&json).or_else(|error| match self.part {
            Part::Key if !json.trim_start().starts_with(['{', '[']) => {
                encode(&json!(json).to_string()).map_err(|_| error)
            }
            Part::Key | Part::Value => Err(error),
        });
        Ok(frame::write(self.id, schema.format(), &encoded.map_err(|error| unfit(error.0))?).into())
    }
}
