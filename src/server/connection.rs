//! One connection: reads requests, and writes responses in the order of the requests.
//!
//! One task does everything. A request starts when its frame is complete and its class (`api/table`) allows
//! it to run together with those in flight. Produce requests may, so that they share one flush, and a
//! follower's acknowledgement may pass its waiting fetch. Any other
//! request waits for the earlier responses, as if the connection were muted. The task waits only for the
//! oldest response, and sends all that are ready in one vectored write.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ottla_base::env::clock::{Clock, Elapsed};
use ottla_base::env::disk::File;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::types::Instant;
use ottla_broker::api::response_size::ResponseSize;
use ottla_broker::api::table::Class;
use ottla_broker::api::{self, ClientInfo, EncodedResponse, Response, Stage};
use ottla_broker::queues::share_partitions::EndedBy;
use ottla_config::values::listener::ListenerRole;
use ottla_protocol::api::ApiKey;
use ottla_protocol::wire::writer::Chunk;
use ottla_security::acl::Operation;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::sync::oneshot;

use self::close_reason::CloseReason;
use self::incoming::IncomingFrame;
use self::memory::{MemoryPermit, Purpose, RequestMemory, SMALL_BYTES_MAX};
use self::request_permit::RequestPermit;
use self::slices::Slice;
use super::listener::Shared;
use super::login::handshake::Established;
use super::login::wire::Wire;
use super::login::{Admission, Session};

pub(crate) mod close_reason;
pub(crate) mod incoming;
pub(crate) mod memory;
mod mute;
mod renewal;
mod request_permit;
mod slices;
mod threads;

/// The smallest buffer for a read. It grows while reads fill it, and shrinks again.
const READ_BYTES_MIN: usize = 4 << 10;
const READ_BYTES_MAX: usize = 32 << 10;
/// The most slices of one vectored write (the system allows 1024).
const SLICES_MAX: usize = 256;
pub const READ_STALL_BYTES: usize = 4 << 10;
/// A peer that holds memory while others wait for some must send at least this much a second.
const CONTENDED_BYTES_PER_SEC_MIN: u64 = 64 << 10;
/// A peer that holds memory while others wait for some is disconnected if it reads nothing for this long.
const CONTENDED_STALL_MAX: Duration = Duration::from_secs(2);
/// Smaller responses are not counted in the memory pool.
const RESPONSE_BYTES_UNCOUNTED: u64 = 16 << 10;

struct InFlight {
    stage: Stage,
    class: Class,
    /// The code of its API, and when it began.
    begun: (i16, Instant),
    /// Released when the response is written.
    permit: RequestPermit,
}

/// Waits for the memory that the next step needs.
type PendingPermit = Pin<Box<dyn Future<Output = MemoryPermit> + Send>>;

pub struct Connection {
    shared: Arc<Shared>,
    client: Arc<ClientInfo>,
    memory: Arc<RequestMemory>,
    /// The peer is another broker, and `memory` is that of brokers.
    is_broker: bool,
    wire: Wire,
    /// Set on a listener with SASL.
    session: Option<Box<Session>>,
    read_bytes: usize,
    /// The number of complete frames, and the size of the last one.
    frames: u64,
    last_frame_size: usize,
    /// Taken for the frame at the front of `buffer`.
    permit: Option<MemoryPermit>,
    /// Kept between events, because it has a position in a queue.
    pending_permit: Option<PendingPermit>,
    /// The peer has closed its sending half. It may still read responses.
    peer_finished: bool,
    in_flight: VecDeque<InFlight>,
    /// Brings the memory that the request in flight has taken for its response. Such a request
    /// overlaps with no other.
    response_permit: Option<oneshot::Receiver<MemoryPermit>>,
    /// Taken for the answers that are being written.
    unsent_permits: Vec<MemoryPermit>,
    slice: Slice,
    /// Counts this connection in the metrics.
    _metered: Arc<()>,
}

/// The reason why the frame at the front of the buffer has to wait.
#[derive(Clone, Copy)]
enum WaitsFor {
    /// How many bytes are missing, and how many may be read at most.
    Bytes(usize, Option<usize>),
    Memory,
    /// The frame waits for the requests in flight: a request of this class must not run together with them.
    Others(Class),
    /// Its client has exceeded a quota.
    Unmute,
}

