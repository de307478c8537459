//! Which producers a log may have forgotten because they were idle (decision 0035). Pure.
//!
//! A broker gives out the ids of its block in ascending order, so old producers have the lower ids of a block.
//! The highest expired id of each block therefore stands for all that expired, and for few others.

use ottla_base::types::ProducerId;
use ottla_protocol::mirror::is_mirrored_id;
use serde::{Deserialize, Serialize};

/// The controllers of Kafka and ours give out blocks of this size.
const BLOCK_IDS: i64 = 1000;
/// When so many blocks are kept, all ids of earlier blocks count as forgotten.
const BLOCKS_MAX: usize = 16;

/// The highest expired id of each block, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ForgottenProducers(Box<[ProducerId]>);

impl ForgottenProducers {
    pub fn add(&mut self, id: ProducerId) {
        // A mirrored producer never writes here. Its high id would make all of this cluster's count
        // as forgotten.
        if is_mirrored_id(id) || self.may_contain(id) {
            return;
        }
        let mut highest = std::mem::take(&mut self.0).into_vec();
        highest.retain(|other| block(*other) != block(id));
        highest.insert(highest.partition_point(|other| *other < id), id);
        highest.drain(..highest.len().saturating_sub(BLOCKS_MAX));
        self.0 = highest.into();
    }

    /// True for each id of this cluster that was added.
    pub fn may_contain(&self, id: ProducerId) -> bool {
        let is_earlier = self.0.len() == BLOCKS_MAX && id < self.0[0];
        is_earlier || self.0.iter().any(|highest| block(*highest) == block(id) && id <= *highest)
    }

    /// Adding these ids gives the same state.
    pub fn highest(&self) -> &[ProducerId] {
        &self.0
    }
}

fn block(id: ProducerId) -> i64 {
    id.0.div_euclid(BLOCK_IDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrored_producers_that_expire_leave_a_new_producer_new() {
        let mut forgotten = ForgottenProducers::default();
        for block in 0..100 {
            forgotten.add(ottla_protocol::mirror::mirrored_id(ProducerId(block * BLOCK_IDS)));
        }
        assert!(!forgotten.may_contain(ProducerId(5)));
    }

    #[test]
    fn a_new_producer_of_another_broker_does_not_count_as_forgotten() {
        let mut forgotten = ForgottenProducers::default();
        [2005, 3, 7].into_iter().for_each(|id| forgotten.add(ProducerId(id)));
        let found = [3, 7, 8, 1000, 2005, 2006].map(|id| forgotten.may_contain(ProducerId(id)));
        assert_eq!(found, [true, true, false, false, true, false]);
    }

    #[test]
    fn few_ids_stand_for_any_number_of_producers_in_any_order() {
        let mut forgotten = ForgottenProducers::default();
        let ids: Vec<ProducerId> = (0..500).map(|n| ProducerId(n * 7919 % 100_003)).collect();
        for (count, id) in ids.iter().enumerate() {
            forgotten.add(*id);
            assert!(ids[..=count].iter().all(|id| forgotten.may_contain(*id)));
        }
        assert_eq!(forgotten.highest().len(), BLOCKS_MAX);
        assert!(!forgotten.may_contain(ProducerId(100_003)));
    }
}
