//! Creates topics.
//!
//! A request is sent once. If its response were lost, a retry would report the topic that it has
//! just created as one that exists already.

use std::collections::BTreeMap;
use std::slice;

use ottla_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use ottla_protocol::messages::create_topics_response::CreatableTopicResult;
use ottla_protocol::wire::Text;

use super::{Admin, Error, check, only};

/// A topic to create. The cluster's defaults apply to all that is left out.
#[derive(Clone, Debug, Default)]
pub struct NewTopic {
    pub name: String,
    pub partitions: Option<i32>,
    pub replication_factor: Option<i16>,
    /// The brokers of each partition, in place of the two counts.
    pub assignment: Vec<Vec<i32>>,
    pub options: BTreeMap<String, Option<String>>,
}

/// How the controller treats the request.
#[derive(Clone, Copy, Debug)]
pub struct Creation {
    pub timeout_ms: i32,
    /// The controller answers as usual, and creates nothing.
    pub validate_only: bool,
}

impl Creation {
    /// A real creation, for which the controller has so much time.
    pub fn within_ms(timeout_ms: i32) -> Creation {
        Creation { timeout_ms, validate_only: false }
    }

    pub async fn create(self, admin: &Admin, topic: &NewTopic) -> Result<(), Error> {
        let result = only(self.create_all(admin, slice::from_ref(topic)).await?)?;
        check(result.error_code, result.error_message.as_ref())
    }

    /// Each topic succeeds or fails by itself, so each result has its own error code.
    pub async fn create_all(
        self,
        admin: &Admin,
        topics: &[NewTopic],
    ) -> Result<Vec<CreatableTopicResult>, Error> {
        Ok(admin.change(None, &self.request(topics)).await?.topics)
    }

    /// The request alone, for a caller that must send it on a connection of its own.
    pub fn request(self, topics: &[NewTopic]) -> CreateTopicsRequest {
        CreateTopicsRequest {
            topics: topics.iter().map(encode).collect(),
            timeout_ms: self.timeout_ms,
            validate_only: self.validate_only,
        }
    }
}

fn encode(topic: &NewTopic) -> CreatableTopic {
    let assignments = (0..).zip(&topic.assignment).map(|(partition_index, brokers)| {
        CreatableReplicaAssignment { partition_index, broker_ids: brokers.clone() }
    });
    let configs = topic.options.iter().map(|(name, value)| CreatableTopicConfig {
        name: Text::new(name),
        value: value.as_deref().map(Text::new),
    });

    CreatableTopic {
        name: Text::new(&topic.name),
        num_partitions: topic.partitions.unwrap_or(-1),
        replication_factor: topic.replication_factor.unwrap_or(-1),
        assignments: assignments.collect(),
        configs: configs.collect(),
    }
}
