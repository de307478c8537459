//! The processes of `ottla mirror run`, `promote` and `failover`, without their command line.

use std::sync::Arc;
use std::time::Duration;

use ottla_admin::Admin;
use ottla_admin::mirror::promotion::{OpenTransaction, Promotion, Selection};
use ottla_admin::mirror::run::{Event, Mirror, Progress};
use ottla_admin::mirror::trouble::Failed;
use ottla_admin::mirror::{Clusters, Patterns, Settings};
use ottla_base::env::erased::DynEnv;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::mirror::{Command, Cutover, Side};

use super::Scene;

const ROUND_INTERVAL: Duration = Duration::from_millis(600);
const IDLE_TIME: Duration = Duration::from_secs(1);
const REPEAT_AFTER: Duration = Duration::from_millis(300);

pub(super) async fn run_mirror(scene: Arc<Scene>, env: DynEnv, host: usize) {
    let told = scene.clone();
    let on_event = move |event: Event| {
        told.world.record(&told.world.name(host), format!("{event:?}"));
        match event {
            Event::LossAccepted { partition, offsets, aborted } => {
                aborted.iter().for_each(|transaction| told.checker.on_listed_abort(transaction));
                told.checker.on_listed_loss(partition, offsets);
            }
            Event::LeftOut { topic, .. } => told.checker.on_left_out(topic),
            Event::Created { .. } | Event::OptionsChanged { .. } | Event::Warning(_) => {}
        }
    };
    let mirror = Arc::new(Mirror::new(scene.clusters(&env), scene.settings(), Box::new(on_event)));
    scene.mirrors.lock().unwrap().insert(host, Arc::downgrade(&mirror));

    let Err(failed) = mirror.run().await;
    let evidence = format!("{} gives up: {failed}", scene.world.name(host));
    Violation::new(Invariant::MirrorCatchesUp, evidence).raise();
}

pub(super) async fn operate(scene: Arc<Scene>, env: DynEnv) {
    let Some(Cutover { at_ms, command }) = scene.planned.cutover else { return };
    scene.sleep_until(at_ms).await;
    while scene.cut_over(&env, command).await.is_err() {
        scene.world.sleep(REPEAT_AFTER).await;
    }
}

impl Scene {
    pub(super) fn clusters(&self, env: &DynEnv) -> Clusters {
        let copy = Admin::new(&self.client(env, Side::Copy, &[]));
        Clusters::new(&self.client(env, Side::Source, &[]), copy)
    }

    pub(super) fn settings(&self) -> Settings {
        Settings {
            topics: Patterns(self.plan.topics.iter().map(|topic| topic.name.clone()).collect()),
            groups: Patterns::all(),
            bytes_per_second_max: self.planned.bytes_per_second,
            accepts_loss: self.planned.accepts_loss,
            fetch_bytes_max: self.planned.bytes_max,
            round_interval: ROUND_INTERVAL,
            idle_time: IDLE_TIME,
        }
    }

    /// Of the mirrors that run.
    pub(super) fn progress(&self) -> Vec<Progress> {
        let mirrors = self.mirrors.lock().unwrap();
        mirrors.values().filter_map(|mirror| Some(mirror.upgrade()?.progress())).collect()
    }

    /// Runs the command once, for all topics.
    pub(super) async fn cut_over(&self, env: &DynEnv, command: Command) -> Result<(), Failed> {
        self.world.record("operator", format!("{command:?} begins"));
        let is_whole = self.execute(env, command).await;
        self.world.record("operator", format!("{command:?} ends: {is_whole:?}"));

        self.checker.on_cut_over(is_whole?);
        self.plan.mirror_hosts().for_each(|host| self.world.resume(host));
        Ok(())
    }

    /// Returns whether the command says that the copy has all records of the source.
    async fn execute(&self, env: &DynEnv, command: Command) -> Result<bool, Failed> {
        let mut settings = self.settings();
        let on_abort = |transaction: &OpenTransaction| self.checker.on_listed_abort(transaction);

        if command == Command::Failover {
            // A repeated command knows a former mirror by its note, which an empty copy may lack.
            // It then refuses with the name of the topic, and the operator leaves that one out.
            settings.topics.0.retain(|topic| !self.checker.was_promoted_empty(topic));
            let copy = Admin::new(&self.client(env, Side::Copy, &[]));
            let has_cause = self.planned.may_interrupt_commits()
                || self.world.now().as_millis() as u64 >= self.plan.lasts_ms;
            let on_doubt = |why: &str| {
                self.world.record("operator", format!("Failover doubts: {why}"));
                self.checker.on_doubt(why, has_cause);
            };
            Selection::read(&copy, &settings.topics)
                .await?
                .fail_over(&copy, &on_abort, &on_doubt)
                .await?;
            return Ok(false);
        }

        let clusters = self.clusters(env);
        let promotion = Promotion::prepare(&clusters, &settings).await?;
        self.checker.on_promoting(&promotion.deleted);
        Ok(promotion.execute(&clusters, &on_abort).await?.is_empty())
    }
}
