//! The records that a fetcher has appended, while they are not durable yet.
//!
//! The fetcher does not wait for their sync. Its next request says how far each partition is
//! durable, and [`Acknowledgements`] tells the leader of the rest while that request waits there.
//! `backlog` bounds how far the fetcher gets ahead of its disk.

use std::task::{Context, Poll};

use bytes::Bytes;
use ottla_base::types::{BrokerEpoch, NodeId, Offset};
use ottla_storage::partition::Partition;
use ottla_storage::partition::follower::ReplicaFetch;
use ottla_storage::partition::waiters::WaiterId;

use super::Fetching;
use crate::peers::peer_call::{DurableEnd, DurableEnds, PeerCall};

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
