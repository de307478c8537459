//! Charges a request to the quotas of its client, and finds the pause that its response names.
//!
//! A request is served at once, also above a quota. Its response has the pause as `throttle_time_ms`, and for
//! that long its connection is muted: it starts no request (KIP-219). Only a fetch may be answered empty instead.
//! A request of a client without a quota has no meter.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::clock::DynClock;
use ottla_base::types::Instant;
use ottla_config::values::listener::ListenerRole;
use ottla_metadata::quotas::QuotaKind;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_protocol::mirror;
use ottla_protocol::wire::{Message, Text};
use ottla_security::acl::Operation;

use super::{
    ClientInfo, FileSlice, ReceivedRequest, RequestContext, Response, ResponseEncoder, Stage, table,
};
use crate::clients::client_throttle::{Client, ClientThrottle, FetchAllowance};

/// Reading a request from its socket and writing the response are not measured. They count as this much.
const SOCKET_TIME: Duration = Duration::from_micros(25);
/// A connection is muted no longer, because a peer that has vanished is noticed only afterwards.
const MUTE_MAX: Duration = Duration::from_secs(600);
/// From this version on, only brokers send AddPartitionsToTxn.
const VERIFIES_SINCE: i16 = 4;

/// What quotas have done to one connection.
#[derive(Debug, Default)]
pub struct ConnectionThrottle {
    /// In nanoseconds of the clock; zero if it is not muted.
    muted_until: AtomicU64,
    /// Its last fetch was given a pause.
    has_paused: AtomicBool,
}

impl ConnectionThrottle {
    pub fn mute(&self, pause: Duration, now: Instant) {
        let until = now.after(pause.min(MUTE_MAX)).0.as_nanos() as u64;
        self.muted_until.fetch_max(until, Ordering::Relaxed);
    }

    pub fn unmute(&self) {
        self.muted_until.store(0, Ordering::Relaxed);
    }

    /// The end of the mute, which may have passed.
    #[inline]
    pub fn muted_until(&self) -> Option<Instant> {
        let nanos = self.muted_until.load(Ordering::Relaxed);
        (nanos > 0).then(|| Instant(Duration::from_nanos(nanos)))
    }
}

/// The time of the request is charged when this is dropped.
pub(super) struct Meter {
    throttle: Arc<ClientThrottle>,
    client: Arc<ClientInfo>,
    client_id: Text,
    has_time_quota: bool,
    /// A fetch that is answered empty costs nothing, or asking again would keep its client in debt.
    is_turned_away: AtomicBool,
    /// For the bytes of a Produce request, and for the time of earlier requests.
    pause: Duration,
    /// The time that the request has taken, and when it last ran. `None` if it is exempt.
    spent: Mutex<Option<(Duration, Instant)>>,
}

/// Serves a request of `size` bytes while some quota is set.
pub(super) fn dispatch(mut request: ReceivedRequest, size: usize) -> Stage {
    let ctx = &request.ctx;
    let clock = ctx.broker.env().clock().clone();
    let api = match request.frame.api {
        // The records of a mirror count as those of a producer.
        ApiKey::Envelope if mirror::is_call(&request.frame) => ApiKey::Produce,
        api => api,
    };
    let is_exempt = match api {
        _ if ctx.client.listener.role == ListenerRole::Controller => true,
        ApiKey::WriteTxnMarkers
        | ApiKey::Envelope
        | ApiKey::InitializeShareGroupState
        | ApiKey::ReadShareGroupState
        | ApiKey::WriteShareGroupState
        | ApiKey::DeleteShareGroupState
        | ApiKey::ReadShareGroupStateSummary => is_broker(ctx),
        ApiKey::AddPartitionsToTxn => ctx.version >= VERIFIES_SINCE && is_broker(ctx),
        _ => false,
    };
    let client = (&ctx.client, ctx.client_id.as_deref().unwrap_or_default());
    let start = || Meter::start(ctx.broker.client_throttle(), client, (api, size), clock.now());
    request.ctx.meter = if is_exempt { None } else { start().map(Arc::new) };
    let Some(meter) = request.ctx.meter.clone().filter(|meter| meter.has_time_quota) else {
        return table::dispatch(request);
    };
    let stage = meter.time(&clock, || table::dispatch(request));
    timed(stage, meter, clock)
}

