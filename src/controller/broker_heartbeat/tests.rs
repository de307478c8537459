use ottla_base::types::LeaderEpoch;
use ottla_protocol::messages::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use ottla_storage::directory::health::Health;

use super::*;
use crate::sessions::Presence;
use crate::testing::TestController;

mod counts;

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// Three brokers, and a topic whose first partition is on all of them.
fn controller() -> TestController {
    let mut controller = TestController::with_brokers(3);
    controller.create("t", &[&[1, 2, 3], &[3, 2, 1], &[3, 1, 2]]);
    controller
}

fn stop(controller: &mut TestController, id: i32) -> BrokerHeartbeatResponse {
    let request = BrokerHeartbeatRequest { want_shut_down: true, ..controller.heartbeat_of(id) };
    controller.handle(&request)
}

#[test]
fn a_silent_broker_is_fenced_and_others_lead() {
    let mut controller = controller();
    controller.pass(8);
    controller.beat_all(&[1, 2]);
    controller.pass(1);
    assert!(controller.image.broker(NodeId(3)).unwrap().fenced);
    for (index, leader) in [(0, 1), (1, 2), (2, 1)] {
        let partition = controller.partition("t", index);
        assert_eq!(partition.leader, Some(NodeId(leader)));
        assert!(!partition.isr.contains(&NodeId(3)));
    }
    assert!(!controller.beat(3).is_fenced, "it was only slow");
    assert_eq!(controller.partition("t", 0).isr, nodes(&[1, 2]), "it has to catch up first");
}

#[test]
fn a_stop_goes_on_when_the_others_know_who_leads() {
    let mut controller = controller();
    assert!(!stop(&mut controller, 3).should_shut_down);
    assert!(controller.image.broker(NodeId(3)).unwrap().in_controlled_shutdown);
    assert_eq!(controller.partition("t", 1).leader, Some(NodeId(2)));
    assert_eq!(controller.partition("t", 0).isr, nodes(&[1, 2]));
    assert!(!stop(&mut controller, 3).should_shut_down, "1 and 2 may still follow it");
    controller.beat_all(&[1, 2]);
    let stopped = stop(&mut controller, 3);
    assert!(stopped.should_shut_down && stopped.is_fenced);
    assert!(controller.image.broker(NodeId(3)).unwrap().fenced);
    assert!(stop(&mut controller, 3).should_shut_down, "asked again, the answer is the same");
    controller.beat(3);
    assert!(controller.image.broker(NodeId(3)).unwrap().fenced, "a late heartbeat changes nothing");

    assert!(!stop(&mut controller, 2).should_shut_down);
    controller.beat(1);
    assert!(stop(&mut controller, 2).should_shut_down);
    assert!(stop(&mut controller, 1).should_shut_down, "nobody is left to know");
    let last = controller.partition("t", 0);
    assert_eq!((last.leader, last.isr), (None, nodes(&[1])));
}

#[test]
fn a_leader_stays_until_a_new_controller_has_heard_a_successor() {
    let mut controller = controller();
    controller.begin_term();
    assert!(!stop(&mut controller, 3).should_shut_down);
    assert_eq!(controller.partition("t", 1).leader, Some(NodeId(3)));
    controller.beat(2);
    stop(&mut controller, 3);
    assert_eq!(controller.partition("t", 1).leader, Some(NodeId(2)));
}

#[test]
fn a_new_controller_deposes_nobody_that_it_has_not_heard_yet() {
    let mut controller = controller();
    controller.begin_term();
    controller.start(2, 2);
    assert_eq!(controller.partition("t", 0).leader, Some(NodeId(1)));
    assert_eq!(controller.partition("t", 0).leader_epoch, LeaderEpoch(0));
}

#[test]
fn the_partitions_of_a_failed_directory_go_to_others() {
    let mut controller = controller();
    let mut registration = TestController::registration_of(3, 2);
    registration.log_dirs.push(DirectoryId([50; 16]));
    controller.handle(&registration);
    controller.beat(3);
    let request = BrokerHeartbeatRequest {
        offline_log_dirs: vec![DirectoryId([103; 16])],
        ..controller.heartbeat_of(3)
    };
    assert!(!controller.handle(&request).is_fenced, "the other directory serves");
    assert_eq!(controller.image.broker(NodeId(3)).unwrap().directories, [DirectoryId([50; 16])]);
    assert_eq!(controller.partition("t", 0).isr, nodes(&[1, 2]));
    let before = controller.image.clone();
    controller.handle(&request);
    assert_eq!(controller.image, before, "said once");
}

