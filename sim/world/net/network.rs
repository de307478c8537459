//! The network between the hosts: every connection as two streams of segments on their way.
//!
//! A state machine that the scheduler drives: segments arrive at drawn times, in order, wait behind a
//! cut with TCP's doubling retries, and run into hosts that are off (silence) or whose process is
//! gone (a reset). A window bounds what a sender may have out that the receiver has not read.
//!
//! Invariant: bytes come out in the order they went in, each once, or the connection breaks.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::endpoint::{Endpoint, EndpointState, Payload, RETRY_FIRST, Segment, wake};
use super::link::Links;
use super::socket::Socket;
use crate::prng::{Prng, Subsystem};
use crate::scheduler::Scheduler;
use crate::trace::{Trace, TraceEvent};

const BACKLOG_LEN_MAX: usize = 1024;

/// A proxy has a port for each node, from this one on.
pub const FIRST_PROXY_PORT: u16 = 7000;

/// A host's connections to `port` of the first `nodes` hosts lead to a proxy.
#[derive(Clone, Copy)]
pub struct Detour {
    pub proxy: usize,
    pub nodes: usize,
    pub port: u16,
}

#[derive(Clone)]
pub struct Network {
    pub scheduler: Scheduler,
    trace: Arc<Trace>,
    seed: u64,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    hosts: Vec<Host>,
    pub(super) links: Links,
    listeners: BTreeMap<(usize, u16), Backlog>,
    pub(super) connections: BTreeMap<u64, [Endpoint; 2]>,
    connections_made: u64,
    handshakes: u64,
    listeners_made: u64,
}

#[derive(Default)]
struct Host {
    powered: bool,
    /// The host whose bytes it has read last.
    last_peer: Option<usize>,
    /// Whether it has closed a connection that it had opened, since the last look.
    has_disconnected: bool,
    detour: Option<Detour>,
}

struct Backlog {
    /// Tells a listener from an earlier one of a process that was killed.
    id: u64,
    /// Until then the port is taken, and refuses connections.
    is_listening: bool,
    waiting: VecDeque<Socket>,
    acceptor: Option<Waker>,
}

impl Network {
    pub fn new(scheduler: Scheduler, trace: Arc<Trace>, seed: u64) -> Network {
        Network { scheduler, trace, seed, state: Arc::default() }
    }

    /// Adds a host, off. Its address is `address_of` its index.
    pub fn add_host(&self) -> usize {
        let mut state = self.state();
        let index = state.hosts.len();
        state.hosts.push(Host::default());
        index
    }

    pub fn set_detour(&self, host: usize, detour: Detour) {
        self.state().hosts[host].detour = Some(detour);
    }

    pub fn power_on(&self, host: usize) {
        self.state().hosts[host].powered = true;
    }

    /// The host whose bytes `host` has read last. For a client with one request at a time, it has sent the response.
    pub fn last_peer(&self, host: usize) -> Option<usize> {
        self.state().hosts[host].last_peer
    }

    /// Whether `host` has closed a connection that it had opened, since the last call.
    pub fn take_disconnection(&self, host: usize) -> bool {
        std::mem::take(&mut self.state().hosts[host].has_disconnected)
    }

    /// What the nemesis turns.
    pub fn with_links<R>(&self, turn: impl FnOnce(&mut Links) -> R) -> R {
        turn(&mut self.state().links)
    }

    /// The kernel closes what the process had open: EOF for the peer, or a reset when there was
    /// something left unread.
    pub fn process_crash(&self, host: usize) {
        let mut state = self.state();
        let listeners = state.take_listeners(|at, _| at == host);
        for (id, side) in state.ends_of(host) {
            self.close(&mut state, id, side);
        }
        drop(state);
        drop(listeners);
    }

