//! What a client has done on one connection, or on several that are closed. Pure.
//!
//! **Invariant.** An activity has a bounded size, whatever its client sends. It allocates only for
//! a topic or a group that is new to it, and for a refusal.

use std::borrow::Borrow;
use std::time::Duration;

use ottla_admin::clients::report::{self, abbreviated, clipped};
use ottla_base::types::{Instant, TopicId};
use ottla_protocol::error::ErrorCode;
use ottla_security::acl::ResourceType;

/// For the written topics, and again for the read ones.
pub(super) const TOPICS_MAX: usize = 256;
const GROUPS_MAX: usize = 8;
/// A rate is the mean of the running window and the one before it.
const RATE_WINDOW: Duration = Duration::from_secs(5);
/// A client at its quota runs between its pauses, so it counts as throttled for so long after each.
const THROTTLE_SHOWN_FOR: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub(super) struct Activity {
    pub last_seen: Instant,
    pub received: ByteCounter,
    pub sent: ByteCounter,
    pub writes: BoundedSet<TopicId, TOPICS_MAX>,
    pub reads: BoundedSet<TopicId, TOPICS_MAX>,
    pub groups: BoundedSet<String, GROUPS_MAX>,
    /// The end of the last pause that a quota has imposed.
    pub paused_until: Option<Instant>,
    /// Boxed, because most connections never have one.
    pub refusal: Option<Box<Refusal>>,
}

/// Keeps the first `MAX` different items, in their order.
#[derive(Clone, Debug)]
pub(super) struct BoundedSet<T, const MAX: usize> {
    items: Vec<T>,
    is_truncated: bool,
}

/// All counters of a node have the same windows, so the rates of short connections add up.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ByteCounter {
    total: u64,
    /// The number of the window that `current` counts in.
    window: u64,
    current: u64,
    previous: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    pub(super) at: Instant,
    /// `None` if the connection was closed instead.
    pub(super) response: Option<RefusingResponse>,
    pub(super) resource: Option<Resource>,
    pub(super) message: Option<String>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RefusingResponse {
    pub api: &'static str,
    pub code: ErrorCode,
}

#[derive(Clone, Debug)]
pub(super) struct Resource {
    pub kind: ResourceType,
    pub name: String,
    pub partition: Option<i32>,
}

impl Activity {
    pub fn is_truncated(&self) -> bool {
        self.writes.is_truncated || self.reads.is_truncated || self.groups.is_truncated
    }

    pub fn is_throttled(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until.after(THROTTLE_SHOWN_FOR))
    }

    /// Adds another connection of the same client.
    pub fn merge(&mut self, other: &Activity) {
        self.last_seen = self.last_seen.max(other.last_seen);
        self.received.merge(other.received);
        self.sent.merge(other.sent);

        self.writes.merge(&other.writes);
        self.reads.merge(&other.reads);
        self.groups.merge(&other.groups);

        self.paused_until = self.paused_until.max(other.paused_until);
        if let Some(refusal) = &other.refusal
            && self.refusal.as_ref().is_none_or(|own| own.at <= refusal.at)
        {
            self.refusal = Some(refusal.clone());
        }
    }
}

impl<T, const MAX: usize> Default for BoundedSet<T, MAX> {
    fn default() -> Self {
        BoundedSet { items: Vec::new(), is_truncated: false }
    }
}

impl<T: Ord + Clone, const MAX: usize> BoundedSet<T, MAX> {
    pub fn items(&self) -> &[T] {
        &self.items
    }

    /// Copies `item` only if it is new.
    #[inline]
    pub fn insert<Q>(&mut self, item: &Q)
    where
        T: Borrow<Q>,
        Q: Ord + ToOwned<Owned = T> + ?Sized,
    {
        match self.items.binary_search_by(|held| held.borrow().cmp(item)) {
            Ok(_) => {}
            Err(_) if self.items.len() == MAX => self.is_truncated = true,
            Err(position) => self.items.insert(position, item.to_owned()),
        }
    }

