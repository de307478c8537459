//! Fetch (key 1), versions 4 to 18: records of partitions of this broker, as they are stored.
//!
//!    7  fetch sessions (`fetches/fetch_sessions`)
//!   11  a consumer names its rack, and may read followers (KIP-392)
//!   12  finds diverging logs, by the epoch of the last fetched record
//!   13  topics named by id
//!   16  the response names the leader if this broker is not it (KIP-951)
//!
//! The response has whole batches, beginning with the one that contains the offset; the client skips the
//! records before it. With fewer than `min_bytes`, the request waits (`fetch/read`). When very many
//! do, it is suspended instead, and runs again later (`fetches/suspended_fetches`).

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{NodeId, TopicId};
use ottla_config::values::listener::ListenerRole;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_protocol::messages::fetch_response::{
    self, EpochEndOffset, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint,
    PartitionData,
};
use ottla_protocol::wire::{Records, Text};
use ottla_security::acl::Operation;

use self::read::limits::FetchLimits;
use self::read::{PartitionRead, ReadOutcome, read_partitions};
use super::clients::{TopicError, is_refusal};
use super::{FileSlice, ReceivedRequest, RequestContext, Response, ResponseEncoder, Stage, error};
use crate::api::meter;
use crate::fetches::fetch_sessions::{FetchSession, PartitionKey, SessionError, TopicKey};
use crate::fetches::suspended_fetches::UnansweredFetch;
use crate::peers::meters::Traffic;
use crate::replication::replica_fetchers::ACCEPTS_DURABLE_ENDS;
use crate::to_code::ToCode;

mod read;

const IDS_SINCE: i16 = 13;
const CURRENT_LEADER_SINCE: i16 = 16;

/// How one run of a fetch ends.
enum Run {
    Answered(Response),
    /// The fetch is to be suspended. It keeps only a session that its frame cannot rebuild.
    Unanswered(UnansweredFetch, Option<Box<FetchSession>>),
}

pub(super) fn handle(request: ReceivedRequest) -> Stage {
    Stage::Submitted(Box::pin(respond(request)))
}

async fn respond(request: ReceivedRequest) -> Response {
    let frame = request.frame.clone();
    let (ctx, mut request, encoder) = match request.decode::<FetchRequest>() {
        Ok(decoded) => decoded,
        Err(error) => return Response::Close(error),
    };
    if ctx.client.listener.role == ListenerRole::Controller {
        if let Err(code) = ctx.access(ApiKey::Fetch).check_cluster(Operation::ClusterAction) {
            let refused = FetchResponse { error_code: code.code(), ..FetchResponse::default() };
            return encoder.encode(&refused, Vec::new());
        }
        let (mut response, slice) =
            ctx.broker.quorum().fetch(request, &ctx.client.listener.name).await;
        if ctx.version < CURRENT_LEADER_SINCE {
            response.node_endpoints.clear();
        }
        return encoder.encode(&response, slice.map(FileSlice::from).into_iter().collect());
    }

    let env = ctx.broker.env();
    let begun = env.clock().now();
    let mut session = None;
    let mut waited = Duration::ZERO;
    let mut runs = 0;
    loop {
        let fetch;
        (fetch, session) = match run(&ctx, request, encoder, session, waited).await {
            Run::Answered(response) => return response,
            Run::Unanswered(fetch, session) => (fetch, session),
        };
        runs += 1;
        let empty_responses = ctx.broker.empty_responses();
        Box::pin(ctx.broker.suspended_fetches().suspend(env, empty_responses, fetch, runs)).await;

        request = frame.clone().body().expect("the same frame was decoded before");
        waited = env.clock().now().since(begun);
    }
}

