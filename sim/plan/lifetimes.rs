//! Short lifetimes, sessions and intervals, and clocks that leap by days.
//!
//! The values are options of the brokers, and clients and checkers read them from there. They are
//! drawn last, over the endless lifetimes that stories, drills and plans without a budget keep.

use ottla_sim_world::prng::{Prng, Subsystem};
use serde::{Deserialize, Serialize};

use super::Plan;
use super::clients::Interruption;
use super::consumer_members::{ConsumerMemberTurn, SESSION_MS};
use super::draw::tiny::PACE;
use super::fault::{Fault, PlannedFault};
use super::streams::StreamsTurn;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// The default lifetime of offsets and of transactional ids.
const WEEK_MS: u64 = 7 * 24 * HOUR_MS;

/// All drawn lifetimes end within such a leap. Three of them stay below `i32::MAX` milliseconds.
pub const LEAP_MS_MAX: u64 = WEEK_MS + HOUR_MS;

/// Once the faults are over, a transaction must get through within its timeout.
const TRANSACTION_MS_MIN: u64 = 500;

/// Members ask for the shortest session that the brokers allow.
const SESSION: &str = "group.min.session.timeout.ms";
const OFFSETS_LIFETIME: &str = "offsets.retention.minutes";
const IDS_LIFETIME: &str = "transactional.id.expiration.ms";
const PRODUCERS_LIFETIME: &str = "producer.id.expiration.ms";

/// Periodic work that no client may notice, with intervals at which it meets the faults.
const INTERVALS: [(&str, u64); 5] = [
    ("log.flush.offset.checkpoint.interval.ms", 300),
    ("replica.high.watermark.checkpoint.interval.ms", 300),
    ("metadata.log.max.snapshot.interval.ms", 700),
    ("metadata.log.segment.ms", 500),
    ("metadata.max.retention.ms", 1000),
];

/// With this, each expiry is judged, and the run waits for all that is due.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LifetimesPlan {
    /// A client uses the same few names for ever new topics, groups and transactional ids.
    pub reuses_names: bool,
}

impl Plan {
    /// The session of the members of all groups but share groups.
    pub fn session_ms(&self) -> u64 {
        self.number(SESSION).unwrap_or(SESSION_MS)
    }

    pub fn offsets_lifetime_ms(&self) -> u64 {
        self.number(OFFSETS_LIFETIME).map_or(WEEK_MS, |minutes| minutes * MINUTE_MS)
    }

    pub fn transactional_ids_lifetime_ms(&self) -> u64 {
        self.number(IDS_LIFETIME).unwrap_or(WEEK_MS)
    }

    pub fn reuses_names(&self) -> bool {
        self.lifetimes.as_ref().is_some_and(|lifetimes| lifetimes.reuses_names)
    }

    pub fn has_leaps(&self) -> bool {
        self.faults.iter().any(|planned| matches!(planned.fault, Fault::Leap { .. }))
    }

    /// Whether a wall clock may jump, alone or with all other clocks.
    pub fn has_wall_jumps(&self) -> bool {
        let jumps = |planned: &PlannedFault| matches!(planned.fault, Fault::WallJump { .. });
        self.has_leaps() || self.faults.iter().any(jumps)
    }

    /// Whether the plan has sized the topic of the groups, or that of the transactions.
    pub fn has_group_coordinator(&self) -> bool {
        self.options.contains_key("offsets.topic.num.partitions")
    }

    pub fn has_transaction_coordinator(&self) -> bool {
        self.options.contains_key("transaction.state.log.num.partitions")
    }

    pub(crate) fn number(&self, option: &str) -> Option<u64> {
        self.options.get(option)?.parse().ok()
    }

    fn set_number(&mut self, option: &str, value: u64) {
        self.options.insert(option.to_owned(), value.to_string());
    }

    /// To be called when the clients and the faults are drawn.
    pub(crate) fn draw_lifetimes(&mut self) {
        // Drills, and the probes of a lasting fault, are held to the times that they have set.
        if !self.drills.is_empty() || !self.heals_all_nodes() || self.may_destroy_last_copy() {
            return;
        }

        let seed = self.seed;
        let stream = |number| Prng::stream(seed, Subsystem::Plan, number, 0);
        self.draw_intervals(&mut stream(320));
        self.draw_leaps(&mut stream(321));
        if !self.has_group_coordinator() {
            return;
        }

        self.draw_expiry(&mut stream(322));
        self.draw_sessions(&mut stream(323));
        let reuses_names = self.has_room_for_other_topics() && stream(324).happens(0.5);
        self.lifetimes = Some(LifetimesPlan { reuses_names });
    }

    fn draw_intervals(&mut self, prng: &mut Prng) {
        let share = *prng.pick(&[0.0, 0.2, 0.5]);
        for (name, value) in INTERVALS.into_iter().filter(|_| prng.happens(share)) {
            self.nodes.iter_mut().for_each(|node| drop(node.options.remove(name)));
            self.set_number(name, value);
        }

        // In a calm stretch, a coordinator that moves would set its clients back.
        if self.calm_ms.is_none() && prng.happens(0.5) {
            self.set_number("leader.imbalance.check.interval.seconds", 1);
        }
    }