/// Every order in which three brokers come back, with and without their controller, after a power cut.
#[test]
fn a_power_cut_of_everything_leaves_every_in_sync_set_as_it_was() {
    let orders = [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]];
    for (order, all_register_first) in orders.iter().flat_map(|it| [(it, true), (it, false)]) {
        for isr_min in ["1", "2", "3"] {
            let mut controller = controller();
            controller.configure("t", "min.insync.replicas", isr_min);
            controller.begin_term();
            let check = |controller: &TestController| {
                for index in 0..3 {
                    let partition = controller.partition("t", index);
                    assert_eq!(partition.isr.len(), 3, "{order:?}: {partition:?}");
                }
            };
            for &id in order {
                controller.handle(&TestController::registration_of(id, 2));
                check(&controller);
                if !all_register_first {
                    controller.beat(id);
                    check(&controller);
                }
            }
            for &id in order {
                controller.beat(id);
                check(&controller);
            }
            assert!((0..3).all(|index| controller.partition("t", index).leader.is_some()));
        }
    }
}

#[test]
fn who_does_not_come_back_after_a_power_cut_is_not_waited_for_long() {
    let mut controller = controller();
    controller.begin_term();
    controller.start(1, 2);
    controller.start(2, 2);
    controller.pass(4);
    controller.beat_all(&[1, 2]);
    assert_eq!(controller.partition("t", 0).isr.len(), 3);
    controller.pass(5);
    assert_eq!(controller.partition("t", 0).isr, nodes(&[1, 2]));
    assert!(controller.partition("t", 1).leader.is_some());
}

#[test]
fn brokers_that_fall_silent_together_stay_in_sync_together() {
    let mut controller = controller();
    controller.settings.node = NodeId(9);
    controller.begin_term();
    for id in 1..=3 {
        controller.beat(id);
        controller.pass(1);
    }
    (0..12).for_each(|_| controller.pass(1));
    assert!(controller.image.brokers.values().all(|broker| broker.fenced));
    assert_eq!(controller.partition("t", 0).isr.len(), 3);
    controller.start(2, 2);
    let partition = controller.partition("t", 0);
    assert_eq!((partition.leader, partition.isr), (Some(NodeId(2)), nodes(&[2])));
}

#[test]
fn an_unclean_leader_is_elected_only_when_nobody_complete_is_awaited() {
    let mut controller = controller();
    controller.configure("t", "unclean.leader.election.enable", "true");
    controller.pass(5);
    controller.beat_all(&[1, 2]);
    controller.pass(4);
    assert_eq!(controller.partition("t", 0).isr, nodes(&[1, 2]));
    controller.begin_term();
    controller.start(3, 2);
    let waiting = controller.partition("t", 0);
    assert_eq!(waiting.leader, Some(NodeId(1)), "the new controller has not heard it yet");
    controller.handle(&TestController::registration_of(1, 2));
    assert_eq!(controller.partition("t", 0).leader, None);
    controller.pass(5);
    controller.beat(3);
    controller.pass(4);
    let unclean = controller.partition("t", 0);
    assert_eq!((unclean.leader, unclean.isr), (Some(NodeId(3)), nodes(&[3])));
}

/// Brokers with logs, around one partition: the epochs of their records stand for the records.
struct World {
    controller: TestController,
    logs: [Vec<i32>; 3],
    runs: [bool; 3],
    /// What the leader knows of followers: the end of their log, and the epoch of their broker.
    known: [Option<(usize, i64)>; 3],
    known_in: LeaderEpoch,
    committed: Vec<i32>,
    isr_min: usize,
}

impl World {
    fn new(isr_min: usize) -> World {
        let mut controller = TestController::with_brokers(3);
        controller.settings.node = NodeId(9);
        controller.begin_term();
        controller.create("t", &[&[1, 2, 3]]);
        controller.configure("t", "min.insync.replicas", &isr_min.to_string());
        World {
            controller,
            logs: Default::default(),
            runs: [true; 3],
            known: [None; 3],
            known_in: LeaderEpoch(0),
            committed: vec![],
            isr_min,
        }
    }

