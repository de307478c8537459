//! The records that a fetcher has appended, while they are not durable yet.
//!
//! The fetcher does not wait for their sync. Its next request says how far each partition is
//! durable, and [`Acknowledgements`] tells the leader of the rest while that request waits there.
//! [`Backlog`] bounds how far the fetcher gets ahead of its disk.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;

use super::Fetching;
use crate::partition::Partition;
use crate::partition::follower::ReplicaFetch;
use crate::partition::waiters::WaiterId;
use crate::peers::peer_call::{DurableEnd, DurableEnds, PeerCall};
use crate::types::{BrokerEpoch, Instant, NodeId, Offset};

/// The leader takes each fetch at its end for a sign that the follower keeps up. So a follower
/// whose disk hangs must stop fetching, or it would stay in the ISR.
const AHEAD_TIME_MAX: Duration = Duration::from_millis(250);

/// A larger frame would need memory of the pool for large requests, which the fetch may hold.
const ENDS_PER_NOTICE_MAX: usize = 64;

/// How a fetcher may go on during a sync. That depends on what its leader understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ahead {
    /// The offset of a fetch acknowledges all records before it, as in Kafka.
    Never,
    /// Only the next fetch can acknowledge the running sync, so the one between must not wait.
    OneRound,
    Freely,
}

/// The log ends after one round.
pub(super) type LogEnds = Vec<(Arc<Partition>, Offset)>;

#[derive(Default)]
pub(super) struct Backlog {
    /// The fetcher waits for these ends when it has got too far beyond them.
    mark: LogEnds,
    marked_at: Instant,
    bytes_since_mark: usize,
}

/// What a round has left unsynced.
pub(super) struct Round {
    pub ends: LogEnds,
    pub bytes: usize,
    pub ahead: Ahead,
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        self.mark.is_empty()
    }

    /// Returns the ends that must be durable before the next round.
    pub fn on_round(&mut self, round: Round, bytes_max: usize, now: Instant) -> LogEnds {
        self.bytes_since_mark += round.bytes;
        let is_near =
            self.bytes_since_mark < bytes_max && now.since(self.marked_at) < AHEAD_TIME_MAX;
        if round.ahead == Ahead::Freely && is_near && !self.is_empty() {
            return LogEnds::new();
        }

        let mut due = std::mem::take(self).mark;
        match round.ahead {
            Ahead::Never => due.extend(round.ends),
            Ahead::OneRound | Ahead::Freely => {
                *self = Backlog { mark: round.ends, marked_at: now, bytes_since_mark: 0 };
            }
        }
        due
    }
}

/// The records that one request has not acknowledged.
pub(super) struct Acknowledgements<'a> {
    replica: NodeId,
    broker_epoch: BrokerEpoch,
    unsynced: Vec<UnsyncedPartition<'a>>,
}

struct UnsyncedPartition<'a> {
    partition: &'a Partition,
    fetch: &'a ReplicaFetch,
    /// What the leader has been told.
    acked_end: Offset,
    waiter: WaiterId,
}

impl<'a> Acknowledgements<'a> {
    pub fn new(replica: NodeId, broker_epoch: BrokerEpoch, fetching: &'a Fetching) -> Self {
        let unsynced =
            fetching.values().filter(|(_, fetch)| fetch.durable_end < fetch.fetch_offset);
        let unsynced = unsynced.map(|(partition, fetch)| UnsyncedPartition {
            partition,
            fetch,
            acked_end: fetch.durable_end,
            waiter: WaiterId::default(),
        });
        Acknowledgements { replica, broker_epoch, unsynced: unsynced.collect() }
    }

    /// Ready with the next call to the leader, when some records have become durable.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Bytes> {
        let mut ends = Vec::new();
        self.unsynced.retain_mut(|UnsyncedPartition { partition, fetch, acked_end, waiter }| {
            if ends.len() == ENDS_PER_NOTICE_MAX {
                return true;
            }

            match partition.poll_durable_beyond(fetch, *acked_end, waiter, cx) {
                Poll::Pending => true,
                Poll::Ready(None) => false,
                Poll::Ready(Some(end)) => {
                    let partition = (partition.topic_id, partition.index);
                    ends.push(DurableEnd { partition, leader_epoch: fetch.leader_epoch, end });
                    *acked_end = end;
                    end < fetch.fetch_offset
                }
            }
        });
        if ends.is_empty() {
            return Poll::Pending;
        }

        let ends = DurableEnds { replica: self.replica, broker_epoch: self.broker_epoch, ends };
        Poll::Ready(PeerCall::Durable(ends).encode())
    }
}
