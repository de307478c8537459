//! Calls to other brokers that carry many items in one request. No timer is needed: while requests are in
//! flight, the items for the next one gather.
//!
//! A response is as late as its slowest item. So only items that wait for the same logs share a request, and
//! each request in flight has a connection of its own, a lane. Only when all lanes to a broker are busy do
//! other items wait, and then share a request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::Instant;
use ottla_client::CallError;
use ottla_client::pool::{ConnectionPool, Peer};
use ottla_protocol::wire::{EncodeError, Request};
use tokio::sync::oneshot;
use tracing::{debug, info, warn};

/// Requests in flight to one broker.
const LANES: u8 = 16;
/// Requests in flight that wait for the same logs. With two, an item need not wait for the commit of another.
const LANES_PER_LOGS: usize = 2;

/// A request that is a list, and a response that has a result for each item, in any order.
pub trait BatchedCall: Send + 'static {
    /// Tells the items of one request apart. Items with the same key are sent one after the other.
    type Key: Clone + Ord + Send + 'static;
    /// The logs that must commit before the other broker responds to an item.
    type Logs: Clone + Ord + Send + 'static;
    type Item: Send + 'static;
    type Result: Send + 'static;
    type Request: Request;
    /// The purpose of the connections; see `client/pool`.
    const PURPOSE: &'static str;
    /// Who waits for the calls, for the log.
    const CALLERS: &'static str = "transactions";
    /// Whether an item is no longer sent when its caller has given up.
    const DROPS_ABANDONED: bool = false;

    fn key(item: &Self::Item) -> Self::Key;
    fn may_share_request(_: &Self::Key, _: &Self::Key) -> bool {
        true
    }
    fn request(items: Vec<Self::Item>) -> Self::Request;
    fn results(
        to: &Self::Request,
        response: <Self::Request as Request>::Response,
    ) -> Vec<(Self::Key, Self::Result)>;

    /// What stands for the results if the other broker knows only versions without such items.
    /// With `None`, the call fails.
    fn results_of_older_broker(_: &Self::Request) -> Option<Vec<(Self::Key, Self::Result)>> {
        None
    }
}

pub struct BatchedCalls<C: BatchedCall> {
    env: DynEnv,
    pool: ConnectionPool<DynEnv>,
    /// Of each broker that has requests in flight, or whose last request has failed.
    queues: Mutex<BTreeMap<Peer, Queue<C>>>,
}

struct Queue<C: BatchedCall> {
    /// Of one request.
    items_max: usize,
    waiting: Vec<Waiting<C>>,
    /// By lane.
    in_flight: BTreeMap<u8, InFlight<C>>,
    warning: RetryWarning,
}

struct Waiting<C: BatchedCall> {
    key: C::Key,
    logs: C::Logs,
    item: C::Item,
    sender: oneshot::Sender<C::Result>,
}

struct InFlight<C: BatchedCall> {
    keys: BTreeSet<C::Key>,
    logs: BTreeSet<C::Logs>,
}

/// The items of one request, and their lane.
type Batch<C> = (u8, Vec<Waiting<C>>);

impl<C: BatchedCall> BatchedCalls<C> {
    pub fn new(env: &DynEnv, pool: &ConnectionPool<DynEnv>) -> Arc<BatchedCalls<C>> {
        let (env, pool, queues) = (env.clone(), pool.clone(), Mutex::default());
        Arc::new(BatchedCalls { env, pool, queues })
    }

    /// If the call fails, the receiver gets no result, and the outcome of the item is unknown.
    pub fn call(
        self: &Arc<Self>,
        to: &Peer,
        logs: C::Logs,
        item: C::Item,
    ) -> oneshot::Receiver<C::Result> {
        let (sender, receiver) = oneshot::channel();
        let waiting = Waiting { key: C::key(&item), logs, item, sender };
        let empty = || Queue::new(self.env.bound(Bound::BatchedItems));
        let batch = self.lock().entry(to.clone()).or_insert_with(empty).push(waiting);
        if let Some(batch) = batch {
            self.spawn(to, batch);
        }
        receiver
    }

    /// A request needs a task of its own, because the first caller may give up before the others have their
    /// results.
    fn spawn(self: &Arc<Self>, to: &Peer, (lane, batch): Batch<C>) {
        self.env.note_amount(Bound::BatchedItems, batch.len());
        let (calls, to) = (self.clone(), to.clone());
        self.env.spawn(C::PURPOSE, async move {
            let sent_at = calls.env.clock().now();
            let sent = calls.send(&to, lane, batch).await;
            for batch in calls.on_response(&to, lane, sent_at, sent) {
                calls.spawn(&to, batch);
            }
        });
    }

    async fn send(&self, to: &Peer, lane: u8, batch: Vec<Waiting<C>>) -> Result<(), CallError> {
        let (items, mut senders): (Vec<C::Item>, BTreeMap<_, _>) =
            batch.into_iter().map(|it| (it.item, (it.key, it.sender))).unzip();
        let request = C::request(items);
        let wait_max = self.env.duration(Bound::BatchedCall);
        let call = self.pool.call_in_lane(to, C::PURPOSE, lane.into(), &request, wait_max);
        let results = match call.await {
            Ok((_, response)) => C::results(&request, response),
            Err(error @ CallError::Encode(EncodeError::Lacks { .. })) => {
                C::results_of_older_broker(&request).ok_or(error)?
            }
            Err(error) => return Err(error),
        };

        for (key, result) in results {
            // The caller may have given up.
            let _ = senders.remove(&key).map(|sender| sender.send(result));
        }
        Ok(())
    }