/// What had arrived at a certain time.
struct Progress {
    at: Instant,
    frames: u64,
    /// Bytes of the incomplete frame.
    bytes: usize,
}

/// What a connection keeps from others while it writes.
#[derive(Clone, Copy)]
struct HeldMemory {
    for_large_request: bool,
    /// Memory goes to the first in the queue, also if that one is busy writing.
    is_queued: bool,
    for_responses: bool,
}

impl HeldMemory {
    fn is_wanted(self, memory: &RequestMemory) -> bool {
        let others_wait = memory.large_waiters() > usize::from(self.is_queued);
        (self.for_responses && !memory.has_response_room())
            || ((self.for_large_request || self.is_queued) && others_wait)
    }
}

enum Event {
    Read(io::Result<usize>),
    MemoryReserved(MemoryPermit),
    RequestAdvanced,
    IdleTimer,
    Shutdown,
}

impl Connection {
    pub(crate) fn new(shared: Arc<Shared>, established: Established) -> Connection {
        let Established { wire, client, session, .. } = established;
        let memory = match client.listener.role {
            ListenerRole::Controller => shared.controller_memory.clone(),
            ListenerRole::Client | ListenerRole::InterBroker => shared.memory.clone(),
        };
        let memory = memory.as_seen_by(&client.spender());
        Connection {
            _metered: shared.broker.meters().on_connected(&client.listener.name),
            shared,
            client,
            memory,
            is_broker: false,
            wire,
            session,
            read_bytes: READ_BYTES_MIN,
            frames: 0,
            last_frame_size: 0,
            permit: None,
            pending_permit: None,
            peer_finished: false,
            in_flight: VecDeque::new(),
            response_permit: None,
            unsent_permits: Vec::new(),
            slice: Slice::default(),
        }
    }

    /// Serves the peer until one side closes the connection.
    pub async fn run(mut self) -> CloseReason {
        let slice = self.slice.clone();
        let shared = self.shared.clone();
        let Err(reason) = {
            let serving = pin!(self.serve());
            slice.time(shared.env.clock(), serving).await
        };
        if reason.is_failure_of_peer() && !self.shared.shutdown.is_set() {
            self.client.share_sessions.close(EndedBy::Member);
        }
        reason
    }

    async fn serve(&mut self) -> Result<Infallible, CloseReason> {
        let shared = self.shared.clone();
        let clock = shared.env.clock();
        let idle_max = shared.limits.idle_max;
        let buffer_idle_max = shared.env.duration(Bound::IdleBuffer);
        let mut active = clock.now();
        let mut idle_timer = pin!(clock.sleep_until(active.after(buffer_idle_max.min(idle_max))));
        let mut shutdown = pin!(self.ending());
        let mut buffer_freed = false;
        let mut progress = self.progress(active);
        loop {
            let waits_for = self.start_requests().await?;
            self.write_responses().await?;
            let busy = !self.in_flight.is_empty();
            let stopping = self.check_ending()?;
            match waits_for {
                WaitsFor::Others(class) if self.may_begin(class) => continue,
                WaitsFor::Unmute if !busy => {
                    Box::pin(self.wait_while_muted()).await?;
                    active = clock.now();
                    progress = self.progress(active);
                    continue;
                }
                WaitsFor::Bytes(..) if self.peer_finished && !busy => {
                    return Err(self.peer_closed());
                }
                _ => {}
            }
            match self.next_event(waits_for, stopping, idle_timer.as_mut(), shutdown.as_mut()).await
            {
                Event::Read(Ok(0)) => self.on_peer_finished(),
                Event::Read(Err(error)) => return Err(error.into()),
                Event::Read(Ok(count)) => {
                    active = clock.now();
                    self.adapt_read_size(count);
                    if buffer_freed {
                        buffer_freed = false;
                        progress = self.progress(active);
                        idle_timer.set(clock.sleep_until(active.after(buffer_idle_max)));
                    }
                }
                Event::MemoryReserved(permit) => {
                    (self.permit, self.pending_permit) = (Some(permit), None);
                    progress = self.progress(clock.now());
                }
                Event::RequestAdvanced => active = clock.now(),
                Event::Shutdown => {}
                Event::IdleTimer => {
                    let now = clock.now();
                    // The peer waits for the broker, so it is not idle. After a close it may be gone.
                    let waits = if self.peer_finished { self.owes_response() } else { busy };
                    if waits || self.pending_permit.is_some() {
                        active = now;
                    }
                    let idle = now.since(active);
                    self.check_progress(&mut progress, now)?;
                    if idle >= idle_max {
                        return Err(CloseReason::Idle(idle));
                    }
                    buffer_freed = idle >= buffer_idle_max && self.wire.buffer.is_empty();
                    if buffer_freed {
                        self.wire.buffer = BytesMut::new();
                        self.read_bytes = READ_BYTES_MIN;
                    }
                    let end = active.after(idle_max);
                    let look = if buffer_freed { end } else { now.after(buffer_idle_max).min(end) };
                    idle_timer.set(clock.sleep_until(look));
                }
            }
        }
    }

