//! Decides about each frame between clients and brokers. Pure, with its submodules.
//!
//! Frames are without their length. One fault is active at a time, because faults mask each other. As in Kafka, a
//! request that is held also holds the later ones of its connection.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::types::{Instant, NodeId, TopicId};
use ottla_schema::content::SchemaKey;
use ottla_schema::decoder::Source;

use self::armed::{Active, Armed};
use super::fault::{Action, Fault, Moment, Until};
use super::history::{Call, Cause, Event, Place, ProcessNumber, Reply, Step};
use super::ids::Ids;
use super::login::{Login, LoginReply, Logins};
use super::rewrite::{Split, error_response, fetch_one_batch, split_produce};
use super::traffic::{Memory, Request, Traffic};

mod armed;
#[cfg(test)]
mod tests;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    Client,
    Broker,
}

#[derive(Debug)]
pub enum Effect {
    Send {
        connection: ConnectionId,
        to: Side,
        frame: Bytes,
    },
    /// After what was sent.
    Close {
        connection: ConnectionId,
        side: Side,
    },
    Strike(Strike),
    Record(Step),
}

/// What the driver must do to the cluster or to a process. The end of a fault waits for [`Proxy::on_strike_done`].
#[derive(Clone, Debug)]
pub struct Strike {
    pub action: Action,
    pub stage: Stage,
    pub target: Target,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Start,
    End,
}

/// The exchange that has set off a fault.
#[derive(Clone, Debug)]
pub struct Target {
    pub process: Option<ProcessNumber>,
    pub node: NodeId,
    pub call: Option<Arc<Call>>,
    pub place: Option<Place>,
}

pub struct Proxy {
    traffic: Traffic,
    /// `None` if logins are the business of the brokers.
    logins: Option<Logins>,
    connections: BTreeMap<ConnectionId, Connection>,
    armed: Vec<Armed>,
    active: Option<Active>,
    /// After the last offset that was delivered to anybody.
    delivered_ends: BTreeMap<Place, i64>,
    now: Instant,
    effects: Vec<Effect>,
}

struct Connection {
    id: ConnectionId,
    node: NodeId,
    process: Option<ProcessNumber>,
    memory: Memory,
    login: Option<Login>,
    /// In the order of their requests.
    exchanges: VecDeque<Exchange>,
    has_client: bool,
}

struct Exchange {
    frame: Bytes,
    request: Request,
    state: State,
    /// Set if the broker has got only a part of the request.
    split: Option<Split>,
}

enum State {
    Queued,
    HeldRequest,
    Forwarded,
    HeldResponse(Answer),
    Ready(Answer),
}

/// A response, and what it tells the client.
struct Answer {
    frame: Bytes,
    events: Vec<Event>,
}

/// What is done with a frame.
enum Handling {
    Pass,
    Hold,
    Fail,
}

impl Proxy {
    pub fn new(ids: Ids) -> Proxy {
        Proxy {
            traffic: Traffic::new(ids),
            logins: None,
            connections: BTreeMap::new(),
            armed: Vec::new(),
            active: None,
            delivered_ends: BTreeMap::new(),
            now: Instant(Duration::ZERO),
            effects: Vec::new(),
        }
    }

    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Must come before each other event, and at the deadline.
    pub fn on_time(&mut self, now: Instant) {
        self.now = now;
        self.end_fault_if_over();
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.active.as_ref().filter(|active| !active.is_striking).map(|active| active.ends_at)
    }

    pub fn has_active_fault(&self) -> bool {
        self.active.is_some()
    }

    pub fn armed_count(&self) -> usize {
        self.armed.len()
    }

    /// The requests of a connection whose responses have not left.
    pub fn pending(&self, connection: ConnectionId) -> usize {
        self.connections.get(&connection).map_or(0, |open| open.exchanges.len())
    }

    pub fn name_topic(&mut self, id: TopicId, name: &str) {
        self.traffic.name_topic(id, name);
    }

    /// From now on the proxy answers logins itself. SCRAM works only with the clients' password.
    pub fn accept_logins(&mut self, scram_password: Option<&str>) {
        self.logins = Some(Logins::new(scram_password));
    }

    /// The schemas that must be added before this request, so that its records get their ids.
    pub fn missing_schemas(&self, request: &Bytes) -> BTreeSet<SchemaKey> {
        self.traffic.missing_schemas(request)
    }

    pub fn add_schema(&mut self, key: SchemaKey, source: Source) {
        self.traffic.decoder.add(key, source);
    }