    /// Silence. Peers find out when they send something after the host is back, or never.
    pub fn power_loss(&self, host: usize) {
        let mut state = self.state();
        state.hosts[host].powered = false;
        let listeners = state.take_listeners(|at, _| at == host);
        for (id, side) in state.ends_of(host) {
            let end = &mut state.connections.get_mut(&id).expect("just listed")[side];
            end.state = EndpointState::Forgotten;
            end.received.clear();
            if end.prng.happens(0.5) {
                end.wire.clear();
            }
            state.remove_if_closed(id);
        }
        drop(state);
        drop(listeners);
    }

    #[cfg_attr(not(test), allow(dead_code, reason = "tests look"))]
    pub fn connections(&self) -> usize {
        self.state().connections.len()
    }

    /// The connections to `host` that these other hosts made, and those whose client was lost without a word:
    /// `host` keeps them until they have been idle for long.
    pub fn accepted_from(&self, host: usize, others: std::ops::Range<usize>) -> usize {
        let state = self.state();
        let is_open = |end: &Endpoint| end.state == EndpointState::Open;
        // Its power was lost, or a cut has swallowed the end of the connection.
        let is_untold = |end: &Endpoint| !end.peer_finished && end.error.is_none();
        let is_held = |[from, to]: &&[Endpoint; 2]| {
            let stays = others.contains(&from.host) || (!is_open(from) && is_untold(to));
            to.host == host && is_open(to) && stays
        };
        state.connections.values().filter(is_held).count()
    }

    // What sockets ask for.

    /// The port, and the listener's name for itself.
    pub fn bind(&self, host: usize, port: u16) -> io::Result<(u16, u64)> {
        let mut state = self.state();
        let taken = |port: &u16| state.listeners.contains_key(&(host, *port));
        let port = match port {
            0 => (32768..=60999).find(|port| !taken(port)).ok_or(ErrorKind::AddrInUse)?,
            port if taken(&port) => return Err(ErrorKind::AddrInUse.into()),
            port => port,
        };
        state.listeners_made += 1;
        let id = state.listeners_made;
        let backlog = Backlog { id, is_listening: false, waiting: VecDeque::new(), acceptor: None };
        state.listeners.insert((host, port), backlog);
        Ok((port, id))
    }

    pub fn listen(&self, listener: u64) {
        let mut state = self.state();
        let own = state.listeners.values_mut().filter(|backlog| backlog.id == listener);
        own.for_each(|backlog| backlog.is_listening = true);
    }

    pub fn stop_listening(&self, listener: u64) {
        let stopped = self.state().take_listeners(|_, backlog| backlog.id == listener);
        drop(stopped);
    }

