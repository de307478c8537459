//! The calls to a store, with deadlines, retries and checks. Each error names its object.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::store::{
    ListedPage, ObjectVersion, PutCondition, Store, StoreCall, StoreError, StoreOptions,
};
use ottla_base::limits::bound::Bound;
use ottla_base::metrics::Counter;
use ottla_config::tables::broker::BrokerConfig;
use tokio::sync::OnceCell;

use super::access::StoreAccess;
use super::block::{Extent, RemoteBlock, RemoteIndex};
use super::format::{ObjectError, ObjectId, Stored};
use super::link::{Link, SLOW_PATIENCE};
use super::writer::OBJECT_BYTES;

/// So many reads with the same wrong bytes show that an object is corrupt.
const READS_MAX: usize = 3;
const BACKOFF: Duration = Duration::from_millis(100);
/// Google's store and Cloudflare's take only one write to a name in this time.
pub const REWRITE_INTERVAL: Duration = Duration::from_secs(1);
/// A write to a name that is used again is retried at least this long. Other brokers may be
/// waiting for their turn at the same name.
const REWRITE_RETRY_TIME: Duration = REWRITE_INTERVAL.saturating_mul(3);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{object}: {cause}")]
pub struct RemoteError {
    /// Its URL.
    pub object: String,
    pub cause: RemoteCause,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoteCause {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Object(#[from] ObjectError),
    #[error(
        "it belongs to cluster {0:?}; give each cluster a prefix of its own in object.store.url"
    )]
    OtherCluster(String),
    #[error(
        "it is not the store that this cluster has used (object.store.id); check object.store.url"
    )]
    OtherStore,
    #[error(
        "an earlier cluster with this id has used it; restore from it, and set object.store.url to a new prefix"
    )]
    UsedBefore,
    #[error(
        "the store ignores If-Match or If-None-Match, so it cannot fence a stale leader; use one with conditional writes"
    )]
    IgnoresConditions,
    #[error(
        "the store refuses If-Match with the current version of an object, so no manifest could be changed; check that no proxy changes ETags, or use a store with conditional writes"
    )]
    RefusesSwaps,
    #[error(
        "it has seen later metadata than this cluster has, so a disk is an old copy or a clone; nothing is read, written or deleted. Start from the newest disks, restore to a new prefix, or run `ottla backup repair --accept-older-cluster`"
    )]
    LaterMetadata,
}

#[derive(Default)]
pub struct CallMeters {
    pub requests: Counter,
    pub errors: Counter,
    pub bytes: Counter,
    link: Link,
}

#[derive(Default)]
pub struct StoreMeters {
    pub put: CallMeters,
    pub get: CallMeters,
    pub list: CallMeters,
    pub delete: CallMeters,
}

#[derive(Clone)]
pub struct Bucket {
    pub env: DynEnv,
    pub meters: Arc<StoreMeters>,
    store: Arc<dyn Store>,
    options: Arc<StoreOptions>,
    access: Arc<StoreAccess>,
    /// The stores of restored segments.
    sources: Arc<Mutex<BTreeMap<String, Arc<dyn Store>>>>,
    timeout: Duration,
    /// See `with_one_listing`.
    pub(super) listed_points: Option<Arc<OnceCell<Arc<[u64]>>>>,
}

/// An object that may have to be replaced.
pub struct Inspected<T> {
    /// An error is damage.
    pub value: Result<T, RemoteError>,
    /// `None` if it is missing.
    pub version: Option<ObjectVersion>,
}

/// Tells damage, which is a finding, from a store that does not answer.
pub fn split_damage<T>(
    result: Result<T, RemoteError>,
) -> Result<Result<T, RemoteError>, RemoteError> {
    match result {
        Err(error) if !error.is_damage() => Err(error),
        result => Ok(result),
    }
}

