//! ShareFetch (key 78), versions 1 and 2: locks records for a member of a share group, and sends them.
//!
//!    2  an exact number of records (KIP-1206), and renewals of locks (KIP-1222)
//!
//! The acknowledgements of the request are stored first, so that no lock runs while the response waits for them.
//! The response has whole batches, and says which of their offsets the member has got.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::counter::Counter;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_coordinator::delivery::acknowledgement::Acknowledgement;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::share_fetch_request::ShareFetchRequest;
use ottla_protocol::messages::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchResponse,
    ShareFetchableTopicResponse,
};
use ottla_protocol::wire::Records;

use crate::api::share_member::{Acknowledgements, Failure, ShareMember};
use crate::api::{FileSlice, ReceivedRequest, RequestContext, Response, Stage};
use crate::peers::meters::Traffic;
use crate::queues::share_partitions::EndedBy;
use crate::queues::share_partitions::read::{BatchSource, Delivered};
use crate::queues::share_sessions::{CLOSE, OPEN, SessionFetch, ShareSessionError};
use crate::to_code::ToCode;

mod quota;
mod wait;

const BATCH_OPTIMIZED: i8 = 0;
const RECORD_LIMIT: i8 = 1;

/// What the response says about a partition.
struct News {
    acknowledged: Result<(), Failure>,
    fetched: Option<Result<Delivered, Failure>>,
}

impl Default for News {
    fn default() -> News {
        News { acknowledged: Ok(()), fetched: None }
    }
}

pub(super) fn handle(request: ReceivedRequest) -> Stage {
    Stage::Submitted(Box::pin(async move {
        let (ctx, request, mut encoder) = match request.decode() {
            Ok(decoded) => decoded,
            Err(error) => return Response::Close(error),
        };
        let (response, slices) = fetch(&ctx, request).await.unwrap_or_else(|code| {
            (ShareFetchResponse { error_code: code.code(), ..Default::default() }, Vec::new())
        });
        encoder.throttle_time_ms = encoder.throttle_time_ms.max(response.throttle_time_ms);
        encoder.encode(&response, slices)
    }))
}

async fn fetch(
    ctx: &RequestContext,
    mut request: ShareFetchRequest,
) -> Result<(ShareFetchResponse, Vec<FileSlice>), ErrorCode> {
    let (access, clock) = (ctx.access(ApiKey::ShareFetch), ctx.broker.env().clock());
    let deadline = clock.now().after(Duration::from_millis(request.max_wait_ms.max(0) as u64));
    let names = (request.group_id.as_deref(), request.member_id.as_deref());
    let sender = ShareMember::admit(ctx, &access, names)?;
    let acknowledgements = take_acknowledgements(&mut request);
    let ShareFetchRequest { share_session_epoch: epoch, is_renew_ack, .. } = request;
    let limits = [request.max_wait_ms, request.min_bytes, request.max_bytes, request.max_records];
    if (is_renew_ack && limits != [0; 4])
        || (epoch == OPEN && !acknowledgements.is_empty())
        || ![BATCH_OPTIMIZED, RECORD_LIMIT].contains(&request.share_acquire_mode)
    {
        return Err(ErrorCode::InvalidRequest);
    }
    let session = update_session(&sender, &request);
    if let Err(ShareSessionError::LimitReached) = session {
        sender.release_without_session(EndedBy::Broker);
        // Clients ask again at once.
        clock.sleep_until(deadline).await;
    }
    let session = session.map_err(|error| error.to_code())?;
    let mut news = BTreeMap::<_, News>::new();
    for (id, it) in
        sender.acknowledge(&access, acknowledgements, is_renew_ack, epoch == CLOSE).await
    {
        news.entry(id).or_default().acknowledged = it;
    }
    let mut pause = Duration::ZERO;
    if epoch != CLOSE && !is_renew_ack {
        for id in session.added.iter().chain(&session.failed) {
            news.entry(*id).or_default();
        }
        sender.refresh(&access, &session.added).await;

        let metered = quota::acquire(&sender, request, session, deadline).await;
        pause = metered.pause;
        for (id, fetched) in metered.results {
            news.entry(id).or_default().fetched = Some(fetched);
        }
        // The session may have ended while the log was read.
        sender.release_without_session(EndedBy::Broker);
    }

    let (mut response, slices) = respond(&sender, news);
    response.throttle_time_ms = sender.impose_pause(pause);
    Ok((response, slices))
}

