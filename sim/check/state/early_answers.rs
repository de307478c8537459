//! A leader answers `acks=1` before the commit only with relaxed syncs, or with fewer replicas in
//! sync than `min.insync.replicas` (`DurableBeforeAck`).
//!
//! The leader may know the ISR, the replicas and the option as of different moments. So it is judged
//! by the smallest ISR that it has led, and by the most that the partition ever needed.

use ottla_base::types::Offset;
use ottla_config::values::replicas::MIN_ISR;
use ottla_sim_invariants::Invariant::DurableBeforeAck;
use ottla_sim_world::world::id_of;

use super::{Log, State, StateChecker, Verdict, broken};

impl StateChecker {
    /// Whether a leader may have acknowledged records that were not committed.
    pub fn has_answered_early(&self) -> bool {
        self.state.lock().unwrap().has_answered_early
    }
}

impl State {
    /// `acks` is that of the probe: 1 if the answer may have come before the commit.
    pub(super) fn check_answer(&mut self, log: Log, end: Offset, acks: i16) -> Verdict {
        if acks == -1 {
            return self.check_acknowledged(log, end);
        }

        self.has_answered_early = true;
        if self.logs[&log].replica.without_flush || self.has_led_too_few(log) {
            return Ok(());
        }

        let evidence = format!(
            "{log} does not wait for the commit below {end} with acks=1, although it syncs each \
             record, and has always had its minimum of replicas"
        );
        broken(DurableBeforeAck, evidence)
    }

    fn has_led_too_few(&self, log: Log) -> bool {
        let leader = id_of(log.node);
        let mut smallest_isr = usize::MAX;
        let mut most_replicas = 0;
        let mut highest_minimum = self.metadata.default_isr_min.unwrap_or(1);

        for image in self.metadata.images_after(Offset(0)) {
            let Some(topic) = image.topic_by_id(log.topic) else { continue };
            let Some(partition) = topic.partition(log.partition) else { continue };
            if partition.leader == Some(leader) {
                smallest_isr = smallest_isr.min(partition.isr.len());
            }
            most_replicas = most_replicas.max(partition.replicas.len());

            let stored = image.topic_config(&topic.name, MIN_ISR);
            let stored = stored.or_else(|| image.broker_config(leader, MIN_ISR));
            highest_minimum =
                highest_minimum.max(stored.and_then(|text| text.parse().ok()).unwrap_or(1));
        }
        smallest_isr < highest_minimum.min(most_replicas)
    }
}