impl RemoteError {
    pub fn is(&self, error: &StoreError) -> bool {
        matches!(&self.cause, RemoteCause::Store(own) if own == error)
    }

    /// The store has answered, and lacks what it should have.
    pub fn is_damage(&self) -> bool {
        matches!(self.cause, RemoteCause::Object(_) | RemoteCause::Store(StoreError::NotFound))
    }

    /// The store works, and this cluster must not use it.
    pub fn is_refusal(&self) -> bool {
        !matches!(self.cause, RemoteCause::Store(_) | RemoteCause::Object(_))
    }
}

impl Bucket {
    /// This makes no call.
    pub fn open(env: &DynEnv, url: &str, config: &BrokerConfig) -> Result<Bucket, RemoteError> {
        let mut access = StoreAccess::new(config);
        let options = Arc::new(access.for_named(url));
        let timeout = Duration::from_millis(config.object_store_request_timeout_ms as u64);
        let (store, (meters, sources)) = (open_store(env, &options)?, Default::default());
        Ok(Bucket {
            env: env.clone(),
            meters,
            store,
            options,
            access: Arc::new(access),
            sources,
            timeout,
            listed_points: None,
        })
    }

    /// The store of the node with this configuration, if it has one.
    pub fn of_node(env: &DynEnv, config: &BrokerConfig) -> Result<Option<Bucket>, RemoteError> {
        config.object_store_url.as_ref().map(|url| Bucket::open(env, &url.0, config)).transpose()
    }

    /// The store that has the objects of a segment with this `source`.
    pub fn of_source(&self, source: Option<&str>) -> Result<Bucket, RemoteError> {
        let Some(url) = source else { return Ok(self.clone()) };
        let options = Arc::new(self.access.for_source(url));
        let mut sources = self.sources.lock().expect("nothing panics while it holds them");
        if !sources.contains_key(url) {
            sources.insert(url.to_owned(), open_store(&self.env, &options)?);
        }
        Ok(Bucket { store: sources[url].clone(), options, ..self.clone() })
    }

    pub fn url(&self) -> &str {
        &self.options.url
    }

    pub fn has_slow_uploads(&self) -> bool {
        self.meters.put.link.is_slow()
    }

    pub fn error(&self, key: &str, cause: impl Into<RemoteCause>) -> RemoteError {
        RemoteError { object: format!("{}/{key}", self.url()), cause: cause.into() }
    }

    /// After an error the write may have happened, also after a failed condition: that may be the retry's.
    pub async fn put(
        &self,
        key: &str,
        parts: Vec<Bytes>,
        condition: PutCondition,
    ) -> Result<ObjectVersion, RemoteError> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        let call = || self.store.put(key, parts.clone(), condition.clone());
        let retry_time = if is_written_once(key) { Duration::ZERO } else { REWRITE_RETRY_TIME };