/// A resumed fetch comes with the session that it has kept, and the time that it has waited.
async fn run(
    ctx: &RequestContext,
    mut request: FetchRequest,
    encoder: ResponseEncoder,
    kept: Option<Box<FetchSession>>,
    waited: Duration,
) -> Run {
    let access = ctx.access(ApiKey::Fetch);
    let (env, meter) = (ctx.broker.env(), meter::of_fetch(ctx, &request));
    let (by_id, now) = (ctx.version >= IDS_SINCE, env.clock().now());
    let is_admitted = meter.is_none_or(|meter| meter.admit_fetch(&mut request, now));
    let limits = FetchLimits::of(ctx, &request, access);
    if let Some(follower) = limits.reader.follower.filter(|_| !limits.reader.is_unauthorized) {
        ctx.broker.cluster().on_heard(follower.replica);
    }
    let owner = ctx.broker.authorizer().is_enabled().then(|| ctx.client.principal().clone());
    let begun = match kept {
        Some(session) => Ok(*session),
        None => ctx.broker.fetch_sessions().begin_as(owner, request, (by_id, now)),
    };
    let mut session = match begun {
        Ok(session) => session,
        Err(error) => return Run::Answered(encoder.encode(&session_error(error), Vec::new())),
    };
    let served = match is_admitted {
        true => match read_partitions(ctx, &mut session, &limits, waited).await {
            ReadOutcome::Served(served) => served,
            ReadOutcome::Unanswered(fetch) => {
                return Run::Unanswered(fetch, session.is_incremental().then(|| Box::new(session)));
            }
        },
        false => Vec::new(),
    };
    let is_follower = limits.reader.follower.is_some();
    for (_, read) in served.iter().filter(|(_, read)| read.is_throttled && read.len > 0) {
        ctx.broker.on_replicated(read.len.into(), read.is_in_sync);
    }
    let (draw, now) = (env.random_u64(), env.clock().now());
    let finished = ctx.broker.fetch_sessions().finish(session, draw, now);
    let (response, file_slices) = match finished {
        Ok(session_id) => build_response(ctx, session_id, served, is_follower),
        Err(error) => (session_error(error), Vec::new()),
    };
    Run::Answered(meter::encode_fetched(env, meter, encoder, &response, file_slices))
}

fn session_error(error: SessionError) -> FetchResponse {
    FetchResponse { error_code: error.to_code().code(), ..FetchResponse::default() }
}

fn build_response(
    ctx: &RequestContext,
    session_id: i32,
    served: Vec<(PartitionKey, PartitionRead)>,
    is_follower: bool,
) -> (FetchResponse, Vec<FileSlice>) {
    let image = ctx.broker.image();
    let mut assembly = ResponseBuilder {
        ctx,
        image: &image,
        is_follower,
        leaders: BTreeSet::new(),
        file_slices: vec![],
    };
    let (mut responses, mut last_topic) = (Vec::new(), None);
    for (key, served) in served {
        // File slices are in the order of the response, so a partition cannot move to an earlier entry of
        // its topic. A topic that is named again gets a second entry.
        if last_topic.as_ref() != Some(&key.topic) {
            let (topic, topic_id) = match &key.topic {
                TopicKey::Name(name) => (Text::new(name), TopicId::ZERO),
                TopicKey::Id(id) => (Text::default(), *id),
            };
            responses.push(FetchableTopicResponse { topic, topic_id, partitions: vec![] });
        }
        let response = responses.last_mut().expect("it was just pushed");
        response.partitions.push(assembly.partition(&key, served));
        last_topic = Some(key.topic);
    }
    // Followers know the leader from the metadata log.
    let node_endpoints = if is_follower { Vec::new() } else { assembly.endpoints() };
    let response = FetchResponse { session_id, responses, node_endpoints, ..Default::default() };
    (response, assembly.file_slices)
}

struct ResponseBuilder<'a> {
    ctx: &'a RequestContext,
    image: &'a MetadataImage,
    is_follower: bool,
    leaders: BTreeSet<NodeId>,
    file_slices: Vec<FileSlice>,
}