    /// The leader, if it runs and serves.
    fn leader(&mut self) -> Option<usize> {
        let partition = self.controller.partition("t", 0);
        if partition.leader_epoch != self.known_in {
            (self.known, self.known_in) = ([None; 3], partition.leader_epoch);
        }
        let leader = partition.leader?.0 as usize - 1;
        self.runs[leader].then_some(leader)
    }

    fn commit(&mut self, leader: usize) {
        let isr = self.controller.partition("t", 0).isr;
        if isr.len() < self.isr_min {
            return;
        }
        let ends = isr.iter().map(|id| match id.0 as usize - 1 {
            member if member == leader => self.logs[leader].len(),
            member => self.known[member].map_or(0, |(end, _)| end),
        });
        let end = ends.min().unwrap();
        if end > self.committed.len() {
            self.committed = self.logs[leader][..end].to_vec();
        }
    }

    /// The follower's log becomes a prefix of the leader's, and grows.
    fn fetch(&mut self, leader: usize, follower: usize, count: usize) {
        let (source, mut log) = (self.logs[leader].clone(), self.logs[follower].clone());
        let common = log.iter().zip(&source).take_while(|(own, other)| own == other).count();
        log.truncate(common);
        log.extend(source.iter().skip(common).take(count));
        let epoch = self.controller.epoch(follower as i32 + 1);
        self.known[follower] = Some((log.len(), epoch));
        self.logs[follower] = log;
    }

    fn propose(&mut self, leader: usize, follower: usize) {
        let partition = self.controller.partition("t", 0);
        let id = NodeId(follower as i32 + 1);
        let member = |id: &NodeId| BrokerState { broker_id: id.0, broker_epoch: -1 };
        let mut isr: Vec<BrokerState> =
            partition.isr.iter().filter(|member| **member != id).map(member).collect();
        if !partition.isr.contains(&id) {
            let Some((end, broker_epoch)) = self.known[follower] else { return };
            if end < self.committed.len() {
                return;
            }
            isr.push(BrokerState { broker_id: id.0, broker_epoch });
        }
        let proposal = PartitionData {
            leader_epoch: partition.leader_epoch.0,
            partition_epoch: partition.partition_epoch,
            new_isr_with_epochs: isr,
            ..PartitionData::default()
        };
        let topic_id = self.controller.topic("t").id;
        let broker_id = leader as i32 + 1;
        let request = AlterPartitionRequest {
            broker_id,
            broker_epoch: self.controller.epoch(broker_id),
            topics: vec![TopicData { topic_id, partitions: vec![proposal] }],
        };
        self.controller.handle(&request);
    }

    fn step(&mut self, dice: &mut crate::context::Rng, incarnation: u8) {
        let (action, who) = (dice.below(12), dice.below(3));
        let id = who as i32 + 1;
        let leader = self.leader();
        match (action, leader) {
            (0..=1, Some(leader)) => {
                let epoch = self.controller.partition("t", 0).leader_epoch.0;
                self.logs[leader].push(epoch);
            }
            (2..=5, Some(leader)) if who != leader && self.runs[who] => {
                self.fetch(leader, who, dice.below(4));
                self.commit(leader);
            }
            (6, Some(leader)) if who != leader => {
                self.propose(leader, who);
                self.commit(leader);
            }
            (7, _) => self.runs[who] = false,
            (8, _) if !self.runs[who] => {
                let registration = TestController::registration_of(id, incarnation);
                assert_eq!(self.controller.handle(&registration).error_code, 0);
                self.runs[who] = true;
            }
            (9, _) => {
                self.controller.pass(3);
                for id in (1..=3).filter(|id| self.runs[*id as usize - 1]) {
                    self.controller.beat(id);
                }
            }
            (10, _) if self.runs[who] && dice.below(3) == 0 => {
                self.runs[who] = !stop(&mut self.controller, id).should_shut_down;
            }
            (11, _) if dice.below(4) == 0 => self.controller.begin_term(),
            _ if self.runs[who] => drop(self.controller.beat(id)),
            _ => {}
        }
    }

