//! Notices readers that fetch the same offset again and again. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::{Instant, NodeId, Offset, TopicIdPartition};

/// A lost response explains a second fetch.
const READS_PER_SUSPICION: u32 = 3;
/// Entries of deleted topics and idle readers are removed after one to two of these.
const EXPIRATION: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub struct RepeatedReads {
    /// By partition and follower. `None` stands for all consumers.
    last: BTreeMap<(TopicIdPartition, Option<NodeId>), Read>,
    expired_at: Instant,
}

#[derive(Debug)]
struct Read {
    offset: Offset,
    count: u32,
    at: Instant,
}

impl RepeatedReads {
    /// Returns whether the batch at `offset` should be verified.
    pub fn on_read(
        &mut self,
        id: TopicIdPartition,
        follower: Option<NodeId>,
        offset: Offset,
        now: Instant,
    ) -> bool {
        if now.since(self.expired_at) >= EXPIRATION {
            self.last.retain(|_, read| now.since(read.at) < EXPIRATION);
            self.expired_at = now;
        }
        let read = self.last.entry((id, follower)).or_insert(Read { offset, count: 0, at: now });
        let count = if read.offset == offset { read.count + 1 } else { 1 };
        *read = Read { offset, count: count % READS_PER_SUSPICION, at: now };
        count == READS_PER_SUSPICION
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::TopicId;

    const ID: TopicIdPartition = (TopicId([1; 16]), 0);

    #[test]
    fn a_follower_that_is_stuck_is_noticed_beside_one_that_goes_on() {
        let (mut reads, now) = (RepeatedReads::default(), Instant::default());
        let suspicions = (1..=7).filter(|&round| {
            assert!(!reads.on_read(ID, Some(NodeId(2)), Offset(round), now));
            reads.on_read(ID, Some(NodeId(3)), Offset(4), now)
        });
        assert_eq!(suspicions.collect::<Vec<_>>(), [3, 6]);
    }

    #[test]
    fn idle_readers_are_forgotten() {
        let mut reads = RepeatedReads::default();
        reads.on_read(ID, Some(NodeId(2)), Offset(0), Instant::default());
        reads.on_read(ID, None, Offset(0), Instant(EXPIRATION));
        assert_eq!(reads.last.len(), 1);
    }
}
