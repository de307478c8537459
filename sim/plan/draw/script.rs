//! The steps in which stories are written, and the healthy cluster in which they begin.

use ottla_base::types::cold::ColdSort;
use ottla_sim_world::disk::faults::Fault as DiskFault;
use ottla_sim_world::net::link::Link;
use ottla_sim_world::prng::Prng;
use ottla_sim_world::triggers::{Milestone, Window};

use super::faults::{self, trigger_in};
use crate::clients::{
    AdminAction, AdminPlan, AdminStep, Burst, ProducerPlan, RecordShape, TopicPlan,
};
use crate::fault::{Class, Fault, PlannedFault, ReplicatedLog, Roles, Trigger};
use crate::{CONTROLLER_PORT, Move, NodeRole, Plan, PlannedMove, VoterChange};

/// By then the cluster has formed, and its first topic has records below the recovery point.
const BEGIN_MS: u64 = 5000;
const RECORD_INTERVAL_MS: u64 = 100;

/// Adds steps to a plan. Each step is at the time of the last `at`, or waits from then on for the last `when`.
pub struct Script<'a> {
    pub plan: &'a mut Plan,
    pub prng: Prng,
    roles: Option<Roles>,
    at_ms: u64,
    trigger: Option<Trigger>,
}

impl<'a> Script<'a> {
    /// Takes everything out of the first `calm_ms` of the plan that would get in the way of a story.
    pub fn new(plan: &'a mut Plan, prng: Prng, calm_ms: u64) -> Script<'a> {
        let later = calm_ms..plan.lasts_ms;
        plan.faults.retain(|it| later.contains(&it.at_ms) && it.fault.class() != Class::Damage);
        plan.moves.retain(|planned| planned.at_ms > calm_ms);
        plan.voter_changes.clear();
        plan.core.clear();
        plan.admins.iter_mut().for_each(|admin| admin.steps.clear());
        plan.link = Link::FAST;
        plan.nodes.iter_mut().for_each(|node| node.roles = NodeRole::both());
        plan.topics.iter_mut().for_each(|topic| drop(topic.configs.remove("flush.messages")));
        plan.topics[0].configs.retain(|name, _| !name.starts_with("retention."));
        for acks in [-1, 1] {
            plan.producers.push(steady_producer(acks, calm_ms, &plan.producers[0]));
        }
        let replicas = plan.nodes.len().min(3);
        let mut script = Script { plan, prng, roles: None, at_ms: BEGIN_MS, trigger: None };
        script.roles_in(Some(ReplicatedLog::FirstPartition)).replicas(replicas);
        script.topic_option("min.insync.replicas", replicas.min(2));
        script
            .option("broker.session.timeout.ms", 3000)
            .option("broker.heartbeat.interval.ms", 500);
        script.option("replica.lag.time.max.ms", 3000);
        script.option("log.flush.offset.checkpoint.interval.ms", 500);
        script
    }

    pub fn finish(self) {
        self.plan.moves.cold_sort_by_key(|planned| planned.at_ms);
        self.plan.faults.cold_sort_by_key(|planned| planned.at_ms);
        (1..).zip(&mut self.plan.faults).for_each(|(id, planned)| planned.id = id);
    }

    /// Sets an option of all nodes.
    pub fn option(&mut self, name: &str, value: impl ToString) -> &mut Self {
        self.plan.nodes.iter_mut().for_each(|node| drop(node.options.remove(name)));
        self.plan.options.insert(name.to_string(), value.to_string());
        self
    }

    /// Of five nodes three are only controllers, and two only brokers.
    pub fn two_brokers(&mut self) -> &mut Self {
        for (at, node) in self.plan.nodes.iter_mut().enumerate() {
            node.roles = vec![if at < 3 { NodeRole::Controller } else { NodeRole::Broker }];
        }
        self.plan.moves.clear();
        self.replicas(2)
    }

    fn replicas(&mut self, count: usize) -> &mut Self {
        self.option("default.replication.factor", count);
        self.option("offsets.topic.replication.factor", count);
        self.option("transaction.state.log.replication.factor", count)
    }

    pub fn topic_option(&mut self, name: &str, value: impl ToString) -> &mut Self {
        self.plan.topics[0].configs.insert(name.to_string(), value.to_string());
        self
    }

    /// Adds a topic that is written to, and returns its number.
    pub fn topic(&mut self, partitions: u32) -> usize {
        let Plan { topics, producers, consumers, .. } = &mut *self.plan;
        let topic = topics.len();
        topics.push(TopicPlan { name: format!("orders-{topic}"), partitions, configs: [].into() });
        producers.push(ProducerPlan { topic, ..steady_producer(-1, 3 * BEGIN_MS, &producers[0]) });
        consumers[0].topics.push(topic);
        topic
    }

    /// From now on node 0 is the leader of this log, or the first node of the plan.
    pub fn roles_in(&mut self, log: Option<ReplicatedLog>) -> &mut Self {
        self.roles = log.map(|of| Roles { of, at_ms: BEGIN_MS });
        self
    }

    /// Milliseconds since the story began.
    pub fn at(&mut self, ms: u64) -> &mut Self {
        (self.at_ms, self.trigger) = (BEGIN_MS + ms, None);
        self
    }

    pub fn when(&mut self, milestone: Milestone) -> &mut Self {
        self.during(Window::After(milestone))
    }

    pub fn during(&mut self, window: Window) -> &mut Self {
        self.trigger = Some(trigger_in(&mut self.prng, window));
        self
    }

    /// The next steps wait for the same moment, and then up to `ms` longer.
    pub fn within(&mut self, ms: u64) -> &mut Self {
        let ms = self.prng.between(0..ms);
        self.later(ms)
    }

    pub fn later(&mut self, ms: u64) -> &mut Self {
        self.trigger.as_mut().expect("it follows `when`").into_micros += ms * 1000;
        self
    }

    pub fn fault(&mut self, fault: Fault) -> &mut Self {
        let Script { at_ms, trigger, roles, .. } = *self;
        self.plan.faults.push(PlannedFault { id: 0, at_ms, trigger, roles, fault });
        self
    }

    pub fn crash(&mut self, node: usize, down_ms: u64) -> &mut Self {
        let how = faults::kill(&mut self.prng, Class::Crash);
        self.fault(Fault::Kill { node, how, down_ms })
    }

    pub fn power_loss(
        &mut self,
        nodes: impl IntoIterator<Item = usize>,
        down_ms: u64,
    ) -> &mut Self {
        for node in nodes {
            let how = faults::kill(&mut self.prng, Class::PowerLoss);
            self.fault(Fault::Kill { node, how, down_ms });
        }
        self
    }

    pub fn stall_disk(&mut self, node: usize, ms: u64) -> &mut Self {
        self.fault(Fault::DiskStall { node, ms })
    }

    pub fn fail_sync(&mut self, node: usize) -> &mut Self {
        let repair = faults::repair(&mut self.prng);
        self.fault(Fault::DiskError { node, error: DiskFault::FailSync, calls_before: 0, repair })
    }

    pub fn cut(&mut self, from: usize, to: usize, ms: u64) -> &mut Self {
        self.fault(Fault::Cut { from, to, port: None, ms })
    }

    pub fn delay(&mut self, (from, to): (usize, usize), latency_ms: u64, ms: u64) -> &mut Self {
        self.fault(Fault::SlowLink { from, to, latency_ms, bytes_per_second: 1 << 20, ms })
    }

    /// Cuts a node off from the others. Clients still reach it.
    pub fn isolate(&mut self, node: usize, ms: u64) -> &mut Self {
        self.cut_off(node, None, ms)
    }

    /// The node hears nothing of the metadata, and goes on replicating.
    pub fn cut_from_controllers(&mut self, node: usize, ms: u64) -> &mut Self {
        self.cut_off(node, Some(CONTROLLER_PORT), ms)
    }

    fn cut_off(&mut self, node: usize, port: Option<u16>, ms: u64) -> &mut Self {
        for other in (0..self.plan.nodes.len()).filter(|other| *other != node) {
            self.fault(Fault::Cut { from: node, to: other, port, ms });
            self.fault(Fault::Cut { from: other, to: node, port, ms });
        }
        self
    }

    /// Clients count from the creation of the topics, so their steps may be a second or two late.
    pub fn admin(&mut self, topic: usize, act: AdminAction) -> &mut Self {
        let steps = vec![AdminStep { after_ms: self.at_ms, topic, act }];
        self.plan.admins.push(AdminPlan { steps });
        self
    }

    pub fn configure(&mut self, name: &str, value: &str) -> &mut Self {
        let changes = [(name.to_string(), Some(value.to_string()))].into();
        self.admin(0, AdminAction::Configure { changes })
    }

    pub fn move_partition(&mut self, what: Move) -> &mut Self {
        self.plan.moves.push(PlannedMove { at_ms: self.at_ms, topic: 0, partition: 0, what });
        self
    }

    /// Before the story the first partition moves to the nodes 0, 1 and 2, and now to `brokers`.
    pub fn reassign(&mut self, brokers: [usize; 3]) -> &mut Self {
        let what = Move::To { brokers: vec![0, 1, 2] };
        self.plan.moves.push(PlannedMove { at_ms: 500, topic: 0, partition: 0, what });
        self.roles_in(None).move_partition(Move::To { brokers: brokers.into() })
    }

    pub fn change_voter(&mut self, node: usize, loses_disk: bool) -> &mut Self {
        self.plan.voter_changes.push(VoterChange { at_ms: self.at_ms, node, loses_disk });
        self
    }
}

/// Writes one record after another into the first partition.
fn steady_producer(acks: i16, lasts_ms: u64, patient: &ProducerPlan) -> ProducerPlan {
    let (after_ms, batches) = (RECORD_INTERVAL_MS, vec![1]);
    let burst = Burst { after_ms, batches, value_bytes: 20, resend: 0, renew: false };
    ProducerPlan {
        partitions: vec![0],
        acks,
        idempotent: acks == -1,
        compression: "none".to_string(),
        shape: RecordShape::Full,
        bursts: vec![burst; (lasts_ms / after_ms) as usize],
        ..patient.clone()
    }
}
