//! The stores of the clouds, and the servers that speak their protocols, through `object_store`.
//!
//! **Invariant.** Without keys the library asks the cloud's metadata service. Only `Role` builds a client without them.

use std::ops::Range;
use std::sync::OnceLock;

use bytes::Bytes;
use hyper::StatusCode;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{
    Error, GetOptions, ObjectStore, ObjectStoreExt, PutMode, PutOptions, RetryConfig, RetryError,
    UpdateVersion,
};
use ottla_base::env::store::{
    ListedPage, OBJECT_BYTES_MAX, ObjectVersion, PutCondition, Store, StoreCall, StoreError,
};

use super::connections::ChecksumHeader;

const PAGE_NAMES_MAX: usize = 1000;
/// The codes by which the stores say that an object is missing: that of S3 and Google, and Azure's.
const MISSING_OBJECT_CODES: [&str; 2] = ["NoSuchKey", "BlobNotFound"];
const MESSAGE_CHARS_MAX: usize = 300;

pub(super) trait CloudClient: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> CloudClient for T {}

/// What differs between the clouds.
pub(super) trait Provider: Send + Sync + 'static {
    fn client(&self) -> &dyn CloudClient;

    /// `None` if the library sends one.
    fn checksum(&self, parts: &[Bytes]) -> Option<ChecksumHeader>;

    /// The one that conditions compare.
    fn version(&self, versions: UpdateVersion) -> Option<String> {
        versions.e_tag
    }

    /// Whether this cause of `AlreadyExists` shows that the object is there.
    fn proves_existence(&self, _cause: &(dyn std::error::Error + Send + Sync + 'static)) -> bool {
        true
    }
}

pub(super) struct CloudStore {
    pub provider: Box<dyn Provider>,
    pub prefix: String,
    /// How the store wants an ETag in If-Match. The first swap that it takes shows that.
    pub etag_form: OnceLock<EtagForm>,
}

#[derive(Clone, Copy)]
pub(super) enum EtagForm {
    AsReceived,
    /// Some versions of Ceph's gateway send an ETag in quotes, and refuse it with them.
    Unquoted,
}

/// They are the caller's.
pub(super) fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

pub(super) fn required_variable(name: &str) -> Result<String, StoreError> {
    variable(name).ok_or_else(|| {
        StoreError::Unknown(format!("the credentials need the environment: set {name}"))
    })
}

impl CloudStore {
    fn path(&self, key: &str) -> Result<Path, StoreError> {
        Path::parse(format!("{}/{key}", self.prefix)).map_err(|error| failed(error.into()))
    }

    fn version(&self, e_tag: Option<String>, version: Option<String>) -> ObjectVersion {
        ObjectVersion(self.provider.version(UpdateVersion { e_tag, version }).unwrap_or_default())
    }

    async fn swap(
        &self,
        key: &str,
        parts: &[Bytes],
        version: &str,
    ) -> Result<ObjectVersion, StoreError> {
        let unquoted = version.trim_matches('"');
        match self.etag_form.get() {
            Some(EtagForm::Unquoted) => return self.write(key, parts, update(unquoted)).await,
            Some(EtagForm::AsReceived) => return self.write(key, parts, update(version)).await,
            None => {}
        }

        match self.write(key, parts, update(version)).await {
            Err(StoreError::PreconditionFailed) if unquoted != version => {}
            written => {
                return written.inspect(|_| _ = self.etag_form.set(EtagForm::AsReceived));
            }
        }

        // Only the refusal of a current version is a reason to try the other form.
        match self.get(key, Some(0..1)).await {
            Ok((_, current)) if current.0 == version => {}
            Ok(_) | Err(StoreError::NotFound) => return Err(StoreError::PreconditionFailed),
            Err(error) => return Err(error),
        }
        let written = self.write(key, parts, update(unquoted)).await;
        written.inspect(|_| _ = self.etag_form.set(EtagForm::Unquoted))
    }