    /// The client chose how long a long poll waits. Every other response is our task.
    fn owes_response(&self) -> bool {
        self.in_flight.iter().any(|request| !request.class.is_long_poll())
    }

    fn on_peer_finished(&mut self) {
        self.peer_finished = true;
        self.client.share_sessions.close(EndedBy::Member);
    }

    fn peer_closed(&self) -> CloseReason {
        if self.wire.buffer.is_empty() {
            CloseReason::PeerClosed
        } else {
            CloseReason::PeerClosedWithinFrame
        }
    }

    fn progress(&self, at: Instant) -> Progress {
        Progress { at, frames: self.frames, bytes: self.wire.buffer.len() }
    }

    /// Closes a connection that keeps others waiting for memory, or that does not finish its frame.
    fn check_progress(&self, before: &mut Progress, now: Instant) -> Result<(), CloseReason> {
        let reached = self.progress(now);
        let is_next = reached.frames > before.frames;
        let bytes = if is_next { usize::MAX } else { reached.bytes.saturating_sub(before.bytes) };
        let time = now.since(before.at);
        if !self.owes_response() {
            let is_wanted = self.holds(MemoryPermit::has_waiters);
            if is_wanted && (bytes as u64) < CONTENDED_BYTES_PER_SEC_MIN * time.as_secs() {
                return Err(CloseReason::TooSlow(time));
            }
            let is_within = !self.wire.buffer.is_empty() && self.in_flight.is_empty();
            if is_within && self.pending_permit.is_none() && bytes < READ_STALL_BYTES {
                let is_over = time >= self.shared.env.duration(Bound::ReadStall);
                return if is_over { Err(CloseReason::ReadStalled(time)) } else { Ok(()) };
            }
        }
        *before = reached;
        Ok(())
    }

    /// A read that filled its buffer may have left bytes behind, so the next one gets more room.
    fn adapt_read_size(&mut self, count: usize) {
        if self.wire.buffer.len() == self.wire.buffer.capacity() && count >= self.read_bytes {
            self.read_bytes = (2 * self.read_bytes).min(READ_BYTES_MAX);
        } else if count < self.read_bytes / 4 {
            self.read_bytes = (self.read_bytes / 2).max(READ_BYTES_MIN);
        }
    }

    async fn next_event(
        &mut self,
        waits_for: WaitsFor,
        stopping: bool,
        idle_timer: Pin<&mut (impl Future<Output = ()> + Send)>,
        shutdown: Pin<&mut (impl Future<Output = ()> + Send)>,
    ) -> Event {
        let (in_flight, pending_permit) = (&mut self.in_flight, &mut self.pending_permit);
        let busy = !in_flight.is_empty();
        let buffer = &mut self.wire.buffer;
        let mut readable = 0;
        if let WaitsFor::Bytes(missing, end) = waits_for
            && !self.peer_finished
        {
            make_room(buffer, missing, end, self.read_bytes);
            readable = end.unwrap_or(usize::MAX);
        }
        let mut buffer = buffer.limit(readable);
        tokio::select! {
            biased;
            () = poll_fn(|cx| poll_in_flight(in_flight, cx)), if busy => Event::RequestAdvanced,
            read = self.wire.reader.read_buf(&mut buffer), if readable > 0 && !stopping => Event::Read(read),
            permit = poll_fn(|cx| poll_permit(pending_permit, cx)), if !stopping => Event::MemoryReserved(permit),
            () = shutdown, if !stopping => Event::Shutdown,
            () = idle_timer => Event::IdleTimer,
        }
    }

