//! A producer that the log does not know may begin at any sequence, but not at the first attempt (decision 0035).
//!
//! Its earlier batches may have been refused, or sent to another broker: then they could never be appended after
//! this one (KAFKA-14359). Only the producer knows that. So the batch is refused once, and the producer retries
//! from its oldest batch that is not acknowledged. A producer whose state has expired does not come here.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::types::{Instant, LeaderEpoch, ProducerId, ProducerIdAndEpoch};
use serde::{Deserialize, Serialize};

/// Refused batches that one partition remembers. Further producers begin at once, as in Kafka.
const REFUSED_MAX: usize = 256;

/// After this time a refusal may be forgotten. It is the default of `delivery.timeout.ms`.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(120);

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UnknownProducers {
    /// In another epoch the earlier batches may have gone astray again.
    leader_epoch: LeaderEpoch,
    /// When each batch was refused, by its producer, epoch and first sequence.
    refused: BTreeMap<(ProducerId, i16, i32), Instant>,
}

impl UnknownProducers {
    /// A batch of a producer that the log does not know has arrived. Returns whether it may be appended.
    pub fn on_batch(
        &mut self,
        leader_epoch: LeaderEpoch,
        producer: ProducerIdAndEpoch,
        sequence: i32,
        now: Instant,
    ) -> bool {
        if std::mem::replace(&mut self.leader_epoch, leader_epoch) != leader_epoch {
            self.refused.clear();
        }
        let batch = (producer.id, producer.epoch, sequence);
        // Sequences wrap around, so 0 may follow a high one.
        let is_first = sequence == 0 && !self.has_refused(producer, i32::MAX / 2);
        if is_first || self.refused.contains_key(&batch) {
            // If this append fails, the batches behind it are refused again.
            self.refused.retain(|(id, ..), _| *id != producer.id);
            return true;
        }
        self.refused.retain(|_, refused_at| now < refused_at.after(RETRY_DELAY_MAX));
        if self.refused.len() < REFUSED_MAX {
            self.refused.insert(batch, now);
        }
        !self.has_refused(producer, 0)
    }

    fn has_refused(&self, producer: ProducerIdAndEpoch, sequence_min: i32) -> bool {
        let batch = |sequence| (producer.id, producer.epoch, sequence);
        self.refused.range(batch(sequence_min)..=batch(i32::MAX)).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(to: &mut UnknownProducers, epoch: i32, id: i64, sequence: i32, at_s: u64) -> bool {
        let producer = ProducerIdAndEpoch { id: ProducerId(id), epoch: 0 };
        let now = Instant::default().after(Duration::from_secs(at_s));
        to.on_batch(LeaderEpoch(epoch), producer, sequence, now)
    }

    #[test]
    fn a_batch_does_not_overtake_the_first_one() {
        let mut unknown = UnknownProducers::default();
        let taken = [4, 8, 0].map(|sequence| send(&mut unknown, 1, 7, sequence, 0));
        assert_eq!(taken, [false, false, true]);
        assert!(
            !send(&mut unknown, 1, 7, 4, 0),
            "the first one has failed, or the log would know it"
        );
    }

    #[test]
    fn sequence_0_waits_for_the_highest_one() {
        let mut unknown = UnknownProducers::default();
        let taken = [i32::MAX, 0, i32::MAX].map(|sequence| send(&mut unknown, 1, 7, sequence, 0));
        assert_eq!(taken, [false, false, true]);
    }

    #[test]
    fn a_producer_continues_with_its_retry_to_the_same_leader() {
        let mut unknown = UnknownProducers::default();
        let taken = [1, 2, 2].map(|epoch| send(&mut unknown, epoch, 7, 100, 0));
        assert_eq!(taken, [false, false, true]);
        assert!(unknown.refused.is_empty());
    }

    #[test]
    fn many_producers_neither_fill_the_memory_nor_keep_each_other_out() {
        let mut unknown = UnknownProducers::default();
        let refused = (0..1000).filter(|id| !send(&mut unknown, 1, *id, 5, 0)).count();
        assert_eq!(refused, REFUSED_MAX);
        assert!(!send(&mut unknown, 1, 0, 6, 0), "it would overtake the refused one");
        assert!(send(&mut unknown, 1, 0, 5, 500), "a late retry");
        assert!(!send(&mut unknown, 1, 1000, 5, 500));
        assert_eq!(unknown.refused.len(), 1, "the others have given up");
    }
}
