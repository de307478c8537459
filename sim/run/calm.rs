//! The calm stretch: the faults are over, or only a minority stays cut off, and the load goes on until
//! every party has shown its progress. `check/progress` judges, and this file says how long the faults
//! may linger, by the timeouts of the plan.
//!
//! The cluster must be whole first. The time of a client counts from then, so it is short.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_sim_check::progress::{Party, ProgressChecker, Step};
use ottla_sim_check::state::StateChecker;
use ottla_sim_check::state::advances::ClusterWatch;
use ottla_sim_invariants::Violation;
use ottla_sim_plan::Plan;
use ottla_sim_plan::fault::{Class, Fault};
use ottla_sim_workload::calm::News;
use ottla_sim_workload::{CALL_MS_MAX, Role, Workload};
use ottla_sim_world::world::{Kill, World};

pub const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// For one step of a party: its own pause, a few round trips and syncs, and one backoff of a second.
const PAUSE_MAX: Duration = Duration::from_secs(2);
const CALL_MAX: Duration = Duration::from_millis(CALL_MS_MAX);

/// The longest backoff of the simulated operator, and of a repair.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// After a timeout, a producer's retry may take a connection that a former process has closed.
const PRODUCER_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// No member has a longer session, and no classic one a longer rebalance timeout.
const MEMBER_TIMEOUTS: Duration = Duration::from_secs(6 + 3);

/// Each record of a backlog may wait for locks and backoffs several times.
const QUEUE_BACKLOG_MAX: Duration = Duration::from_secs(20);

pub struct CalmStretch<'a> {
    world: &'a World,
    checker: &'a StateChecker,
    workload: &'a Workload,
    healed: BTreeSet<usize>,
    cluster: ClusterWatch,
    progress: ProgressChecker,
    /// How often the nodes were started.
    starts: u64,
    /// The last time at which the run itself has disturbed the cluster.
    disturbed_at: Duration,
    /// The last time at which the cluster was not whole.
    troubled_at: Duration,
}

impl<'a> CalmStretch<'a> {
    pub fn begin(
        world: &'a World,
        checker: &'a StateChecker,
        workload: &'a Workload,
        healed: &BTreeSet<usize>,
    ) -> CalmStretch<'a> {
        let hold = Duration::from_millis(workload.plan.calm_ms.unwrap_or(0));
        CalmStretch {
            world,
            checker,
            workload,
            healed: healed.clone(),
            cluster: ClusterWatch::default(),
            progress: ProgressChecker::new(pause_max(&workload.plan, healed), hold),
            starts: 0,
            disturbed_at: world.now(),
            troubled_at: world.now(),
        }
    }

    pub fn is_over(&self) -> bool {
        self.progress.is_satisfied()
    }

    pub fn look(&mut self) -> Result<(), Violation> {
        let now = self.world.now();
        let running = self.workload.running();

        let starts = self.healed.iter().map(|node| self.world.incarnation(*node)).sum();
        let has_restarted = std::mem::replace(&mut self.starts, starts) != starts;
        if has_restarted || running.iter().any(|role| changes_cluster(*role)) {
            self.disturbed_at = now;
            self.troubled_at = now;
        }

        // A trim that has failed in an outage of the store must be repeated. The operator does that later.
        if self.checker.has_gap_in_store() {
            self.troubled_at = now;
        }

        let mut parties = self.cluster_parties();
        parties.extend(running.into_iter().filter_map(|role| self.client_party(role)));
        self.progress.observe(now, parties)
    }

    fn cluster_parties(&mut self) -> Vec<Party> {
        let plan = &self.workload.plan;
        let recovered_at = self.disturbed_at + recovery_max(plan);

        // A node may have missed a heartbeat or a fetch just before the cluster became whole.
        let mut steady_at = recovered_at.min(self.troubled_at + detection_max(plan) + PAUSE_MAX);
        if self.healed.iter().any(|node| !self.world.disk(*node).reasons().is_empty()) {
            // The operator has yet to restart a node that has lost a directory.
            steady_at = recovered_at;
        }

        let mut parties = Vec::new();
        for (name, step) in self.cluster.look(self.world, plan, self.checker, &self.healed) {
            let is_set_back = matches!(step, Step::SetBack(_));
            if is_set_back || !self.progress.has_streak(&name) {
                self.troubled_at = self.world.now();
            }

            let excused_until = if is_set_back { steady_at } else { recovered_at };
            parties.push(Party { name, step, excused_until });
        }
        parties
    }

    fn client_party(&self, role: Role) -> Option<Party> {
        let plan = &self.workload.plan;

        // The client's last request may have been lost, and the next one may go to a former leader.
        let retried_at = self.troubled_at + CALL_MAX + pause_max(plan, &self.healed);
        let excused_until = retried_at + own_timeouts(plan, role)?;

        let name = role.to_string();
        let step = match self.workload.take_news(&name) {
            Some(News::Advanced) => Step::Advanced,
            Some(News::SetBack(why)) if self.healed.len() == plan.nodes.len() => Step::SetBack(why),
            _ => Step::Waits("the trace has what it was told".to_owned()),
        };
        Some(Party { name, step, excused_until })
    }
}

