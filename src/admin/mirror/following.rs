//! Reads the options of the source's topics, and gives them to their copies.

use std::collections::BTreeMap;

use ottla_config::values::mirror::SOURCE;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_configs_request::DescribeConfigsRequest;
use ottla_protocol::messages::describe_configs_response::DescribeConfigsResult;

use super::layout::Layout;
use super::translation::{Described, Translated};
use super::trouble::{Failed, Step};
use crate::options::{self, Changes, Resource, Source, TopicOption};
use crate::words::examples;
use crate::{Admin, check};

const TOPICS_PER_REQUEST: usize = 500;

/// The options of the source's topics. `None` if the source does not show those of a topic. A topic
/// that does not exist is left out.
pub(super) type SourceOptions = BTreeMap<String, Option<Translated>>;

/// How the options of the copies differ from those of their sources.
#[derive(Default)]
pub(super) struct Differences {
    /// By topic. None is empty.
    pub changes: BTreeMap<String, Changes>,
    /// What cannot be copied, as sentences that begin with their topics.
    pub remarks: Vec<String>,
}

/// What has become of the changes of one copy.
#[derive(Default)]
pub(super) struct Applied {
    pub changes: Changes,
    pub failures: Vec<Failed>,
}

pub(super) async fn read_options(source: &Admin, names: &[&str]) -> Result<SourceOptions, Failed> {
    let resource = |name: &&str| Resource::Topic((*name).to_owned()).to_describe(None);

    let mut found = SourceOptions::new();
    for names in names.chunks(TOPICS_PER_REQUEST) {
        let resources = names.iter().map(resource).collect();
        let request = DescribeConfigsRequest { resources, ..Default::default() };
        let results = match source.ask(None, &request).await {
            Ok(response) => response.results,
            Err(error) if error.is_unsupported() => {
                found.extend(names.iter().map(|name| ((*name).to_owned(), None)));
                continue;
            }
            Err(error) => return Err(Step::ReadSource.failed(error)),
        };

        for topic in results {
            let options = match check(topic.error_code, None) {
                Ok(()) => Some(Translated::of(&described(&topic))),
                Err(error) if error.is(ErrorCode::UnknownTopicOrPartition) => continue,
                // One topic's options must not keep any topic from being copied.
                Err(_) => None,
            };
            found.insert(topic.resource_name.to_string(), options);
        }
    }
    Ok(found)
}

/// Without the options whose values are null or secret.
fn described(topic: &DescribeConfigsResult) -> Described {
    let mut described = Described::new();
    for setting in topic.configs.iter().map(options::read_setting) {
        let Some(value) = setting.value else { continue };
        let is_set = setting.source == Source::Topic;
        described.insert(setting.name, TopicOption { value, is_set, source: setting.source });
    }
    described
}

impl Differences {
    /// Of the topics that are being copied.
    pub(super) async fn read(
        copy: &Admin,
        layout: &Layout,
        at_source: &SourceOptions,
    ) -> Result<Differences, Failed> {
        let mut names = layout.linked_topics();
        names.retain(|name| matches!(at_source.get(*name), Some(Some(_))));
        let at_copy = options::of_topics(copy, &Vec::from_iter(names), None).await;
        let at_copy = at_copy.map_err(|error| Step::ReadCopyOptions.failed(error))?;

        let mut changes = BTreeMap::new();
        let mut remarks = BTreeMap::<String, Vec<String>>::new();
        for (name, own) in &at_copy {
            let Some(Some(translated)) = at_source.get(name) else { continue };
            changes.insert(name.clone(), translated.changes(own));
            for remark in translated.remarks(own) {
                remarks.entry(remark).or_default().push(name.clone());
            }
        }

        changes.retain(|_, changes| !changes.is_empty());
        let remarks = remarks.into_iter();
        let remarks = remarks.map(|(remark, topics)| format!("{}: {remark}", examples(topics)));
        Ok(Differences { changes, remarks: remarks.collect() })
    }
}

/// An option that the copy refuses does not keep the others back.
pub(super) async fn apply(copy: &Admin, layout: &Layout, name: &str, changes: Changes) -> Applied {
    let alter = |mut changes: Changes| async move {
        // The controller refuses this value once the topic is promoted, and its options are its own.
        let origin = layout.copy.by_name[name].mirrors().map(str::to_owned);
        changes.insert(SOURCE.to_owned(), Some(origin.expect("only a mirror has changes")));

        let altered = options::alter(copy, &Resource::Topic(name.to_owned()), &changes).await;
        altered.map_err(|error| Step::FollowOptions.failed(error).of(name))
    };

    match alter(changes.clone()).await {
        Ok(()) => return Applied { changes, failures: Vec::new() },
        Err(failed) if changes.len() > 1 && failed.error.is(ErrorCode::InvalidConfig) => {}
        Err(failed) => return Applied { changes: Changes::new(), failures: vec![failed] },
    }

    let mut applied = Applied::default();
    for change in changes {
        match alter(Changes::from([change.clone()])).await {
            Ok(()) => applied.changes.extend([change]),
            Err(failed) => applied.failures.push(failed),
        }
    }
    applied
}

/// `retention.ms=-1, no segment.bytes`
pub fn listed(changes: &Changes) -> String {
    let words = changes.iter().map(|(name, value)| match value {
        Some(value) => format!("{name}={value}"),
        None => format!("no {name}"),
    });
    Vec::from_iter(words).join(", ")
}

pub(super) fn unreadable(topics: &str) -> String {
    format!(
        "the user lacks DescribeConfigs on {topics} at the source, so a copy is created with \
         retention.ms=-1 and without compaction. Give that right, or set the options with \
         `ottla config set`"
    )
}
