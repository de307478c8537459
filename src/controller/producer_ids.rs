//! AllocateProducerIds (key 67), version 0: gives a broker a block of producer ids. Blocks never overlap. Pure.

use crate::controller::context::Context;
use crate::controller::request::{ControllerError, ControllerRequest, ControllerResult};
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use crate::protocol::messages::allocate_producer_ids_response::AllocateProducerIdsResponse;
use crate::protocol::messages::producer_ids_record::ProducerIdsRecord;
use crate::types::NodeId;

const BLOCK_LEN: i32 = 1000;

impl ControllerRequest for AllocateProducerIdsRequest {
    const ERROR_CODE: Option<fn(&Self::Response) -> i16> = Some(|it| it.error_code);

    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<AllocateProducerIdsResponse> {
        let &AllocateProducerIdsRequest { broker_id, broker_epoch } = self;
        let registered = context.image.broker(NodeId(broker_id)).map(|broker| broker.epoch.0);
        if registered != Some(broker_epoch) {
            let why = context.describe_stale_epoch(broker_id, broker_epoch);
            return ControllerResult::refused(failed(ErrorCode::StaleBrokerEpoch), &why);
        }
        let next = context.image.next_producer_id;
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

fn failed(error: ErrorCode) -> AllocateProducerIdsResponse {
    let error_code = error.code();
    AllocateProducerIdsResponse { error_code, ..AllocateProducerIdsResponse::default() }
}
