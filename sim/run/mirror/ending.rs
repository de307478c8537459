//! What a mirror must achieve after the faults (`MirrorCatchesUp`), in this order:
//!
//! 1. Each copy reaches the end of its source, also while transactions are open there. Or the run
//!    has a cause for which the mirror may stop the partition, and the mirror names it.
//! 2. If all have caught up, the transactions are ended. A round must then copy the offsets,
//!    `status` and `verify` must find nothing, and `promote` must succeed.
//! 3. Otherwise `failover` must succeed. After either, each partition of the copy takes records.
//!
//! The operator's command may have taken effect before. Then only the last step is left.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_admin::cluster::PartitionId;
use ottla_admin::coordinators::Coordinators;
use ottla_admin::mirror::status;
use ottla_admin::mirror::verify::{Verified, verify};
use ottla_admin::{Admin, check, only};
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_client::group::share_offsets::describe_request;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use ottla_protocol::wire::Text;
use ottla_sim_check::mirror::Lag;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::mirror::{Command, Side, WriterKind};

use super::Scene;
use super::writers::{GROUP, QUEUE, Writer};

/// For each step. A mirror names some stops only after 15 s.
const STEP_MAX: Duration = Duration::from_secs(60);
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// The mirrors have fetched the source's last records by then.
const LAST_FETCH: Duration = Duration::from_millis(700);

type Outcome = Result<(), String>;

pub(super) async fn run(scene: Arc<Scene>, env: DynEnv, administrator: usize) {
    let Scene { world, checker, .. } = &*scene;
    let healed = || async {
        let lagging =
            [Side::Source, Side::Copy].map(|side| checker.cluster(side).under_replicated());
        let is_busy = world.is_running(administrator).then(|| "it is administered".to_owned());
        lagging.into_iter().flatten().chain(is_busy).next().map_or(Ok(()), Err)
    };
    scene.until("the clusters do not heal", healed).await;
    scene.while_mirrored("the copy does not catch up", || async { scene.check_lags() }).await;

    let is_whole = checker.lags().is_empty() && !checker.has_source_lost_records();
    if is_whole && !checker.is_promoted() {
        finish_copying(&scene, &env).await;
    }

    let cut_over = || async {
        let may_promote = is_whole && !checker.is_promoted();
        let command = if may_promote { Command::Promote } else { Command::Failover };
        scene.cut_over(&env, command).await.map_err(|failed| failed.to_string())
    };
    scene.until("the cut-over fails", cut_over).await;

    let check_queue = || async {
        for (partition, start) in queue_starts(&scene, &env, Side::Copy).await? {
            checker.on_queue_start(&partition, start);
        }
        Ok(())
    };
    scene.until("the queue of the copy cannot be read", check_queue).await;

    // The mirrors still run, so they try to append what the source gets now.
    for side in [Side::Source, Side::Copy] {
        let write = || async {
            let mut writer = Writer::new(&scene, &env, side, WriterKind::Idempotent, 0);
            writer.write_everywhere().await.map_err(|error| error.to_string())
        };
        scene.until(&format!("the {side:?} takes no records"), write).await;
    }
    world.sleep(LAST_FETCH).await;
}

async fn finish_copying(scene: &Scene, env: &DynEnv) {
    let writers = scene.planned.writers.iter().enumerate();
    for (number, planned) in writers.filter(|(_, planned)| planned.side == Side::Source) {
        let fence = || async {
            let mut writer = Writer::new(scene, env, Side::Source, planned.kind, number);
            writer.init().await.map_err(|error| error.to_string())
        };
        scene.until("a transaction of the source does not end", fence).await;
    }

    let idle_ms = env.clock().wall_ms();
    let round = || async {
        let all = scene.progress();
        match all.iter().any(|progress| progress.round_ms > Some(idle_ms)) {
            true => compare_offsets(scene, env).await.and(compare_queues(scene, env).await),
            false => Err(format!("{all:?}")),
        }
    };
    scene.while_mirrored("no round copies the offsets", round).await;

    let clusters = scene.clusters(env);
    let topics = scene.settings().topics;
    let status = || async {
        let status = status::of_both(&clusters, &topics).await;
        let rows = status.map_err(|failed| failed.to_string())?.topics;
        let is_sound = rows.iter().all(|row| row.problems.is_empty() && row.lag == Some(0));
        if is_sound { Ok(()) } else { Err(format!("{rows:?}")) }
    };
    scene.while_mirrored("status is not content", status).await;

    let compare = || async {
        let mut differing = Vec::<Verified>::new();
        let mut on_verified =
            |row: Verified| differing.extend(row.difference.is_some().then_some(row));
        verify(&clusters, &topics, &mut on_verified).await.map_err(|failed| failed.to_string())?;

        differing
            .retain(|row| !scene.checker.has_start_gone_back(&(row.topic.clone(), row.partition)));
        if !differing.is_empty() && !scene.checker.is_promoted() {
            Violation::new(Invariant::MirrorCatchesUp, format!("verify finds {differing:?}"))
                .raise();
        }
        Ok(())
    };
    scene.while_mirrored("verify fails", compare).await;
}

