//! Tiny worlds: one subsystem, two or three of its clients, and five seconds of faults.
//!
//! A bug that needs a rare setting is found by many short lives, each with other settings. So a tiny
//! world has only what its [`Focus`] needs, and its clients hurry: they are drawn for a run that is
//! [`PACE`] times as long, and then all their pauses are shortened.

use ottla_sim_world::net::link::Link;
use ottla_sim_world::prng::{Prng, Subsystem};

use super::clients::{self, Swarm};
use super::faults::{self, Rhythm};
use super::{SHORT_RUN_MS_MAX, transactors};
use crate::Plan;
use crate::clients::{ConsumerPlan, Interruption, ScheduledSeek, Seek};
use crate::consumer_members::ConsumerMemberTurn;
use crate::features::{Feature, Focus};
use crate::queue::QueueStep;
use crate::streams::StreamsTurn;

/// This share of the seeds gives them about half of the CPU time. With more, a batch misses the bugs
/// that a large plan shows at once, because it has all features.
const SHARE: f64 = 0.88;

const LASTS_MS: u64 = 5000;
pub(crate) const PACE: u64 = 4;

/// The topics exist after about half a second.
const RHYTHM: Rhythm = Rhythm { first_at_ms: 800, pause_ms: 1..1800, lasts_ms: 200..2000 };

/// Each focus, and how many of 100 tiny worlds have it.
const WEIGHTS: [(Focus, usize); 16] = [
    (Focus::Log, 9),
    (Focus::Protocol, 5),
    (Focus::Replication, 18),
    (Focus::Metadata, 9),
    (Focus::Commands, 2),
    (Focus::Compaction, 7),
    (Focus::ClassicGroups, 9),
    (Focus::ConsumerGroups, 8),
    (Focus::Transactions, 14),
    (Focus::Queues, 5),
    (Focus::Streams, 2),
    (Focus::Tiers, 6),
    (Focus::Backup, 2),
    (Focus::Logins, 2),
    (Focus::Monitoring, 1),
    (Focus::Schemas, 1),
];

/// Where a single node can show a subsystem, this share of the worlds has only one. It costs a third.
const ON_ONE_NODE: f64 = 0.65;

/// The last kill tests the recovery, but takes as long as a fault and its failover.
const WITH_LAST_KILL: f64 = 0.5;

/// The inspector asks the same questions in each run, and no fault strikes meanwhile.
const WITH_INSPECTION: f64 = 0.15;

/// A leader that has just taken over answers wrongly only for a moment, so someone must ask often.
const WITH_LAG_MONITOR: f64 = 0.3;
const LOOK_EVERY_MS: u64 = 50;

/// Only there do plain and transactional commits of an offset meet.
const TRANSACTIONS_WITH_GROUP: f64 = 0.4;

/// The library's consumers are six more clients.
const WITH_LIBRARY: f64 = 0.25;

type Streams<'a> = &'a dyn Fn(u64, u64) -> Prng;

impl Focus {
    fn nodes(self, prng: &mut Prng) -> usize {
        match self {
            Focus::Log | Focus::Protocol => 1,
            Focus::Replication | Focus::Metadata | Focus::Commands => 3,
            _ if prng.happens(ON_ONE_NODE) => 1,
            _ => 3,
        }
    }

    fn feature(self) -> Option<Feature> {
        match self {
            Focus::Compaction => Some(Feature::Compaction),
            Focus::ClassicGroups | Focus::ConsumerGroups => Some(Feature::Groups),
            Focus::Transactions => Some(Feature::Transactions),
            Focus::Queues => Some(Feature::Queues),
            Focus::Streams => Some(Feature::Streams),
            Focus::Tiers => Some(Feature::Tiers),
            Focus::Backup => Some(Feature::Backup),
            Focus::Logins => Some(Feature::Logins),
            Focus::Monitoring => Some(Feature::Monitoring),
            Focus::Schemas => Some(Feature::Schemas),
            _ => None,
        }
    }

    /// Whether plain producers and consumers are the clients that test it.
    fn is_about_records(self) -> bool {
        matches!(
            self,
            Focus::Log | Focus::Replication | Focus::Metadata | Focus::Tiers | Focus::Backup
        )
    }
}