    async fn write(
        &self,
        key: &str,
        parts: &[Bytes],
        mode: PutMode,
    ) -> Result<ObjectVersion, StoreError> {
        let creates = mode == PutMode::Create;
        let mut options = PutOptions::from(mode);
        if let Some(checksum) = self.provider.checksum(parts) {
            options.extensions.insert(checksum);
        }

        let path = self.path(key)?;
        let payload = parts.iter().cloned().collect();
        match self.provider.client().put_opts(&path, payload, options).await {
            Ok(stored) => Ok(self.version(stored.e_tag, stored.version)),
            Err(Error::AlreadyExists { source, .. })
                if creates && self.provider.proves_existence(&*source) =>
            {
                Err(StoreError::PreconditionFailed)
            }
            Err(Error::NotFound { .. }) => {
                Err(StoreError::Unknown("the bucket does not exist".to_owned()))
            }
            Err(error) => Err(failed(error)),
        }
    }
}

fn update(version: &str) -> PutMode {
    let version = Some(version.to_owned());
    PutMode::Update(UpdateVersion { e_tag: version.clone(), version })
}

impl Store for CloudStore {
    fn put<'a>(
        &'a self,
        key: &'a str,
        parts: Vec<Bytes>,
        condition: PutCondition,
    ) -> StoreCall<'a, ObjectVersion> {
        Box::pin(async move {
            match condition {
                PutCondition::Always => self.write(key, &parts, PutMode::Overwrite).await,
                PutCondition::IfAbsent => self.write(key, &parts, PutMode::Create).await,
                PutCondition::IfVersion(version) => self.swap(key, &parts, &version.0).await,
            }
        })
    }

    fn get<'a>(
        &'a self,
        key: &'a str,
        range: Option<Range<u64>>,
    ) -> StoreCall<'a, (Bytes, ObjectVersion)> {
        Box::pin(async move {
            let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
            let found = match self.provider.client().get_opts(&self.path(key)?, options).await {
                Err(error) if is_beyond_end(&error) => return Ok(Default::default()),
                found => found.map_err(failed)?,
            };
            if found.range.end - found.range.start > OBJECT_BYTES_MAX {
                return Err(StoreError::Unknown("the object is too large".to_owned()));
            }
            let version = self.version(found.meta.e_tag.clone(), found.meta.version.clone());
            Ok((found.bytes().await.map_err(failed)?, version))
        })
    }

    fn list<'a>(&'a self, folder: &'a str, page: Option<String>) -> StoreCall<'a, ListedPage> {
        Box::pin(async move {
            let options = PaginatedListOptions {
                delimiter: Some("/".into()),
                page_token: page,
                max_keys: Some(PAGE_NAMES_MAX),
                ..Default::default()
            };
            let prefix = format!("{}/", self.path(folder)?);
            let page = self
                .provider
                .client()
                .list_paginated(Some(&prefix), options)
                .await
                .map_err(failed)?;
            let paths = page
                .result
                .objects
                .iter()
                .map(|it| &it.location)
                .chain(&page.result.common_prefixes);
            let names = paths.filter_map(Path::filename).map(str::to_owned).collect();
            Ok(ListedPage { names, next: page.page_token.filter(|token| !token.is_empty()) })
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> StoreCall<'a, ()> {
        Box::pin(async move {
            match self.provider.client().delete(&self.path(key)?).await {
                Err(Error::NotFound { .. }) => Ok(()),
                deleted => deleted.map_err(failed),
            }
        })
    }
}

fn causes(error: &Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error as &dyn std::error::Error), |cause| cause.source())
}

/// The object is there, and ends before the range begins.
fn is_beyond_end(error: &Error) -> bool {
    let status = causes(error).find_map(|cause| cause.downcast_ref::<RetryError>()?.status());
    status == Some(StatusCode::RANGE_NOT_SATISFIABLE)
}

/// A proxy without a route answers 404, too, and so does a store without the bucket. Neither says
/// anything about the object.
fn is_missing_object(error: &Error) -> bool {
    let body = causes(error).find_map(|cause| cause.downcast_ref::<RetryError>()?.body());
    body.is_some_and(|body| MISSING_OBJECT_CODES.iter().any(|code| body.contains(code)))
}

pub(super) fn failed(error: Error) -> StoreError {
    // The innermost cause says the most. It may quote the server.
    let text = causes(&error).last().map(ToString::to_string).unwrap_or_default();
    let text = text.chars().filter(|c| !c.is_control()).take(MESSAGE_CHARS_MAX).collect();
    match error {
        Error::NotFound { .. } if is_missing_object(&error) => StoreError::NotFound,
        Error::Precondition { .. } => StoreError::PreconditionFailed,
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => StoreError::Denied(text),
        _ => StoreError::Unknown(text),
    }
}
