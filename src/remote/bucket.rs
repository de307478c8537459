//! The calls to a store, with deadlines, retries and checks. Each error names its object.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;

use super::block::{Extent, RemoteBlock, RemoteIndex};
use super::format::{ObjectError, Stored};
use crate::config::broker::BrokerConfig;
use crate::config::store::CredentialSource;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::env::store::{
    ListedPage, ObjectVersion, PutCondition, Store, StoreCall, StoreCredentials, StoreError,
    StoreOptions,
};
use crate::metrics::Counter;

const ATTEMPTS: u32 = 3;
const BACKOFF: Duration = Duration::from_millis(100);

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
}

#[derive(Default)]
pub struct CallMeters {
    pub requests: Counter,
    pub errors: Counter,
    pub bytes: Counter,
}

#[derive(Default)]
pub struct StoreMeters {
    pub put: CallMeters,
    pub get: CallMeters,
    pub list: CallMeters,
    pub delete: CallMeters,
}

#[derive(Clone)]
pub struct Bucket<E: Env> {
    pub env: E,
    pub meters: Arc<StoreMeters>,
    store: Arc<dyn Store>,
    options: Arc<StoreOptions>,
    /// The stores of restored segments.
    sources: Arc<Mutex<BTreeMap<String, Arc<dyn Store>>>>,
    timeout: Duration,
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

impl<E: Env> Bucket<E> {
    /// The endpoint and the credentials are those of `config`. This makes no call.
    pub fn open(env: &E, url: &str, config: &BrokerConfig) -> Result<Bucket<E>, RemoteError> {
        let keys = config
            .object_store_access_key_id
            .clone()
            .zip(config.object_store_secret_access_key.clone());
        let options = Arc::new(StoreOptions {
            url: url.to_owned(),
            endpoint: config.object_store_endpoint.clone().map(|it| it.0),
            region: config.object_store_region.clone(),
            credentials: match config.object_store_credentials {
                CredentialSource::Options => {
                    keys.map(|(id, secret)| StoreCredentials::Keys { id, secret: secret.0.into() })
                }
                CredentialSource::Environment => Some(StoreCredentials::Environment),
                CredentialSource::Role => Some(StoreCredentials::Role),
            },
        });
        let timeout = Duration::from_millis(config.object_store_request_timeout_ms as u64);
        let (store, (meters, sources)) = (open_store(env, &options)?, Default::default());
        Ok(Bucket { env: env.clone(), meters, store, options, sources, timeout })
    }

    /// The store of the node with this configuration, if it has one.
    pub fn of_node(env: &E, config: &BrokerConfig) -> Result<Option<Bucket<E>>, RemoteError> {
        config.object_store_url.as_ref().map(|url| Bucket::open(env, &url.0, config)).transpose()
    }

    /// The store that has the objects of a segment with this `source`.
    pub fn of_source(&self, source: Option<&str>) -> Result<Bucket<E>, RemoteError> {
        let Some(url) = source else { return Ok(self.clone()) };
        let options = Arc::new(StoreOptions { url: url.to_owned(), ..(*self.options).clone() });
        let mut sources = self.sources.lock().expect("nothing panics while it holds them");
        if !sources.contains_key(url) {
            sources.insert(url.to_owned(), open_store(&self.env, &options)?);
        }
        Ok(Bucket { store: sources[url].clone(), options, ..self.clone() })
    }

    pub fn url(&self) -> &str {
        &self.options.url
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
        let version = self
            .call(key, &self.meters.put, &|| self.store.put(key, parts.clone(), condition.clone()))
            .await?;
        self.meters.put.bytes.add(parts.iter().map(|it| it.len() as u64).sum());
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
        let mut error = ObjectError::Corrupt;
        for _ in 0..ATTEMPTS {
            let (bytes, version) =
                self.call(key, &self.meters.get, &|| self.store.get(key, range.clone())).await?;
            self.meters.get.bytes.add(bytes.len() as u64);
            let decode = decode.clone();
            match self.env.offload(move || decode(bytes)).await {
                Ok(value) => return Ok((value, version)),
                Err(found) => error = found,
            }
            self.meters.get.errors.add(1);
        }
        Err(self.error(key, error))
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
        match self.call(key, &self.meters.get, &|| self.store.get(key, Some(0..1))).await {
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
        self.call(folder, &self.meters.list, &|| self.store.list(folder, page.clone())).await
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
        self.call(key, &self.meters.delete, &|| self.store.delete(key)).await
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
            super::parallel::try_each(&keys, |key| self.delete(key)).await?;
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
        call: &(dyn Fn() -> StoreCall<'a, T> + Sync),
    ) -> Result<T, RemoteError> {
        let (clock, mut attempt) = (self.env.clock(), 1);
        loop {
            meters.requests.add(1);
            let silent = |_| {
                Err(StoreError::Unknown(format!(
                    "no answer within {} ms",
                    self.timeout.as_millis()
                )))
            };
            let error = match clock.timeout(self.timeout, call()).await.unwrap_or_else(silent) {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            meters
                .errors
                .add(matches!(error, StoreError::Unknown(_) | StoreError::Denied(_)).into());
            if attempt == ATTEMPTS || !matches!(error, StoreError::Unknown(_)) {
                return Err(self.error(key, error));
            }
            clock
                .sleep(BACKOFF * attempt * (50 + (self.env.random_u64() % 100) as u32) / 100)
                .await;
            attempt += 1;
        }
    }
}

fn open_store<E: Env>(env: &E, options: &StoreOptions) -> Result<Arc<dyn Store>, RemoteError> {
    env.store(options)
        .map_err(|error| RemoteError { object: options.url.clone(), cause: error.into() })
}
