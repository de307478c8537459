//! What peers can make a node spend at one time, and the share of each.
//! `docs/limits.md` and decision 0010 list these limits for users.
//!
//! A peer first waits for its own share, and only then in the common queue. So however much one peer asks for, no
//! more than its share is ahead of anybody else.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use ottla_base::types::{Instant, TopicId};
use ottla_config::values::listener::ListenerRole;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::principal::Principal;

/// Messages of a login above 8 KiB.
pub const LARGE_LOGIN_FRAMES: Limit = Limit { all: 48, each: 16 };
/// Bodies of HTTP requests above 64 KiB.
pub const LARGE_HTTP_BODIES: Limit = Limit { all: 8, each: 4 };
/// Logins at the console, also those that wait.
pub const CONSOLE_LOGINS: Limit = Limit { all: 24, each: 12 };
/// Each attempt that fails is held back, so this bounds how fast passwords can be tried there.
pub const CONSOLE_ATTEMPTS: Limit = Limit { all: 6, each: 4 };
pub const CONSOLE_REQUESTS: Limit = Limit { all: 64, each: 40 };
pub const CONSOLE_SEARCHES: Limit = Limit { all: 12, each: 8 };
pub const CONSOLE_DOWNLOADS: Limit = Limit { all: 6, each: 4 };
/// Logins at the schema registry, also those that wait. A fleet of producers starts at once.
pub const REGISTRY_LOGINS: Limit = Limit { all: 1024, each: 256 };
pub const REGISTRY_REQUESTS: Limit = Limit { all: 1024, each: 256 };
/// Different refusals in one interval of the audit log. Logins have as many again.
pub(crate) const AUDIT_LINES: Limit = Limit { all: 5_000, each: 200 };
/// Of each pool of memory for requests and responses, in quarters.
pub const REQUEST_MEMORY: Limit = Limit { all: 4, each: 3 };

/// The CPU time that one step of a request may take on a thread that serves connections.
pub const STEP_TIME_MAX: Duration = Duration::from_millis(5);
/// After a longer step, the peer's requests run on other threads for so many times as long.
const DEMOTION_FACTOR: u32 = 100;
const DEMOTION_MAX: Duration = Duration::from_secs(60);

/// After this time on its thread, a connection lets the others run, unless it is the only busy one.
pub const SLICE_TIME: Duration = Duration::from_micros(200);
/// The only busy connection keeps its thread so long. A pause within a burst of writes would split its fsync.
const LONE_TIME_MAX: Duration = Duration::from_millis(2);
/// A connection counts as busy for so long after it has used up a slice.
const BUSY_TIME: Duration = Duration::from_millis(10);
/// Each round costs a poll, so a longer pause would cost more than a part of the slice.
const PAUSE_ROUNDS_MAX: usize = 32;

const NEVER_CLOSED: &str = "nobody closes the semaphore";

#[derive(Clone, Copy, Debug)]
pub struct Limit {
    pub all: usize,
    pub each: usize,
}

/// The bytes that the requests of one user may take at the console.
#[derive(Clone, Copy, Debug)]
pub struct ConsoleMemory {
    /// All that one request keeps of the brokers' answers, with what it makes of them.
    pub request: usize,
    /// One answer of a broker.
    pub answer: usize,
    /// One batch of records, when decompressed.
    pub batch: usize,
    /// This user's request is refused while all requests of the node keep more.
    pub node: usize,
}

impl ConsoleMemory {
    /// An operator's pages show the whole cluster, and no other user can take their share.
    pub fn of_user(may_describe_cluster: bool) -> ConsoleMemory {
        const MIB: usize = 1 << 20;

        if may_describe_cluster {
            ConsoleMemory {
                request: 240 * MIB,
                answer: 100 * MIB,
                batch: 128 * MIB,
                node: 512 * MIB,
            }
        } else {
            ConsoleMemory { request: 48 * MIB, answer: 16 * MIB, batch: 16 * MIB, node: 256 * MIB }
        }
    }
}

/// Whose share is charged.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Spender {
    User(Box<str>),
    /// A peer that has not logged in.
    Address(IpAddr),
    /// The assignments and patterns of groups, which belong to no single member.
    Groups,
    /// The decoding of stored records, whose cost their writers decide.
    Topic(TopicId),
}

pub struct Budget {
    all: Arc<Semaphore>,
    each: usize,
    shares: Shares<Semaphore>,
}

/// Units of a budget. Dropping it gives them back.
pub struct Turn {
    _of_all: OwnedSemaphorePermit,
    _of_share: OwnedSemaphorePermit,
}

/// A value for each spender, for as long as somebody holds it.
pub struct Shares<T>(Mutex<SharesState<T>>);

struct SharesState<T> {
    values: BTreeMap<Spender, Weak<T>>,
    /// How many there were after the last sweep.
    kept: usize,
}