impl Plan {
    /// Who asks for long runs gets none of these.
    pub fn is_tiny_world(seed: u64, lasts_ms: u64) -> bool {
        (LASTS_MS..=SHORT_RUN_MS_MAX).contains(&lasts_ms)
            && Prng::stream(seed, Subsystem::Plan, 260, 0).happens(SHARE)
    }

    pub(super) fn draw_tiny_world(seed: u64) -> Plan {
        let stream = |part, number| Prng::stream(seed, Subsystem::Plan, part, number);
        let prng = &mut stream(261, 0);

        let all = WEIGHTS.iter().flat_map(|(focus, weight)| vec![*focus; *weight]);
        let focus = *prng.pick(&Vec::from_iter(all));
        let mut plan = Plan::draw_nodes(seed, LASTS_MS, focus.nodes(prng), prng);
        plan.is_small = true;
        plan.focus = Some(focus);
        plan.wanted.extend(focus.feature());
        if focus == Focus::Transactions && stream(263, 0).happens(TRANSACTIONS_WITH_GROUP) {
            plan.wanted.insert(Feature::Groups);
        }
        plan.link = Link::FAST;

        plan.draw_in_a_hurry(|plan| plan.draw_plain_clients(focus, prng, &stream));
        faults::add_in_rhythm(&mut stream(2, 0), &mut plan, &RHYTHM);
        faults::add_lateness(&mut stream(242, 0), &mut plan);
        plan.draw_in_a_hurry(|plan| plan.draw_own_clients(focus, &stream));
        plan.shorten_pauses();

        plan.draw_own_features(focus, &stream);
        plan.draw_rare_settings(&stream);
        plan.draw_relaxed_topics(&mut stream(6, 0));
        plan.draw_disk_health(&mut stream(140, 0));
        faults::add_refused_requests(&mut stream(245, 0), &mut plan);
        plan.draw_bounds(&mut stream(210, 0));
        plan.draw_machine(&mut stream(390, 0));
        // A model notices each option that shapes a response.
        if focus != Focus::Protocol {
            plan.draw_unnoticed_options(&mut stream(244, 0));
        }

        plan.draw_short_end(&mut stream(8, 0));
        plan.skips_inspection = !prng.happens(WITH_INSPECTION);
        if !prng.happens(WITH_LAST_KILL) {
            plan.last_stop = false;
            plan.last_kill = None;
        }
        plan.draw_long_life(&stream);
        plan
    }

    /// Draws clients for a longer run. `shorten_pauses` fits them into the real one.
    fn draw_in_a_hurry(&mut self, draw: impl FnOnce(&mut Plan)) {
        self.lasts_ms = LASTS_MS * PACE;
        draw(self);
        self.lasts_ms = LASTS_MS;
    }

