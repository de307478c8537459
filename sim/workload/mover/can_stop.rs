//! The code of `ottla cluster can-stop`, during the faults.
//!
//! The command may refuse for any reason. But if it passes, each partition must keep enough live
//! replicas in its ISR without that broker (`DescriptionsMatchCluster`).

use std::ops::Bound;
use std::time::Duration;

use ottla_admin::health::stop::Stop;
use ottla_admin::survey::Survey;
use ottla_admin::{Admin, Error};
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::NodeId;
use ottla_config::values::replicas::MIN_ISR;
use ottla_metadata::image::MetadataImage;
use ottla_sim_invariants::Invariant::DescriptionsMatchCluster;
use ottla_sim_world::world::id_of;

use super::Mover;

/// After a longer time the metadata has nearly always changed, and the verdict cannot be judged.
const COMMAND_TIME_MAX: Duration = Duration::from_millis(700);

impl<E: Env> Mover<'_, E> {
    pub(super) async fn ask_to_stop(&mut self, clock: &E::Clock) {
        let admin = Admin::new(&self.client);
        let brokers = Vec::from_iter(self.workload.plan.brokers());
        let harness = &self.workload.harness;

        for &node in &brokers {
            let image = harness.committed_image();
            let end = image.provenance.end;

            // Any live broker may answer, and none can know of a change that is still on its way.
            let is_behind =
                |node: &usize| is_live(&image, id_of(*node)) && harness.published(*node) < end;
            let is_published = !brokers.iter().any(is_behind);

            let asking = Box::pin(can_stop(&admin, id_of(node)));
            let Ok(Ok(passes)) = clock.timeout(COMMAND_TIME_MAX, asking).await else { return };
            self.workload.note(self.name, format!("may stop node {node}: {passes}"));

            if passes
                && is_published
                && harness.committed_image().provenance.end == end
                && let Some(partition) = dependent_partition(&image, id_of(node))
            {
                let evidence = format!("can-stop passes for node {node}, with {partition}");
                self.workload.broken(DescriptionsMatchCluster, evidence);
            }
        }
    }
}

async fn can_stop(admin: &Admin, broker: NodeId) -> Result<bool, Error> {
    let survey = Survey::take(admin).await?;
    let stop = Stop::of_node(broker.0);
    Ok(stop.check(admin, survey).await?.troubles.is_empty())
}

fn is_live(image: &MetadataImage, id: NodeId) -> bool {
    image.broker(id).is_some_and(|broker| !broker.fenced)
}

/// Describes a partition that takes writes with `acks=all` now, and would not without the broker.
fn dependent_partition(image: &MetadataImage, broker: NodeId) -> Option<String> {
    for topic in image.topics_by_name(Bound::Unbounded) {
        let configured = image.topic_config(&topic.name, MIN_ISR);
        let isr_min: usize = configured.map_or(1, |text| text.parse().expect("it was validated"));

        for index in 0..topic.partition_count() {
            let partition = topic.partition(index)?;
            let live = Vec::from_iter(partition.isr.iter().filter(|id| is_live(image, **id)));

            if live.contains(&&broker) && live.len() == isr_min.min(partition.replicas.len()) {
                return Some(format!("{}-{index} at its minimum ISR: {partition:?}", topic.name));
            }
        }
    }
    None
}
