//! What the command line asks a broker about its object store. Kafka has no requests for that.

use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::envelope_request::EnvelopeRequest;
use serde::{Deserialize, Serialize};

use crate::{CallError, Client, check_error_code};

/// All that the Envelope of `ottla backup now` has. No request of Kafka begins so.
pub const BACKUP_NOW: &[u8] = b"\xff\xffbackup1";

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