    fn draw_leaps(&mut self, prng: &mut Prng) {
        let share = if self.has_group_coordinator() { 0.5 } else { 0.2 };
        // Quotas, and the health of brokers at wrong addresses, are judged by the time of the run.
        let is_timed = !self.tenants.is_empty() || self.keeps_brokers_healthy();
        if self.faults.is_empty() || is_timed || !prng.happens(share) {
            return;
        }

        // These clients rely on a partition to recognize a request that comes late.
        let needs_producers = !self.tables.is_empty()
            || self.library().is_some()
            || self.transactors.iter().any(|transactor| transactor.version < 2);
        if needs_producers && !self.producers_expire() {
            self.set_number(PRODUCERS_LIFETIME, i32::MAX as u64);
        }

        let first_id = self.faults.iter().map(|planned| planned.id).max().unwrap_or(0) + 1;
        for id in first_id..first_id + prng.between(1..4) {
            let at_ms = prng.between(self.lasts_ms / 4..self.lasts_ms);
            let ms = *prng.pick(&[2 * HOUR_MS, 25 * HOUR_MS, LEAP_MS_MAX, LEAP_MS_MAX]);
            let leap =
                PlannedFault { id, at_ms, trigger: None, roles: None, fault: Fault::Leap { ms } };
            let place = self.faults.partition_point(|planned| planned.at_ms <= at_ms);
            self.faults.insert(place, leap);
        }
    }

    fn draw_expiry(&mut self, prng: &mut Prng) {
        let interval_ms = *prng.pick(&[200, 500, 1000]);
        self.set_number("offsets.retention.check.interval.ms", interval_ms);
        self.set_number("transaction.remove.expired.transaction.cleanup.interval.ms", interval_ms);
        self.set_number("transaction.abort.timed.out.transaction.cleanup.interval.ms", interval_ms);
        self.set_number(IDS_LIFETIME, *prng.pick(&[700, 2000, HOUR_MS, WEEK_MS]));

        // A loop that has lost its offsets reads all records again, as it would from Kafka.
        let needs_offsets =
            self.library().is_some() || self.transactors.iter().any(|transactor| transactor.copies);
        if !needs_offsets {
            self.set_number(OFFSETS_LIFETIME, *prng.pick(&[MINUTE_MS, WEEK_MS]) / MINUTE_MS);
        }
    }

    fn draw_sessions(&mut self, prng: &mut Prng) {
        // On the slow links of a large plan, one step of a member may take a second.
        let session_ms = *prng.pick(if self.is_small { &[1000, 2000] } else { &[3000, 6000] });
        self.set_number(SESSION, session_ms);
        for kind in ["consumer", "streams"] {
            self.set_number(&format!("group.{kind}.min.session.timeout.ms"), session_ms);
            self.set_number(&format!("group.{kind}.session.timeout.ms"), session_ms);
            self.set_number(&format!("group.{kind}.min.heartbeat.interval.ms"), 100);
            self.set_number(&format!("group.{kind}.heartbeat.interval.ms"), 500);
        }
        self.set_number("group.initial.rebalance.delay.ms", *prng.pick(&[0, session_ms / 4]));

        for transactor in &mut self.transactors {
            let timeout_ms = transactor.timeout_ms as u64 * session_ms / SESSION_MS;
            transactor.timeout_ms = timeout_ms.max(TRANSACTION_MS_MIN) as i32;
        }

        let pace = if self.focus.is_some() { PACE } else { 1 };
        self.scale_members(|ms| ms * pace * session_ms / SESSION_MS);
    }

    /// The members' pauses and silences were drawn for a session of `SESSION_MS`.
    fn scale_members(&mut self, scale: impl Fn(u64) -> u64) {
        let pause_ms_max = self.session_ms() / 3;
        for member in &mut self.members {
            member.pause_ms = member.pause_ms.min(pause_ms_max);
            for (_, interruption) in &mut member.interruptions {
                if let Interruption::Silence { ms } = interruption {
                    *ms = scale(*ms);
                }
            }
        }

        for member in &mut self.consumer_members {
            member.pause_ms = member.pause_ms.min(pause_ms_max);
            for (_, turn) in &mut member.turns {
                if let ConsumerMemberTurn::Silence { ms } = turn {
                    *ms = scale(*ms);
                }
            }
        }

        for member in self.streams.iter_mut().flat_map(|streams| &mut streams.members) {
            member.pause_ms = member.pause_ms.min(pause_ms_max);
            for (_, turn) in &mut member.turns {
                if let StreamsTurn::Silence { ms } = turn {
                    *ms = scale(*ms);
                }
            }
        }

        for transactor in &mut self.transactors {
            for planned in &mut transactor.transactions {
                planned.open_ms = scale(planned.open_ms);
                if transactor.group_protocol.is_some() {
                    planned.after_ms = scale(planned.after_ms);
                }
            }
        }
    }

    /// The operator's commands, the monitor and the backup are judged by all topics of the cluster.
    fn has_room_for_other_topics(&self) -> bool {
        !self.is_secured() && self.operations.is_empty() && self.store.is_none()
    }
}
