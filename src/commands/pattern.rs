//! Selects topics by regular expressions, each of which must match a whole name.

use ottla_admin::{Admin, cluster};
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use regex::Regex;

use super::failure::Failure;
use super::kafka::java;
use super::refusal::{NOT_FOUND, OrFail};

pub struct Patterns {
    expressions: Vec<Regex>,
    /// Unless it is asked for, not even `.*` selects an internal topic.
    has_internal: bool,
}

impl Patterns {
    pub fn parse(texts: &[String]) -> Result<Patterns, Failure> {
        let expressions: Result<_, _> = texts.iter().map(|text| java::pattern(text)).collect();
        let expressions = expressions.map_err(|error| Failure::Usage(error.to_string()))?;
        Ok(Patterns { expressions, has_internal: false })
    }

    pub fn with_internal(self, has_internal: bool) -> Patterns {
        Patterns { has_internal, ..self }
    }

    /// No expression at all selects every topic.
    pub fn selects(&self, topic: &MetadataResponseTopic) -> bool {
        let name = topic.name.as_deref().unwrap_or_default();
        let matches = self.expressions.iter().any(|expression| expression.is_match(name));
        (matches || self.expressions.is_empty()) && (self.has_internal || !topic.is_internal)
    }

    /// The selected topics that exist now. It is an error if there is none.
    pub async fn names(&self, admin: &Admin) -> Result<Vec<String>, Failure> {
        let topics =
            cluster::metadata(admin, None).await.or_fail("topics cannot be listed")?.topics;
        let selected = topics.into_iter().filter(|topic| self.selects(topic));
        let names: Vec<String> =
            selected.filter_map(|topic| Some(topic.name?.to_string())).collect();

        if names.is_empty() {
            let line = "no topic matches. A pattern must match a whole name, as 'orders.*' does"
                .to_owned();
            return Err(Failure::Request { code: NOT_FOUND, line });
        }
        Ok(names)
    }
}
