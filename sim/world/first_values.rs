//! Where the counters of a cluster start. A real cluster needs years to reach the limits of 16 and
//! 32 bits, so a simulated one begins just below them.

use std::collections::BTreeMap;

use ottla_base::env::counter::Counter;
use ottla_base::types::Offset;
use serde::{Deserialize, Serialize};

/// A value of 0 leaves the counter at its usual start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FirstValues {
    /// The logs of all topics whose names begin with a key start at its offset, as if retention had
    /// deleted all earlier records.
    pub offsets: BTreeMap<String, i64>,
    pub leader_epoch: i32,
    pub partition_epoch: i32,
    pub quorum_epoch: i32,
    pub group_epoch: i32,
    /// The epoch of the second request in a fetch session or a share session.
    pub session_epoch: i32,
    pub producer_id: i64,
}

impl FirstValues {
    pub fn is_usual(&self) -> bool {
        *self == FirstValues::default()
    }

    /// `name` may be that of a topic, or of the directory of one of its partitions.
    pub fn offset(&self, name: &str) -> Offset {
        let found = self.offsets.iter().find(|(prefix, _)| name.starts_with(*prefix));
        found.map_or(Offset(0), |(_, offset)| Offset(*offset))
    }

    /// The epoch that a client sends in place of `counted`, which is 1 for the second request of a
    /// session. The epochs that open and close a session stay as they are.
    pub fn epoch_in_session(&self, counted: i32) -> i32 {
        if counted <= 0 || self.session_epoch <= 0 {
            return counted;
        }

        let remaining = i32::MAX - self.session_epoch;
        let steps = counted - 1;
        if steps > remaining { steps - remaining } else { self.session_epoch + steps }
    }

    pub fn of(&self, counter: Counter<'_>) -> i64 {
        match counter {
            Counter::Offset(topic) => self.offset(topic).0,
            Counter::LeaderEpoch => self.leader_epoch.into(),
            Counter::PartitionEpoch => self.partition_epoch.into(),
            Counter::QuorumEpoch => self.quorum_epoch.into(),
            Counter::GroupEpoch => self.group_epoch.into(),
            Counter::SessionEpoch => self.session_epoch.into(),
            Counter::ProducerId => self.producer_id,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_epoch_of_a_session_wraps_to_one() {
        let first = FirstValues { session_epoch: i32::MAX - 1, ..FirstValues::default() };
        let epochs = [-1, 0, 1, 2, 3, 4].map(|counted| first.epoch_in_session(counted));

        assert_eq!(epochs, [-1, 0, i32::MAX - 1, i32::MAX, 1, 2]);
    }
}