    pub fn poll_accept(&self, listener: u64, cx: &mut Context<'_>) -> Poll<io::Result<Socket>> {
        let mut state = self.state();
        let found = state.listeners.values_mut().find(|backlog| backlog.id == listener);
        let Some(backlog) = found else {
            return Poll::Ready(Err(ErrorKind::ConnectionAborted.into()));
        };
        match backlog.waiting.pop_front() {
            Some(socket) => Poll::Ready(Ok(socket)),
            None => {
                backlog.acceptor = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    /// SYN, SYN-ACK, ACK: a cut, a dead host or a full backlog is silence, a missing listener a
    /// refusal.
    pub async fn connect(&self, host: usize, to: SocketAddr) -> io::Result<Socket> {
        let to = self.state().after_detour(host, to);
        let peer = super::host_of(to.ip(), host).ok_or(ErrorKind::HostUnreachable)?;
        let route = self.state().links.route(host, peer, to.port());
        let peer = route.unwrap_or(peer);
        let (begun, mut retry) = (self.scheduler.now(), Duration::from_secs(1));
        let (there, back) = {
            let mut state = self.state();
            state.handshakes += 1;
            let (node, count) = (host as u64, state.handshakes);
            let mut prng = Prng::stream(self.seed, Subsystem::Net, node, count << 32);
            let there = state.links.latency(host, peer, &mut prng);
            (there, state.links.latency(peer, host, &mut prng))
        };
        loop {
            self.scheduler.sleep(there).await;
            if self.state().answers(host, peer, to.port()) {
                break;
            }
            if self.scheduler.now() - begun > Duration::from_secs(127) {
                return Err(ErrorKind::TimedOut.into());
            }
            self.scheduler.sleep(retry).await;
            retry *= 2;
        }
        self.scheduler.sleep(back).await;
        self.establish(host, route.ok_or(ErrorKind::ConnectionRefused)?, to)
    }

    fn establish(&self, host: usize, peer: usize, to: SocketAddr) -> io::Result<Socket> {
        let mut state = self.state();
        if !state.listeners.get(&(peer, to.port())).is_some_and(|it| it.is_listening) {
            return Err(ErrorKind::ConnectionRefused.into());
        }
        state.connections_made += 1;
        let id = state.connections_made;
        let local = SocketAddr::new(super::address_of(host), 10_000 + (id % 20_000) as u16);
        let accepted = SocketAddr::new(super::address_of(peer), to.port());
        let end = |side, host, address| {
            let mut prng = Prng::stream(self.seed, Subsystem::Net, id << 1 | side, 1 << 40);
            let is_tiny = state.links.has_tiny_window(&mut prng);
            Endpoint::new(host, address, prng, is_tiny)
        };
        let ends = [end(0, host, local), end(1, peer, accepted)];
        state.connections.insert(id, ends);
        let backlog = state.listeners.get_mut(&(peer, to.port())).expect("checked above");
        backlog.waiting.push_back(Socket::new(self, id, 1));
        if let Some(acceptor) = backlog.acceptor.take() {
            acceptor.wake();
        }
        self.record(format!("connection {id} from {local} to {accepted}"));
        Ok(Socket::new(self, id, 0))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, what: impl Into<TraceEvent>) {
        self.trace.record(self.scheduler.now(), "net", what);
    }

    // What happens to a connection.

    /// Puts a load on the wire of `side`.
    pub(super) fn send(&self, state: &mut State, id: u64, side: usize, mut load: Payload) {
        let Some(ends) = state.connections.get_mut(&id) else { return };
        let end = &mut ends[side];
        if let (Some(left), Payload::Data(data)) = (end.cut_after, &mut load) {
            end.cut_after = left.checked_sub(data.len());
            data.truncate(left);
            if end.cut_after.is_none() {
                self.put(state, id, side, load);
                self.put(state, id, side, Payload::Finish);
                return state.sever(id, side);
            }
        }
        self.put(state, id, side, load);
    }

    fn put(&self, state: &mut State, id: u64, side: usize, load: Payload) {
        let Some(ends) = state.connections.get_mut(&id) else { return };
        let (from, to) = (ends[side].host, ends[1 - side].host);
        let end = &mut ends[side];
        let now = self.scheduler.now();
        let len = match &load {
            Payload::Data(data) => data.len(),
            Payload::Finish => 0,
        };
        end.departs = end.departs.max(now) + state.links.transmission(from, to, len);
        let arrival = end.departs + state.links.latency(from, to, &mut end.prng);
        end.arrives = end.arrives.max(arrival);
        end.wire.push_back(Segment { at: end.arrives, payload: load });
        self.pump_later(end, id, side);
    }

    fn pump_later(&self, end: &mut Endpoint, id: u64, side: usize) {
        let Some(head) = end.wire.front() else { return };
        if !end.is_sending {
            end.is_sending = true;
            self.pump_at(head.at, id, side);
        }
    }

    fn pump_at(&self, at: Duration, id: u64, side: usize) {
        let network = self.clone();
        self.scheduler.run_at(at, move || network.pump(id, side));
    }

    /// Delivers what has arrived from `side`, or tries again later.
    fn pump(&self, id: u64, side: usize) {
        let mut state = self.state();
        let now = self.scheduler.now();
        loop {
            let Some(ends) = state.connections.get(&id) else { return };
            let (from, to) = (ends[side].host, ends[1 - side].host);
            let port = service_port(ends);
            let blocked = state.links.is_cut(from, to, port)
                || !state.hosts[to].powered
                || now < ends[side].delayed_until;
            let end = &mut state.connections.get_mut(&id).expect("just looked")[side];
            end.is_sending = false;
            let Some(head) = end.wire.front() else { break };
            if head.at > now {
                self.pump_later(end, id, side);
                return;
            }
            if blocked && end.state == EndpointState::Forgotten {
                // Nobody is left to send it again.
                end.wire.clear();
                break;
            }
            if blocked {
                match end.next_retry(now) {
                    Some(retry) => {
                        end.is_sending = true;
                        self.pump_at(now + retry, id, side);
                        return;
                    }
                    None => {
                        state.break_end(id, side, ErrorKind::TimedOut);
                        break;
                    }
                }
            }
            end.stalled_since = None;
            end.retry = RETRY_FIRST;
            let segment = end.wire.pop_front().expect("just looked");
            self.deliver(&mut state, id, 1 - side, segment.payload);
        }
        state.remove_if_closed(id);
    }

    fn deliver(&self, state: &mut State, id: u64, side: usize, load: Payload) {
        let Some(ends) = state.connections.get_mut(&id) else { return };
        let end = &mut ends[side];
        match (end.state, load) {
            (EndpointState::Open, Payload::Data(data)) => {
                assert!(!end.peer_finished, "nothing follows the end of a stream");
                let (to, bytes) = (end.address, data.len() as u64);
                self.record(TraceEvent::Arrive { connection: id, to, bytes });
                end.received.push_back(data);
                wake(&mut end.reader);
            }
            (EndpointState::Open, Payload::Finish) => {
                self.record(format!("end of stream to {} on {id}", end.address));
                end.peer_finished = true;
                wake(&mut end.reader);
            }
            (EndpointState::Closed, Payload::Finish) => {}
            // Nobody here knows this connection.
            (EndpointState::Closed | EndpointState::Forgotten, _) => {
                self.send_reset(state, id, side)
            }
        }
    }

    /// A reset is sent once; when a cut swallows it the peer hears nothing.
    fn send_reset(&self, state: &mut State, id: u64, side: usize) {
        let Some(ends) = state.connections.get_mut(&id) else { return };
        let (from, to, port) = (ends[side].host, ends[1 - side].host, service_port(ends));
        let latency = state.links.latency(from, to, &mut ends[side].prng);
        let network = self.clone();
        self.scheduler.run_after(latency, move || {
            let mut state = network.state();
            if !state.links.is_cut(from, to, port) && state.connections.contains_key(&id) {
                network.record(format!("reset on {id}"));
                state.break_end(id, 1 - side, ErrorKind::ConnectionReset);
            }
            state.remove_if_closed(id);
        });
    }

    pub(super) fn close(&self, state: &mut State, id: u64, side: usize) {
        let Some(ends) = state.connections.get_mut(&id) else { return };
        let end = &mut ends[side];
        state.hosts[end.host].has_disconnected |= side == 0;
        if end.state != EndpointState::Open {
            return;
        }
        end.state = EndpointState::Closed;
        if !end.received.is_empty() {
            end.received.clear();
            end.wire.clear();
            self.send_reset(state, id, side);
        } else if !end.finished {
            end.finished = true;
            if end.error.is_none() {
                self.send(state, id, side, Payload::Finish);
            }
        }
        state.remove_if_closed(id);
    }

    /// Tells the peer that there is room again. Like TCP, not for a few bytes.
    pub(super) fn report(&self, state: &mut State, id: u64, side: usize) {
        let Some(ends) = state.connections.get_mut(&id) else { return };
        if ends[side].reporting || ends[side].unreported < ends[1 - side].window / 8 {
            return;
        }
        ends[side].reporting = true;
        let (from, to) = (ends[side].host, ends[1 - side].host);
        let latency = state.links.latency(from, to, &mut ends[side].prng);
        self.report_after(latency, id, side);
    }

    fn report_after(&self, wait: Duration, id: u64, side: usize) {
        let network = self.clone();
        self.scheduler.run_after(wait, move || {
            let mut state = network.state();
            let Some(ends) = state.connections.get(&id) else { return };
            let (from, to) = (ends[side].host, ends[1 - side].host);
            if ends[side].state == EndpointState::Forgotten {
                return;
            }
            if state.links.is_cut(from, to, service_port(ends)) {
                return network.report_after(RETRY_FIRST, id, side);
            }
            let ends = state.connections.get_mut(&id).expect("just looked");
            ends[side].reporting = false;
            let read = std::mem::take(&mut ends[side].unreported);
            let peer = &mut ends[1 - side];
            peer.out -= read.min(peer.out);
            wake(&mut peer.writer);
        });
    }
}

impl State {
    pub(super) fn on_bytes_read(&mut self, id: u64, side: usize) {
        let ends = &self.connections[&id];
        let peer = &ends[1 - side];
        let reader = &mut self.hosts[ends[side].host];

        let is_proxy = reader.detour.is_some_and(|detour| detour.proxy == peer.host);
        let behind_proxy = is_proxy.then(|| usize::from(peer.address.port() - FIRST_PROXY_PORT));
        reader.last_peer = behind_proxy.or(Some(peer.host));
    }

    fn after_detour(&self, host: usize, to: SocketAddr) -> SocketAddr {
        let detour = self.hosts[host].detour.filter(|detour| detour.port == to.port());
        match detour.zip(super::host_of(to.ip(), host)) {
            Some((detour, node)) if node < detour.nodes => {
                SocketAddr::new(super::address_of(detour.proxy), FIRST_PROXY_PORT + node as u16)
            }
            _ => to,
        }
    }

    pub(super) fn ends_of(&self, host: usize) -> Vec<(u64, usize)> {
        let open = |end: &Endpoint| end.host == host && end.state == EndpointState::Open;
        let sides = self.connections.iter().flat_map(|(id, ends)| {
            ends.iter().enumerate().map(move |(side, end)| (*id, side, end))
        });
        sides.filter(|(_, _, end)| open(end)).map(|(id, side, _)| (id, side)).collect()
    }

    /// To be dropped when the state is unlocked: what waits in a backlog closes itself.
    fn take_listeners(&mut self, taken: impl Fn(usize, &Backlog) -> bool) -> Vec<Backlog> {
        self.listeners
            .extract_if(.., |(host, _), backlog| taken(*host, backlog))
            .map(|(_, b)| b)
            .collect()
    }

    /// Does a SYN reach the host and its answer come back?
    fn answers(&self, from: usize, to: usize, port: u16) -> bool {
        let Some(host) = self.hosts.get(to) else { return false };
        let backlog = self.listeners.get(&(to, port));
        let room = backlog.is_none_or(|backlog| backlog.waiting.len() < BACKLOG_LEN_MAX);
        let cut = self.links.is_cut(from, to, port) || self.links.is_cut(to, from, port);
        host.powered && room && !cut && !self.links.connects_hang(from, to)
    }

    pub(super) fn break_end(&mut self, id: u64, side: usize, why: ErrorKind) {
        let Some(ends) = self.connections.get_mut(&id) else { return };
        let end = &mut ends[side];
        end.error.get_or_insert(why);
        end.wire.clear();
        if end.prng.happens(0.5) {
            end.received.clear();
        }
        wake(&mut end.reader);
        wake(&mut end.writer);
    }

    /// Forgets a connection that both sides are done with.
    pub(super) fn remove_if_closed(&mut self, id: u64) {
        let done = |end: &Endpoint| end.state != EndpointState::Open && end.wire.is_empty();
        if self.connections.get(&id).is_some_and(|ends| ends.iter().all(done)) {
            self.connections.remove(&id);
        }
    }
}

/// The port that the connection was made to.
fn service_port(ends: &[Endpoint; 2]) -> u16 {
    ends[1].address.port()
}
