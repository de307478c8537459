//! What the command line asks a broker about its object store. Kafka has no requests for that.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::client::{CallError, Client, check_error_code};
use crate::env::Env;
use crate::protocol::api::ApiKey;
use crate::protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use crate::protocol::messages::envelope_request::EnvelopeRequest;
use crate::protocol::wire::Text;

/// All that the Envelope of `ottla backup now` has. No request of Kafka begins so.
pub(crate) const BACKUP_NOW: &[u8] = b"\xff\xffbackup1";
const STATUS_KEY: &str = "ottla.object.store.status";
const BROKER_RESOURCE: i8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    Unusable,
    Damaged,
    OptionsDiffer,
    /// No problem: the store of a backup that is not copied yet.
    NeededStore,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum PointOutcome {
    Complete { number: u64, time_ms: i64 },
    BackupIsOff,
    Failed,
}

impl Finding {
    pub fn name(self) -> &'static str {
        match self {
            Finding::Unusable => "store_unusable",
            Finding::Damaged => "store_damaged",
            Finding::OptionsDiffer => "backup_options",
            Finding::NeededStore => "needed_store",
        }
    }

    pub fn parse(name: &str) -> Option<Finding> {
        let all =
            [Finding::Unusable, Finding::Damaged, Finding::OptionsDiffer, Finding::NeededStore];
        all.into_iter().find(|finding| finding.name() == name)
    }
}

/// The response has an option for each finding. Other brokers know no such key, and answer with none.
pub fn status_request(broker: i32) -> DescribeConfigsRequest {
    let resource = DescribeConfigsResource {
        resource_type: BROKER_RESOURCE,
        resource_name: Text::from(broker.to_string()),
        configuration_keys: Some(vec![Text::new(STATUS_KEY)]),
    };
    DescribeConfigsRequest { resources: vec![resource], ..DescribeConfigsRequest::default() }
}

/// Has the cluster make a restore point, and waits for it.
pub async fn backup_now<E: Env>(
    client: &mut Client<E>,
    limit: Duration,
) -> Result<PointOutcome, CallError> {
    let mut connection = client.take_connection(None).await?;
    connection.assume_served(ApiKey::Envelope, 0);

    let request = EnvelopeRequest {
        request_data: Bytes::from_static(BACKUP_NOW),
        ..EnvelopeRequest::default()
    };
    let response = connection.call(&request, limit).await?;
    check_error_code(response.error_code)?;
    postcard::from_bytes(&response.response_data.unwrap_or_default())
        .map_err(|_| CallError::IncompleteResponse)
}
