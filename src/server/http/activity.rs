//! What each HTTP connection waits for, how long it may wait, and which one makes room for a new one.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use ottla_security::budget::{Budget, LARGE_HTTP_BODIES, Spender, Turn};
use tokio::sync::Notify;

/// The unit of all time limits here.
pub(super) const TICK: Duration = Duration::from_secs(1);

/// For a whole request, from its first byte. For the first request also the handshake before it.
const REQUEST_TICKS_MAX: u32 = 5;
/// Between two requests. Longer than the usual intervals of scrapes.
const IDLE_TICKS_MAX: u32 = 75;
/// The time that one response may wait for its peer to read.
const BLOCKED_TICKS_MAX: u32 = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Reading,
    /// A handler works, or its body is not complete.
    Responding,
    Idle,
}

struct State {
    phase: Phase,
    /// Ticks in this phase.
    ticks: u32,
    /// The last write had to wait.
    is_blocked: bool,
    blocked_ticks: u32,
}

/// The state of one connection.
pub(super) struct Activity {
    state: Mutex<State>,
    close: Notify,
    spender: Spender,
    large_bodies: Arc<Budget>,
}

/// The open connections, oldest first.
pub(super) struct Connections {
    open: Mutex<Vec<Weak<Activity>>>,
    count_max: usize,
    large_bodies: Arc<Budget>,
}

impl Activity {
    pub(super) fn on_bytes_read(&self) {
        let mut state = self.state();
        if state.phase == Phase::Idle {
            (state.phase, state.ticks) = (Phase::Reading, 0);
        }
    }

    pub(super) fn on_request_read(&self) {
        let mut state = self.state();
        (state.phase, state.blocked_ticks) = (Phase::Responding, 0);
    }

    pub(super) fn on_body_ended(&self) {
        let mut state = self.state();
        (state.phase, state.ticks) = (Phase::Idle, 0);
    }

    pub(super) fn on_write(&self, is_blocked: bool) {
        self.state().is_blocked = is_blocked;
    }

    /// Returns whether the connection has waited too long for its peer.
    pub(super) fn on_tick(&self) -> bool {
        let mut state = self.state();
        state.ticks = state.ticks.saturating_add(1);
        // A stream may last for hours, so only ticks in a row count.
        state.blocked_ticks = if state.is_blocked { state.blocked_ticks + 1 } else { 0 };
        let ticks_max = match state.phase {
            Phase::Reading => REQUEST_TICKS_MAX,
            Phase::Responding => u32::MAX,
            Phase::Idle => IDLE_TICKS_MAX,
        };
        state.ticks >= ticks_max || state.blocked_ticks >= BLOCKED_TICKS_MAX
    }

    /// Returns when the connection must be closed.
    pub(super) async fn closed(&self) {
        self.close.notified().await;
    }

    /// The wait counts towards the time for the request.
    pub(super) async fn reserve_large_body(&self) -> Turn {
        self.large_bodies.take(&self.spender).await
    }

    fn waits_for_peer(&self) -> bool {
        let state = self.state();
        state.phase != Phase::Responding || state.is_blocked
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics while holding it")
    }
}

impl Connections {
    pub(super) fn new(count_max: usize) -> Connections {
        Connections {
            open: Mutex::default(),
            count_max,
            large_bodies: Arc::new(Budget::new(LARGE_HTTP_BODIES)),
        }
    }

    /// At the limit another connection is closed, so that a health check always gets through.
    pub(super) fn admit(&self, address: IpAddr) -> Arc<Activity> {
        let mut open = self.open();
        open.retain(|activity| activity.strong_count() > 0);
        if open.len() >= self.count_max
            && let Some(at) = first_to_close(&open)
        {
            close(&open.remove(at));
        }
        let state = State { phase: Phase::Reading, ticks: 0, is_blocked: false, blocked_ticks: 0 };
        let activity = Arc::new(Activity {
            state: Mutex::new(state),
            close: Notify::new(),
            spender: Spender::at(address),
            large_bodies: self.large_bodies.clone(),
        });
        open.push(Arc::downgrade(&activity));
        activity
    }

    pub(super) fn close_all(&self) {
        self.open().iter().for_each(close);
    }

    fn open(&self) -> MutexGuard<'_, Vec<Weak<Activity>>> {
        self.open.lock().expect("nobody panics while holding them")
    }
}

/// The oldest connection of the address with the most, among those that wait for their peers. Those that are being
/// served may have three quarters of the places: else each new connection would only push out the last one.
fn first_to_close(open: &[Weak<Activity>]) -> Option<usize> {
    let alive =
        open.iter().enumerate().filter_map(|(at, activity)| Some((at, activity.upgrade()?)));
    let (waiting, served): (Vec<_>, Vec<_>) =
        alive.partition(|(_, activity)| activity.waits_for_peer());
    let candidates = if 4 * served.len() > 3 * open.len() { served } else { waiting };

    let mut counts = BTreeMap::<&Spender, usize>::new();
    for (_, activity) in &candidates {
        *counts.entry(&activity.spender).or_default() += 1;
    }
    candidates
        .iter()
        .min_by_key(|(_, activity)| Reverse(counts[&activity.spender]))
        .map(|(at, _)| *at)
}

fn close(activity: &Weak<Activity>) {
    if let Some(activity) = activity.upgrade() {
        activity.close.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    const PEER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn ticks_until_expired(activity: &Activity) -> Option<u32> {
        (1..1000).find(|_| activity.on_tick())
    }

    fn is_closed(activity: &Activity) -> bool {
        pin!(activity.closed()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn a_request_that_drips_gets_no_more_time() {
        let activity = Connections::new(1).admit(PEER);
        let expired = (1..100).find(|_| {
            activity.on_bytes_read();
            activity.on_tick()
        });
        assert_eq!(expired, Some(REQUEST_TICKS_MAX));
    }

    #[test]
    fn a_response_may_take_long_unless_its_peer_does_not_read() {
        let activity = Connections::new(1).admit(PEER);
        activity.on_request_read();
        assert_eq!(ticks_until_expired(&activity), None);
        activity.on_write(true);
        assert_eq!(ticks_until_expired(&activity), Some(BLOCKED_TICKS_MAX));
        activity.on_write(false);
        activity.on_body_ended();
        assert_eq!(ticks_until_expired(&activity), Some(IDLE_TICKS_MAX));
    }

    #[test]
    fn the_oldest_connection_that_waits_for_its_peer_makes_room() {
        let connections = Connections::new(2);
        let (served, slow) = (connections.admit(PEER), connections.admit(PEER));
        served.on_request_read();
        let new = connections.admit(PEER);
        assert!(is_closed(&slow) && !is_closed(&served));
        new.on_request_read();
        connections.admit(PEER);
        assert!(
            is_closed(&served) && !is_closed(&new),
            "a health check gets in when all are being served"
        );
    }

    #[test]
    fn a_flood_from_one_address_closes_only_its_own_connections() {
        let connections = Connections::new(4);
        let probe = connections.admit([10, 0, 0, 1].into());
        let flood = Vec::from_iter((0..20).map(|_| connections.admit(PEER)));
        assert!(!is_closed(&probe) && is_closed(&flood[0]));
    }
}
