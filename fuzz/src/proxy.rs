//! The proxy of `ottla chaos` between clients and brokers that send anything, in any order.
//!
//! The input is a script. Each step has a byte for its kind, one for its connection, two for a
//! length, and that many bytes: a frame, or the choices of a fault.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::types::{Instant, NodeId};
use ottla_chaos::fault::{Action, Fault, Moment, Point, Trigger, Until};
use ottla_chaos::history::ProcessNumber;
use ottla_chaos::ids::Ids;
use ottla_chaos::proxy::{ConnectionId, Effect, Proxy, Side, Stage};

const CONNECTIONS: usize = 3;
const LIMIT_MS: u64 = 1000;
const ACTIONS: [Action; 10] = [
    Action::Deny,
    Action::Refuse,
    Action::TimeOut,
    Action::Disconnect,
    Action::Delay,
    Action::Late,
    Action::Trickle,
    Action::Fence,
    Action::Zombie,
    Action::Crash,
];
const POINTS: [Point; 5] =
    [Point::Produce, Point::Fetch, Point::Commit, Point::EndTransaction, Point::Assignment];
const ENDS: [Until; 6] = [
    Until::Now,
    Until::Limit,
    Until::Committed,
    Until::ClientCloses,
    Until::ClientGivesUp,
    Until::RetrySucceeds,
];

struct Driver {
    proxy: Proxy,
    now: Instant,
    counts: [Counts; CONNECTIONS],
    closed: BTreeSet<(ConnectionId, Side)>,
    /// Whether a fault waits for the end of its strike.
    is_striking: bool,
    /// Until a fault is armed or logins are accepted, each frame must pass as it is.
    is_transparent: bool,
}

#[derive(Default)]
struct Counts {
    requests: usize,
    forwarded: usize,
    answered: usize,
}

pub fn proxy(mut script: &[u8]) {
    let mut driver = Driver {
        proxy: Proxy::new(Ids::default()),
        now: Instant(Duration::ZERO),
        counts: Default::default(),
        closed: BTreeSet::new(),
        is_striking: false,
        is_transparent: true,
    };
    for id in 0..CONNECTIONS as u64 {
        driver.proxy.on_connected(ConnectionId(id), NodeId(1), Some(ProcessNumber(1)));
    }

    while let Some((&[kind, connection, high, low], rest)) = script.split_first_chunk() {
        let len = usize::from(u16::from_be_bytes([high, low])).min(rest.len());
        let content = Bytes::copy_from_slice(&rest[..len]);
        script = &rest[len..];

        driver.step(kind, usize::from(connection) % CONNECTIONS, content.clone());
        driver.check_effects(&content);
    }

    // One limit ends the fault, and its strike is done at the next one.
    driver.proxy.disarm();
    for _ in 0..2 {
        driver.pass_limit();
        driver.check_effects(&[]);
    }
    assert!(!driver.proxy.has_active_fault(), "each fault ends at its limit");
}

impl Driver {
    fn step(&mut self, kind: u8, index: usize, content: Bytes) {
        let id = ConnectionId(index as u64);
        match kind % 7 {
            0 => {
                for key in self.proxy.missing_schemas(&content) {
                    self.proxy.add_schema(key, None);
                }
                self.counts[index].requests += 1;
                self.proxy.on_frame(id, Side::Client, content);
            }
            1 => self.proxy.on_frame(id, Side::Broker, content),
            2 => self.proxy.on_closed(id, Side::Client),
            3 => self.proxy.on_closed(id, Side::Broker),
            4 => self.pass_limit(),
            5 => {
                self.is_transparent = false;
                fault(&content).into_iter().for_each(|fault| self.proxy.arm(0, fault));
            }
            // The keys of SCRAM take milliseconds, so a script makes them once at most.
            _ if self.is_transparent => {
                self.is_transparent = false;
                self.proxy.accept_logins((content == "secret").then_some("secret"));
            }
            _ => {}
        }
    }

    fn pass_limit(&mut self) {
        if std::mem::take(&mut self.is_striking) {
            self.proxy.on_strike_done();
        }
        self.now = self.now.after(Duration::from_millis(LIMIT_MS));
        self.proxy.on_time(self.now);
    }

    fn check_effects(&mut self, received: &[u8]) {
        for effect in self.proxy.take_effects() {
            match effect {
                Effect::Send { connection, to, frame } => {
                    let counts = &mut self.counts[connection.0 as usize];
                    counts.forwarded += usize::from(to == Side::Broker);
                    counts.answered += usize::from(to == Side::Client);

                    assert!(counts.forwarded <= counts.requests, "no request is made up");
                    assert!(counts.answered <= counts.requests, "no request gets two responses");
                    assert!(!self.closed.contains(&(connection, to)), "a closed side gets nothing");
                    assert!(!self.is_transparent || frame == received, "only faults change frames");
                }
                Effect::Close { connection, side } => {
                    assert!(self.closed.insert((connection, side)), "a side is closed once");
                }
                Effect::Strike(strike) => self.is_striking |= strike.stage == Stage::End,
                Effect::Record(_) => {}
            }
        }
    }
}

/// Four bytes choose the fault, and the others are its topic.
fn fault(choices: &[u8]) -> Option<Fault> {
    let (&[action, moment, point, until], topic) = choices.split_first_chunk()?;
    let moment = pick(&[Moment::Request, Moment::Response], moment);
    let topic = (!topic.is_empty()).then(|| String::from_utf8_lossy(topic).into_owned());

    let when = Trigger { topic, ..Trigger::any(moment, pick(&POINTS, point)) };
    let fault = Fault {
        action: pick(&ACTIONS, action),
        when,
        until: pick(&ENDS, until),
        limit_ms: LIMIT_MS,
    };
    fault.check().is_ok().then_some(fault)
}

fn pick<T: Copy>(options: &[T], choice: u8) -> T {
    options[usize::from(choice) % options.len()]
}