    /// The topics, and the clients that only write, read and administer them.
    fn draw_plain_clients(&mut self, focus: Focus, prng: &mut Prng, stream: Streams) {
        let mut swarm = Swarm::draw(prng);
        swarm.retention &= focus.is_about_records();
        // Most of what tiers decide is about retention.
        swarm.retention |= focus == Focus::Tiers && prng.happens(0.7);
        swarm.peers &= focus == Focus::Log && prng.happens(0.5);
        if focus == Focus::Metadata {
            swarm.admins = true;
            swarm.deletes = true;
        }

        self.options.append(&mut swarm.options(prng));
        self.topics = swarm.topics(prng);
        while focus == Focus::Metadata && self.topics.len() < 2 {
            self.topics = swarm.topics(prng);
        }
        self.topics.truncate(if matches!(focus, Focus::Log | Focus::Metadata) { 2 } else { 1 });

        // Members need several partitions to share.
        let partitions_max = if focus.feature() == Some(Feature::Groups) { 3 } else { 2 };
        for topic in &mut self.topics {
            topic.partitions = topic.partitions.min(partitions_max);
        }
        if self.nodes.len() > 1 {
            self.draw_quick_cluster(prng);
        }

        self.producers = clients::producers(&|number| stream(1, number), self);
        if !focus.is_about_records() {
            // A run in which nothing is acknowledged would count as vacuous.
            self.producers.truncate(1);
            self.producers[0].bursts.truncate(2);
            return;
        }

        self.producers.truncate(if focus == Focus::Metadata { 1 } else { 2 });
        self.consumers = clients::consumers(&|number| stream(3, number), self);
        self.consumers = self.consumers.split_off(self.consumers.len() - 1);
        if matches!(focus, Focus::Replication | Focus::Tiers) && prng.happens(WITH_LAG_MONITOR) {
            self.consumers = vec![lag_monitor(self.lasts_ms)];
        }
        self.admins = swarm.admins(&|number| stream(4, number), self);
        self.admins.truncate(if focus == Focus::Metadata { 2 } else { 1 });
        self.peers = swarm.peers(&|number| stream(5, number), self);
        self.peers.truncate(1);

        if self.nodes.len() > 1 {
            self.draw_racks(&mut stream(12, 0));
        }
        // The commands that move replicas remove throttles, and no administrator knows of that.
        if self.nodes.len() > 1 && focus != Focus::Metadata {
            self.draw_throttles(&mut stream(13, 1));
        }
        if focus == Focus::Metadata {
            self.draw_voter_changes(&mut stream(13, 0));
        }
        self.draw_moves(&mut stream(14, 0), &mut stream(15, 0));
    }

    /// The clients of the focus. Some of them depend on the faults.
    fn draw_own_clients(&mut self, focus: Focus, stream: Streams) {
        let prng = &mut stream(262, 0);
        match focus {
            Focus::Protocol => {
                self.models = vec![clients::model(prng, self)];
            }
            Focus::ClassicGroups => {
                self.draw_classic_groups(stream);
                self.members.truncate(3);
            }
            Focus::ConsumerGroups => {
                self.add_consumer_members(2..4, prng, &|number| stream(32, number));
            }
            Focus::Transactions => {
                self.draw_classic_groups(stream);
                self.members.truncate(1);
                self.draw_transactions(stream);
                transactors::keep_two_of_each_kind(&mut self.transactors);
            }
            Focus::Queues => {
                self.draw_queue(&mut stream(160, 0));
                let queue = self.queue.as_mut().expect("it is wanted");
                queue.workers.truncate(2);
                queue.library.take_if(|_| !prng.happens(WITH_LIBRARY));
            }
            Focus::Streams => {
                self.draw_streams(&mut stream(188, 0));
                self.streams.as_mut().expect("it is wanted").members.truncate(3);
            }
            _ => {}
        }

        self.draw_compaction(stream);
        self.tables.truncate(1);
        self.draw_cleanup(&|number| stream(136, number));

        let has_coordinator = matches!(
            focus.feature(),
            Some(Feature::Groups | Feature::Transactions | Feature::Queues | Feature::Streams)
        );
        self.audits = if has_coordinator { prng.between(2..6) } else { 0 };
    }

    /// Their clients are quick enough as they are.
    fn draw_own_features(&mut self, focus: Focus, stream: Streams) {
        match focus {
            Focus::Commands => self.add_operations(&mut stream(246, 0)),
            Focus::Metadata => self.draw_commands(&mut stream(243, 0)),
            Focus::Tiers | Focus::Backup | Focus::Logins | Focus::Monitoring | Focus::Schemas => {
                self.draw_features(&|part| stream(part, 0));
            }
            _ => {}
        }

        if let Some(store) = &mut self.store {
            store.old_disks = None;
            store.restore.take_if(|_| focus != Focus::Backup);
            // Each further form of the restore starts another cluster.
            store.restore.iter_mut().for_each(|restore| restore.forms.clear());
        }
    }

