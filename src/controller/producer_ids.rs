//! AllocateProducerIds (key 67), version 0: gives a broker a block of producer ids. Blocks never overlap. Pure.

use ottla_base::types::NodeId;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use ottla_protocol::messages::allocate_producer_ids_response::AllocateProducerIdsResponse;
use ottla_protocol::messages::producer_ids_record::ProducerIdsRecord;

use crate::context::Context;
use crate::request::{ControllerError, ControllerRequest, ControllerResult};

const BLOCK_LEN: i32 = 1000;
/// More than a cluster hands out. The ids of dozens of restores in a row still fit the numbers of JSON.
const IDS_PER_MS: i64 = 100;

impl ControllerRequest for AllocateProducerIdsRequest {
    const ERROR_CODE: Option<fn(&Self::Response) -> i16> = Some(|it| it.error_code);

    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<AllocateProducerIdsResponse> {
        let &AllocateProducerIdsRequest { broker_id, broker_epoch } = self;
        let registered = context.image.broker(NodeId(broker_id)).map(|broker| broker.epoch.0);
        if registered != Some(broker_epoch) {
            let why = context.describe_stale_epoch(broker_id, broker_epoch);
            return ControllerResult::refused(failed(ErrorCode::StaleBrokerEpoch), &why);
        }
        let next = first_free_id(context);
        let Some(next_producer_id) = next.checked_add(i64::from(BLOCK_LEN)) else {
            let why = format!("all producer ids are used up, next is {next}");
            return ControllerResult::refused(failed(ErrorCode::UnknownServerError), &why);
        };
        assert!(next_producer_id > next, "blocks never overlap");
        let record = ProducerIdsRecord { broker_id, broker_epoch, next_producer_id };
        let response = AllocateProducerIdsResponse {
            producer_id_start: next,
            producer_id_len: BLOCK_LEN,
            ..AllocateProducerIdsResponse::default()
        };
        ControllerResult::new(vec![record.into()], response)
    }

    fn error_response(&self, error: &ControllerError) -> AllocateProducerIdsResponse {
        failed(error.code())
    }
}

/// A backup may be restored twice, and clients may outlive the first attempt. The nodes of one restore must write the
/// same metadata, so only the first block can tell the attempts apart.
fn first_free_id(context: &Context<'_>) -> i64 {
    let next = context.image.next_producer_id;
    if context.image.restored_producer_id() != Some(next) {
        return next.max(context.first_values.producer_id);
    }

    next.saturating_add(context.wall_ms.max(0).saturating_mul(IDS_PER_MS))
}

fn failed(error: ErrorCode) -> AllocateProducerIdsResponse {
    let error_code = error.code();
    AllocateProducerIdsResponse { error_code, ..AllocateProducerIdsResponse::default() }
}