/// Whether the client may do what brokers do. Replication and transactions must not wait for a client's quota.
fn is_broker(ctx: &RequestContext) -> bool {
    ctx.access(ApiKey::Fetch).allows_cluster(Operation::ClusterAction)
}

/// Measures each poll of the request. Waiting, for records or for a disk, is free.
fn timed(stage: Stage, meter: Arc<Meter>, clock: DynClock) -> Stage {
    match stage {
        Stage::Submitting(next) => Stage::Submitting(Box::pin(async move {
            timed(meter.time_polls(&clock, next).await, meter, clock)
        })),
        Stage::Submitted(response) => {
            Stage::Submitted(Box::pin(async move { meter.time_polls(&clock, response).await }))
        }
        Stage::Answered(response) => Stage::Answered(response),
    }
}

/// The meter of a fetch, unless it comes from a follower.
pub(super) fn of_fetch<'a>(ctx: &'a RequestContext, request: &FetchRequest) -> Option<&'a Meter> {
    let meter = ctx.meter.as_deref()?;
    let is_follower = request.replica_id.max(request.replica_state.replica_id) >= 0;
    if is_follower && is_broker(ctx) {
        *meter.spent.lock().expect("nothing panics while it holds it") = None;
        return None;
    }
    Some(meter)
}

/// Encodes a response with records, and charges its length: it does not matter where the records came from.
pub(super) fn encode_fetched(
    env: &DynEnv,
    meter: Option<&Meter>,
    encoder: ResponseEncoder,
    response: &impl Message,
    slices: Vec<FileSlice>,
) -> Response {
    let encode = |throttle_time_ms, slices| {
        ResponseEncoder { throttle_time_ms, ..encoder }.encode::<_>(response, slices)
    };
    match (encode(0, slices), meter) {
        (Response::Send(sent), Some(meter)) => {
            match meter.on_fetched(sent.encoded.len, env.clock().now()) {
                0 => Response::Send(sent),
                pause_ms => encode(pause_ms, sent.file_slices),
            }
        }
        (response, _) => response,
    }
}

/// For a write that has no connection which could be muted: refuses it while its client is above the quota.
pub(super) fn admit_write(
    throttle: &ClientThrottle,
    client: Client<'_>,
    now: Instant,
) -> Result<(), ErrorCode> {
    let is_within = throttle.debt(QuotaKind::Produce, client, now).is_zero();
    if is_within { Ok(()) } else { Err(ErrorCode::ThrottlingQuotaExceeded) }
}

/// Charges work that is done for a client outside of any request. Its next request names the pause.
pub(super) fn on_worked(
    throttle: &ClientThrottle,
    client: Client<'_>,
    begun: Instant,
    now: Instant,
) {
    throttle.charge(QuotaKind::Request, client, now.since(begun).as_nanos() as u64, now);
}