    fn merge(&mut self, other: &Self) {
        other.items.iter().for_each(|item| self.insert::<T>(item));
        self.is_truncated |= other.is_truncated;
    }
}

impl ByteCounter {
    #[inline]
    pub fn add(&mut self, bytes: u64, now: Instant) {
        self.advance_to(window_of(now));
        self.total += bytes;
        self.current += bytes;
    }

    pub fn total(&self) -> u64 {
        self.total
    }

    pub fn traffic(mut self, now: Instant) -> report::Traffic {
        self.advance_to(window_of(now));

        let window_ms = RATE_WINDOW.as_millis() as u64;
        let measured_ms = window_ms + now.0.as_millis() as u64 % window_ms;
        let bytes_per_second = (self.previous + self.current) * 1000 / measured_ms;
        report::Traffic { bytes: self.total, bytes_per_second }
    }

    fn merge(&mut self, mut other: ByteCounter) {
        self.advance_to(other.window);
        other.advance_to(self.window);
        assert_eq!(self.window, other.window, "both counters are in the later window");

        self.total += other.total;
        self.current += other.current;
        self.previous += other.previous;
    }

    #[inline]
    fn advance_to(&mut self, window: u64) {
        if window > self.window {
            self.previous = if window == self.window + 1 { self.current } else { 0 };
            self.current = 0;
            self.window = window;
        }
    }
}

impl Refusal {
    /// A response of `api` with an error.
    pub fn new(api: &'static str, code: ErrorCode, at: Instant) -> Refusal {
        let response = Some(RefusingResponse { api, code });
        Refusal { at, response, resource: None, message: None }
    }

    pub fn on(self, kind: ResourceType, name: &str, partition: Option<i32>) -> Refusal {
        let name = clipped(name).to_owned();
        Refusal { resource: Some(Resource { kind, name, partition }), ..self }
    }

    pub fn because(self, message: Option<&str>) -> Refusal {
        Refusal { message: message.map(abbreviated), ..self }
    }
}

#[inline]
fn window_of(now: Instant) -> u64 {
    now.0.as_secs() / RATE_WINDOW.as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(Duration::from_secs(seconds))
    }

    #[test]
    fn a_rate_is_that_of_the_last_seconds_and_ends_with_the_traffic() {
        let mut counter = ByteCounter::default();
        (0..62).for_each(|second| counter.add(1000, at(second)));

        let traffic = |second| counter.traffic(at(second));
        assert_eq!(traffic(62), report::Traffic { bytes: 62_000, bytes_per_second: 1000 });
        assert_eq!(traffic(70), report::Traffic { bytes: 62_000, bytes_per_second: 0 });
    }

    #[test]
    fn a_client_that_connects_for_each_request_has_the_rate_of_all_its_connections() {
        let mut closed = Activity::default();
        for second in 0..62 {
            let mut connection = Activity::default();
            connection.received.add(1000, at(second));
            closed.merge(&connection);
        }

        assert_eq!(closed.received.traffic(at(62)).bytes_per_second, 1000);
    }

    #[test]
    fn a_full_set_says_that_it_is_truncated_only_for_a_new_item() {
        let mut set = BoundedSet::<String, 2>::default();
        ["b", "a", "b"].into_iter().for_each(|name| set.insert(name));
        assert!(!set.is_truncated);

        set.insert("c");
        assert_eq!(set.items(), ["a", "b"]);

        let mut merged = BoundedSet::default();
        merged.merge(&set);
        assert!(merged.is_truncated);
    }

    #[test]
    fn a_client_counts_as_throttled_between_its_pauses() {
        let activity = Activity { paused_until: Some(at(100)), ..Activity::default() };
        assert_eq!([99, 105, 110].map(|now| activity.is_throttled(at(now))), [true, true, false]);
    }
}
