//! Assigns producer ids from blocks that the controller gives to this broker only.

use std::ops::Range;

use ottla_base::env::clock::Clock;
use ottla_base::env::{Env, probe};
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::ProducerId;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use tokio::sync::Mutex;
use tracing::warn;

use crate::coordination::coordinators::Coordinators;

/// The unused ids of the current block. The lock is held during the request for the next block, so that
/// many waiting producers cause only one request.
#[derive(Default)]
pub struct ProducerIds {
    block: Mutex<(Range<i64>, RetryWarning)>,
}

impl Coordinators {
    /// Returns a new producer id. The errors are retriable, except internal ones.
    pub async fn next_producer_id(&self) -> Result<ProducerId, ErrorCode> {
        let (available, warning) = &mut *self.producer_ids.block.lock().await;
        if available.is_empty() {
            let (broker_id, broker_epoch) = (self.cluster.node.0, self.cluster.epoch().0);
            let request = AllocateProducerIdsRequest { broker_id, broker_epoch };
            let begun = self.cluster.env.clock().now();
            let block = self.cluster.controller.handle(request).await;
            match ErrorCode::from_code(block.error_code) {
                Some(ErrorCode::None) => _ = warning.on_success(),
                error => {
                    let error = error.unwrap_or(ErrorCode::UnknownServerError);
                    let now = self.cluster.env.clock().now();
                    if let Some(time) = warning.on_failed_attempt(begun, now) {
                        warn!(%error, seconds = time.as_secs(),
                            "the controller gives out no producer ids: new producers wait");
                    }
                    return Err(match error {
                        ErrorCode::UnknownServerError => error,
                        _ => ErrorCode::CoordinatorLoadInProgress,
                    });
                }
            }
            let first = block.producer_id_start;
            *available = first..first + i64::from(block.producer_id_len);
        }
        let id = ProducerId(available.next().expect("a new block is not empty"));
        self.cluster.env.probe(|| probe::Event::ProducerIdAllocated { id });
        Ok(id)
    }
}
