//! Shrinks the limits and pools that are options of the broker, so that ordinary clients reach them.
//!
//! All checkers stay on, so each value leaves just enough room to serve every client of the plan.
//! A limit that cannot do that holds only while the faults last. What a node has
//! taken for clients, it must give back in the end: the check for that is drawn here, too.

use ottla_sim_world::prng::Prng;

use crate::fault::Fault;
use crate::{LeakCheck, Plan};

const FETCH_SESSIONS: &str = "max.incremental.fetch.session.cache.slots";
const REQUEST_MEMORY: &str = "queued.max.request.bytes";
const IDLE_TIME: &str = "connections.max.idle.ms";
const CLASSIC_GROUP_SIZE: &str = "group.max.size";
const CONSUMER_GROUP_SIZE: &str = "group.consumer.max.size";
const SHARE_GROUP_SIZE: &str = "group.share.max.size";
const SHARE_SESSIONS: &str = "group.share.max.share.sessions";
const CONNECTIONS: &str = "max.connections";
const CONNECTIONS_PER_ADDRESS: &str = "max.connections.per.ip";
const CONNECTION_RATE: &str = "max.connection.creation.rate";

/// The options that are drawn here, by what the plan needs. `options` leaves them alone.
pub(super) const OPTIONS: [&str; 10] = [
    FETCH_SESSIONS,
    REQUEST_MEMORY,
    IDLE_TIME,
    CLASSIC_GROUP_SIZE,
    CONSUMER_GROUP_SIZE,
    SHARE_GROUP_SIZE,
    SHARE_SESSIONS,
    CONNECTIONS,
    CONNECTIONS_PER_ADDRESS,
    CONNECTION_RATE,
];

/// The shares of plans in which each limit is small. Those of connections slow all clients down.
const WITH_SMALL_LIMIT: f64 = 0.35;
const WITH_SHORT_IDLE_TIME: f64 = 0.15;
const WITH_FEW_CONNECTIONS: f64 = 0.1;

/// In the other plans the last kill follows the last response at once.
const WITH_LEAK_CHECK: f64 = 0.85;
/// Of the plans that end early. The patient check may take minutes of an idle cluster.
const WITH_PATIENT_LEAK_CHECK: f64 = 0.05;

/// A JoinGroup keeps its memory until all members have sent theirs, and an eighth of the memory is
/// for such requests.
const BYTES_PER_MEMBER: usize = 48 << 10;

/// The fetch of a follower keeps its memory while it waits, so with less the followers take turns.
/// This must also suffice if they have no sessions, and name all their partitions in each fetch.
const BYTES_OF_FOLLOWERS: usize = 96 << 10;

/// About so many connections of the other nodes count for `max.connections`.
const CONNECTIONS_OF_NODES: usize = 3;

impl Plan {
    pub(super) fn draw_limits(&mut self, prng: &mut Prng) {
        // Without faults each request must succeed at once. Drills bring clients of their own.
        if self.faults.is_empty() || !self.drills.is_empty() {
            return;
        }

        let memory = *prng.pick(&[4 << 10, 16 << 10, 64 << 10]);
        let of_followers = if self.nodes.len() > 1 { BYTES_OF_FOLLOWERS } else { 0 };
        let memory = memory + of_followers + BYTES_PER_MEMBER * self.long_polling_members();
        let mut limits = vec![(FETCH_SESSIONS, prng.index(3)), (REQUEST_MEMORY, memory)];
        limits.extend(self.draw_group_sizes(prng));
        limits.retain(|_| prng.happens(WITH_SMALL_LIMIT));

        if prng.happens(WITH_SHORT_IDLE_TIME) {
            let idle_ms = *prng.pick(&[500, 1500, 4000]);
            limits.push((IDLE_TIME, idle_ms));

            // A member of a streams group pauses after an error, too. So it would find each of its
            // connections closed.
            for member in self.streams.iter_mut().flat_map(|streams| &mut streams.members) {
                member.pause_ms = member.pause_ms.min(idle_ms as u64 / 2);
            }

            // Neither the inspector nor the calm stretch gets by with a connection that was closed.
            self.skips_inspection = true;
            self.calm_ms = None;
            self.core.clear();
        }
        for (name, value) in limits {
            self.options.entry(name.to_owned()).or_insert(value.to_string());
        }

        if prng.happens(WITH_FEW_CONNECTIONS) {
            self.draw_connection_limit(prng);
        }
    }