/// The threads for long work that peers cause. No kind waits for another, nor does the node's own work.
pub struct Threads {
    pub requests: Budget,
    /// The expensive requests that wait for room for their responses, or have found it and run.
    pub responses: Budget,
    pub logins: Budget,
    pub nodes: Budget,
    broker_handshakes: Budget,
    controller_handshakes: Budget,
    /// Until when. A node has time for few long steps, so this stays small.
    demoted: Mutex<BTreeMap<Spender, Instant>>,
    /// The latest of these times in nanoseconds, which spares most requests the lock.
    demoted_until: AtomicU64,
    cores: usize,
    /// Each `Pause` holds a reference.
    pauses: Shares<()>,
    busy: Mutex<BusyConnections>,
}

/// The last two connections that have used up a slice.
#[derive(Default)]
struct BusyConnections {
    last: Option<SliceEnd>,
    other: Option<SliceEnd>,
}

#[derive(Clone, Copy)]
struct SliceEnd {
    connection: SocketAddr,
    at: Instant,
}

/// Of a connection that has used up its slice. It counts for its peer until it is dropped.
pub struct Pause {
    /// How often all other tasks of its thread run first.
    pub rounds: usize,
    _share: Arc<()>,
}

impl Spender {
    pub fn of(principal: &Principal, address: IpAddr) -> Spender {
        if principal.is_anonymous() {
            Spender::at(address)
        } else {
            Spender::User(principal.name().into())
        }
    }

    /// With IPv6, one machine can have a whole network of 64 bits.
    pub fn at(address: IpAddr) -> Spender {
        Spender::Address(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address => address,
        })
    }
}

impl Budget {
    pub fn new(Limit { all, each }: Limit) -> Budget {
        assert!((1..=all).contains(&each), "a share is a part of the whole");
        Budget { all: Arc::new(Semaphore::new(all)), each, shares: Shares::default() }
    }

    /// One peer leaves a core free. There are more threads than cores, so that the system shares these out while
    /// several peers have long work.
    pub fn of_threads(cores: usize) -> Budget {
        let each = cores.saturating_sub(1).max(1);
        Budget::new(Limit { all: 2 * each + 2, each })
    }

    pub async fn take(&self, spender: &Spender) -> Turn {
        self.take_many(spender, 1).await
    }

    pub(crate) async fn take_many(&self, spender: &Spender, units: u32) -> Turn {
        assert!(units as usize <= self.each, "a peer never gets more than its share");

        let of_share = self.share(spender).acquire_many_owned(units).await.expect(NEVER_CLOSED);
        let of_all = self.all.clone().acquire_many_owned(units).await.expect(NEVER_CLOSED);
        Turn { _of_all: of_all, _of_share: of_share }
    }

    pub fn try_take(&self, spender: &Spender) -> Option<Turn> {
        let of_share = self.share(spender).try_acquire_owned().ok()?;
        let of_all = self.all.clone().try_acquire_owned().ok()?;
        Some(Turn { _of_all: of_all, _of_share: of_share })
    }

    fn share(&self, spender: &Spender) -> Arc<Semaphore> {
        self.shares.get(spender, || Semaphore::new(self.each))
    }
}

impl<T> Default for Shares<T> {
    fn default() -> Shares<T> {
        Shares(Mutex::new(SharesState { values: BTreeMap::new(), kept: 0 }))
    }
}

impl<T> Shares<T> {
    pub fn get(&self, spender: &Spender, new: impl FnOnce() -> T) -> Arc<T> {
        let mut state = self.0.lock().expect("nothing panics while it holds the shares");
        if let Some(value) = state.values.get(spender).and_then(Weak::upgrade) {
            return value;
        }

        if state.values.len() > 2 * state.kept {
            state.values.retain(|_, value| value.strong_count() > 0);
            state.kept = state.values.len();
        }
        let value = Arc::new(new());
        state.values.insert(spender.clone(), Arc::downgrade(&value));
        value
    }
}

impl Threads {
    pub fn new(cores: usize) -> Threads {
        let budget = || Budget::of_threads(cores);
        Threads {
            requests: budget(),
            responses: budget(),
            logins: budget(),
            nodes: budget(),
            broker_handshakes: budget(),
            controller_handshakes: budget(),
            demoted: Mutex::default(),
            demoted_until: AtomicU64::new(0),
            cores: cores.max(1),
            pauses: Shares::default(),
            busy: Mutex::default(),
        }
    }

    /// The budget for the TLS handshakes of a listener. Clients that retry a wrong password can keep
    /// theirs full, and a node that waited behind them would miss its heartbeats.
    pub fn handshakes(&self, role: ListenerRole) -> &Budget {
        match role {
            ListenerRole::Client => &self.logins,
            ListenerRole::InterBroker => &self.broker_handshakes,
            ListenerRole::Controller => &self.controller_handshakes,
        }
    }

    /// Whether a connection that has used up a slice must pause. It has had its thread for the time `held`.
    pub fn on_slice_end(&self, connection: SocketAddr, held: Duration, now: Instant) -> bool {
        let mut busy = self.busy.lock().expect("nothing panics while it holds them");
        let before = busy.last.replace(SliceEnd { connection, at: now });
        if before.is_some_and(|before| before.connection != connection) {
            busy.other = before;
        }

        held >= LONE_TIME_MAX || busy.other.is_some_and(|other| now < other.at.after(BUSY_TIME))
    }