        let version = self.call_for(retry_time, key, &self.meters.put, bytes, &call).await?;
        self.meters.put.bytes.add(bytes);
        Ok(version)
    }

    /// Writes `value` in place of this version, or where there is no object.
    pub async fn swap<T: Stored>(
        &self,
        key: &str,
        value: &Arc<T>,
        old: Option<ObjectVersion>,
    ) -> Result<ObjectVersion, RemoteError> {
        let value = value.clone();
        let bytes = self.env.offload(move || value.to_object()).await;
        self.put(key, vec![bytes], old.map_or(PutCondition::IfAbsent, PutCondition::IfVersion))
            .await
    }

    /// Reads again if `decode` fails, because the network may have changed the bytes.
    pub async fn get<T: Send + 'static>(
        &self,
        key: &str,
        range: Option<Range<u64>>,
        decode: impl FnOnce(Bytes) -> Result<T, ObjectError> + Clone + Send + 'static,
    ) -> Result<(T, ObjectVersion), RemoteError> {
        let Inspected { value, version } = self.read(key, range, decode).await?;
        Ok((value?, version.expect("it was found")))
    }

    /// An object of a later format is an error, so that nothing replaces it.
    pub async fn inspect<T: Stored>(&self, key: &str) -> Result<Inspected<T>, RemoteError> {
        match self.read(key, None, |bytes| T::from_object(&bytes)).await? {
            Inspected { value: Err(error), .. }
                if matches!(error.cause, RemoteCause::Object(ObjectError::Newer(_))) =>
            {
                Err(error)
            }
            inspected => Ok(inspected),
        }
    }

    async fn read<T: Send + 'static>(
        &self,
        key: &str,
        range: Option<Range<u64>>,
        decode: impl FnOnce(Bytes) -> Result<T, ObjectError> + Clone + Send + 'static,
    ) -> Result<Inspected<T>, RemoteError> {
        let whole_bytes = if is_written_once(key) { OBJECT_BYTES.into() } else { 0 };
        let expected_bytes = range.as_ref().map_or(whole_bytes, |range| range.end - range.start);
        let call = || self.store.get(key, range.clone());

        let mut rejected = Vec::new();
        for _ in 0..READS_MAX {
            let (bytes, version) = match split_damage(
                self.call(key, &self.meters.get, expected_bytes, &call).await,
            )? {
                Ok(found) => found,
                Err(missing) => return Ok(Inspected { value: Err(missing), version: None }),
            };
            self.meters.get.bytes.add(bytes.len() as u64);
            rejected.push(bytes.clone());

            let decode = decode.clone();
            let value = self.env.offload(move || decode(bytes)).await;
            self.meters.get.errors.add(value.is_err().into());

            // Only the same wrong bytes each time show that the object itself is corrupt.
            let is_certain = || rejected.len() == READS_MAX && rejected.is_sorted_by(|a, b| a == b);
            if value.is_ok() || is_certain() {
                let value = value.map_err(|error| self.error(key, error));
                return Ok(Inspected { value, version: Some(version) });
            }
        }
        Err(self.error(key, StoreError::Unknown("its bytes change on their way".to_owned())))
    }

    pub async fn find<T: Stored>(
        &self,
        key: &str,
    ) -> Result<Option<(T, ObjectVersion)>, RemoteError> {
        match self.get(key, None, |bytes| T::from_object(&bytes)).await {
            Err(error) if error.is(&StoreError::NotFound) => Ok(None),
            found => found.map(Some),
        }
    }

    pub async fn load<T: Stored>(&self, key: &str) -> Result<T, RemoteError> {
        self.find(key).await?.map(|it| it.0).ok_or_else(|| self.error(key, StoreError::NotFound))
    }

    /// Unlike a listing, this is never out of date.
    pub async fn exists(&self, key: &str) -> Result<bool, RemoteError> {
        match self.call(key, &self.meters.get, 0, &|| self.store.get(key, Some(0..1))).await {
            Err(error) if error.is(&StoreError::NotFound) => Ok(false),
            found => found.map(|_| true),
        }
    }

    pub async fn index(&self, folder: &str, at: Extent) -> Result<RemoteIndex, RemoteError> {
        Ok(self
            .get(&at.object.key(folder), Some(at.range()), |bytes| RemoteIndex::from_object(&bytes))
            .await?
            .0)
    }

    /// The checked bytes of blocks that follow each other in one object.
    pub async fn blocks(&self, folder: &str, run: Vec<RemoteBlock>) -> Result<Bytes, RemoteError> {
        let extent = Extent::of_run(&run);
        let check = move |bytes: Bytes| {
            run.iter().try_for_each(|it| it.batches(extent.at, &bytes).map(drop))?;
            extent.slice(extent.at, &bytes)
        };
        Ok(self.get(&extent.object.key(folder), Some(extent.range()), check).await?.0)
    }

    pub async fn list(
        &self,
        folder: &str,
        page: Option<String>,
    ) -> Result<ListedPage, RemoteError> {
        self.call(folder, &self.meters.list, 0, &|| self.store.list(folder, page.clone())).await
    }

    /// For the topics, their partitions and the points, which the metadata and the retention bound.
    pub async fn list_all(&self, folder: &str) -> Result<Vec<String>, RemoteError> {
        let ListedPage { mut names, mut next } = self.list(folder, None).await?;
        while next.is_some() {
            let page = self.list(folder, next).await?;
            names.extend(page.names);
            next = page.next;
        }
        Ok(names)
    }

    pub async fn delete(&self, key: &str) -> Result<(), RemoteError> {
        self.call(key, &self.meters.delete, 0, &|| self.store.delete(key)).await
    }

    /// Deletes the objects in `folder` with such names.
    pub async fn delete_if(
        &self,
        folder: &str,
        is_garbage: &mut (dyn FnMut(&str) -> bool + Send),
    ) -> Result<(), RemoteError> {
        let mut next = None;
        loop {
            let mut page = self.list(folder, next).await?;
            page.names.retain(|name| is_garbage(name));
            let keys: Vec<String> =
                page.names.iter().map(|name| format!("{folder}/{name}")).collect();
            crate::log::parallel::try_each(&keys, |key| self.delete(key)).await?;
            next = page.next;
            if next.is_none() {
                return Ok(());
            }
        }
    }

    async fn call<'a, T: Send>(
        &self,
        key: &str,
        meters: &CallMeters,
        bytes: u64,
        call: &(dyn Fn() -> StoreCall<'a, T> + Sync),
    ) -> Result<T, RemoteError> {
        self.call_for(Duration::ZERO, key, meters, bytes, call).await
    }

    /// Gives up when it has made its attempts, and `retry_time` is over.
    async fn call_for<'a, T: Send>(
        &self,
        retry_time: Duration,
        key: &str,
        meters: &CallMeters,
        bytes: u64,
        call: &(dyn Fn() -> StoreCall<'a, T> + Sync),
    ) -> Result<T, RemoteError> {
        let clock = self.env.clock();
        let retry_end = clock.now().after(retry_time);
        let mut attempt = 1;
        loop {
            meters.requests.add(1);
            let turn = meters.link.turn(bytes).await;
            let timeout = self.timeout * if turn.is_some() { SLOW_PATIENCE * attempt } else { 1 };
            let begun = clock.now();
            let answer = clock.timeout(timeout, call()).await;
            // A quick refusal has moved no bytes.
            if !matches!(answer, Ok(Err(_))) {
                meters.link.on_transfer(bytes, clock.now().since(begun), self.timeout);
            }
            drop(turn);

            let silent = |_| {
                Err(StoreError::Unknown(format!("no answer within {} ms", timeout.as_millis())))
            };
            let error = match answer.unwrap_or_else(silent) {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            meters
                .errors
                .add(matches!(error, StoreError::Unknown(_) | StoreError::Denied(_)).into());
            let attempts = self.env.bound(Bound::StoreAttempts) as u32;
            let is_last = attempt == attempts && clock.now() >= retry_end;
            if is_last || !matches!(error, StoreError::Unknown(_)) {
                return Err(self.error(key, error));
            }
            clock
                .sleep(BACKOFF * attempt * (50 + (self.env.random_u64() % 100) as u32) / 100)
                .await;

            // Further attempts get neither longer pauses nor more patience.
            attempt = attempts.min(attempt + 1);
        }
    }
}

/// Whether the key is that of a segment or a pack, whose name no other object ever gets.
fn is_written_once(key: &str) -> bool {
    key.rsplit('/').next().and_then(ObjectId::parse).is_some()
}

fn open_store(env: &DynEnv, options: &StoreOptions) -> Result<Arc<dyn Store>, RemoteError> {
    env.store(options)
        .map_err(|error| RemoteError { object: options.url.clone(), cause: error.into() })
}
