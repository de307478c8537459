//! The numbers of a partition that metrics show. A packed partition has them at the front of its bytes, so reading
//! them unpacks nothing.

use serde::{Deserialize, Serialize};

use super::State;
use super::list_offsets::ListOffsetsParams;
use crate::env::Env;
use crate::types::{LeaderEpoch, Offset};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gauges {
    pub start: Offset,
    pub high_watermark: Offset,
    pub end: Offset,
    /// `None` until all segments were measured.
    pub size_bytes: Option<u64>,
    pub segments: usize,
    pub min_isr: i32,
    /// Set if this replica leads in this epoch, and may tell consumers its high watermark.
    pub(crate) listed_in: Option<LeaderEpoch>,
}

impl<E: Env> State<E> {
    pub(super) fn gauges(&self) -> Gauges {
        let consumer = ListOffsetsParams {
            current_epoch: LeaderEpoch(-1),
            leader_only: true,
            from_consumer: true,
            read_committed: false,
        };
        let is_listable = self.last_fetchable_offset(consumer).is_ok();
        Gauges {
            start: self.known_start().unwrap_or(self.log.start()),
            high_watermark: self.replica.high_watermark(),
            end: self.log.end(),
            size_bytes: self.log.begin_measure().is_none().then(|| self.log.size_bytes()),
            segments: self.log.segment_count(),
            min_isr: self.config.min_insync_replicas,
            listed_in: is_listable.then(|| self.replica.leader_epoch()),
        }
    }
}
