//! WriteTxnMarkers (key 27), versions 1 and 2: a coordinator ends transactions in partitions that this
//! broker leads.
//!
//!    2  the request says whether the end of the transaction raised the producer epoch (KIP-1228)
//!
//! Operators use this request to end a transaction that its coordinator has forgotten.

use ottla_base::types::{ProducerId, ProducerIdAndEpoch};
use ottla_coordinator::transaction::state::EPOCHS_RAISED_SINCE;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::write_txn_markers_request::WriteTxnMarkersRequest;
use ottla_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    WriteTxnMarkersResponse,
};
use ottla_storage::log::txn_marker::TxnMarker;

use crate::api::RequestContext;

pub async fn handle(
    ctx: RequestContext,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let image = ctx.broker.image();
    let mut written = Vec::new();
    // All markers are appended before this waits for the first one.
    for requested in &request.markers {
        let marker = TxnMarker {
            producer: ProducerIdAndEpoch {
                id: ProducerId(requested.producer_id),
                epoch: requested.producer_epoch,
            },
            aborts: !requested.transaction_result,
            coordinator_epoch: requested.coordinator_epoch,
            raises_epoch: i16::from(requested.transaction_version) >= EPOCHS_RAISED_SINCE,
            decided_ms: (requested.decided_ms >= 0).then_some(requested.decided_ms),
        };
        for topic in &requested.topics {
            let partitions = topic.partition_indexes.iter();
            written.extend(
                partitions.map(|&i| {
                    ctx.broker.coordinators().write_marker(&image, &topic.name, i, &marker)
                }),
            );
        }
    }
    let mut codes = Vec::with_capacity(written.len());
    for written in written {
        codes.push(match written {
            Ok(written) => ctx.broker.coordinators().marker_committed(written).await,
            Err(code) => code,
        });
    }
    respond(&request, codes.into_iter())
}

/// `codes` has one for each partition of the request.
pub(super) fn respond(
    request: &WriteTxnMarkersRequest,
    mut codes: impl Iterator<Item = ErrorCode>,
) -> WriteTxnMarkersResponse {
    let markers = request.markers.iter().map(|requested| {
        let topics = requested.topics.iter().map(|topic| {
            let partitions = topic.partition_indexes.iter().copied();
            let partitions = partitions.map(|partition_index| WritableTxnMarkerPartitionResult {
                partition_index,
                error_code: codes.next().expect("each partition has its code").code(),
            });
            WritableTxnMarkerTopicResult {
                partitions: partitions.collect(),
                name: topic.name.clone(),
            }
        });
        WritableTxnMarkerResult { producer_id: requested.producer_id, topics: topics.collect() }
    });
    WriteTxnMarkersResponse { markers: markers.collect() }
}