impl ResponseBuilder<'_> {
    fn partition(&mut self, key: &PartitionKey, served: PartitionRead) -> PartitionData {
        let code = error::versions::for_version(ApiKey::Fetch, self.ctx.version, served.error);
        let PartitionRead { at, origin, .. } = served;
        let slice = served.file.map(|file| FileSlice { file, at, len: served.len.into(), origin });

        let accepts_unsynced = self.is_follower && served.len > 0;
        let epoch_start_offset = match served.epoch_start {
            Some(start) => start.0,
            None if accepts_unsynced => ACCEPTS_DURABLE_ENDS,
            None => -1,
        };

        let mut data = PartitionData {
            partition_index: key.partition,
            error_code: code.code(),
            high_watermark: served.high_watermark.0,
            epoch_start_offset,
            accepts_unsynced,
            last_stable_offset: served.last_stable.0,
            log_start_offset: served.log_start.0,
            records: Some(served.downloaded.map_or_else(|| self.records(slice), Records::Bytes)),
            ..PartitionData::default()
        };
        data.aborted_transactions = served.aborted.map(|aborted| {
            let aborted = aborted.iter().map(|aborted| fetch_response::AbortedTransaction {
                producer_id: aborted.producer.0,
                first_offset: aborted.first.0,
            });
            aborted.collect()
        });
        if let Some((epoch, end)) = served.diverging {
            data.diverging_epoch = EpochEndOffset { epoch: epoch.0, end_offset: end.0 };
        }
        data.preferred_read_replica = served.preferred_replica.map_or(-1, |replica| replica.0);
        let known = match &key.topic {
            TopicKey::Name(name) => self.image.topic(name),
            TopicKey::Id(id) => self.image.topic_by_id(*id),
        };
        self.count(known.map(|topic| topic.id), served.error, served.len.into());
        if !self.is_follower && is_refusal(served.error) {
            let topic = match &key.topic {
                TopicKey::Name(name) => &**name,
                TopicKey::Id(_) => known.map_or("", |topic| &*topic.name),
            };
            let error = TopicError { topic, partition: Some(key.partition), code, message: None };
            self.ctx.on_refused(ApiKey::Fetch, error);
        }
        if let Some(partition) = known.and_then(|topic| topic.partition(key.partition))
            && self.ctx.version >= CURRENT_LEADER_SINCE
            && error::includes_current_leader(served.error.code())
        {
            data.current_leader = LeaderIdAndEpoch {
                leader_id: partition.leader.map_or(-1, |leader| leader.0),
                leader_epoch: partition.leader_epoch.0,
            };
            self.leaders.extend(partition.leader);
        }
        data
    }

    fn count(&self, topic: Option<TopicId>, code: ErrorCode, bytes: u64) {
        let meters = self.ctx.broker.meters();
        meters.count(topic, |traffic| {
            traffic.add(Traffic::Fetches, 1);
            match self.is_follower {
                _ if error::is_failure(code) => traffic.add(Traffic::FailedFetches, 1),
                true => meters.replication_bytes_out.add(bytes),
                false => traffic.add(Traffic::BytesOut, bytes),
            }
        });
    }

    fn records(&mut self, slice: Option<FileSlice>) -> Records {
        let Some(slice) = slice.filter(|slice| slice.len > 0) else { return Records::default() };
        let placeholder = Records::Placeholder(slice.len);
        self.file_slices.push(slice);
        placeholder
    }

    fn endpoints(&self) -> Vec<NodeEndpoint> {
        let named = |node: &NodeId| self.leaders.contains(node);
        let endpoints = self.ctx.alive_brokers(self.image).filter(|(broker, _)| named(&broker.id));
        let endpoints = endpoints.map(|(broker, endpoint)| NodeEndpoint {
            node_id: broker.id.0,
            host: Text::new(&endpoint.host),
            port: i32::from(endpoint.port),
            rack: broker.rack.as_deref().map(Text::new),
        });
        endpoints.collect()
    }
}