    /// Frees the lane, and returns what may be sent now.
    fn on_response(
        &self,
        to: &Peer,
        lane: u8,
        sent_at: Instant,
        sent: Result<(), CallError>,
    ) -> Vec<Batch<C>> {
        let mut queues = self.lock();
        let queue = queues.get_mut(to).expect("it has a request in flight");
        queue.in_flight.remove(&lane);
        let (broker, api) = (to.id.0, <C::Request as Request>::API);
        match &sent {
            Ok(()) if queue.warning.on_success() => info!(
                broker,
                %api,
                "a broker responds again"
            ),
            Ok(()) => {}
            Err(error) => {
                debug!(broker, address = %to, %api, %error, "no response");
                if let Some(failing_for) =
                    queue.warning.on_failed_attempt(sent_at, self.env.clock().now())
                {
                    let seconds = failing_for.as_secs();
                    warn!(
                        broker, address = %to, %api, seconds, %error,
                        "{} wait for a broker that does not respond", C::CALLERS
                    );
                }
            }
        }
        let batches: Vec<Batch<C>> = std::iter::from_fn(|| queue.take_batch()).collect();
        if queue.in_flight.is_empty() && sent.is_ok() {
            assert!(queue.waiting.is_empty(), "an item waits only for a request in flight");
            queues.remove(to);
        }
        batches
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Peer, Queue<C>>> {
        self.queues.lock().expect("nobody panics while holding the queues")
    }
}

impl<C: BatchedCall> Queue<C> {
    fn new(items_max: usize) -> Queue<C> {
        Queue {
            items_max,
            waiting: Vec::new(),
            in_flight: BTreeMap::new(),
            warning: RetryWarning::default(),
        }
    }

    /// Returns the item as a batch, if it may be sent at once.
    fn push(&mut self, waiting: Waiting<C>) -> Option<Batch<C>> {
        let may_send = self.may_send(&waiting);
        self.waiting.push(waiting);
        may_send.then(|| self.take_batch()).flatten()
    }

    fn may_send(&self, waiting: &Waiting<C>) -> bool {
        let same_logs = self.in_flight.values().filter(|it| it.logs.contains(&waiting.logs));
        same_logs.count() < LANES_PER_LOGS
            && !self.in_flight.values().any(|it| it.keys.contains(&waiting.key))
    }

    /// Takes the items that may be sent, and the first free lane for them.
    fn take_batch(&mut self) -> Option<Batch<C>> {
        let lane = (0..LANES).find(|lane| !self.in_flight.contains_key(lane))?;
        let mut taken = InFlight::<C> { keys: BTreeSet::new(), logs: BTreeSet::new() };
        let mut batch = Vec::new();
        for waiting in std::mem::take(&mut self.waiting) {
            if C::DROPS_ABANDONED && waiting.sender.is_closed() {
                continue;
            }
            let is_taken = batch.len() < self.items_max
                && taken.keys.first().is_none_or(|it| C::may_share_request(it, &waiting.key))
                && self.may_send(&waiting)
                && taken.keys.insert(waiting.key.clone());
            if is_taken {
                taken.logs.insert(waiting.logs.clone());
                batch.push(waiting);
            } else {
                self.waiting.push(waiting);
            }
        }
        if batch.is_empty() {
            return None;
        }
        self.in_flight.insert(lane, taken);
        Some((lane, batch))
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTransaction;
    use ottla_protocol::wire::Text;

    use super::*;
    use crate::coordination::transactions::JoinCall;

    type Sent = Option<(u8, Vec<String>)>;

    fn ids(batch: Option<Batch<JoinCall>>) -> Sent {
        batch.map(|(lane, items)| (lane, items.iter().map(|it| it.key.to_string()).collect()))
    }

    fn sent(lane: u8, ids: &[&str]) -> Sent {
        Some((lane, ids.iter().map(ToString::to_string).collect()))
    }

    fn push(queue: &mut Queue<JoinCall>, id: &str, logs: i32) -> Sent {
        let (item, sender) = (AddPartitionsToTxnTransaction::default(), oneshot::channel().0);
        ids(queue.push(Waiting { key: Text::new(id), logs, item, sender }))
    }

    fn respond(queue: &mut Queue<JoinCall>, lane: u8) -> Sent {
        queue.in_flight.remove(&lane).unwrap();
        ids(queue.take_batch())
    }

    #[test]
    fn items_with_one_key_are_sent_one_after_the_other() {
        let queue = &mut Queue::new(100);
        assert_eq!(push(queue, "a", 0), sent(0, &["a"]));
        assert_eq!((push(queue, "a", 0), push(queue, "a", 0)), (None, None));
        assert_eq!(push(queue, "b", 0), sent(1, &["b"]));
        assert_eq!(respond(queue, 1), None);
        assert_eq!(
            [0, 0, 0].map(|it| respond(queue, it)),
            [sent(0, &["a"]), sent(0, &["a"]), None]
        );
    }

    #[test]
    fn items_of_a_log_that_is_stuck_gather_and_keep_no_other_item_waiting() {
        let queue = &mut Queue::new(100);
        let stuck: Vec<Sent> = (0..30).map(|id| push(queue, &id.to_string(), 0)).collect();
        assert_eq!(stuck.iter().flatten().count(), LANES_PER_LOGS);
        assert_eq!(push(queue, "healthy", 1), sent(2, &["healthy"]));
        assert_eq!(respond(queue, 2), None);
        assert_eq!(respond(queue, 0).unwrap().1.len(), 28);
    }

    #[test]
    fn when_all_lanes_are_busy_the_next_request_takes_the_items_of_all_logs() {
        let queue = &mut Queue::new(100);
        let all: Vec<Sent> = (0..18).map(|id| push(queue, &id.to_string(), id)).collect();
        assert_eq!(all.iter().flatten().count(), usize::from(LANES));
        assert_eq!(respond(queue, 5), sent(5, &["16", "17"]));
    }
}