    fn check(&self, steps: &str) {
        let partition = self.controller.partition("t", 0);
        let members: Vec<_> = partition.isr.iter().chain(&partition.elr).collect();
        assert!(!members.is_empty(), "{steps}: nobody is complete in {partition:?}");
        for id in members {
            let log = &self.logs[id.0 as usize - 1];
            let committed = &self.committed;
            assert!(log.starts_with(committed), "{steps}: {id:?} lacks {committed:?}, has {log:?}");
        }
    }
}

#[test]
fn every_eligible_leader_holds_every_committed_record() {
    let (mut committed, mut elected) = (0, 0);
    for seed in 0..400 {
        let mut dice = crate::context::Rng::new(seed);
        let mut world = World::new(1 + seed as usize % 3);
        for step in 0..80 {
            world.step(&mut dice, 2 + step);
            world.check(&format!("seed {seed}, step {step}"));
        }
        committed += world.committed.len();
        elected += world.known_in.0;
    }
    assert!(committed > 400 && elected > 400, "{committed} records, {elected} leaders");
}

#[test]
fn a_heartbeat_in_time_changes_nothing() {
    let mut controller = controller();
    let before = controller.image.clone();
    assert!(controller.beat(2).is_caught_up);
    assert_eq!(controller.image, before);
    assert_eq!(controller.sessions.presence(NodeId(2), controller.now), Presence::Present);
}

#[test]
fn a_dead_broker_is_fenced_at_once_unless_others_died_with_it() {
    let suspect = |controller: &TestController, id| Suspect {
        broker: NodeId(id),
        epoch: BrokerEpoch(controller.epoch(id)),
        since: controller.now,
    };
    let fenced = |controller: &mut TestController, ids: &[i32]| {
        let suspects: Vec<_> = ids.iter().map(|&id| suspect(controller, id)).collect();
        let records = controller.with_context(|context| fence_dead(context, &suspects));
        controller.apply(&records);
        controller.image.brokers.values().filter(|broker| broker.fenced).count()
    };
    let mut controller = controller();
    assert_eq!(fenced(&mut controller, &[3]), 0, "they have just started");
    controller.pass(3);
    assert!(controller.sessions.is_settled(NodeId(2), controller.now));
    controller.begin_term();
    assert_eq!(fenced(&mut controller, &[3]), 0, "nobody else was heard yet");
    controller.beat_all(&[1, 2, 3]);
    assert_eq!(fenced(&mut controller, &[2, 3]), 0, "one is left of three");
    assert_eq!(fenced(&mut controller, &[3]), 1);
    assert_eq!(controller.partition("t", 1).leader, Some(NodeId(2)));
    let late = suspect(&controller, 2);
    controller.pass(1);
    controller.beat(2);
    assert_eq!(controller.with_context(|context| fence_dead(context, &[late])), [], "it lives");
    assert_eq!(fenced(&mut controller, &[2]), 2, "one of two is no majority");
}

#[test]
fn one_broker_that_has_just_started_does_not_delay_the_fencing_in_a_larger_cluster() {
    let mut controller = TestController::with_brokers(5);
    controller.pass(3);
    controller.beat_all(&[1, 2, 3, 4, 5]);
    let dead = Suspect {
        broker: NodeId(5),
        epoch: BrokerEpoch(controller.epoch(5)),
        since: controller.now,
    };

    controller.start(4, 2);
    assert_eq!(controller.with_context(|context| fence_dead(context, &[dead])).len(), 1);

    controller.start(3, 2);
    assert_eq!(controller.with_context(|context| fence_dead(context, &[dead])), [], "two of five");
}

#[test]
fn a_broker_is_caught_up_when_it_has_read_its_registration() {
    let mut controller = TestController::empty();
    let epoch = controller.handle(&TestController::registration(1)).broker_epoch;
    for (current_metadata_offset, has_read) in [(epoch - 1, false), (epoch, true)] {
        let heartbeat =
            BrokerHeartbeatRequest { current_metadata_offset, ..controller.heartbeat_of(1) };
        let response = controller.handle(&heartbeat);
        assert_eq!((response.is_caught_up, response.is_fenced), (has_read, !has_read));
    }
}