impl Meter {
    fn start(
        throttle: &Arc<ClientThrottle>,
        (client, client_id): (&Arc<ClientInfo>, &str),
        (api, size): (ApiKey, usize),
        now: Instant,
    ) -> Option<Meter> {
        let names = (client.principal().name(), client_id);
        let has_time_quota = throttle.has_quota(QuotaKind::Request, names);
        let has_byte_quota = match api {
            ApiKey::Produce => throttle.has_quota(QuotaKind::Produce, names),
            ApiKey::Fetch | ApiKey::ShareFetch => throttle.has_quota(QuotaKind::Fetch, names),
            _ => false,
        };
        if !has_time_quota && !has_byte_quota {
            return None;
        }
        let mut pause = throttle.request_pause(names, now);
        if api == ApiKey::Produce {
            pause = pause.max(throttle.charge(QuotaKind::Produce, names, size as u64, now));
            // More Produce requests could start before this one has a response, if it gets any.
            if !pause.is_zero() {
                client.throttle.mute(pause, now);
                client.record.on_paused(now.after(pause));
            }
        }
        Some(Meter {
            throttle: throttle.clone(),
            client: client.clone(),
            client_id: Text::new(client_id),
            has_time_quota,
            is_turned_away: AtomicBool::new(false),
            pause,
            spent: Mutex::new(has_time_quota.then_some((SOCKET_TIME, now))),
        })
    }

    fn names(&self) -> Client<'_> {
        (self.client.principal().name(), &self.client_id)
    }

    /// For the response to any request but a fetch.
    pub(super) fn throttle_time_ms(&self) -> i32 {
        millis(self.pause)
    }

    /// Runs `work`, and counts its time.
    pub(super) fn time<T>(&self, clock: &impl Clock, work: impl FnOnce() -> T) -> T {
        let begun = clock.now();
        let result = work();
        let now = clock.now();
        if let Some((spent, at)) =
            &mut *self.spent.lock().expect("nothing panics while it holds it")
        {
            (*spent, *at) = (*spent + now.since(begun), now);
        }
        result
    }

    async fn time_polls<T>(
        &self,
        clock: &impl Clock,
        mut future: Pin<Box<dyn Future<Output = T> + Send>>,
    ) -> T {
        poll_fn(|cx| self.time(clock, || future.as_mut().poll(cx))).await
    }

    /// Limits a fetch to what the quota allows. `false` if it must be answered empty.
    ///
    /// A connection that has paused gets records, even if others have used the quota meanwhile, and a fetch always
    /// gets its first batch. So every consumer makes progress, and its next pause pays for that.
    pub(super) fn admit_bytes(&self, requested: &mut i32, now: Instant) -> bool {
        let Some(allowance) = self.throttle.fetch_allowance(self.names(), now) else { return true };
        let bytes_max = i32::try_from(allowance.bytes_max).unwrap_or(i32::MAX);
        *requested = bytes_max.min(*requested);
        let is_admitted =
            allowance.pause.is_zero() || self.client.throttle.has_paused.load(Ordering::Relaxed);
        self.is_turned_away.store(!is_admitted, Ordering::Relaxed);
        is_admitted
    }

    pub(super) fn admit_fetch(&self, request: &mut FetchRequest, now: Instant) -> bool {
        if self.admit_bytes(&mut request.max_bytes, now) {
            return true;
        }
        // The first response of a session must name all partitions, so this request opens none.
        if request.session_epoch == 0 {
            request.session_epoch = -1;
        }
        false
    }

    /// `None` if the client has no quota for fetching.
    pub(super) fn fetch_allowance(&self, now: Instant) -> Option<FetchAllowance> {
        self.throttle.fetch_allowance(self.names(), now)
    }

    /// Charges the response to a fetch, and returns its `throttle_time_ms`.
    pub(super) fn on_fetched(&self, bytes: u64, now: Instant) -> i32 {
        let bytes = if self.is_turned_away.load(Ordering::Relaxed) { 0 } else { bytes };
        let pause = self.throttle.charge(QuotaKind::Fetch, self.names(), bytes, now);
        self.client.throttle.has_paused.store(!pause.is_zero(), Ordering::Relaxed);
        millis(pause.max(self.pause))
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if let Ok(Some((spent, at))) = self.spent.get_mut().map(|spent| *spent) {
            self.throttle.charge(QuotaKind::Request, self.names(), spent.as_nanos() as u64, at);
        }
    }
}

fn millis(pause: Duration) -> i32 {
    i32::try_from(pause.as_millis()).unwrap_or(i32::MAX)
}