    /// In one round, the busy connections of a peer together get about one slice of each core.
    pub fn pause(&self, spender: &Spender) -> Pause {
        let share = self.pauses.get(spender, || ());
        let rounds = Arc::strong_count(&share).div_ceil(self.cores).min(PAUSE_ROUNDS_MAX);
        Pause { rounds, _share: share }
    }

    /// To be called after a step on a thread that serves connections. A request's size does not always show its cost.
    pub fn on_step(&self, spender: impl FnOnce() -> Spender, time: Duration, now: Instant) {
        if time <= STEP_TIME_MAX {
            return;
        }

        let until = now.after(DEMOTION_MAX.min(time * DEMOTION_FACTOR));
        let mut demoted = self.demoted.lock().expect("nothing panics while it holds them");
        demoted.retain(|_, until| *until > now);
        demoted.entry(spender()).and_modify(|known| *known = until.max(*known)).or_insert(until);
        self.demoted_until.fetch_max(until.0.as_nanos() as u64, Ordering::Relaxed);
    }

    /// Whether the requests of this peer must keep off the threads that serve connections.
    pub fn is_demoted(&self, spender: impl FnOnce() -> Spender, now: Instant) -> bool {
        if now.0.as_nanos() as u64 >= self.demoted_until.load(Ordering::Relaxed) {
            return false;
        }
        let demoted = self.demoted.lock().expect("nothing panics while it holds them");
        demoted.get(&spender()).is_some_and(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    fn user(name: &str) -> Spender {
        Spender::User(name.into())
    }

    #[test]
    fn a_peer_waits_behind_one_share_of_another_and_not_behind_its_queue() {
        let budget = Budget::new(Limit { all: 1, each: 1 });
        let running = budget.try_take(&user("greedy")).unwrap();
        let peers = ["greedy", "greedy", "modest"].map(user);
        let mut waiting = peers.each_ref().map(|peer| Box::pin(budget.take(peer)));
        let mut poll = || {
            waiting
                .each_mut()
                .map(|turn| turn.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready())
        };
        assert_eq!(poll(), [false; 3]);

        drop(running);
        assert_eq!(poll(), [false, false, true]);
    }

    #[test]
    fn a_handshake_waits_for_none_on_another_kind_of_listener() {
        let threads = Threads::new(1);
        let neighbours = Spender::at([10, 0, 0, 1].into());
        let take = |role| threads.handshakes(role).try_take(&neighbours);
        let roles = [ListenerRole::Client, ListenerRole::InterBroker, ListenerRole::Controller];

        let turns = roles.map(take);
        assert!(turns.iter().all(Option::is_some));
        assert!(roles.map(take).iter().all(Option::is_none));
    }

    #[test]
    fn peers_that_hold_nothing_are_forgotten() {
        let budget = Budget::new(Limit { all: 2, each: 1 });
        let _held = budget.try_take(&user("stays")).unwrap();
        assert!((0..1000).all(|number| budget.try_take(&user(&number.to_string())).is_some()));
        assert!(budget.shares.0.lock().unwrap().values.len() < 5);
        assert!(budget.try_take(&user("stays")).is_none());
    }

    #[test]
    fn a_long_step_demotes_only_its_peer_and_only_for_a_while() {
        let threads = Threads::new(2);
        let at = |ms| Instant(Duration::from_millis(ms));
        threads.on_step(|| user("quick"), STEP_TIME_MAX, at(10));
        threads.on_step(|| user("slow"), Duration::from_millis(10), at(10));
        assert!(threads.is_demoted(|| user("slow"), at(1000)));
        assert!(
            !threads.is_demoted(|| user("quick"), at(11))
                && !threads.is_demoted(|| user("slow"), at(1010))
        );
    }

    #[test]
    fn a_pause_grows_with_the_pausing_connections_of_its_own_peer() {
        let threads = Threads::new(2);
        let pauses = [(); 5].map(|()| threads.pause(&user("greedy")));
        assert_eq!(pauses.each_ref().map(|pause| pause.rounds), [1, 1, 2, 2, 3]);
        assert_eq!(threads.pause(&user("modest")).rounds, 1);

        drop(pauses);
        assert_eq!(threads.pause(&user("greedy")).rounds, 1);
    }

    #[test]
    fn only_the_sole_busy_connection_keeps_its_thread_for_several_slices() {
        let threads = Threads::new(2);
        let must_pause = |port, held, ms| {
            let connection = SocketAddr::from(([127, 0, 0, 1], port));
            threads.on_slice_end(connection, held, Instant(Duration::from_millis(ms)))
        };
        assert!(!must_pause(1, SLICE_TIME, 100));
        assert!(!must_pause(1, 2 * SLICE_TIME, 101));
        assert!(must_pause(1, LONE_TIME_MAX, 102));

        assert!(must_pause(2, SLICE_TIME, 103));
        assert!(must_pause(1, SLICE_TIME, 104));
        assert!(must_pause(1, SLICE_TIME, 112));

        assert!(!must_pause(1, SLICE_TIME, 113), "the other one is no longer busy");
    }
}
