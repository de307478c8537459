//! Serves the calls of `peers/peer_call`.

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_protocol::error::ErrorCode;
use ottla_storage::partition::leader::FollowerAck;

use crate::api::private_table::PrivateCall;
use crate::api::{RequestContext, Response, Stage};
use crate::peers::peer_call::{DurableEnd, DurableEnds, PeerCall, PeerReply};

pub(super) fn handle(call: PrivateCall) -> Stage {
    match postcard::from_bytes(&call.body) {
        Err(_) => Stage::Answered(call.respond(Err(ErrorCode::InvalidRequest))),
        Ok(PeerCall::Durable(ends)) => {
            acknowledge(&call.ctx, &ends);
            Stage::Answered(Response::NoOp)
        }
        Ok(decoded) => {
            Stage::Submitted(Box::pin(async move { call.respond(serve(&call.ctx, decoded).await) }))
        }
    }
}

/// An end that does not fit is dropped: the next fetch has it again, and gets the error.
fn acknowledge(ctx: &RequestContext, durable: &DurableEnds) {
    let &DurableEnds { replica, broker_epoch, .. } = durable;
    for &DurableEnd { partition, leader_epoch, end } in &durable.ends {
        if let Some(partition) = ctx.broker.storage().partitions.get(partition) {
            partition.on_follower_durable(&FollowerAck {
                replica,
                broker_epoch,
                leader_epoch,
                end,
            });
        }
    }
}

async fn serve(ctx: &RequestContext, call: PeerCall) -> Result<Bytes, ErrorCode> {
    let reply = match call {
        PeerCall::Durable(_) => unreachable!("it gets no reply"),
        PeerCall::Producers(id, offset) => match ctx.broker.storage().partitions.get(id) {
            Some(partition) => partition
                .producers_at(offset)
                .await
                .map_or(PeerReply::Refused, PeerReply::Producers),
            None => PeerReply::Refused,
        },
        PeerCall::Verify(id, offset) => match ctx.broker.storage().partitions.get(id) {
            Some(partition) if Box::pin(partition.verify_for_follower(offset)).await => {
                PeerReply::Done
            }
            _ => PeerReply::Refused,
        },
        PeerCall::Batches(id, offsets) => match ctx.broker.storage().partitions.get(id) {
            Some(partition) => Box::pin(partition.read_intact(offsets))
                .await
                .map_or(PeerReply::Refused, PeerReply::Batches),
            None => PeerReply::Refused,
        },
        PeerCall::Integrity(_) | PeerCall::Scrub(_) => PeerReply::Refused,
        PeerCall::NextRecord(id, from) => match ctx.broker.storage().partitions.get(id) {
            Some(partition) => {
                partition.next_record(from).await.map_or(PeerReply::Refused, PeerReply::NextRecord)
            }
            None => PeerReply::Refused,
        },
        PeerCall::Beginnings(readers) => {
            let now = ctx.broker.env().clock().now();
            PeerReply::Beginnings(ctx.broker.beginnings().of(&readers, now))
        }
        PeerCall::Backup(call) => ctx.broker.backup().serve(call).await,
        PeerCall::Schemas(call) => Box::pin(ctx.broker.schemas().serve_peer(call)).await,
    };
    Ok(postcard::to_vec(&reply).expect("a vector takes all").into())
}