    fn shorten_pauses(&mut self) {
        let mut times: Vec<&mut u64> = Vec::new();

        let bursts = self.producers.iter_mut().flat_map(|producer| &mut producer.bursts);
        times.extend(bursts.map(|burst| &mut burst.after_ms));
        let seeks = self.consumers.iter_mut().flat_map(|consumer| &mut consumer.turns);
        times.extend(seeks.map(|seek| &mut seek.at_ms));
        let steps = self.admins.iter_mut().flat_map(|admin| &mut admin.steps);
        times.extend(steps.map(|step| &mut step.after_ms));
        let visits = self.peers.iter_mut().flat_map(|peer| &mut peer.visits);
        times.extend(visits.map(|visit| &mut visit.after_ms));
        let steps = self.models.iter_mut().flat_map(|model| &mut model.steps);
        times.extend(steps.map(|step| &mut step.after_ms));
        let steps = self.tables.iter_mut().flat_map(|table| &mut table.steps);
        times.extend(steps.map(|step| &mut step.after_ms));

        times.extend(self.moves.iter_mut().map(|planned| &mut planned.at_ms));
        times.extend(self.voter_changes.iter_mut().map(|change| &mut change.at_ms));
        times.extend(self.committer.iter_mut().map(|step| &mut step.after_ms));

        for planned in self.transactors.iter_mut().flat_map(|plan| &mut plan.transactions) {
            times.extend([&mut planned.after_ms, &mut planned.open_ms]);
        }
        for (pause_ms, step) in self.queue.iter_mut().flat_map(|queue| &mut queue.steps) {
            times.push(pause_ms);
            if let QueueStep::Transact { open_ms, .. } = step {
                times.push(open_ms);
            }
        }

        times.into_iter().for_each(shorten);
        self.shorten_pauses_of_members();
    }

    fn shorten_pauses_of_members(&mut self) {
        for member in &mut self.members {
            shorten(&mut member.pause_ms);
            for (at_ms, interruption) in &mut member.interruptions {
                shorten(at_ms);
                if let Interruption::Silence { ms } = interruption {
                    shorten(ms);
                }
            }
        }

        for member in &mut self.consumer_members {
            shorten(&mut member.pause_ms);
            for (at_ms, turn) in &mut member.turns {
                shorten(at_ms);
                if let ConsumerMemberTurn::Silence { ms } = turn {
                    shorten(ms);
                }
            }
        }

        let Some(streams) = &mut self.streams else { return };
        streams.deletions.iter_mut().for_each(|(at_ms, _)| shorten(at_ms));
        for (at_ms, turn) in streams.members.iter_mut().flat_map(|member| &mut member.turns) {
            shorten(at_ms);
            if let StreamsTurn::Silence { ms } = turn {
                shorten(ms);
            }
        }
    }
}

/// It watches the first topic, which no administrator deletes.
fn lag_monitor(lasts_ms: u64) -> ConsumerPlan {
    let times_ms = (0..lasts_ms).step_by((LOOK_EVERY_MS * PACE) as usize);
    ConsumerPlan {
        topics: vec![0],
        sessions: true,
        rack: None,
        wait_ms: 0,
        bytes_min: 0,
        bytes_max: 64 << 10,
        pause_ms: LOOK_EVERY_MS,
        follows: false,
        turns: times_ms.map(|at_ms| ScheduledSeek { at_ms, to: Seek::LookAtEnds }).collect(),
    }
}

fn shorten(ms: &mut u64) {
    *ms = ms.div_ceil(PACE);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_tiny_world_has_faults_and_no_feature_but_its_own() {
        let of_store = [Feature::Tiers, Feature::Backup];
        let mut drawn = BTreeSet::new();

        for plan in (0..500).map(Plan::draw_tiny_world) {
            let focus = plan.focus.unwrap();
            drawn.insert(focus);

            assert!(!plan.faults.is_empty(), "seed {}", plan.seed);
            for feature in Feature::all().iter().filter(|feature| !of_store.contains(feature)) {
                assert_eq!(plan.has(*feature), plan.wanted.contains(feature), "{}", plan.seed);
            }
        }
        assert_eq!(drawn.len(), WEIGHTS.len());
    }

    #[test]
    fn the_time_of_a_tiny_world_replays_it() {
        let seed = (0..).find(|seed| Plan::is_tiny_world(*seed, 20_000)).unwrap();
        let plan = Plan::draw_any(seed, 20_000);

        assert!(plan == Plan::draw_any(seed, plan.lasts_ms));
        assert_eq!(Plan::draw_any(seed, 600_000).focus, None);
    }
}