/// These clients begin nothing new after the faults, but they finish what they have begun.
fn changes_cluster(role: Role) -> bool {
    matches!(
        role,
        Role::Preparer
            | Role::Admin(_)
            | Role::Mover
            | Role::Operator
            | Role::VoterAdmin
            | Role::Reuser
    )
}

fn pause_max(plan: &Plan, healed: &BTreeSet<usize>) -> Duration {
    // A new connection may go to a node that is cut off.
    let cut_off = (plan.nodes.len() - healed.len()) as u32;
    PAUSE_MAX + 2 * cut_off * CALL_MAX
}

fn option(plan: &Plan, name: &str, default_ms: u64) -> Duration {
    let planned_ms = plan.options.get(name).and_then(|ms| ms.parse().ok());
    Duration::from_millis(planned_ms.unwrap_or(default_ms))
}

/// How long the cluster takes to notice a silent broker, follower or controller.
fn detection_max(plan: &Plan) -> Duration {
    let session = option(plan, "broker.session.timeout.ms", 9000);
    let lag = option(plan, "replica.lag.time.max.ms", 30_000);
    let fetch = option(plan, "controller.quorum.fetch.timeout.ms", 2000);
    session.max(lag.max(fetch) * 3 / 2)
}

/// How long the cluster may take to become whole.
fn recovery_max(plan: &Plan) -> Duration {
    let has_class = |class| plan.faults.iter().any(|planned| planned.fault.class() == class);
    let backs_off = [Class::DiskErrors, Class::Shortage, Class::Damage].into_iter().any(has_class);
    let backoff = if backs_off { 2 * BACKOFF_MAX } else { Duration::ZERO };

    // Several elections may split the votes, and each new controller grants new sessions.
    let election = option(plan, "controller.quorum.election.timeout.ms", 1000);
    let restart_wait = option(plan, "controller.quorum.restart.wait.ms", 0);
    let failover = 10 * election + restart_wait + 2 * detection_max(plan);

    // The cluster's own clients back off, and a start or a stop may be under way.
    failover + backoff + lost_response_max(plan) + Duration::from_millis(plan.offload_ms) + CALL_MAX
}

/// How long a node may wait for the response of a peer that has forgotten the connection.
fn lost_response_max(plan: &Plan) -> Duration {
    let forgets = |fault: &Fault| match fault {
        Fault::Kill { how, .. } => *how != Kill::Process,
        Fault::Stop { power, .. } => power.is_some(),
        Fault::Pause { .. } | Fault::LateTasks { .. } | Fault::Echo { .. } => false,
        Fault::StaleClients { .. } | Fault::OneRightLess { .. } => false,
        other => !matches!(other.class(), Class::Clock | Class::SlowDisk),
    };
    match plan.nodes.len() > 1 && plan.faults.iter().any(|planned| forgets(&planned.fault)) {
        true => option(plan, "request.timeout.ms", 30_000),
        false => Duration::ZERO,
    }
}

/// How long the timers of a client's protocol may hold it up. `None` if the client is no party.
fn own_timeouts(plan: &Plan, role: Role) -> Option<Duration> {
    // The session of a dead member may end in the middle of a rebalance, which then begins again.
    let group = 2 * MEMBER_TIMEOUTS + option(plan, "group.initial.rebalance.delay.ms", 3000);

    let timeouts_ms = plan.transactors.iter().map(|transactor| transactor.timeout_ms as u64);
    let transaction = Duration::from_millis(timeouts_ms.max().unwrap_or(0))
        + option(plan, "transaction.abort.timed.out.transaction.cleanup.interval.ms", 10_000)
        + lost_response_max(plan);

    // A client may meet a corrupt batch, itself or through its coordinator.
    let repair = if plan.flips_batches() { 2 * BACKOFF_MAX } else { Duration::ZERO };

    let members = plan.streams.as_ref().map_or(0, |streams| streams.members.len());
    let own = match role {
        // A batch for a topic that was deleted is retried until its delivery times out.
        Role::Producer(index) if plan.is_deleted(plan.producers[index].topic) => return None,
        Role::Producer(_) => PRODUCER_BACKOFF_MAX,
        Role::Consumer(_) => Duration::ZERO,
        Role::Member(_) | Role::ConsumerMember(_) => group,
        Role::Streams(index) if index < members => group,
        Role::Transactor(index) if plan.transactors[index].copies => group + transaction,
        Role::Transactor(_) | Role::TransactionReader { .. } => transaction,
        Role::QueueOperator | Role::QueueWorker(_) => QUEUE_BACKLOG_MAX + lost_response_max(plan),
        _ => return None,
    };
    Some(own + repair)
}