    /// It fires once. `number` names it in the history.
    pub fn arm(&mut self, number: usize, fault: Fault) {
        assert!(fault.check().is_ok(), "only a fault that Kafka could have is armed");
        self.armed.push(Armed::new(number, fault, self.delivered_ends.clone()));
    }

    /// No further fault fires. An active one runs to its end.
    pub fn disarm(&mut self) {
        self.armed.clear();
    }

    pub fn on_connected(&mut self, id: ConnectionId, node: NodeId, process: Option<ProcessNumber>) {
        let memory = Memory::default();
        let exchanges = VecDeque::new();
        let connection =
            Connection { id, node, process, memory, login: None, exchanges, has_client: true };
        self.connections.insert(id, connection);
    }

    pub fn on_frame(&mut self, id: ConnectionId, from: Side, frame: Bytes) {
        self.with_connection(id, &mut |proxy, connection| match from {
            Side::Client => proxy.on_request(connection, frame.clone()),
            Side::Broker => proxy.on_response(connection, frame.clone()),
        });
        self.end_fault_if_over();
    }

    pub fn on_closed(&mut self, id: ConnectionId, side: Side) {
        self.with_connection(id, &mut |proxy, connection| {
            proxy.close_client(connection);
            if side == Side::Broker {
                connection.exchanges.clear();
            }
        });
        self.end_fault_if_over();
    }

    /// For what only the driver sees.
    pub fn on_event(&mut self, process: Option<ProcessNumber>, event: Event) {
        self.record(process, event);
        self.end_fault_if_over();
    }

    pub fn on_strike_done(&mut self) {
        assert!(
            self.active.as_ref().is_some_and(|active| active.is_striking),
            "a fault waits for it"
        );
        self.release(Cause::Condition);
        self.end_fault_if_over();
    }

    /// Afterwards it moves all frames of the connection that can move.
    fn with_connection(
        &mut self,
        id: ConnectionId,
        change: &mut dyn FnMut(&mut Proxy, &mut Connection),
    ) {
        let Some(mut connection) = self.connections.remove(&id) else { return };
        change(self, &mut connection);
        self.forward_requests(&mut connection);
        self.send_responses(&mut connection);

        // Without a client it stays only to learn the outcome of a write.
        let has_write = |exchange: &Exchange| !exchange.request.calls.is_empty();
        if connection.has_client || connection.exchanges.iter().any(has_write) {
            self.connections.insert(id, connection);
        } else {
            self.effects.push(Effect::Close { connection: id, side: Side::Broker });
        }
    }

    fn on_request(&mut self, connection: &mut Connection, frame: Bytes) {
        if !connection.has_client {
            return;
        }

        let logins = self.logins.as_ref();
        if let Some(reply) = logins.and_then(|logins| logins.answer(&mut connection.login, &frame))
        {
            return self.on_login_reply(connection, frame, reply);
        }

        let mut request = self.traffic.read_request(&mut connection.memory, &frame);
        let sent = request.calls.iter().cloned().map(Event::Sent);
        for event in request.events.drain(..).chain(sent) {
            self.record(connection.process, event);
        }
        connection.exchanges.push_back(Exchange {
            frame,
            request,
            state: State::Queued,
            split: None,
        });
    }

    fn on_login_reply(&mut self, connection: &mut Connection, frame: Bytes, reply: LoginReply) {
        if let Some(why) = reply.refusal {
            self.record(connection.process, Event::LoginRefused(why));
        }
        let Some(response) = reply.frame else { return self.close_client(connection) };

        let state = State::Ready(Answer { frame: response, events: Vec::new() });
        connection.exchanges.push_back(Exchange {
            frame,
            request: Request::unread(),
            state,
            split: None,
        });
    }

    fn forward_requests(&mut self, connection: &mut Connection) {
        while let Some(index) = connection.next_request() {
            let calls = connection.exchanges[index].request.calls.clone();
            match self.handling(connection, Moment::Request, &calls, &[]) {
                Handling::Pass => self.forward(connection, index),
                Handling::Fail => self.fail(connection, index),
                Handling::Hold => {
                    connection.exchanges[index].state = State::HeldRequest;
                    if self.active_action() == Some(Action::Late) {
                        self.close_client(connection);
                    }
                }
            }
        }
    }

