//! What the broker needs from an object store, and what it does not rely on.
//!
//! 1. An object is whole or absent.
//! 2. Every `get` that begins after a confirmed change sees it.
//! 3. The condition of a `put` is checked atomically with the write. Equal contents may have equal versions.
//! 4. A call is one attempt. It may take any time, or never end. Deadlines and retries are the caller's.
//! 5. A change that failed with `Unknown`, or was dropped, may have happened, or may happen at any later time.
//! 6. A listing may be out of date, incomplete, and in any order. It may name empty folders.
//! 7. The bytes of a `get` may be short or corrupt.

use std::future::Future;
use std::ops::Range;
use std::pin::Pin;

use bytes::Bytes;
use zeroize::Zeroizing;

pub mod conformance;

pub type StoreCall<'a, T> = Pin<Box<dyn Future<Output = Result<T, StoreError>> + Send + 'a>>;

/// Keys are relative to the URL of the store, and have `/` between their parts.
pub trait Store: Send + Sync + 'static {
    /// Writes `parts`, one after another, as one object. Only a write with a condition must return the version.
    fn put<'a>(
        &'a self,
        key: &'a str,
        parts: Vec<Bytes>,
        condition: PutCondition,
    ) -> StoreCall<'a, ObjectVersion>;

    /// Only a read without a range must return the version. A range is not empty. What it has beyond the
    /// end of the object is left out.
    fn get<'a>(
        &'a self,
        key: &'a str,
        range: Option<Range<u64>>,
    ) -> StoreCall<'a, (Bytes, ObjectVersion)>;

    /// One page of the objects and folders that are directly in `folder`.
    fn list<'a>(&'a self, folder: &'a str, page: Option<String>) -> StoreCall<'a, ListedPage>;

    /// No error if there is no such object.
    fn delete<'a>(&'a self, key: &'a str) -> StoreCall<'a, ()>;
}

/// No larger object is read into memory.
pub const OBJECT_BYTES_MAX: u64 = 1 << 30;

/// An ETag, or Google's generation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectVersion(pub String);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PutCondition {
    Always,
    IfAbsent,
    IfVersion(ObjectVersion),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedPage {
    /// The last part of each key.
    pub names: Vec<String>,
    pub next: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error("the object is missing")]
    NotFound,
    #[error("another writer has changed the object")]
    PreconditionFailed,
    #[error("access is denied: {0}")]
    Denied(String),
    /// Also a request to slow down, and a conflict of two writers.
    #[error("{0}")]
    Unknown(String),
}

#[derive(Clone)]
pub struct StoreOptions {
    /// `s3://bucket/prefix`, `az://container/prefix`, `gs://bucket/prefix` or `file:///path`, without a slash at the end.
    pub url: String,
    /// `None` for the cloud's own.
    pub endpoint: Option<String>,
    pub region: String,
    /// All stores but a directory need them.
    pub credentials: Option<StoreCredentials>,
}

#[derive(Clone)]
pub enum StoreCredentials {
    Keys {
        id: String,
        secret: Zeroizing<String>,
    },
    /// The cloud's usual variables, such as `AWS_ACCESS_KEY_ID`.
    Environment,
    /// The role of the pod, task or instance. Only this source asks the cloud's metadata service.
    Role,
}
