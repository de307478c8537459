//! A restore loses its power. Its node must not start, and the next attempt gets an empty disk and the same new store.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ottla_sim_invariants::Violation;
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_world::disk::files_below;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::env::SimEnv;
use ottla_sim_world::world::{Kill, Running};

use super::{SecondCluster, inconsistent, wait_until};
use crate::broker;

const UNFINISHED: &str = "restore.unfinished";
const POLL: Duration = Duration::from_millis(1);

impl SecondCluster {
    pub(super) async fn interrupt_restore(&self, after: Duration) -> Result<(), Violation> {
        let world = &self.world;
        let host = world.add_node("interrupted", &self.plan.nodes[0].hardware, world.program(0));
        world.disk(host).set_latency(self.plan.nodes[0].latency.clone());
        world.start(host);

        let has_begun = |volume: &Volume| has(volume, UNFINISHED) || has(volume, "meta.properties");
        while world.is_running(host) && !world.disk(host).with_volume(has_begun) {
            world.sleep(POLL).await;
        }
        world.sleep(after).await;
        let surviving =
            SurvivingWrites::ALL[after.as_micros() as usize % SurvivingWrites::ALL.len()];
        world.kill(host, Kill::Power(surviving));

        let volume = world.disk(host).with_volume(Volume::clone);
        if has(&volume, UNFINISHED) {
            return self.expect_refusal(volume).await;
        }
        if has(&volume, "meta.properties") && !has_metadata(&volume) {
            return Err(inconsistent(
                "an interrupted restore leaves the node of an empty cluster".to_string(),
            ));
        }
        Ok(())
    }

    async fn expect_refusal(&self, volume: Volume) -> Result<(), Violation> {
        let plan = self.plan.clone();
        let program = move |env: SimEnv| -> Running {
            let plan = plan.clone();
            Box::pin(async move {
                match Box::pin(broker::run(env, &plan, 0, false)).await {
                    Err(line) if line.contains("A restore did not finish") => Ok(()),
                    other => Err(format!("the start after an interrupted restore gives {other:?}")),
                }
            })
        };

        let world = &self.world;
        let host = world.add_node("unfinished", &self.plan.nodes[0].hardware, Arc::new(program));
        world.disk(host).restore(volume);
        world.start(host);
        wait_until(world, host + 1, "an unfinished node", || !world.is_running(host)).await
    }
}

fn has(volume: &Volume, name: &str) -> bool {
    [DATA_DIR, SECOND_DIR].iter().any(|dir| volume.exists(&Path::new(dir).join(name)))
}

/// A restore writes it last.
fn has_metadata(volume: &Volume) -> bool {
    let log = Path::new(DATA_DIR).join("__cluster_metadata-0");
    volume.exists(&log) && !files_below(volume, &log).is_empty()
}
