//! Connects the checkers and the operator with what happens in a run: probes, changes of the store,
//! and the ends of processes.

use std::sync::Arc;

use ottla_base::env::probe::Event;
use ottla_sim_check::addresses::AddressChecker;
use ottla_sim_check::budget::Budget;
use ottla_sim_check::damage::DamageChecker;
use ottla_sim_check::failed_syncs::FailedSyncChecker;
use ottla_sim_check::last_copy::LastCopyChecker;
use ottla_sim_check::latency::LatencyChecker;
use ottla_sim_check::small_files;
use ottla_sim_check::state::StateChecker;
use ottla_sim_check::strays::StrayChecker;
use ottla_sim_plan::Plan;
use ottla_sim_workload::Workload;
use ottla_sim_world::world::{Observer, World};

use super::history_watch::HistoryWatch;
use crate::error_lines::{self, Judge};
use crate::expiry;
use crate::harness::{CauseRecorder, SimHarness};
use crate::nemesis::Nemesis;
use crate::operator::Operator;

#[derive(Clone)]
pub(super) struct Observers {
    pub workload: Arc<Workload>,
    pub budget: Budget,
    pub checker: Arc<StateChecker>,
    pub last_copy: Arc<LastCopyChecker>,
    pub operator: Arc<Operator>,
    pub history_watch: Arc<HistoryWatch>,
}

impl Observers {
    pub fn install(world: &World, plan: &Arc<Plan>) -> Observers {
        let budget = Budget::of(plan);
        let checker = Arc::new(StateChecker::of(plan));
        let harness =
            SimHarness { world: world.clone(), budget: budget.clone(), checker: checker.clone() };
        let observers = Observers {
            workload: Workload::new(
                plan.clone(),
                crate::broker::addresses(plan),
                Box::new(harness),
            ),
            last_copy: LastCopyChecker::new(world, plan, &budget),
            operator: Arc::default(),
            history_watch: Arc::new(HistoryWatch::new(super::conditions(plan))),
            budget,
            checker,
        };

        if plan.has_no_budget {
            // A broker may refuse to start from a damaged file.
            plan.brokers().for_each(|node| observers.operator.on_data_lost(node));
            world.set_observer(observers.clone().without_budget());
        } else {
            world.set_observer(observers.clone().with_budget());
        }
        if plan.store.is_some() {
            observers.clone().watch_store(world);
        }

        let operator = observers.operator.clone();
        let checker = observers.checker.clone();
        let plan = plan.clone();
        world.set_exit_hook(Arc::new(move |world, node, exit| {
            if node < plan.nodes.len() {
                operator.on_exit(world, plan.seed, node, exit, &checker.image());
            }
        }));
        observers
    }

    pub fn judge_error_lines(&self, world: &World, nemesis: &Nemesis) {
        let plan = &self.workload.plan;
        if !plan.judges_error_lines || plan.has_no_budget {
            return;
        }

        let is_relaxed =
            plan.topics.iter().any(|topic| topic.configs.contains_key("flush.messages"));
        error_lines::set_judge(Some(Judge {
            world: world.clone(),
            nodes: plan.nodes.len(),
            nemesis: nemesis.clone(),
            budget: self.budget.clone(),
            may_lose_relaxed_records: is_relaxed && super::conditions(plan).power_failed,
        }));
    }

    fn with_budget(self) -> Observer {
        let Observers { workload, budget, checker, last_copy, operator, history_watch } = self;
        let damage = DamageChecker::new(budget.clone());
        let syncs = FailedSyncChecker::default();
        let strays = StrayChecker::default();
        let latency = LatencyChecker::of(&workload.plan);
        let addresses = AddressChecker::of(&workload.plan);
        let causes = (workload.plan.nodes.len() > 1).then(CauseRecorder::default);

        Arc::new(move |world, node, event| {
            workload.observe_queue(event);
            last_copy.observe(node, event);
            syncs.observe(world, node, event);
            small_files::observe(world, node, event);
            latency.observe(world.now(), event).unwrap_or_else(|violation| violation.raise());
            if let Event::LogNotOpened { .. } = event {
                operator.on_log_refused(world, node);
                if checker.is_given_up(node, event) {
                    return;
                }
            }

            let is_damaged = damage.observe(world, node, event);
            if is_damaged {
                checker.forget(node, event);
            } else {
                operator.on_probe(world, workload.plan.seed, node, event);
                checker.observe(world, node, event);
                addresses.observe(world, &checker, event);
                expiry::observe(world, &checker, &workload, node, event)
                    .unwrap_or_else(|violation| violation.raise());
                strays.observe(world, node, event).unwrap_or_else(|violation| violation.raise());
            }

            if let Event::MetadataCommitted { .. } = event {
                // The state checker does not follow a metadata log that was damaged.
                last_copy.on_image(if is_damaged { Arc::default() } else { checker.image() });
                strays.on_image(checker.image());
                if workload.plan.drains_brokers() {
                    operator.restart_unregistered(world, &workload.plan, &checker.image());
                }
            }
            if let Some(causes) = &causes {
                causes.observe(world, &checker, &workload, node, event);
            }

            // Once a fault has destroyed data, the end of the run sorts out what is still promised.
            if budget.is_intact() {
                history_watch.check_if_due(world.now(), &workload.history);
            }
        })
    }

    /// The state checker counts on sound disks, so it sees only the controller.
    fn without_budget(self) -> Observer {
        let Observers { workload, checker, last_copy, .. } = self;
        Arc::new(move |world, node, event| {
            if workload.plan.brokers().any(|broker| broker == node) {
                return last_copy.observe(node, event);
            }

            checker.observe(world, node, event);
            if let Event::MetadataCommitted { .. } = event {
                last_copy.on_image(checker.image());
            }
        })
    }

    fn watch_store(self, world: &World) {
        let watched = world.clone();
        world.store.set_observer(Some(Arc::new(move |url, old, objects| {
            self.last_copy.observe_store(url, objects);
            if !self.workload.plan.has_no_budget {
                self.checker.observe_store(&watched, url, old, objects);
            }
        })));
    }
}
