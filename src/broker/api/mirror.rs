//! The call of `ottla mirror`: appends the batches of another cluster at their own offsets.
//!
//! `protocol/mirror` has the format and the meaning of the codes. Each partition succeeds or fails
//! by itself, and is acknowledged as with `acks=all`. After an error, its first batches may be in
//! the log. The sender needs Write and AlterConfigs on each topic, because it passes the checks of
//! producers by.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::clock::Clock;
use ottla_base::env::{Env, probe};
use ottla_base::types::Instant;
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::mirror::{
    AppendCall, AppendReply, NO_MIRROR, OFFSETS_MAX, OTHER_SOURCE, PartitionAppend,
};
use ottla_protocol::records::batch::Batch;
use ottla_security::acl::Operation;
use ottla_storage::partition::Partition;
use ottla_storage::partition::mirror::MirroredBatch;
use ottla_storage::partition::produce::{Acks, Appended};
use ottla_storage::partition::waiters::WaiterId;

use crate::api::authorization::TopicRef;
use crate::api::private_table::PrivateCall;
use crate::api::{RequestContext, Response, Stage};
use crate::peers::meters::Traffic;
use crate::to_code::ToCode;

/// A call may have ten thousands of tiny batches. Other connections get the thread after so many.
const BATCHES_PER_TURN: usize = 128;

/// A partition whose answer waits for the in-sync replicas.
struct Waiting {
    partition: Arc<Partition>,
    appended: Appended,
    /// The answer once they have all.
    code: ErrorCode,
}

pub(super) fn handle(mut call: PrivateCall) -> Stage {
    let Ok(request) = AppendCall::decode(std::mem::take(&mut call.body)) else {
        return Stage::Answered(call.respond(Err(ErrorCode::InvalidRequest)));
    };
    // These share memory with the frame, which must be freed when its records are appended.
    call.envelope = Default::default();
    call.ctx.client_id = None;

    let timeout = Duration::from_millis(request.timeout_ms.max(0) as u64);

    Stage::Submitting(Box::pin(async move {
        let image = call.ctx.broker.image();
        let access = call.ctx.access(ApiKey::Produce);

        // All partitions are appended to before any is waited for, so that they share one flush.
        let mut outcomes = Vec::new();
        for requested in request.partitions {
            outcomes.push(submit(&call.ctx, &image, &access, requested).await);
        }

        let deadline = call.ctx.broker.env().clock().now().after(timeout);
        Stage::Submitted(Box::pin(respond(call, outcomes, deadline)))
    }))
}

async fn submit(
    ctx: &RequestContext,
    image: &MetadataImage,
    access: &Access,
    requested: PartitionAppend,
) -> Result<Waiting, ErrorCode> {
    let topic = TopicRef::Id(requested.topic_id).find(image, access, Operation::Write)?;
    access.check_topic(Operation::AlterConfigs, &topic.name)?;
    let partition = ctx.partition(topic, requested.partition)?;
    if ctx.broker.storage().is_in_doubt(topic, requested.partition) {
        return Err(ErrorCode::NotLeaderOrFollower);
    }

    if let Some(appended) = partition.end_of_mirroring().map_err(|error| error.to_code())? {
        return Ok(Waiting { partition, appended, code: NO_MIRROR });
    }
    if image.mirror_source(&topic.name) != Some(&*requested.source) {
        return Err(OTHER_SOURCE);
    }

    let appended = append(ctx, &partition, requested).await?;
    ctx.client.record.on_written(topic.id);
    Ok(Waiting { partition, appended, code: ErrorCode::None })
}

/// Returns the last batch. It is acknowledged only in its own leader epoch, and the earlier ones
/// lie before it.
async fn append(
    ctx: &RequestContext,
    partition: &Arc<Partition>,
    PartitionAppend { mut records, .. }: PartitionAppend,
) -> Result<Appended, ErrorCode> {
    let bytes = records.len() as u64;
    let mut record_count = 0;
    let mut offset_count = 0;
    let mut last = None;

    for number in 1.. {
        let next = Batch::split(&mut records).map_err(|_| ErrorCode::CorruptMessage)?;
        let Some(batch) = next else { break };

        record_count += u64::from(batch.record_count());
        offset_count += i64::from(batch.offset_count());
        if offset_count > OFFSETS_MAX {
            return Err(ErrorCode::InvalidRequest);
        }

        let appended =
            MirroredBatch::new(batch).and_then(|batch| partition.append_mirrored(&batch));
        last = Some(appended.map_err(|error| error.to_code())?);
        if number % BATCHES_PER_TURN == 0 {
            ctx.broker.env().yield_now().await;
        }
    }

    ctx.broker.meters().count(Some(partition.topic_id), |traffic| {
        traffic.add(Traffic::Produces, 1);
        traffic.add(Traffic::MessagesIn, record_count);
        traffic.add(Traffic::BytesIn, bytes);
    });
    last.ok_or(ErrorCode::InvalidRequest)
}

async fn respond(
    call: PrivateCall,
    outcomes: Vec<Result<Waiting, ErrorCode>>,
    deadline: Instant,
) -> Response {
    let mut error_codes = Vec::with_capacity(outcomes.len());
    for outcome in outcomes {
        let code = match outcome {
            Ok(waiting) => waiting.answer(&call.ctx, deadline).await,
            Err(code) => code,
        };
        error_codes.push(code.code());
    }

    let throttle_time_ms = call.ctx.meter.as_ref().map_or(0, |meter| meter.throttle_time_ms());
    let reply = AppendReply { throttle_time_ms, error_codes };
    call.respond(Ok(reply.encode().expect("it has only a bounded list of numbers")))
}

impl Waiting {
    async fn answer(self, ctx: &RequestContext, deadline: Instant) -> ErrorCode {
        let Waiting { partition, appended, code } = self;
        let clock = ctx.broker.env().clock();

        let mut waiter = WaiterId::default();
        let acked = poll_fn(|cx| partition.poll_acked(&appended, Acks::All, &mut waiter, cx));
        let Ok(acked) = clock.timeout(deadline.since(clock.now()), acked).await else {
            partition.stop_waiting(waiter);
            return ErrorCode::RequestTimedOut;
        };
        if let Err(error) = acked {
            return error.to_code();
        }

        if code == ErrorCode::None {
            ctx.broker.env().probe(|| probe::Event::Acknowledged {
                topic: partition.topic_id,
                partition: partition.index,
                base: appended.base,
                end: appended.end,
                acks: -1,
            });
        }
        code
    }
}