    /// Starts every request whose frame is complete and which may begin now.
    async fn start_requests(&mut self) -> Result<WaitsFor, CloseReason> {
        loop {
            if self.pending_permit.is_some() {
                return Ok(WaitsFor::Memory);
            }
            if self.is_muted() {
                return Ok(WaitsFor::Unmute);
            }
            let size_max = self.shared.limits.frame_bytes_max;
            let Some(incoming) =
                IncomingFrame::peek(&self.wire.buffer, size_max, self.last_frame_size)?
            else {
                return Ok(WaitsFor::Bytes(1, None));
            };
            // A frame behind a long poll takes no memory yet: a suspended fetch may need it.
            let IncomingFrame { size, class, .. } = incoming;
            let passes_fetch = self.may_pass_fetch(incoming);
            if incoming.is_whole() && !passes_fetch && !self.may_begin(class) {
                return Ok(WaitsFor::Others(class));
            }
            self.recognize_broker();
            let (purpose, bytes) = incoming.memory_needed();
            if !self.reserve_memory(purpose, bytes) {
                return Ok(WaitsFor::Memory);
            }
            if !incoming.is_whole() {
                return Ok(self.prepare_read(incoming).await);
            }
            if let Some(session) = &self.session {
                let is_handshake =
                    self.wire.buffer[4..].starts_with(&ApiKey::SaslHandshake.code().to_be_bytes());
                match session.admit(is_handshake, self.shared.env.clock()) {
                    Admission::Serve => {}
                    _ if !self.in_flight.is_empty() => return Ok(WaitsFor::Others(Class::Plain)),
                    Admission::Expired => return Err(CloseReason::SessionExpired),
                    Admission::Revoked => return Err(CloseReason::Revoked),
                    Admission::Renew => {
                        Box::pin(self.renew_session()).await?;
                        continue;
                    }
                }
            }
            self.wire.buffer.advance(4);
            let frame = self.wire.buffer.split_to(size).freeze();
            if incoming.is_large() {
                // Otherwise the few bytes behind the frame would keep all of its memory.
                let rest = std::mem::replace(
                    &mut self.wire.buffer,
                    BytesMut::with_capacity(self.read_bytes),
                );
                self.wire.buffer.extend_from_slice(&rest);
            }
            // A client that waits for each small response gives its thread away by itself.
            if incoming.is_large() || !self.wire.buffer.is_empty() {
                self.share_thread().await;
            }
            self.frames += 1;
            self.last_frame_size = size;
            let api = frame.first_chunk().map_or(-1, |code| i16::from_be_bytes(*code));
            let now = self.shared.env.clock().now();
            let begun = (api, now);
            self.client.record.on_request(size, now);
            let permit = self.permit.take().expect("taken when the frame was whole");
            let permit = RequestPermit::new(&self.memory, incoming, permit);
            let stage = self.start(api, frame, incoming, &permit);
            // Behind the fetch, an acknowledgement would keep the next one out.
            if !(passes_fetch && matches!(stage, Stage::Answered(Response::NoOp))) {
                self.in_flight.push_back(InFlight { stage, class, begun, permit });
            }
        }
    }

    /// Whether the frame may be the acknowledgement of a follower whose fetch waits here.
    fn may_pass_fetch(&self, incoming: IncomingFrame) -> bool {
        let is_fetch = |request: &InFlight| request.begun.0 == ApiKey::Fetch.code();
        incoming.is_envelope && self.is_broker && self.in_flight.back().is_some_and(is_fetch)
    }