    fn forward(&mut self, connection: &mut Connection, index: usize) {
        let exchange = &mut connection.exchanges[index];
        let trickles = self.active_action() == Some(Action::Trickle);
        let smaller = trickles.then(|| fetch_one_batch(&exchange.frame)).flatten();
        let allowed = exchange.split.as_ref().map(|split| split.allowed.clone());
        let frame = smaller.or(allowed).unwrap_or_else(|| exchange.frame.clone());
        self.effects.push(Effect::Send { connection: connection.id, to: Side::Broker, frame });

        exchange.state = State::Forwarded;
        if !exchange.request.has_response {
            connection.exchanges.remove(index);
        }
    }

    fn on_response(&mut self, connection: &mut Connection, frame: Bytes) {
        let is_forwarded = |exchange: &Exchange| matches!(exchange.state, State::Forwarded);
        let Some(index) = connection.exchanges.iter().position(is_forwarded) else {
            return self.close_client(connection);
        };

        let split = connection.exchanges[index].split.take();
        let frame = split.and_then(|split| split.join(&frame)).unwrap_or(frame);

        let request = &connection.exchanges[index].request;
        let mut response = self.traffic.read_response(&mut connection.memory, request, &frame);
        let mut applied = Vec::new();
        for call in &request.calls {
            let reply = response.reply_to(call);
            applied.extend((reply == Reply::Ok).then(|| call.clone()));
            response.events.push(Event::Replied(call.clone(), reply));
        }
        for event in response.joined.into_iter().chain(applied.iter().cloned().map(Event::Applied))
        {
            self.record(connection.process, event);
        }

        if !connection.has_client {
            connection.exchanges.remove(index);
            return;
        }

        let handling = self.handling(connection, Moment::Response, &applied, &response.events);
        let answer = Answer { frame, events: response.events };
        match handling {
            Handling::Pass => connection.exchanges[index].state = State::Ready(answer),
            Handling::Hold => connection.exchanges[index].state = State::HeldResponse(answer),
            Handling::Fail => {
                connection.exchanges[index].state = State::Ready(answer);
                self.fail(connection, index);
            }
        }
    }

    fn send_responses(&mut self, connection: &mut Connection) {
        let is_ready = |exchange: &mut Exchange| matches!(exchange.state, State::Ready(_));
        while let Some(Exchange { state: State::Ready(answer), .. }) =
            connection.exchanges.pop_front_if(is_ready)
        {
            let frame = answer.frame;
            self.effects.push(Effect::Send { connection: connection.id, to: Side::Client, frame });
            answer.events.into_iter().for_each(|event| self.record(connection.process, event));
        }
    }

    /// Answers with the error of the active fault.
    fn fail(&mut self, connection: &mut Connection, index: usize) {
        let fault = self.active.as_ref().expect("only a fault fails a request").fault();
        let exchange = &mut connection.exchanges[index];

        // A failure in the other topics of the request would hide that this one is not checked.
        if let (Action::Deny, Some(denied)) = (fault.action, &fault.when.topic) {
            exchange.split = split_produce(&exchange.frame, &|topic| {
                self.traffic.topic_name(&topic.name, topic.topic_id) == *denied
            });
            if exchange.split.is_some() {
                return self.forward(connection, index);
            }
        }

        let Some(error) = error_response(&exchange.frame, fault) else {
            return self.close_client(connection);
        };

        let calls = exchange.request.calls.iter();
        let events = calls.map(|call| Event::Replied(call.clone(), Reply::Error(error.code)));
        exchange.state = State::Ready(Answer { frame: error.frame, events: events.collect() });
    }

    /// What is not forwarded by now never is, except a late request.
    fn close_client(&mut self, connection: &mut Connection) {
        if !std::mem::replace(&mut connection.has_client, false) {
            return;
        }
        self.effects.push(Effect::Close { connection: connection.id, side: Side::Client });

        let calls = connection.exchanges.iter().flat_map(|exchange| &exchange.request.calls);
        for call in calls {
            self.record(connection.process, Event::Replied(call.clone(), Reply::Lost));
        }

        let keeps_request = self.active_action() == Some(Action::Late);
        connection.exchanges.retain(|exchange| match exchange.state {
            State::Forwarded => true,
            State::HeldRequest => keeps_request,
            State::Queued | State::HeldResponse(_) | State::Ready(_) => false,
        });

        if let Some(active) =
            self.active.as_mut().filter(|active| active.connection == connection.id)
        {
            active.is_over |= active.fault().until == Until::ClientCloses;
        }
    }

    fn active_action(&self) -> Option<Action> {
        self.active.as_ref().map(|active| active.fault().action)
    }

