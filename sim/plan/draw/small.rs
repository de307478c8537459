//! Small worlds: three nodes, one partition, mostly one feature, and a short fault every second.
//!
//! A large plan tries ten features at once, but each of its rare moments passes only once. A small
//! one spends its time on failovers and recoveries, and on a second fault soon after them.

use ottla_sim_world::net::link::Link;
use ottla_sim_world::prng::{Prng, Subsystem};

use super::clients::{self, Swarm};
use super::faults::{self, Rhythm};
use crate::Plan;
use crate::features::Feature;

/// Of the seeds that are not tiny. A small world costs nearly as much as a large plan.
const SHARE: f64 = 1.0 / 3.0;
const NODES: usize = 3;

/// A shorter run would end before its first faults.
const LASTS_MS_MIN: u64 = 5000;

const RHYTHM: Rhythm = Rhythm { first_at_ms: 1500, pause_ms: 1..2400, lasts_ms: 500..2500 };

/// The features that keep state in logs or in the store. `None` leaves only replication.
const FEATURES: [Option<Feature>; 12] = [
    None,
    None,
    None,
    None,
    Some(Feature::Tiers),
    Some(Feature::Tiers),
    Some(Feature::Backup),
    Some(Feature::Transactions),
    Some(Feature::Transactions),
    Some(Feature::Compaction),
    Some(Feature::Groups),
    Some(Feature::Queues),
];

/// Only transactions tie the partitions of a restore point together, so this pair is drawn, too.
const BACKUP_WITH_TRANSACTIONS: f64 = 0.6;

/// With these a failover takes about a second.
pub(super) const TIMEOUTS: [(&str, &str); 6] = [
    ("broker.session.timeout.ms", "900"),
    ("broker.heartbeat.interval.ms", "300"),
    ("replica.lag.time.max.ms", "1500"),
    ("controller.quorum.election.timeout.ms", "300"),
    ("controller.quorum.fetch.timeout.ms", "1000"),
    ("metadata.max.idle.interval.ms", "0"),
];

impl Plan {
    pub(super) fn is_small_world(seed: u64, lasts_ms: u64) -> bool {
        lasts_ms >= LASTS_MS_MIN && Prng::stream(seed, Subsystem::Plan, 240, 0).happens(SHARE)
    }

    pub(super) fn draw_small_world(seed: u64, lasts_ms: u64) -> Plan {
        let stream = |part, number| Prng::stream(seed, Subsystem::Plan, part, number);
        let prng = &mut stream(241, 0);

        let mut plan = Plan::draw_nodes(seed, lasts_ms, NODES, prng);
        plan.is_small = true;
        plan.wanted.extend(*prng.pick(&FEATURES));
        if plan.wanted.contains(&Feature::Backup)
            && stream(249, 0).happens(BACKUP_WITH_TRANSACTIONS)
        {
            plan.wanted.insert(Feature::Transactions);
        }
        plan.link = Link::FAST;
        plan.draw_one_partition(prng, &stream);

        faults::add_in_rhythm(&mut stream(2, 0), &mut plan, &RHYTHM);
        faults::add_lateness(&mut stream(242, 0), &mut plan);
        plan.draw_coordinated(&stream);
        plan.draw_rare_settings(&stream);
        plan.draw_short_end(&mut stream(8, 0));
        plan.draw_relaxed_topics(&mut stream(6, 0));

        plan.draw_disk_health(&mut stream(140, 0));
        plan.draw_features(&|part| stream(part, 0));
        faults::add_refused_requests(&mut stream(245, 0), &mut plan);
        plan.draw_operations(&mut stream(246, 0));
        plan.draw_commands(&mut stream(243, 0));
        plan.draw_lasting_in_small_world(&mut stream(248, 0));
        plan.draw_questions(&mut stream(250, 0));
        plan.draw_bounds(&mut stream(210, 0));
        plan.draw_machine(&mut stream(390, 0));
        plan.draw_unnoticed_options(&mut stream(244, 0));
        if let Some(store) = &mut plan.store {
            store.old_disks = None;
            store.restore.take_if(|_| !plan.wanted.contains(&Feature::Backup));
        }
        plan.draw_long_life(&stream);
        plan
    }

    /// Makes common what takes a real cluster years, terabytes or thousands of clients. Each step
    /// depends on the clients, the faults and the steps before it.
    pub(super) fn draw_long_life(&mut self, stream: &dyn Fn(u64, u64) -> Prng) {
        self.shrink_times_and_counts(&mut stream(300, 0));
        self.draw_calm_and_damage();
        self.draw_lifetimes();
        self.draw_age();
        self.draw_limits(&mut stream(330, 0));
        self.draw_leak_check(&mut stream(331, 0));
    }

    fn draw_one_partition(&mut self, prng: &mut Prng, stream: &dyn Fn(u64, u64) -> Prng) {
        let swarm = Swarm { peers: false, odd: false, ..Swarm::draw(prng) };
        self.options.append(&mut swarm.options(prng));
        self.topics = swarm.topics(prng);
        self.topics.truncate(1);
        self.topics[0].partitions = 1;

        self.draw_quick_cluster(prng);

        self.producers = clients::producers(&|number| stream(1, number), self);
        self.producers.truncate(2);
        self.consumers = clients::consumers(&|number| stream(3, number), self);
        self.consumers.truncate(2);
        self.admins = swarm.admins(&|number| stream(4, number), self);
        self.admins.truncate(1);

        self.draw_voter_changes(&mut stream(13, 0));
        self.draw_moves(&mut stream(14, 0), &mut stream(15, 0));
    }

    /// Its topics have several replicas, and its failovers are quick.
    pub(super) fn draw_quick_cluster(&mut self, prng: &mut Prng) {
        while self.options.get("default.replication.factor").is_none_or(|factor| factor == "1") {
            self.draw_cluster_options(prng);
        }
        for (name, value) in TIMEOUTS {
            self.options.insert(name.to_owned(), value.to_owned());
        }
    }

    /// All nodes are healed at once, and nobody waits for background work.
    pub(super) fn draw_short_end(&mut self, prng: &mut Prng) {
        self.draw_ends(prng);
        self.core.clear();
        self.idles = false;
        self.ends_early = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_world_has_many_faults_and_no_feature_but_its_own() {
        for seed in 0..100 {
            let plan = Plan::draw_small_world(seed, 20_000);
            let of_store = [Feature::Tiers, Feature::Backup];
            let others = Feature::all().iter().filter(|feature| !of_store.contains(feature));

            assert!(plan.faults.len() >= 5, "seed {seed}");
            for feature in others.chain(&plan.wanted) {
                assert_eq!(
                    plan.has(*feature),
                    plan.wanted.contains(feature),
                    "{feature:?} in {seed}"
                );
            }
        }
    }

    #[test]
    fn most_runs_have_the_short_end() {
        let plans = (0..300).map(|seed| Plan::draw_with(seed, 20_000, None, &[]));
        let short = plans.filter(|plan| plan.ends_early || plan.has_no_budget).count();

        assert!(short >= 280, "{short}");
    }
}
