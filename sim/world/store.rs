//! The simulated object store. It keeps the promises of `env/store`, and breaks all others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::store::{
    ListedPage, ObjectVersion, PutCondition, Store, StoreCall, StoreError,
};
use ottla_base::types::cold::ColdCollect;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::history::hash_record;
use crate::prng::{Prng, Subsystem};
use crate::scheduler::Scheduler;
use crate::trace::Trace;

const PAGE_NAMES: usize = 50;
const LATENCY: Range<Duration> = Duration::from_millis(1)..Duration::from_millis(40);
/// Of a slow call, and of a change that lands late.
const DELAY: Range<Duration> = Duration::from_millis(100)..Duration::from_secs(120);

/// By their URLs.
pub type Objects = BTreeMap<String, Bytes>;
/// Sees each change when it lands: the URL, the earlier contents, and all objects afterwards.
pub type StoreObserver = Arc<dyn Fn(&str, Option<Bytes>, &Objects) + Send + Sync>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoreFault {
    pub at_ms: u64,
    pub ms: u64,
    /// `None` for all.
    pub node: Option<usize>,
    /// Of the calls. With 100 it is an outage.
    pub percent: u64,
    pub kind: StoreFaultKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreFaultKind {
    /// The answer comes late.
    Slow,
    Silent,
    SlowDown,
    ExpiredCredentials,
    /// 409 for a write with a condition.
    Conflict,
    ErrorAfterEffect,
    /// The call fails, and has its effect much later, also if its process has died by then.
    LandsLate,
    /// A body is short, or has a flipped bit.
    CorruptBody,
    /// A listing lacks new names, and has deleted ones.
    OldListing,
    /// Writes are refused, and all else works.
    Full,
}

#[derive(Clone)]
pub struct SimStore {
    scheduler: Scheduler,
    trace: Arc<Trace>,
    state: Arc<Mutex<StoreState>>,
    observer: Arc<Mutex<Option<StoreObserver>>>,
}

struct StoreState {
    objects: Objects,
    /// What each folder had at its last listing without a fault.
    listed: BTreeMap<String, Vec<String>>,
    faults: Vec<StoreFault>,
    /// No change is on its way after this time.
    landed_at: Duration,
    prng: Prng,
    /// Until the observer has seen it.
    change: Option<Change>,
}

struct Change {
    url: String,
    old: Option<Bytes>,
}

struct StoreClient {
    store: SimStore,
    node: usize,
    url: String,
}

impl SimStore {
    pub fn new(scheduler: Scheduler, trace: Arc<Trace>, seed: u64) -> SimStore {
        let (objects, listed, faults, landed_at, change) = Default::default();
        let state = StoreState {
            objects,
            listed,
            faults,
            landed_at,
            change,
            prng: Prng::stream(seed, Subsystem::Store, 0, 0),
        };
        SimStore { scheduler, trace, state: Arc::new(Mutex::new(state)), observer: Arc::default() }
    }

    /// The same objects and faults. An observer sees only the changes of its own clients.
    pub fn with_own_observer(&self) -> SimStore {
        SimStore { observer: Arc::default(), ..self.clone() }
    }

    pub fn client(&self, node: usize, url: &str) -> Arc<dyn Store> {
        Arc::new(StoreClient { store: self.clone(), node, url: url.to_string() })
    }

    pub fn set_faults(&self, faults: Vec<StoreFault>) {
        self.state().faults = faults;
    }

    pub fn set_observer(&self, observer: Option<StoreObserver>) {
        *self.observer.lock().unwrap() = observer;
    }

    /// The observer sees nothing of this.
    pub fn with_objects<T>(&self, look: impl FnOnce(&mut Objects) -> T) -> T {
        look(&mut self.state().objects)
    }

    /// An operator's write, if the object is still `old`.
    pub fn replace(&self, url: &str, old: Option<&Bytes>, new: Bytes) {
        self.apply(|state| {
            if state.objects.get(url) == old {
                state.change(url, Some(new));
            }
        });
    }

    pub fn landed_at(&self) -> Duration {
        self.state().landed_at
    }

    fn apply<T>(&self, effect: impl FnOnce(&mut StoreState) -> T) -> T {
        let state = &mut *self.state();
        let result = effect(state);

        let observer = self.observer.lock().unwrap().clone();
        if let Some((Change { url, old }, observer)) = state.change.take().zip(observer) {
            observer(&url, old, &state.objects);
        }
        result
    }

    fn state(&self) -> MutexGuard<'_, StoreState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StoreState {
    fn change(&mut self, url: &str, new: Option<Bytes>) {
        let old = match new {
            Some(bytes) => self.objects.insert(url.to_string(), bytes),
            None => self.objects.remove(url),
        };
        self.change = Some(Change { url: url.to_string(), old });
    }

    fn names(&self, folder: &str) -> Vec<String> {
        let prefix = format!("{folder}/");
        let below = self.objects.range::<str, _>((Bound::Included(&*prefix), Bound::Unbounded));
        let names = below.map_while(|(url, _)| url.strip_prefix(&prefix)?.split('/').next());
        names.cold_collect::<BTreeSet<_>>().into_iter().map(str::to_string).collect()
    }
}

/// As S3's, it comes back with the same contents.
fn version_of(bytes: &[u8]) -> ObjectVersion {
    ObjectVersion(format!("{:x}", hash_record(&[], bytes, &[], 0)))
}

impl StoreClient {
    fn call<T: Send + 'static>(
        &self,
        (verb, key): (&'static str, &str),
        effect: impl FnOnce(&mut StoreState, &str, Option<StoreFaultKind>) -> Result<T, StoreError>
        + Send
        + 'static,
    ) -> StoreCall<'_, T> {
        use StoreFaultKind::{
            ErrorAfterEffect, ExpiredCredentials, Full, LandsLate, Silent, Slow, SlowDown,
        };
        let (store, node, url, now) = (
            self.store.clone(),
            self.node,
            format!("{}/{key}", self.url),
            self.store.scheduler.now(),
        );
        let StoreState { faults, prng, landed_at, .. } = &mut *self.store.state();
        let applies = |it: &&StoreFault| {
            (it.at_ms..it.at_ms + it.ms).contains(&(now.as_millis() as u64))
                && it.node.is_none_or(|it| it == node)
        };
        let fault = faults
            .iter()
            .filter(applies)
            .find(|it| prng.between(0..100) < it.percent)
            .map(|it| it.kind)
            .filter(|kind| *kind != Full || verb == "PUT");
        let [there, back] = [LandsLate, Slow]
            .map(|slow| prng.log_duration(if fault == Some(slow) { DELAY } else { LATENCY }));
        let (done, result) = oneshot::channel();
        if !matches!(fault, Some(Silent | SlowDown | ExpiredCredentials | Full)) {
            *landed_at = (now + there).max(*landed_at);
            self.store.scheduler.run_after(there, move || {
                store.trace.record(
                    store.scheduler.now(),
                    "store",
                    format!("host {node}: {verb} {url} {fault:?}"),
                );
                let _ = done.send(store.apply(|state| effect(state, &url, fault)));
            });
        }
        Box::pin(async move {
            let unknown = |text: &str| Err(StoreError::Unknown(text.to_string()));
            let answer = match fault {
                Some(Silent) => std::future::pending().await,
                Some(SlowDown) => unknown("503 SlowDown"),
                Some(ExpiredCredentials) => Err(StoreError::Denied("ExpiredToken".to_string())),
                Some(Full) => unknown("507 StorageFull"),
                Some(LandsLate) => unknown("connection reset"),
                Some(ErrorAfterEffect) => {
                    result.await.map(|_| unknown("500 InternalError")).expect("it is scheduled")
                }
                _ => result.await.expect("it is scheduled"),
            };
            self.store.scheduler.sleep(back).await;
            answer
        })
    }
}