/// A heartbeat of a broker whose disks have this health.
fn report(controller: &mut TestController, id: i32, health: Health) {
    let all = controller.image.broker(NodeId(id)).unwrap().directories.to_vec();
    let from = |least| if health >= least { all.clone() } else { vec![] };
    let (suspect_log_dirs, impaired_log_dirs) =
        (Some(from(Health::Suspect)), from(Health::Impaired));
    controller.handle(&BrokerHeartbeatRequest {
        suspect_log_dirs,
        impaired_log_dirs,
        ..controller.heartbeat_of(id)
    });
}

#[test]
fn the_last_follower_leaves_only_when_its_disk_takes_no_records() {
    let mut controller = TestController::with_brokers(2);
    controller.create("t", &[&[1, 2]]);
    report(&mut controller, 1, Health::Healthy);

    report(&mut controller, 2, Health::Impaired);
    assert_eq!(controller.partition("t", 0).isr, [NodeId(1), NodeId(2)]);

    let stalled = BrokerHeartbeatRequest {
        suspect_log_dirs: Some(vec![]),
        impaired_log_dirs: controller.image.broker(NodeId(2)).unwrap().directories.to_vec(),
        ..controller.heartbeat_of(2)
    };
    controller.handle(&stalled);
    assert_eq!(controller.partition("t", 0).isr, [NodeId(1)]);
}

#[test]
fn an_impaired_replica_gives_way_as_far_as_healthy_ones_remain() {
    use Health::{Healthy, Impaired, Suspect};
    for (second, third, leader, isr) in [
        (Some(Healthy), Healthy, 2, &[2, 3][..]),
        (Some(Suspect), Healthy, 3, &[1, 2, 3]),
        (Some(Suspect), Suspect, 1, &[1, 2, 3]),
        // Kafka's broker would add it again.
        (None, Healthy, 2, &[1, 2, 3]),
    ] {
        let mut controller = TestController::with_brokers(3);
        controller.create("t", &[&[1, 2, 3]]);
        controller.configure("t", "min.insync.replicas", "2");
        second.into_iter().for_each(|health| report(&mut controller, 2, health));
        report(&mut controller, 3, third);
        report(&mut controller, 1, Impaired);
        let returned = controller.with_context(|it| crate::elect_leaders::balance(it, |_| true));
        assert_eq!(returned, []);
        let partition = controller.partition("t", 0);
        assert_eq!(partition.leader, Some(NodeId(leader)));
        assert_eq!(partition.isr.iter().map(|id| id.0).collect::<Vec<_>>(), isr);
    }
}

#[test]
fn a_broker_is_silent_only_if_no_node_hears_it() {
    for (silence_timeout_ms, seconds, heard_by_2, is_silent) in [
        (2000, 2, vec![], true),
        (2000, 1, vec![], false),
        (2000, 2, vec![3], false),
        (0, 2, vec![], false),
    ] {
        let mut controller = TestController::with_brokers(3);
        let [one, two, three] = [1, 2, 3].map(|id| BrokerHeartbeatRequest {
            silence_timeout_ms: 2000,
            ..controller.heartbeat_of(id)
        });
        controller.handle(&BrokerHeartbeatRequest { silence_timeout_ms, ..three });
        controller.pass(seconds);
        controller.handle(&BrokerHeartbeatRequest { heard_brokers: heard_by_2, ..two });
        controller.handle(&BrokerHeartbeatRequest { silent_brokers: vec![3], ..one });
        assert_eq!(
            controller.sessions.silent_for_all(NodeId(1), controller.now).len(),
            usize::from(is_silent)
        );
    }
}

#[test]
fn no_part_of_a_decision_leaves_a_fenced_broker_in_the_lead() {
    let mut controller = TestController::with_brokers(2);
    controller.create("t", &[&[2], &[2]]);
    controller.pass(8);
    controller.beat(1);
    controller.pass(1);

    let heartbeat = controller.heartbeat_of(2);
    for record in controller.with_context(|context| heartbeat.decide(context)).records {
        controller.apply(&[record]);
        let leads = (0..2).any(|index| controller.partition("t", index).leader.is_some());
        assert!(!leads || !controller.image.broker(NodeId(2)).unwrap().fenced);
    }
    assert_eq!(controller.partition("t", 1).leader, Some(NodeId(2)));
}
