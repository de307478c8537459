//! The subjects of the schema registry: their versions, how these differ, and whether a new schema would be accepted.

use hyper::StatusCode;
use ottla_admin::schemas::review::{self, Line, Review, Version};
use ottla_admin::schemas::{self, Registry};
use ottla_base::env::erased::Boxed;
use ottla_broker::api::console::{Answer, Call};
use ottla_schema::Format;
use ottla_schema::content::Content;
use ottla_schema::rest::{self, Error, Reply, code};
use serde::{Deserialize, Serialize};

use super::cluster::Cluster;
use super::page::{Named, Page, Paging};
use super::problem::{Outcome, Problem};

/// The registry waits so long for its leader.
const CALL_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(11);
/// The memory that a byte of its reply takes as a parsed schema, and as the lines of a page.
const PARSED_PER_BYTE: usize = 32;

#[derive(Serialize)]
pub(super) struct Subject {
    name: String,
}

#[derive(Deserialize)]
pub(super) struct Choice {
    version: Option<i32>,
    /// The version before it, unless it is named.
    against: Option<i32>,
}

#[derive(Serialize)]
pub(super) struct Details {
    versions: Vec<i32>,
    level: String,
    shown: Version,
    against: Option<i32>,
    difference: Vec<Line>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Candidate {
    name: String,
    schema: String,
}

impl Registry for Cluster {
    fn call<'a>(&'a self, call: &'a rest::Call) -> Boxed<'a, Reply> {
        Box::pin(async move {
            let unanswered = |why: String| Error::new(code::NOT_FORWARDED, why);
            match self.send_within(None, Call::Schemas(call.clone()), CALL_TIME_MAX).await {
                Ok(Answer::Schemas(reply)) => {
                    let text = reply?;
                    let charged = self.memory.charge(PARSED_PER_BYTE * text.len());
                    charged.map_err(|error| Error::new(code::TOO_LARGE, error.to_string()))?;
                    Ok(text)
                }
                Ok(_) => Err(unanswered("a broker runs another version of Ottla".to_owned())),
                Err(problem) => Err(unanswered(problem.line)),
            }
        })
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        let status = match error.status() {
            _ if error.is_transient() => StatusCode::SERVICE_UNAVAILABLE,
            401 | 403 => StatusCode::FORBIDDEN,
            404 => StatusCode::NOT_FOUND,
            _ => StatusCode::BAD_REQUEST,
        };
        Problem::new(status, error.message)
    }
}

pub(super) async fn list(cluster: &Cluster, paging: Paging) -> Outcome<Page<Subject>> {
    let names = schemas::subjects(cluster, false).await?;
    let rows = names.into_iter().filter(|name| paging.matches(name)).map(|name| Subject { name });
    paging.page(rows.collect(), Vec::new())
}

pub(super) async fn describe(
    cluster: &Cluster,
    Named { name }: Named,
    choice: Choice,
) -> Outcome<Details> {
    let versions = schemas::versions(cluster, &name, false).await?;
    let level = schemas::level(cluster, Some(&name)).await?;
    let shown = review::version(cluster, &name, choice.version).await?;

    let earlier = versions.iter().copied().rfind(|number| *number < shown.entry.version);
    let against = choice.against.or(earlier);
    let mut difference = Vec::new();
    if against.is_some() {
        difference = review::difference(
            &review::version(cluster, &name, against).await?.schema,
            &shown.schema,
        );
    }
    Ok(Details { versions, level, shown, against, difference })
}

/// The candidate has the format and the references of the latest version, if there is one.
pub(super) async fn check(
    cluster: &Cluster,
    Candidate { name, schema }: Candidate,
) -> Outcome<Review> {
    let (format, references) = match schemas::entry(cluster, &name, None).await {
        Err(error) if error.error_code == code::NO_SUBJECT => (Format::guess(&schema), Vec::new()),
        latest => latest.map(|latest| (latest.content.format, latest.content.references))?,
    };
    Ok(review::check(
        cluster,
        &name,
        Content { format, text: schema, references, ..Content::default() },
    )
    .await?)
}