    /// Moves the connection of another broker to the memory of brokers. Anybody can send a node's
    /// client id, so the peer also needs the right to replicate.
    fn recognize_broker(&mut self) {
        let holds_memory = self.permit.is_some() || !self.in_flight.is_empty();
        if self.is_broker
            || holds_memory
            || self.client.listener.role == ListenerRole::Controller
            || !self.wire.names_node()
        {
            return;
        }

        let access = self.shared.broker.access(self.client.principal(), self.client.peer.ip(), "");
        if access.allows_cluster(Operation::ClusterAction) {
            self.is_broker = true;
            self.client.record.on_node_recognized();
            self.memory = self.shared.broker_memory.clone().as_seen_by(&self.client.spender());
        }
    }

    /// Whether the frame has the memory that it needs. If not, this puts it in the queue.
    fn reserve_memory(&mut self, purpose: Purpose, bytes: usize) -> bool {
        if self.memory.try_reserve(purpose, &mut self.permit, bytes) {
            return true;
        }
        let (memory, permit) = (self.memory.clone(), self.permit.take());
        let raise = async move { memory.reserve(purpose, permit, bytes).await };
        self.pending_permit = Some(Box::pin(raise));
        false
    }

    /// Whether a request of this class may run together with those in flight.
    fn may_begin(&self, class: Class) -> bool {
        let Some(newest) = self.in_flight.back() else { return true };
        class.overlaps()
            && newest.class.overlaps()
            && !matches!(newest.stage, Stage::Submitting(_))
            && !self.shared.env.reaches(Bound::RequestsInFlight, self.in_flight.len())
    }

    /// A Produce request appends here, before the next one is looked at.
    fn start(
        &mut self,
        api: i16,
        frame: Bytes,
        incoming: IncomingFrame,
        permit: &RequestPermit,
    ) -> Stage {
        let (broker, client) = (self.shared.broker.clone(), self.client.clone());
        let size = ResponseSize::of(&broker, api, &frame, SMALL_BYTES_MAX);
        match api::handle_with(broker, client, frame, permit.fetch_memory()) {
            Stage::Submitted(response) => {
                Stage::Submitted(self.schedule(api, incoming, size, response))
            }
            stage => stage,
        }
    }

    /// Writes the responses that are ready, up to the first that is not.
    async fn write_responses(&mut self) -> Result<(), CloseReason> {
        let mut slices = VecDeque::new();
        loop {
            let in_flight = &mut self.in_flight;
            let oldest = poll_fn(|cx| Poll::Ready(pop_answered(in_flight, cx))).await;
            let Some((response, (api, begun))) = oldest else { break };
            let now = self.shared.env.clock().now();
            self.shared.broker.meters().on_response(api, now.since(begun));
            match response {
                Response::NoOp => {}
                Response::Close(error) => {
                    self.write_all(&mut slices).await?;
                    self.flush().await?;
                    return Err(CloseReason::Request(error));
                }
                Response::Send(response) => {
                    self.client.record.on_response(response.encoded.len, now);
                    self.write_response(response, &mut slices).await?;
                }
            }
        }
        self.write_all(&mut slices).await?;
        self.flush().await?;
        self.unsent_permits.clear();
        Ok(())
    }

    /// Only a writer that encrypts holds bytes back, so most flushes need no timer.
    async fn flush(&mut self) -> Result<(), CloseReason> {
        let writer = &mut self.wire.writer;
        match poll_fn(|cx| Poll::Ready(Pin::new(&mut *writer).poll_flush(cx))).await {
            Poll::Ready(flushed) => Ok(flushed?),
            Poll::Pending => {
                let held = self.held_memory();
                let flushing = poll_fn(|cx| Pin::new(&mut self.wire.writer).poll_flush(cx));
                Box::pin(until_stalled(&self.shared.env, &self.memory, held, flushing)).await
            }
        }
    }