    /// Fires the first fault that names one of `calls` or `events`, unless one is active.
    fn handling(
        &mut self,
        connection: &Connection,
        moment: Moment,
        calls: &[Arc<Call>],
        events: &[Event],
    ) -> Handling {
        let has_fired = self.active.is_none() && self.fire(connection, moment, calls, events);

        match &self.active {
            Some(active) if active.fails(moment, calls) && (has_fired || !active.is_over) => {
                Handling::Fail
            }
            Some(active) if has_fired && active.fault().action.holds_frame() => Handling::Hold,
            _ => Handling::Pass,
        }
    }

    fn fire(
        &mut self,
        connection: &Connection,
        moment: Moment,
        calls: &[Arc<Call>],
        events: &[Event],
    ) -> bool {
        let found = self.armed.iter().enumerate().find_map(|(index, armed)| {
            let call = calls.iter().find(|call| armed.fires_at_call(moment, call));
            let event = events.iter().find(|event| armed.fires_at_event(event));
            let place = match (call, event) {
                (Some(call), _) => call.place().cloned(),
                (None, Some(Event::Delivered(delivery))) => Some(delivery.place.clone()),
                (None, Some(_)) => None,
                (None, None) => return None,
            };

            let Connection { process, node, .. } = *connection;
            let is_possible = process.is_some() || !armed.fault.action.signals_process();
            is_possible.then(|| (index, Target { process, node, call: call.cloned(), place }))
        });
        let Some((index, target)) = found else { return false };

        let armed = self.armed.remove(index);
        let fault = armed.fault.clone();
        let action = fault.action;
        let ends_at = self.now.after(Duration::from_millis(fault.limit_ms));
        self.record(
            target.process,
            Event::Fired { number: armed.number, fault, call: target.call.clone() },
        );

        if action.strikes_at_start() {
            let strike = Strike { action, stage: Stage::Start, target: target.clone() };
            self.effects.push(Effect::Strike(strike));
        }
        self.active = Some(Active::new(armed, connection.id, target, ends_at));
        true
    }

    /// The frames that the end of one fault releases may set off the next one.
    fn end_fault_if_over(&mut self) {
        while let Some(active) = self.active.as_mut().filter(|active| !active.is_striking) {
            let cause = match active.is_over {
                true => Cause::Condition,
                false if self.now >= active.ends_at => Cause::Limit,
                false => return,
            };

            let action = active.fault().action;
            let target = active.target.clone();
            let ended = Event::Ended { number: active.armed.number, cause };
            active.is_striking = action.strikes_at_end();
            self.record(target.process, ended);

            if action.strikes_at_end() {
                self.effects.push(Effect::Strike(Strike { action, stage: Stage::End, target }));
            } else {
                self.release(cause);
            }
        }
    }

    /// Ends the active fault, and with it the hold of its frame.
    fn release(&mut self, cause: Cause) {
        let active = self.active.take().expect("a fault is active");
        let action = active.fault().action;

        self.with_connection(active.connection, &mut |proxy, connection| {
            if matches!(action, Action::Disconnect | Action::Crash) {
                return proxy.close_client(connection);
            }

            let Some(index) = connection.exchanges.iter().position(Exchange::is_held) else {
                return;
            };
            let state = &mut connection.exchanges[index].state;
            match std::mem::replace(state, State::Queued) {
                State::HeldResponse(answer) => *state = State::Ready(answer),
                _ if action == Action::Late && cause == Cause::Limit => {
                    connection.exchanges.remove(index);
                }
                _ => proxy.forward(connection, index),
            }
        });
    }

    fn record(&mut self, process: Option<ProcessNumber>, event: Event) {
        if let Event::Delivered(delivery) = &event {
            let end = self.delivered_ends.entry(delivery.place.clone()).or_default();
            *end = delivery.offset_end.max(*end);
        }
        self.armed.iter_mut().for_each(|armed| armed.observe(&event));
        if let Some(active) = &mut self.active {
            active.observe(process, &event);
        }

        self.effects.push(Effect::Record(Step { at: self.now, process, event }));
    }
}

impl Connection {
    /// The first request that waits, unless an earlier one is held.
    fn next_request(&self) -> Option<usize> {
        let is_unsent =
            |exchange: &Exchange| matches!(exchange.state, State::Queued | State::HeldRequest);
        let index = self.exchanges.iter().position(is_unsent)?;
        matches!(self.exchanges[index].state, State::Queued).then_some(index)
    }
}

impl Exchange {
    fn is_held(&self) -> bool {
        matches!(self.state, State::HeldRequest | State::HeldResponse(_))
    }
}
