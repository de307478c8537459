//! Sequences of faults that have broken replicated logs, and that chance seldom finds.
//!
//! A story fixes the faults of the first seconds. The seed still draws the clients, the hardware, the exact
//! moments, and the faults that follow in a longer run.
//!
//! A story names nodes by their roles, and can wait for a milestone (`world/triggers.rs`): an
//! election, a truncation, a change that is written and not committed. The seed still draws the
//! clients, the features and the exact moments. Four clusters in ten begin with a story, if the run
//! lasts 20 s. `cargo sim stories [NAME]` runs them alone, without a store, a queue, streams or
//! logins of the seed's choice, and fails if in none of a story's runs all its faults struck and it
//! reached its milestone.
//!
//! Two stories, and random faults in some clusters with `min.insync.replicas` above 1, take synced
//! records from one replica, or its whole directory. It must not be opened while it may be elected
//! (`DamageReported`), and must be copied again. This is done only in topics that sync each record.
//! In a relaxed one, crashes of the peers may leave the damaged replica as the only complete one.

use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_sim_world::store::{StoreFault, StoreFaultKind};
use ottla_sim_world::triggers::Milestone::{
    self, ConfigWritten, ControllerElected, DamagedReplicaReplaced, EligibleReplicaElected,
    IsrGrown, IsrShrunk, LeaderChanged, LeaderLost, LogCompacted, MetadataTruncated,
    PartitionChangeWritten, PartitionMoved, ReassignmentBegun, RecordsAppended, RecordsCopied,
    ReplicaTruncated, ShortReplicaElected, SnapshotInstalled, VotersChanged,
};
use ottla_sim_world::triggers::Window;
use ottla_sim_world::world::Kill;

use self::Expectation::{Never, Reaches};
use super::script::Script;
use crate::clients::AdminAction;
use crate::fault::{Fault, ReplicatedLog, Rollback};
use crate::tables::{TableAction, TablePlan, TableStep};
use crate::{DATA_DIR, LOG_DIRS, Move, Plan, SECOND_DIR};

/// Every story is over by then.
pub const STORY_MS: u64 = 20_000;

/// Of the first partition, unless the story says otherwise. The nodes 1 and 2 follow it.
const LEADER: usize = 0;
const METADATA: Option<ReplicatedLog> = Some(ReplicatedLog::Metadata);
/// Of the listener that clients and followers use.
const CLIENT_PORT: u16 = 9092;

pub struct Story {
    pub name: &'static str,
    pub nodes: usize,
    pub expectation: Expectation,
    steps: fn(&mut Script),
}

/// What shows, beside the invariants, that a run went as its story says.
#[derive(Clone, Copy, Debug)]
pub enum Expectation {
    Reaches(Milestone),
    Never(&'static [Milestone]),
}

impl Story {
    pub fn plan(&self, seed: u64, lasts_ms: u64) -> Plan {
        self.told_in(Plan::draw_without_story(seed, lasts_ms, self.nodes))
    }

    /// The story with a few producers and consumers, and no other client but its own.
    pub fn lean_plan(&self, seed: u64) -> Plan {
        let mut plan = Plan {
            peers: vec![],
            models: vec![],
            members: vec![],
            committer: vec![],
            consumer_members: vec![],
            transactors: vec![],
            tables: vec![],
            audits: 0,
            ends_early: true,
            ..Plan::draw_without_story(seed, STORY_MS, self.nodes)
        };
        plan.producers.truncate(1);
        plan.consumers.truncate(2);
        self.told_in(plan)
    }