    /// The last bytes stay in `slices` and leave with the next write.
    async fn write_response(
        &mut self,
        response: EncodedResponse,
        slices: &mut VecDeque<Bytes>,
    ) -> Result<(), CloseReason> {
        if response.throttle_time_ms > 0 {
            let pause = Duration::from_millis(response.throttle_time_ms as u64);
            let now = self.shared.env.clock().now();
            self.client.throttle.mute(pause, now);
            self.client.record.on_paused(now.after(pause));
        }
        let in_files: u64 = response.file_slices.iter().map(|slice| slice.len).sum();
        self.charge_response(response.encoded.len - in_files);
        let mut file_slices = response.file_slices.into_iter();
        let (mut copied, mut in_parts) = (0, false);
        for piece in response.encoded.chunks {
            match piece {
                Chunk::Bytes(bytes) => slices.push_back(bytes),
                Chunk::Placeholder(len) => {
                    let slice = file_slices.next().expect("each placeholder has its file slice");
                    assert_eq!(slice.len, len, "a placeholder has the length of its slice");
                    match try_copy(&self.shared.env, &slice) {
                        Some(bytes) => {
                            if is_beyond_copy(&self.shared.env, copied + len) {
                                self.write_all(slices).await?;
                                copied = 0;
                            }
                            copied += len;
                            slices.push_back(bytes);
                        }
                        None => {
                            if !std::mem::replace(&mut in_parts, true) {
                                self.shared.env.expect_more(&mut self.wire.writer, true);
                            }
                            self.write_all(slices).await?;
                            self.write_file_slice(slice).await?;
                        }
                    }
                }
            }
        }
        assert!(file_slices.next().is_none(), "each placeholder has its file slice");
        if in_parts {
            self.write_all(slices).await?;
            self.shared.env.expect_more(&mut self.wire.writer, false);
        }
        Ok(())
    }

    /// Keeps the memory of a response until it is written, and takes what its request has not.
    fn charge_response(&mut self, bytes: u64) {
        let reserved = self.response_permit.take().and_then(|mut permit| permit.try_recv().ok());
        if bytes <= RESPONSE_BYTES_UNCOUNTED {
            return;
        }

        let missing =
            (bytes as usize).saturating_sub(reserved.as_ref().map_or(0, MemoryPermit::bytes));
        self.unsent_permits.extend(reserved);
        if missing > 0 {
            self.unsent_permits.extend(self.memory.reserve_response(missing));
        }
    }

    /// Whether the next frame or a request in flight holds memory that passes `test`.
    fn holds(&self, test: impl Fn(&MemoryPermit) -> bool) -> bool {
        self.permit.iter().any(&test)
            || self.in_flight.iter().any(|request| request.permit.holds(&test))
    }

    fn held_memory(&self) -> HeldMemory {
        HeldMemory {
            for_large_request: self.holds(|permit| self.memory.is_large(permit)),
            is_queued: self.pending_permit.is_some(),
            for_responses: !self.unsent_permits.is_empty(),
        }
    }

    async fn write_file_slice(&mut self, slice: api::FileSlice) -> Result<(), CloseReason> {
        let held = self.held_memory();
        let (mut at, end) = (slice.at, slice.at + slice.len);
        while at < end {
            self.share_thread().await;
            let env = &self.shared.env;
            let sending = env.send_file(&mut self.wire.writer, &slice.file, at, end - at);
            let broker = &self.shared.broker;
            let sending =
                async { sending.await.inspect_err(|error| slice.on_send_failed(broker, error)) };
            at += until_stalled(env, &self.memory, held, sending).await?;
        }
        Ok(())
    }

    async fn write_all(&mut self, slices: &mut VecDeque<Bytes>) -> Result<(), CloseReason> {
        while !slices.is_empty() {
            let mut written = self.write_some(slices).await?;
            while let Some(front) = slices.front_mut() {
                if front.len() > written {
                    front.advance(written);
                    break;
                }
                written -= front.len();
                slices.pop_front();
            }
        }
        Ok(())
    }

    async fn write_some(&mut self, slices: &VecDeque<Bytes>) -> Result<usize, CloseReason> {
        let held = self.held_memory();
        let writing = poll_fn(|cx| poll_write(Pin::new(&mut self.wire.writer), slices, cx));
        match until_stalled(&self.shared.env, &self.memory, held, writing).await? {
            0 => Err(io::Error::from(io::ErrorKind::WriteZero).into()),
            written => Ok(written),
        }
    }
}

