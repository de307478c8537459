//! The topics that have fewer replicas than their cluster could give them.
//!
//! Only a broker can say whether somebody has chosen that. The list may name every topic, so it is
//! no part of the report that each broker sends: one broker is asked, if its report has a reason.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::messages::describe_configs_request::DescribeConfigsRequest;
use ottla_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use ottla_protocol::wire::Text;
use serde::{Deserialize, Serialize};

use super::trouble::{Kind, Report, Trouble};
use crate::options::Resource;
use crate::survey::Survey;
use crate::words::{examples, plural};
use crate::{Admin, Error, Responses};

/// A broker answers a request for this option with one entry for each `SparseTopic`.
const KEY: &str = "ottla.sparse.topics";

/// A topic with fewer replicas than its cluster could give it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SparseTopic {
    /// `None` if the user may not describe the topic.
    pub name: Option<String>,
    /// The replicas that the topic should have. `None` if somebody has chosen to keep it once.
    pub wanted: Option<usize>,
}

#[derive(Debug, Default)]
pub struct SparseTopics(Vec<SparseTopic>);

impl SparseTopic {
    pub fn request(broker: i32) -> DescribeConfigsRequest {
        let resources = vec![Resource::Broker(broker).to_describe(Some(&[KEY]))];
        DescribeConfigsRequest { resources, ..Default::default() }
    }

    pub fn to_entry(&self) -> DescribeConfigsResourceResult {
        let text = serde_json::to_string(self).expect("a topic has text keys");
        DescribeConfigsResourceResult {
            name: Text::from(KEY),
            value: Some(Text::from(text)),
            ..DescribeConfigsResourceResult::default()
        }
    }
}

impl SparseTopics {
    /// Fails unless a broker that is up can tell.
    pub async fn list(admin: &Admin, survey: &Survey) -> Result<SparseTopics, Error> {
        let reports = super::reports(admin, &Vec::from_iter(survey.up())).await;
        if known_reports(&reports).all(|(_, report)| report.has_sparse_topics.is_none()) {
            let why = "no broker says which topics lack replicas: that needs Describe on the \
                       cluster, and a broker of this release. Name the topics, and give \
                       --replication-factor";
            return Err(Error::Unavailable(why.to_owned()));
        }
        SparseTopics::of_reports(admin, &reports).await
    }

    pub(super) async fn of_reports(
        admin: &Admin,
        reports: &Responses<Option<Report>>,
    ) -> Result<SparseTopics, Error> {
        let sparse =
            known_reports(reports).filter(|(_, report)| report.has_sparse_topics == Some(true));
        let Some((broker, _)) = sparse.max_by_key(|(_, report)| report.metadata_end) else {
            return Ok(SparseTopics::default());
        };

        let response = admin.call(Some(broker), &SparseTopic::request(broker)).await?;
        let mut topics = Vec::new();
        for result in response.results {
            if result.error_code != 0 {
                let why = format!("broker {broker} refuses to list the topics that lack replicas");
                return Err(Error::Unavailable(why));
            }
            for entry in result.configs {
                let topic = serde_json::from_str(entry.value.as_deref().unwrap_or_default());
                topics.push(topic.map_err(|error| {
                    Error::Unavailable(format!(
                        "the list of broker {broker} cannot be read: {error}"
                    ))
                })?);
            }
        }
        Ok(SparseTopics(topics))
    }

    /// The names of the topics that lack replicas, by the number that they should have.
    pub fn lacking(&self) -> BTreeMap<usize, BTreeSet<&str>> {
        let mut by_factor = BTreeMap::<usize, BTreeSet<&str>>::new();
        for topic in &self.0 {
            if let (Some(name), Some(wanted)) = (&topic.name, topic.wanted) {
                by_factor.entry(wanted).or_default().insert(name);
            }
        }
        by_factor
    }

    /// The number of topics that lack replicas, and that the user may not describe.
    pub fn hidden_lacking(&self) -> usize {
        self.0.iter().filter(|topic| topic.name.is_none() && topic.wanted.is_some()).count()
    }

    pub(super) fn trouble(&self) -> Option<Trouble> {
        let lacking = Vec::from_iter(self.0.iter().filter(|topic| topic.wanted.is_some()));
        let detail = describe(&lacking, "with fewer replicas than the cluster should keep")?;
        Some(Trouble { count: lacking.len(), ..Trouble::new(Kind::TooFewReplicas, detail) })
    }

    pub(super) fn warning(&self) -> Option<String> {
        let kept_once = Vec::from_iter(self.0.iter().filter(|topic| topic.wanted.is_none()));
        let topics = describe(&kept_once, "with one replica, as somebody has chosen")?;
        Some(format!(
            "warning: {topics}. One lost disk loses their records. To add replicas, run \
             `ottla cluster reassign TOPIC --replication-factor N`"
        ))
    }
}

fn known_reports(reports: &Responses<Option<Report>>) -> impl Iterator<Item = (i32, &Report)> {
    reports.iter().filter_map(|(broker, report)| Some((*broker, report.as_ref().ok()?.as_ref()?)))
}

/// `2 topics WHAT: orders, payments`. `None` without topics.
fn describe(topics: &[&SparseTopic], what: &str) -> Option<String> {
    if topics.is_empty() {
        return None;
    }

    let mut names = Vec::from_iter(topics.iter().filter_map(|topic| topic.name.clone()));
    let hidden = topics.len() - names.len();
    if hidden > 0 {
        names.insert(0, format!("{hidden} that the user may not describe"));
    }
    Some(format!("{} {what}: {}", plural(topics.len(), "topic"), examples(names)))
}