/// A commit of a killed writer may arrive late, and set the source's offset back.
async fn compare_offsets(scene: &Scene, env: &DynEnv) -> Outcome {
    let group =
        OffsetFetchRequestGroup { group_id: Text::new(GROUP), topics: None, ..Default::default() };
    let request = OffsetFetchRequest { groups: vec![group], ..Default::default() };

    let mut both = Vec::new();
    for side in [Side::Source, Side::Copy] {
        let admin = Admin::new(&scene.client(env, side, &[]));
        let fetched = Coordinators::Groups.submit(&admin, GROUP, &request, |response| {
            let group = only(response.groups)?;
            check(group.error_code, None)?;
            Ok(Vec::from_iter(group.topics.into_iter().flat_map(|topic| topic.partitions)))
        });
        both.push(fetched.await.map_err(|error| error.to_string())?);
    }

    let is_copied = both[0].iter().all(|original| {
        let mut copies = both[1].iter().filter(|copy| copy.committed_leader_epoch == -1);
        copies.any(|copy| {
            copy.partition_index == original.partition_index
                && (copy.committed_offset > original.committed_offset
                    || copy.committed_offset == original.committed_offset
                        && copy.metadata == original.metadata)
        })
    });
    if is_copied { Ok(()) } else { Err(format!("the source and the copy have {both:?}")) }
}

/// As with offsets, a late request may have set the source's start back.
async fn compare_queues(scene: &Scene, env: &DynEnv) -> Outcome {
    let originals = queue_starts(scene, env, Side::Source).await?;
    let copies = queue_starts(scene, env, Side::Copy).await?;
    match originals.iter().all(|(partition, start)| copies.get(partition) >= Some(start)) {
        true => Ok(()),
        false => Err(format!("the queue begins at {originals:?}, and its copy at {copies:?}")),
    }
}

async fn queue_starts(
    scene: &Scene,
    env: &DynEnv,
    side: Side,
) -> Result<BTreeMap<PartitionId, i64>, String> {
    if !scene.planned.has_queue() {
        return Ok(BTreeMap::new());
    }

    let admin = Admin::new(&scene.client(env, side, &[]));
    let request = describe_request([Text::new(QUEUE)]);
    let read = Coordinators::Groups.submit(&admin, QUEUE, &request, |response| {
        let group = only(response.groups)?;
        if group.error_code != ErrorCode::GroupIdNotFound.code() {
            check(group.error_code, None)?;
        }

        let mut starts = BTreeMap::new();
        for topic in &group.topics {
            for partition in &topic.partitions {
                check(partition.error_code, None)?;
                starts.insert(
                    (topic.topic_name.to_string(), partition.partition_index),
                    partition.start_offset,
                );
            }
        }
        starts.retain(|_, start| *start >= 0);
        Ok(starts)
    });
    read.await.map_err(|error| error.to_string())
}

impl Scene {
    /// Repeats `attempt` until it succeeds. `failure` begins the evidence if it never does.
    async fn until<F: Future<Output = Outcome>>(&self, failure: &str, attempt: impl Fn() -> F) {
        let deadline = self.world.now() + STEP_MAX;
        while let Err(why) = attempt().await {
            if self.world.now() > deadline {
                let evidence = format!("{failure} within {STEP_MAX:?}: {why}");
                Violation::new(Invariant::MirrorCatchesUp, evidence).raise();
            }
            self.world.sleep(LOOK_INTERVAL).await;
        }
    }

    /// As `until`. The last request of a killed operator may still end the mirroring meanwhile.
    async fn while_mirrored<F>(&self, failure: &str, attempt: impl Fn() -> F)
    where
        F: Future<Output = Outcome>,
    {
        let attempt =
            || async { if self.checker.is_promoted() { Ok(()) } else { attempt().await } };
        self.until(failure, attempt).await;
    }

    fn check_lags(&self) -> Outcome {
        let all = self.progress();
        let is_named = |Lag { partition: (topic, index), .. }: &Lag| {
            let mut names = all.iter().flat_map(|progress| progress.stopped.values().flatten());
            names.any(|name| name == topic || *name == format!("{topic}-{index}"))
        };

        match self.checker.lags().into_iter().find(|lag| !(lag.may_stop && is_named(lag))) {
            Some(Lag { partition: (topic, index), why, may_stop }) => {
                Err(format!("{topic}-{index}: {why}. It may stop: {may_stop}. {all:?}"))
            }
            None => Ok(()),
        }
    }
}