    pub(super) fn draw_leak_check(&mut self, prng: &mut Prng) {
        // No run waits for the removal of large files, and a tiny cluster has no idle time.
        let is_tiny_cluster = self.focus.is_some() && self.nodes.len() > 1;
        let can_wait = self.device.size_scale == 0 && !is_tiny_cluster;
        let is_patient = !self.ends_early || (prng.happens(WITH_PATIENT_LEAK_CHECK) && can_wait);
        self.leak_check = match is_patient {
            true => Some(LeakCheck::Patient),
            false => prng.happens(WITH_LEAK_CHECK).then_some(LeakCheck::Prompt),
        };
    }

    fn long_polling_members(&self) -> usize {
        let copiers = self.transactors.iter().filter(|transactor| transactor.copies).count();
        let of_library = if self.library().is_some() { 6 } else { 0 };
        self.members.len()
            + self.consumer_members.len()
            + copiers
            + self.queue_clients()
            + of_library
    }

    /// The library's consumers and the copying transactors have groups of other sizes.
    fn draw_group_sizes(&self, prng: &mut Prng) -> Vec<(&'static str, usize)> {
        if self.library().is_some() || self.transactors.iter().any(|transactor| transactor.copies) {
            return Vec::new();
        }

        let mut sizes = Vec::new();
        let members = self.members.len().max(self.consumer_members.len());
        if members > 0 {
            let size = members + prng.index(2);
            sizes.extend([(CLASSIC_GROUP_SIZE, size), (CONSUMER_GROUP_SIZE, size)]);
        }
        // A worker keeps its id, so it always replaces its own membership and its own session.
        if let Some(queue) = &self.queue {
            let workers = queue.workers.len().max(1);
            sizes.extend([(SHARE_GROUP_SIZE, workers), (SHARE_SESSIONS, workers)]);
        }
        sizes
    }

    fn draw_connection_limit(&mut self, prng: &mut Prng) {
        // A monitor and a lasting fault demand service before the faults are over.
        let is_lasting = |fault: &Fault| matches!(fault, Fault::Lasting { .. });
        if self.monitor.is_some() || self.faults.iter().any(|planned| is_lasting(&planned.fault)) {
            return;
        }

        let of_nodes = CONNECTIONS_OF_NODES * (self.nodes.len() - 1);
        let (name, value) = match prng.index(3) {
            0 => (CONNECTION_RATE, *prng.pick(&[5, 20])),
            // Other nodes may exceed `max.connections`, but not the limit of their address.
            1 if self.nodes.len() == 1 => (CONNECTIONS_PER_ADDRESS, 1 + prng.index(2)),
            _ => (CONNECTIONS, of_nodes + 2 + prng.index(4)),
        };
        self.options_during_faults.insert(name.to_owned(), value.to_string());
    }

    /// The least of the two limits on the members of a classic or a consumer group.
    pub fn group_size_max(&self) -> usize {
        self.limit(CLASSIC_GROUP_SIZE).min(self.limit(CONSUMER_GROUP_SIZE))
    }

    pub fn idle_ms_max(&self) -> usize {
        self.limit(IDLE_TIME)
    }

    pub fn share_sessions_max(&self) -> usize {
        self.limit(SHARE_SESSIONS)
    }

    /// `usize::MAX` if the plan leaves the option at its default, which no run reaches.
    pub fn limit(&self, option: &str) -> usize {
        self.options.get(option).and_then(|value| value.parse().ok()).unwrap_or(usize::MAX)
    }
}