/// No `async fn`: the vector would be a part of each connection, and seldom in the cache of the processor.
fn poll_write(
    writer: Pin<&mut impl AsyncWrite>,
    slices: &VecDeque<Bytes>,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    if slices.len() == 1 {
        return writer.poll_write(cx, &slices[0]);
    }
    let mut vector = [IoSlice::new(&[]); SLICES_MAX];
    for (slot, slice) in vector.iter_mut().zip(slices) {
        *slot = IoSlice::new(slice);
    }
    writer.poll_write_vectored(cx, &vector[..slices.len().min(SLICES_MAX)])
}

/// Waits until the peer has read some bytes. Closes the connection if the peer reads nothing for long, and
/// earlier if others wait for its memory.
async fn until_stalled<T: Send>(
    env: &DynEnv,
    memory: &RequestMemory,
    held: HeldMemory,
    writing: impl Future<Output = io::Result<T>> + Send,
) -> Result<T, CloseReason> {
    let mut writing = pin!(writing);
    let mut stalled = Duration::ZERO;
    while stalled < env.duration(Bound::WriteStall) {
        match env.clock().timeout(CONTENDED_STALL_MAX, writing.as_mut()).await {
            Ok(written) => return Ok(written?),
            Err(Elapsed) => stalled += CONTENDED_STALL_MAX,
        }
        if held.is_wanted(memory) {
            return Err(CloseReason::TooSlow(stalled));
        }
    }
    Err(CloseReason::WriteStalled(stalled))
}

/// Enlarges the buffer for the next read. A large frame, of which only `readable` bytes may be read, has a
/// buffer of its own.
fn make_room(buffer: &mut BytesMut, missing: usize, readable: Option<usize>, read_bytes: usize) {
    match readable {
        // Not more: memory that others have used before is in place, whether it is touched or not.
        Some(readable) => buffer.reserve(readable),
        // An idle connection has no buffer, and begins with a short read.
        None if buffer.capacity() == 0 => {}
        None => buffer.reserve(missing.max(read_bytes)),
    }
}

/// Polls the pending permit. Without one, this is never ready.
fn poll_permit(
    pending_permit: &mut Option<PendingPermit>,
    cx: &mut Context<'_>,
) -> Poll<MemoryPermit> {
    pending_permit.as_mut().map_or(Poll::Pending, |pending_permit| pending_permit.as_mut().poll(cx))
}

fn is_beyond_copy(env: &DynEnv, bytes: u64) -> bool {
    env.reaches(Bound::CopiedResponseBytes, bytes as usize)
}

/// The bytes of a small slice that can be read without waiting.
fn try_copy(env: &DynEnv, slice: &api::FileSlice) -> Option<Bytes> {
    if is_beyond_copy(env, slice.len) {
        return None;
    }
    let len = slice.len as u32;
    let mut bytes = BytesMut::with_capacity(len as usize);
    let read = slice.file.try_read_at(slice.at, len, &mut bytes);
    matches!(read, Ok(Some(read)) if read == len).then(|| bytes.freeze())
}

/// Removes the oldest request if its response is there, and releases its memory.
fn pop_answered(
    in_flight: &mut VecDeque<InFlight>,
    cx: &mut Context<'_>,
) -> Option<(Response, (i16, Instant))> {
    if in_flight.front_mut()?.stage.poll_answered(cx).is_pending() {
        return None;
    }
    let InFlight { stage, begun, .. } = in_flight.pop_front()?;
    match stage {
        Stage::Answered(response) => Some((response, begun)),
        _ => unreachable!("polled to its end above"),
    }
}

/// Ready when the oldest request has its response, or the newest one lets others begin.
fn poll_in_flight(in_flight: &mut VecDeque<InFlight>, cx: &mut Context<'_>) -> Poll<()> {
    if let Some(newest) = in_flight.back_mut()
        && matches!(newest.stage, Stage::Submitting(_))
        && newest.stage.poll_submitted(cx).is_ready()
    {
        return Poll::Ready(());
    }
    in_flight.front_mut().map_or(Poll::Pending, |oldest| oldest.stage.poll_answered(cx))
}
