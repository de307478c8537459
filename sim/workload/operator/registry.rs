//! The commands that change the schema registry.

use std::future::ready;

use ottla_admin::Error;
use ottla_admin::schemas::{self, Deletion, Entry, Registry, migration};
use ottla_base::env::erased::Boxed;
use ottla_config::values::schemas::{OWNER, TOPIC};
use ottla_schema::content::Content;
use ottla_schema::rest::{self, Call, Reply};
use serde_json::json;

use super::{Case, Proof, ensure_topic};

const LEVEL: &str = "FULL";
const SUBJECT_NOT_FOUND: u32 = 40401;

/// An import skips ids, so those of two sources lie far apart.
const IDS_PER_SOURCE: i32 = 10_000_000;

/// Another registry, which has one version of the case's subject.
struct Source<'a>(&'a Case);

impl Case {
    pub(super) async fn register_schema(&self) -> Result<Proof, Error> {
        schemas::register(&self.admin, &self.name, &self.schema(), false).await.map_err(failed)?;
        Ok(Proof::Asked(|case| {
            Box::pin(async {
                Ok(case.entry().await?.is_some_and(|entry| entry.content == case.schema()))
            })
        }))
    }

    pub(super) async fn set_level(&self) -> Result<Proof, Error> {
        schemas::set_level(&self.admin, Some(&self.name), LEVEL).await.map_err(failed)?;
        Ok(Proof::Asked(|case| {
            Box::pin(async {
                Ok(schemas::level(&case.admin, Some(&case.name)).await.map_err(failed)? == LEVEL)
            })
        }))
    }

    pub(super) async fn delete_subject(&self) -> Result<Proof, Error> {
        schemas::register(&self.set_up, &self.name, &self.schema(), false).await.map_err(failed)?;

        let deletion = Deletion { subject: &self.name, version: None, is_permanent: true };
        schemas::delete(&self.admin, deletion).await.map_err(failed)?;
        Ok(Proof::Asked(|case| Box::pin(async { Ok(case.entry().await?.is_none()) })))
    }

    pub(super) async fn import_schemas(&self) -> Result<Proof, Error> {
        let imported = migration::import(&Source(self), &self.admin, &|_, _| {}).await;
        if let Some(failure) = imported.map_err(failed)?.failures.pop() {
            return Err(Error::Conflict(failure));
        }

        Ok(Proof::Asked(|case| {
            Box::pin(async {
                Ok(case.entry().await?.is_some_and(|entry| entry.id == case.source_id()))
            })
        }))
    }

    /// Unless the registry has been used before, its topic is then that of another one.
    pub(super) async fn adopt_schemas(&self) -> Result<Proof, Error> {
        ensure_topic(&self.set_up, TOPIC).await?;

        migration::adopt(&self.admin).await?;
        Ok(Proof::Metadata(|_, image| image.topic_config(TOPIC, OWNER).is_some()))
    }

    fn schema(&self) -> Content {
        let text = format!(r#"{{"type":"record","name":"Case{}","fields":[]}}"#, self.number);
        Content { text, ..Content::default() }
    }

    fn source_id(&self) -> i32 {
        self.number.saturating_mul(IDS_PER_SOURCE)
    }

    /// The first version of the subject, also after a soft deletion.
    async fn entry(&self) -> Result<Option<Entry>, Error> {
        match schemas::entry(&self.admin, &self.name, Some(1)).await {
            Err(error) if error.status() == 404 => Ok(None),
            entry => entry.map(Some).map_err(failed),
        }
    }
}

impl Registry for Source<'_> {
    fn call<'a>(&'a self, call: &'a Call) -> Boxed<'a, Reply> {
        let Source(case) = self;
        let path = call.target.split('?').next().unwrap_or_default();

        let found = match Vec::from_iter(path.split('/'))[1..] {
            ["subjects"] => Ok(json!([case.name])),
            ["subjects", _, "versions"] => Ok(json!([1])),
            ["subjects", _, "versions", "1"] => {
                Ok(json!({"version": 1, "id": case.source_id(), "schema": case.schema().text}))
            }
            _ => Err(rest::Error::new(SUBJECT_NOT_FOUND, "the source has nothing else")),
        };
        Box::pin(ready(found.map(|json| json.to_string())))
    }
}

fn failed(error: rest::Error) -> Error {
    Error::Unavailable(error.to_string())
}