fn take_acknowledgements(request: &mut ShareFetchRequest) -> Acknowledgements {
    let mut all = Acknowledgements::new();
    for topic in &mut request.topics {
        for partition in &mut topic.partitions {
            let id = (topic.topic_id, partition.partition_index);
            for it in partition.acknowledgement_batches.drain(..) {
                let (first, last, types) = (it.first_offset, it.last_offset, it.acknowledge_types);
                all.entry(id).or_default().push(Acknowledgement { first, last, types });
            }
        }
    }
    all
}

fn update_session(
    ShareMember { ctx, member, .. }: &ShareMember<'_>,
    request: &ShareFetchRequest,
) -> Result<SessionFetch, ShareSessionError> {
    let (mut named, mut forgotten) = (Vec::new(), Vec::new());
    for topic in &request.topics {
        named.extend(topic.partitions.iter().map(|it| (topic.topic_id, it.partition_index)));
    }
    for topic in
        request.forgotten_topics_data.iter().filter(|_| request.share_session_epoch != OPEN)
    {
        forgotten.extend(topic.partitions.iter().map(|index| (topic.topic_id, *index)));
    }
    let connection = ctx.client.share_sessions.id(&ctx.broker);
    let sessions_max = ctx.broker.settings().config.group_share_max_share_sessions as usize;
    let mut sessions = ctx.broker.share_partitions().sessions();
    match request.share_session_epoch {
        OPEN => {
            sessions.open(member, connection, sessions_max)?;
            let first_epoch = ctx.broker.env().first_value(Counter::SessionEpoch) as i32;
            sessions.allow_first_epoch(member, first_epoch);
        }
        epoch => sessions.on_request(member, epoch)?,
    }
    sessions.begin_fetch(member, &named, &forgotten)
}

fn respond(
    sender: &ShareMember<'_>,
    news: BTreeMap<TopicIdPartition, News>,
) -> (ShareFetchResponse, Vec<FileSlice>) {
    let (broker, mut slices, mut leaders) = (&sender.ctx.broker, Vec::new(), BTreeSet::new());
    let mut responses = Vec::<ShareFetchableTopicResponse>::new();
    for (id, News { acknowledged, fetched }) in news {
        let mut data = PartitionData { partition_index: id.1, ..PartitionData::default() };
        if let Err(Failure { code, message }) = acknowledged {
            (data.acknowledge_error_code, data.acknowledge_error_message) = (code.code(), message);
        }
        match fetched {
            Some(Ok(Delivered { ranges, source, bytes, .. })) => {
                let len = bytes.end - bytes.start;
                broker.meters().count(Some(id.0), |traffic| traffic.add(Traffic::BytesOut, len));
                data.records = match source {
                    BatchSource::Memory(all) => {
                        Records::Bytes(all.slice(bytes.start as usize..bytes.end as usize))
                    }
                    BatchSource::File(file) => {
                        let origin = ranges.first().map(|first| (id, Offset(first.offsets.start)));
                        slices.push(FileSlice { file, at: bytes.start, len, origin });
                        Records::Placeholder(len)
                    }
                };
                data.acquired_records.extend(ranges.into_iter().map(|it| AcquiredRecords {
                    first_offset: it.offsets.start,
                    last_offset: it.offsets.end - 1,
                    delivery_count: it.delivery_count,
                }));
            }
            Some(Err(Failure { code, message })) => {
                broker.share_partitions().sessions().on_failed(&sender.member, id);
                (data.error_code, data.error_message) = (code.code(), message);
            }
            None => {}
        }
        let code = if data.error_code == 0 { data.acknowledge_error_code } else { data.error_code };
        if let Some((leader_id, leader_epoch)) = sender.leader_after(code, id) {
            data.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
            leaders.insert(leader_id);
        }
        match responses.last_mut().filter(|it| it.topic_id == id.0) {
            Some(topic) => topic.partitions.push(data),
            None => responses
                .push(ShareFetchableTopicResponse { topic_id: id.0, partitions: vec![data] }),
        }
    }
    let endpoint = |(node_id, host, port, rack)| NodeEndpoint { node_id, host, port, rack };
    let response = ShareFetchResponse {
        acquisition_lock_timeout_ms: sender.options.config.lock_duration_ms,
        responses,
        node_endpoints: sender.endpoints(&leaders).into_iter().map(endpoint).collect(),
        ..ShareFetchResponse::default()
    };
    (response, slices)
}
