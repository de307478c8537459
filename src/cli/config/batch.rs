//! Reads and changes the options of many topics or brokers in few requests.

use std::collections::BTreeMap;

use ottla::client::Client;
use ottla::env::tokio::TokioEnv;
use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use ottla::protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, IncrementalAlterConfigsRequest,
};
use ottla::protocol::wire::Text;
use ottla::types::cold::ColdCollect;

use super::{Changes, OF_TOPIC, TOPIC};
use crate::cli::failure::Failure;
use crate::cli::refusal::{error_of, failed, refused};

const TOPICS_PER_REQUEST: usize = 500;

pub struct TopicOption {
    pub value: String,
    /// Whether it is set on the topic, and not inherited from the broker.
    pub is_set: bool,
}

/// By topic, and then by the name of the option.
pub type TopicOptions = BTreeMap<String, BTreeMap<String, TopicOption>>;

/// The effective values of `keys`, or of all options. Topics that do not exist are left out.
pub async fn topic_options(
    client: &mut Client<TokioEnv>,
    topics: impl IntoIterator<Item = &str>,
    keys: Option<&[&str]>,
) -> Result<TopicOptions, Failure> {
    let keys: Option<Vec<Text>> = keys.map(|keys| keys.iter().map(|key| Text::new(key)).collect());
    let resources = topics.into_iter().map(|topic| DescribeConfigsResource {
        resource_type: TOPIC,
        resource_name: Text::new(topic),
        configuration_keys: keys.clone(),
    });
    let resources: Vec<_> = resources.collect();
    let mut found = TopicOptions::new();
    for resources in resources.chunks(TOPICS_PER_REQUEST).map(<[_]>::to_vec) {
        let request = DescribeConfigsRequest { resources, ..DescribeConfigsRequest::default() };
        let response = client.retry(async |client| client.call(None, &request).await).await;
        for topic in response.map_err(failed("options of topics cannot be read"))?.results {
            let name = topic.resource_name.as_str().to_owned();
            match error_of(topic.error_code) {
                Some(ErrorCode::UnknownTopicOrPartition) => continue,
                Some(code) => {
                    let what = format!("options of topic '{name}' cannot be read");
                    return Err(refused(&what, code, topic.error_message.as_ref()));
                }
                None => {}
            }
            let options = topic.configs.iter().map(|config| {
                let value = config.value.as_ref().map_or("", Text::as_str).to_owned();
                let is_set = config.config_source == OF_TOPIC;
                (config.name.as_str().to_owned(), TopicOption { value, is_set })
            });
            found.insert(name, options.cold_collect());
        }
    }
    Ok(found)
}

/// Topics that were deleted meanwhile are skipped.
pub async fn alter_topics(
    client: &mut Client<TokioEnv>,
    changes: &[(String, Changes)],
) -> Result<(), Failure> {
    for changes in changes.chunks(TOPICS_PER_REQUEST) {
        let resources = changes.iter().map(|(topic, changes)| AlterConfigsResource {
            resource_type: TOPIC,
            resource_name: Text::new(topic),
            configs: changes.configs(),
        });
        let request =
            IncrementalAlterConfigsRequest { resources: resources.collect(), validate_only: false };
        let response = client.retry(async |client| client.call(None, &request).await).await;
        for topic in response.map_err(failed("options of topics not changed"))?.responses {
            let code = error_of(topic.error_code);
            if let Some(code) = code.filter(|code| *code != ErrorCode::UnknownTopicOrPartition) {
                let what = format!("options of topic '{}' not changed", topic.resource_name);
                return Err(refused(&what, code, topic.error_message.as_ref()));
            }
        }
    }
    Ok(())
}
