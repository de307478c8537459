//! The share session with one broker. Its requests are numbered, so only one is under way at a time.
//!
//! A fetch runs in a task, which offers the response to the consumer. If that does not take it soon, because its
//! caller is busy or has cancelled the poll, the task gives the records back.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{Instant, NodeId, TopicIdPartition};
use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::share_fetch_response::ShareFetchResponse;
use tokio::sync::{Mutex, oneshot};

use super::GIVE_BACK;
use super::requests::{Acknowledgements, Demand, Requests};
use crate::{CallError, Client};

/// An offer stands for this part of its lock.
const OFFER_DIVISOR: u32 = 4;
/// A leader that takes so much longer than its wait holds up the others no more.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);

type Fetched = Result<ShareFetchResponse, CallError>;

pub(super) struct ShareSession<E: Env> {
    /// A task holds it until its records are taken or given back.
    requests: Arc<Mutex<Requests<E>>>,
    fetch: Option<PendingFetch>,
    unsent: Acknowledgements,
}

struct PendingFetch {
    offer: oneshot::Receiver<Offer>,
    count_max: usize,
    overdue_at: Instant,
}

struct Offer {
    fetched: Fetched,
    /// Sending fails if the records are being given back.
    take: oneshot::Sender<()>,
}

impl<E: Env> ShareSession<E> {
    pub fn new(requests: Requests<E>) -> ShareSession<E> {
        ShareSession {
            requests: Arc::new(Mutex::new(requests)),
            fetch: None,
            unsent: BTreeMap::new(),
        }
    }

    /// `None` if no fetch is under way.
    pub fn overdue_at(&self) -> Option<Instant> {
        self.fetch.as_ref().map(|fetch| fetch.overdue_at)
    }

    /// `client` knows the address of `leader`.
    pub fn start_fetch(
        &mut self,
        client: &Client<E>,
        leader: NodeId,
        partitions: BTreeSet<TopicIdPartition>,
        demand: Demand,
    ) {
        assert!(self.fetch.is_none(), "a session has one fetch at a time");
        let clock = client.env.clock().clone();
        let (consumer, offer) = oneshot::channel();
        let overdue_at = clock.now().after(demand.wait + OVERDUE_AFTER);
        self.fetch = Some(PendingFetch { offer, count_max: demand.count_max, overdue_at });

        let requests = self.requests.clone();
        let address = client.brokers[&leader].clone();
        let watch = client.watch(Some(leader), ApiKey::ShareFetch);
        client.env.spawn("share-fetch", async move {
            let mut requests = requests.lock().await;
            if consumer.is_closed() {
                return;
            }

            let fetched = tokio::select! {
                biased;
                fetched = requests.fetch(address, partitions, demand) => fetched,
                error = watch.silence() => Err(error),
            };
            let untaken = make_offer(fetched, consumer, clock).await;
            // After a failure the locks end with the session, or run out.
            let _ = requests.acknowledge(untaken).await;
        });
    }

    /// `None` if the response has waited for too long.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Fetched>> {
        let Some(fetch) = &mut self.fetch else { return Poll::Pending };
        let offer = ready!(Pin::new(&mut fetch.offer).poll(cx));
        self.fetch = None;

        Poll::Ready(match offer {
            Ok(Offer { fetched, take }) => {
                (take.send(()).is_ok() || fetched.is_err()).then_some(fetched)
            }
            Err(_) => Some(Err(io::Error::other("the runtime of the client has stopped").into())),
        })
    }

    /// Declines a fetch that may bring more records.
    pub fn limit_to(&mut self, count_max: usize) {
        self.fetch.take_if(|fetch| fetch.count_max > count_max);
    }

    pub fn acknowledge(&mut self, id: TopicIdPartition, offsets: RangeInclusive<i64>, kind: i8) {
        self.unsent.entry(id).or_default().insert(*offsets.start(), (*offsets.end(), kind));
    }

    pub async fn commit(&mut self) -> Result<(), CallError> {
        if self.unsent.is_empty() {
            return Ok(());
        }

        self.fetch = None;
        let mut requests = self.requests.lock().await;
        requests.acknowledge(std::mem::take(&mut self.unsent)).await
    }

    /// Returns when all that the consumer has not taken is given back.
    pub async fn finish(&mut self) {
        self.fetch = None;
        drop(self.requests.lock().await);
    }
}

/// Returns what is to be given back.
async fn make_offer(
    fetched: Fetched,
    consumer: oneshot::Sender<Offer>,
    clock: impl Clock,
) -> Acknowledgements {
    let mut acquired = Acknowledgements::new();
    for topic in fetched.iter().flat_map(|response| &response.responses) {
        for data in topic.partitions.iter().filter(|data| !data.acquired_records.is_empty()) {
            let ranges = data
                .acquired_records
                .iter()
                .map(|range| (range.first_offset, (range.last_offset, GIVE_BACK)));
            acquired.entry((topic.topic_id, data.partition_index)).or_default().extend(ranges);
        }
    }
    let lock_ms =
        fetched.as_ref().map_or(0, |response| response.acquisition_lock_timeout_ms.max(0));

    let (take, mut taken) = oneshot::channel();
    drop(consumer.send(Offer { fetched, take }));
    let is_taken = match clock
        .timeout(Duration::from_millis(lock_ms as u64) / OFFER_DIVISOR, &mut taken)
        .await
    {
        Ok(taken) => taken.is_ok(),
        Err(_) => {
            taken.close();
            taken.try_recv().is_ok()
        }
    };
    if is_taken { Acknowledgements::new() } else { acquired }
}