impl Store for StoreClient {
    fn put<'a>(
        &'a self,
        key: &'a str,
        parts: Vec<Bytes>,
        condition: PutCondition,
    ) -> StoreCall<'a, ObjectVersion> {
        self.call(("PUT", key), move |state, url, fault| {
            let holds = state
                .objects
                .get(url)
                .map_or(PutCondition::IfAbsent, |it| PutCondition::IfVersion(version_of(it)));
            match condition {
                PutCondition::Always => {}
                _ if fault == Some(StoreFaultKind::Conflict) => {
                    return Err(StoreError::Unknown("409 Conflict".to_string()));
                }
                _ if condition != holds => return Err(StoreError::PreconditionFailed),
                _ => {}
            }
            state.change(url, Some(parts.concat().into()));
            Ok(version_of(&state.objects[url]))
        })
    }

    fn get<'a>(
        &'a self,
        key: &'a str,
        range: Option<Range<u64>>,
    ) -> StoreCall<'a, (Bytes, ObjectVersion)> {
        self.call(("GET", key), move |StoreState { objects, prng, .. }, url, fault| {
            let whole = objects.get(url).ok_or(StoreError::NotFound)?;
            let within = |at: u64| (at as usize).min(whole.len());
            let (mut bytes, version) = match range {
                Some(range) => (
                    whole[within(range.start)..within(range.end)].to_vec(),
                    ObjectVersion::default(),
                ),
                None => (whole.to_vec(), version_of(whole)),
            };
            if fault == Some(StoreFaultKind::CorruptBody) && !bytes.is_empty() {
                match (prng.index(bytes.len()), prng.happens(0.3)) {
                    (at, true) => bytes.truncate(at),
                    (at, false) => bytes[at] ^= 1 << prng.index(8),
                }
            }
            Ok((bytes.into(), version))
        })
    }

    /// Backwards, because no order is promised.
    fn list<'a>(&'a self, folder: &'a str, page: Option<String>) -> StoreCall<'a, ListedPage> {
        self.call(("LIST", folder), move |state, url, fault| {
            if fault != Some(StoreFaultKind::OldListing) {
                state.listed.insert(url.to_string(), state.names(url));
            }
            let all = state.listed.get(url).into_iter().flatten().rev();
            let names: Vec<String> = all
                .filter(|name| page.as_ref().is_none_or(|last| *name < last))
                .take(PAGE_NAMES)
                .cloned()
                .collect();
            Ok(ListedPage { next: names.get(PAGE_NAMES - 1).cloned(), names })
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> StoreCall<'a, ()> {
        self.call(("DELETE", key), |state, url, _| {
            state.change(url, None);
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use madsim::runtime::{Handle, Runtime};
    use ottla_base::env::store::conformance;

    use super::*;

    #[test]
    fn it_keeps_the_promises_of_a_store_and_a_failed_write_lands_later() {
        Runtime::new().block_on(async {
            let store = SimStore::new(
                Scheduler::start(&Handle::current().create_node().build()),
                Arc::default(),
                1,
            );
            let client = store.client(0, "s3://test");
            conformance::check(&*client, PAGE_NAMES + 1).await.unwrap();
            store.set_faults(vec![StoreFault {
                at_ms: 0,
                ms: 1 << 40,
                node: None,
                percent: 100,
                kind: StoreFaultKind::LandsLate,
            }]);
            client.put("late", vec![], PutCondition::Always).await.unwrap_err();
            let has_landed = || store.with_objects(|all| all.contains_key("s3://test/late"));
            assert!(!has_landed());
            store.scheduler.sleep(DELAY.end).await;
            assert!(has_landed());
        });
    }
}
