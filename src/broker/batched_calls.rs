//! Calls to other brokers that carry many items in one request. While one request is in flight, the items
//! for the next one gather. No timer is needed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::oneshot;
use tracing::debug;

use crate::client::pool::{ConnectionPool, Peer};
use crate::env::Env;
use crate::protocol::wire::Request;

const TIME_LIMIT: Duration = Duration::from_secs(30);
/// Items of one request.
const ITEMS_MAX: usize = 1000;

/// A request that is a list, and a response that has a result for each item, in any order.
pub trait BatchedCall: Send + 'static {
    /// Tells the items of one request apart.
    type Key: Clone + Ord + Send + 'static;
    type Item: Send + 'static;
    type Result: Send + 'static;
    type Request: Request;
    /// The purpose of the connections; see `client/pool`.
    const PURPOSE: &'static str;

    fn key(item: &Self::Item) -> Self::Key;
    fn request(items: Vec<Self::Item>) -> Self::Request;
    fn results(response: <Self::Request as Request>::Response) -> Vec<(Self::Key, Self::Result)>;
}

type Waiting<C> = (<C as BatchedCall>::Item, oneshot::Sender<<C as BatchedCall>::Result>);
type Batch<C> = BTreeMap<<C as BatchedCall>::Key, Waiting<C>>;

pub struct BatchedCalls<E: Env, C: BatchedCall> {
    env: E,
    pool: ConnectionPool<E>,
    /// The items that wait, for each broker. A task sends each queue, and removes it when it is empty.
    queues: Mutex<BTreeMap<Peer, Vec<Waiting<C>>>>,
}

impl<E: Env, C: BatchedCall> BatchedCalls<E, C> {
    pub fn new(env: &E, pool: &ConnectionPool<E>) -> Arc<BatchedCalls<E, C>> {
        let (env, pool, queues) = (env.clone(), pool.clone(), Mutex::default());
        Arc::new(BatchedCalls { env, pool, queues })
    }

    /// If the call fails, the receiver gets no result, and the outcome of the item is unknown.
    pub fn call(self: &Arc<Self>, to: &Peer, item: C::Item) -> oneshot::Receiver<C::Result> {
        let (sender, receiver) = oneshot::channel();
        let mut queues = self.lock();
        if let Some(queue) = queues.get_mut(to) {
            queue.push((item, sender));
            return receiver;
        }
        queues.insert(to.clone(), vec![(item, sender)]);
        drop(queues);
        let (calls, to) = (self.clone(), to.clone());
        // This needs a task of its own, because the first caller may give up before the others have their
        // results.
        self.env.spawn(C::PURPOSE, async move { calls.send_queue(&to).await });
        receiver
    }

    async fn send_queue(&self, to: &Peer) {
        while let Some(batch) = self.next_batch(to) {
            let (mut items, mut waiting) = (Vec::with_capacity(batch.len()), BTreeMap::new());
            for (key, (item, sender)) in batch {
                items.push(item);
                waiting.insert(key, sender);
            }
            match self.pool.call_node(to, C::PURPOSE, &C::request(items), TIME_LIMIT).await {
                Ok((_, response)) => {
                    for (key, result) in C::results(response) {
                        // The caller may have given up.
                        let _ = waiting.remove(&key).map(|waiting| waiting.send(result));
                    }
                }
                Err(error) => debug!(?to, purpose = C::PURPOSE, %error, "no answer"),
            }
        }
    }

    /// `None`: the queue is empty, and its task ends.
    fn next_batch(&self, to: &Peer) -> Option<Batch<C>> {
        let mut queues = self.lock();
        let queue = queues.get_mut(to).expect("its task removes it");
        if queue.is_empty() {
            queues.remove(to);
            return None;
        }
        Some(take_batch::<C>(queue))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Peer, Vec<Waiting<C>>>> {
        self.queues.lock().expect("nobody panics while holding the queues")
    }
}

/// Two items with one key need two requests.
fn take_batch<C: BatchedCall>(queue: &mut Vec<Waiting<C>>) -> Batch<C> {
    let (mut batch, mut remaining) = (Batch::<C>::new(), Vec::new());
    for waiting in queue.drain(..) {
        let key = C::key(&waiting.0);
        if batch.len() < ITEMS_MAX && !batch.contains_key(&key) {
            batch.insert(key, waiting);
        } else {
            remaining.push(waiting);
        }
    }
    *queue = remaining;
    batch
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::transactions::JoinCall;
    use crate::protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTransaction;
    use crate::protocol::wire::Text;

    #[test]
    fn a_request_has_each_key_once() {
        let item = |id: &'static str, producer_id: i64| AddPartitionsToTxnTransaction {
            transactional_id: Text::from(id),
            producer_id,
            ..AddPartitionsToTxnTransaction::default()
        };
        let items = [item("a", 1), item("b", 2), item("a", 3)];
        let mut queue: Vec<Waiting<JoinCall>> =
            items.into_iter().map(|item| (item, oneshot::channel().0)).collect();
        let mut next = || {
            let batch = take_batch::<JoinCall>(&mut queue);
            batch.into_values().map(|(item, _)| item.producer_id).collect::<Vec<i64>>()
        };
        assert_eq!((next(), next(), next()), (vec![1, 2], vec![3], vec![]));
    }
}