    pub(super) fn told_in(&self, mut plan: Plan) -> Plan {
        let prng = Prng::stream(plan.seed, Subsystem::Plan, 41, 0);
        let mut script = Script::new(&mut plan, prng, STORY_MS);
        (self.steps)(&mut script);
        script.finish();
        plan
    }
}

macro_rules! story {
    ($steps:ident, $nodes:literal, $expectation:expr) => {
        Story { name: stringify!($steps), nodes: $nodes, expectation: $expectation, steps: $steps }
    };
}

pub const STORIES: &[Story] = &[
    story!(lost_full_truncation, 3, Reaches(ReplicaTruncated)),
    story!(leader_loses_unsynced_tail, 3, Reaches(LeaderChanged)),
    story!(copied_but_not_synced, 3, Reaches(LeaderChanged)),
    story!(last_replica_standing, 5, Reaches(EligibleReplicaElected)),
    story!(restart_races_isr_expansion, 5, Reaches(IsrGrown)),
    story!(leader_goes_and_returns, 3, Reaches(LeaderChanged)),
    story!(high_watermark_lags_in_new_leader, 5, Reaches(LeaderChanged)),
    story!(reassignment_removes_leader, 5, Reaches(PartitionMoved)),
    story!(crash_then_power_loss, 3, Reaches(LeaderChanged)),
    story!(power_cut_during_decisions, 3, Reaches(ControllerElected)),
    story!(minority_returns_first, 5, Reaches(ControllerElected)),
    story!(controller_dies_before_commit, 5, Reaches(MetadataTruncated)),
    story!(controller_dies_before_response, 5, Reaches(ControllerElected)),
    story!(two_restarts_in_a_second, 3, Reaches(IsrShrunk)),
    story!(durability_tightened, 5, Reaches(LeaderChanged)),
    story!(durability_tightened_alone, 1, Reaches(RecordsAppended)),
    story!(min_isr_lowered, 5, Reaches(LeaderLost)),
    story!(snapshot_interrupted, 3, Reaches(SnapshotInstalled)),
    story!(voter_disk_replaced, 5, Reaches(VotersChanged)),
    story!(voters_removed_in_turn, 5, Reaches(VotersChanged)),
    story!(deaf_controller, 3, Reaches(ControllerElected)),
    story!(mute_controller, 3, Reaches(ControllerElected)),
    story!(bridge, 3, Reaches(IsrShrunk)),
    story!(directory_fails, 3, Reaches(LeaderChanged)),
    story!(topic_recreated_while_away, 5, Reaches(IsrGrown)),
    story!(reassignment_cancelled, 5, Reaches(ReassignmentBegun)),
    story!(reassignment_target_wiped, 5, Reaches(PartitionMoved)),
    story!(follower_damaged, 3, Reaches(DamagedReplicaReplaced)),
    story!(leader_damaged, 3, Reaches(DamagedReplicaReplaced)),
    story!(old_disk_inherits, 3, Reaches(ShortReplicaElected)),
    story!(old_disk_returns_first, 3, Reaches(ShortReplicaElected)),
    story!(old_disk_restarts_again, 3, Reaches(ShortReplicaElected)),
    story!(one_broker_does_not_sync, 3, Reaches(LeaderChanged)),
    story!(second_failure_during_fencing, 5, Reaches(ControllerElected)),
    story!(controller_paused, 3, Reaches(ControllerElected)),
    story!(tombstone_missed, 3, Reaches(LogCompacted)),
    story!(slow_voter, 3, Reaches(RecordsCopied)),
    story!(queue_owners_fail, 3, Reaches(LeaderChanged)),
    story!(stale_leader_uploads, 3, Reaches(LeaderChanged)),
    story!(clocks_days_apart, 3, Never(&[ControllerElected, IsrShrunk, LeaderLost])),
];

/// The leaders and the two coordinators of a queue are deposed without knowing it, and then die together.
fn queue_owners_fail(s: &mut Script) {
    s.plan.add_queue(&mut s.prng);
    s.isolate(LEADER, 7000).at(9000).when(RecordsCopied).within(5).power_loss([1, 2], 500);
}

/// A deposed leader still reaches the object store, and its writes land after those of its successor.
fn stale_leader_uploads(s: &mut Script) {
    s.isolate(LEADER, 7000).at(9000).power_loss([1], 500);
    s.plan.add_store(&mut s.prng);
    let late = StoreFault {
        at_ms: 4000,
        ms: 5000,
        node: None,
        percent: 30,
        kind: StoreFaultKind::LandsLate,
    };
    s.plan.store.iter_mut().for_each(|it| it.faults.push(late.clone()));
}

/// Retention passes a follower. It removes all its segments, and loses its power before the new one is durable.
fn lost_full_truncation(s: &mut Script) {
    s.option("log.retention.check.interval.ms", 500);
    s.topic_option("retention.bytes", 0).topic_option("segment.ms", 300);
    s.at(2000).isolate(1, 8000).at(10_000).when(ReplicaTruncated).power_loss([1], 0);
}

/// The followers have records that their leader loses, and it is back at once.
fn leader_loses_unsynced_tail(s: &mut Script) {
    s.stall_disk(LEADER, 600).at(500).power_loss([LEADER], 0);
}

/// A leader and its follower lose their power just after the follower has written.
fn copied_but_not_synced(s: &mut Script) {
    s.stall_disk(1, 600).at(100).when(RecordsCopied).within(100).power_loss([LEADER, 1], 500);
}

/// The in-sync set shrinks to the leader, which then loses its power.
fn last_replica_standing(s: &mut Script) {
    s.crash(1, 7000).at(2000).crash(2, 5000).at(6500).power_loss([LEADER], 7000);
}

/// A follower restarts while the request that adds it to the in-sync set is on its way.
fn restart_races_isr_expansion(s: &mut Script) {
    s.crash(1, 4000).at(4000).cut_from_controllers(LEADER, 2000).at(5500).power_loss([1], 0);
}

/// The leadership moves away and back, while responses of the other leader are still on their way.
fn leader_goes_and_returns(s: &mut Script) {
    s.fault(Fault::Stop { node: LEADER, patience_ms: 5000, down_ms: 1, power: None });
    s.at(1500).delay((1, LEADER), 400, 5000).delay((1, 2), 1000, 5000);
    for ms in [1000, 2500, 4000] {
        s.at(ms).move_partition(Move::Elect);
    }
}

/// The new leader has not heard of the last high watermark, and cannot reach it for a while.
fn high_watermark_lags_in_new_leader(s: &mut Script) {
    s.delay((LEADER, 1), 300, 2000).at(1500).crash(LEADER, 6000).cut(2, 1, 5000);
}

/// A reassignment takes the leader away while another replica joins the in-sync set.
fn reassignment_removes_leader(s: &mut Script) {
    s.at(3000).reassign([3, 4, 2]).at(0).crash(2, 4000);
    s.when(ReassignmentBegun).cut_from_controllers(0, 1500);
}

/// What a killed process left in the page cache is recovered, and then the power fails.
fn crash_then_power_loss(s: &mut Script) {
    s.stall_disk(LEADER, 400).at(300).crash(LEADER, 0);
    s.at(301).when(LeaderChanged).within(1000).power_loss(0..3, 100);
}

/// Everything goes dark while an in-sync set grows and a topic is created.
fn power_cut_during_decisions(s: &mut Script) {
    let topic = s.topic(1);
    s.crash(1, 4000).admin(topic, AdminAction::Delete { by_id: false });
    s.at(3000).admin(topic, AdminAction::Create { partitions: 2, configs: [].into() });
    s.at(4000).when(PartitionChangeWritten).power_loss(0..3, 500);
}

/// All nodes lose their power, and the controller with most voters returns late.
fn minority_returns_first(s: &mut Script) {
    s.roles_in(METADATA).power_loss(0..3, 6000).power_loss(3..5, 100);
}

/// The controller dies with a change of a partition that only it has written.
fn controller_dies_before_commit(s: &mut Script) {
    s.roles_in(METADATA).crash(1, 8000).when(PartitionChangeWritten).isolate(LEADER, 1000);
    s.within(50).crash(LEADER, 6000);
}

/// A larger in-sync set is committed, and the leader that asked for it gets no response.
fn controller_dies_before_response(s: &mut Script) {
    s.crash(1, 4000).at(4000).roles_in(METADATA).when(IsrGrown).power_loss([LEADER], 3000);
}

/// A fetch of an earlier process reaches the leader between two restarts.
fn two_restarts_in_a_second(s: &mut Script) {
    s.delay((1, LEADER), 700, 3000).at(1000).crash(1, 0).at(1900).power_loss([1], 0);
}

/// A topic begins to sync each record, one follower does not hear of it, and both lose their power.
fn durability_tightened(s: &mut Script) {
    s.two_brokers()
        .option("broker.session.timeout.ms", 9000)
        .option("replica.lag.time.max.ms", 10_000);
    // What was acknowledged before the change is on the disks long before the end.
    s.topic_option("flush.messages", 1000).topic_option("flush.ms", 1000);
    s.configure("flush.messages", "1").when(ConfigWritten).cut_from_controllers(1, 3000);
    s.later(3000).power_loss([1], 100).power_loss([LEADER], 3000);
}

/// The same on a single node, whose producers have stopped: no later record brings the sync.
fn durability_tightened_alone(s: &mut Script) {
    s.topic_option("flush.messages", 100_000)
        .option("log.flush.offset.checkpoint.interval.ms", 60_000);
    s.plan.producers.iter_mut().for_each(|producer| producer.bursts.truncate(3));
    s.configure("flush.messages", "1").at(3000).power_loss([0], 100);
}

/// With a lower `min.insync.replicas` the leader commits alone, so eligible replicas are so no longer.
fn min_isr_lowered(s: &mut Script) {
    s.crash(1, 9000).crash(2, 9000).at(4000).configure("min.insync.replicas", "1");
    s.at(8500).crash(LEADER, 5500);
}

/// A controller is too far behind for the log, and loses its power while it installs the snapshot.
fn snapshot_interrupted(s: &mut Script) {
    s.option("metadata.log.max.record.bytes.between.snapshots", 200);
    s.option("metadata.max.retention.bytes", 1000);
    let behind = s.prng.index(2);
    s.roles_in(METADATA).isolate(behind, 9000).at(8900).crash(behind, 100);
    for step in 0..8 {
        s.at(3000 + 400 * step).configure("segment.ms", &format!("6000{step}"));
    }
    let window = *s.prng.pick(&[Window::Renaming, Window::After(SnapshotInstalled)]);
    s.at(9010).during(window).power_loss([behind], 0);
}

/// A voter comes back with an empty disk while another one is down.
fn voter_disk_replaced(s: &mut Script) {
    s.two_brokers().roles_in(None).crash(1, 5000).at(500).change_voter(0, true);
}

/// Each voter loses its vote, the leader too, and several ask for it again at once.
fn voters_removed_in_turn(s: &mut Script) {
    for node in 0..5 {
        s.at(node as u64 / 2 * 3000).change_voter(node, false);
    }
    s.at(3000).roles_in(METADATA).when(VotersChanged).crash(LEADER, 1000);
}

/// The controller sends, and receives nothing.
fn deaf_controller(s: &mut Script) {
    s.roles_in(METADATA).cut(1, LEADER, 8000).cut(2, LEADER, 8000);
}

/// The controller receives, and sends nothing.
fn mute_controller(s: &mut Script) {
    s.roles_in(METADATA).cut(LEADER, 1, 8000).cut(LEADER, 2, 8000);
}

/// The controller and one voter reach each other only through the third.
fn bridge(s: &mut Script) {
    s.roles_in(METADATA).cut(LEADER, 1, 10_000).cut(1, LEADER, 10_000);
}

/// One of two directories fails on the leader, with or without the metadata log, and then on a follower.
fn directory_fails(s: &mut Script) {
    s.option(LOG_DIRS, format!("{DATA_DIR},{SECOND_DIR}")).fail_sync(LEADER).at(6000).fail_sync(1);
}

/// A topic is deleted, created again and extended while two brokers are down.
fn topic_recreated_while_away(s: &mut Script) {
    let topic = s.topic(2);
    s.crash(0, 9000).crash(1, 9000).at(3000).admin(topic, AdminAction::Delete { by_id: false });
    s.at(4500).admin(topic, AdminAction::Create { partitions: 2, configs: [].into() });
    s.at(6000).admin(topic, AdminAction::Grow { partitions: 3 });
}

/// A reassignment is cancelled just when its last replica joins the in-sync set.
fn reassignment_cancelled(s: &mut Script) {
    let cancel_ms = s.prng.between(1..300);
    s.reassign([3, 4, 2]).delay((4, 0), 20, 5000).at(cancel_ms).move_partition(Move::Cancel);
}

/// A new replica loses its disk in the middle of a reassignment.
fn reassignment_target_wiped(s: &mut Script) {
    s.reassign([0, 1, 3]).when(ReassignmentBegun).within(30).crash(3, 9000);
    s.at(8900).fault(Fault::ReplaceDisk { node: 3 });
}

/// A follower has lost synced records. When it is mended, it must be able to lead.
fn follower_damaged(s: &mut Script) {
    s.fault(Fault::DamageReplica { node: 1, down_ms: 0 }).at(9000).crash(LEADER, 4000);
}

/// The leader has lost synced records, and all restart: it stays in the in-sync set until it says so.
fn leader_damaged(s: &mut Script) {
    s.fault(Fault::DamageReplica { node: LEADER, down_ms: 100 }).crash(1, 100).crash(2, 100);
}

/// The disk of a follower goes back to the time of this step, after `after_ms`.
fn roll_back(s: &mut Script, after_ms: u64) {
    s.plan.make_room_for_unreliable_node();
    let how = *s.prng.pick(&Rollback::ALL);
    s.fault(Fault::RollBack { node: 1, how, after_ms, down_ms: 0 });
}

/// A follower is back with an old disk within its session. Before it can fetch, the leader hands over to it.
fn old_disk_inherits(s: &mut Script) {
    roll_back(s, 1500);
    s.at(1500).fault(Fault::Cut { from: 1, to: LEADER, port: Some(CLIENT_PORT), ms: 3000 });
    s.at(3200).fault(Fault::Stop { node: LEADER, patience_ms: 5000, down_ms: 3000, power: None });
}

/// All lose their power. The replica with the old disk is back before the leader.
fn old_disk_returns_first(s: &mut Script) {
    roll_back(s, 2000);
    s.at(2000).power_loss([2], 0).power_loss([LEADER], 7000);
}

/// The only other complete replica is away for long. A clean restart must not make the old disk credible.
fn old_disk_restarts_again(s: &mut Script) {
    s.crash(2, 4600).at(3600);
    roll_back(s, 1000);
    s.at(4600).power_loss([LEADER], 10_000);
    s.at(9500).fault(Fault::Stop { node: 1, patience_ms: 3000, down_ms: 0, power: None });
}

/// One broker does not sync, by its own options. All lose their power, and another one is late.
fn one_broker_does_not_sync(s: &mut Script) {
    let node = s.prng.index(3);
    s.plan.make_room_for_unreliable_node();
    s.plan.relax_node(node);
    s.option("log.flush.offset.checkpoint.interval.ms", 60_000).roles_in(None);
    s.fault(Fault::Kill { node, how: Kill::Power(SurvivingWrites::Nothing), down_ms: 0 });
    s.power_loss([(node + 1) % 3], 0).power_loss([(node + 2) % 3], 6000);
}

/// The controller dies while it elects leaders for a hundred partitions.
fn second_failure_during_fencing(s: &mut Script) {
    s.topic(100);
    s.roles_in(METADATA).crash(1, 8000).when(PartitionChangeWritten).power_loss([LEADER], 4000);
}

/// The controller stands still with decisions in its queue, and goes on in an old epoch.
fn controller_paused(s: &mut Script) {
    s.roles_in(METADATA).fault(Fault::Pause { node: LEADER, ms: 10_000 });
    s.configure("segment.ms", "60000");
}

/// A key is deleted while a replica is away for longer than `delete.retention.ms`. Later that replica leads.
fn tombstone_missed(s: &mut Script) {
    let step = |number: u32| {
        let action = match number / 3 {
            20 => TableAction::Delete { keys: vec![0] },
            round => TableAction::Put { keys: vec![round.min(1)], value_bytes: 10 },
        };
        TableStep { after_ms: 100, partition: number % 3, action }
    };
    let configs =
        [("cleanup.policy", "compact"), ("delete.retention.ms", "500"), ("segment.ms", "300")];
    let configs = configs.map(|(name, value)| (name.to_string(), value.to_string())).into();
    s.plan.tables.push(TablePlan { partitions: 3, configs, steps: (0..190).map(step).collect() });
    s.option("log.cleaner.enable", true).option("log.cleaner.backoff.ms", 200);
    s.option("log.cleaner.min.cleanable.ratio", 0)
        .option("log.cleaner.dedupe.buffer.size", 2 << 20);
    s.crash(1, 10_000).at(12_500).move_partition(Move::Elect);
}

/// The disk of one voter is a hundred times slower.
fn slow_voter(s: &mut Script) {
    let node = s.prng.index(3);
    s.fault(Fault::DiskSlow { node, slowness: 100, ms: 12_000 });
}

/// Wall clocks jump by days. Nobody is fenced or elected for that.
fn clocks_days_apart(s: &mut Script) {
    for (node, days) in [(0, 3), (1, -2), (2, 1), (0, -4)] {
        let at_ms = s.prng.between(0..10_000);
        s.at(at_ms).fault(Fault::WallJump { node, by_ms: days * 86_400_000 });
    }
}
