//! The real object stores: those of three clouds, and a directory.

use std::sync::{Arc, OnceLock};

use ottla_base::env::store::{Store, StoreError, StoreOptions};
use tokio::runtime::Handle;

use self::cloud::{CloudStore, Provider};

mod azure;
mod cloud;
mod connections;
mod directory;
mod google;
mod s3;

const NO_CREDENTIALS: &str = "no credentials: set object.store.access.key.id and object.store.secret.access.key, or \
    object.store.credentials to environment or role. For a backup at another provider, these options begin with restore.source";

/// Makes no call to the store.
pub(super) fn open(runtime: &Handle, options: &StoreOptions) -> Result<Arc<dyn Store>, StoreError> {
    let (scheme, place) = options.url.split_once("://").unwrap_or_default();
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    let credentials =
        options.credentials.as_ref().ok_or_else(|| StoreError::Unknown(NO_CREDENTIALS.to_owned()));

    let provider: Box<dyn Provider> = match scheme {
        "file" => {
            return Ok(Arc::new(directory::DirectoryStore::new(runtime.clone(), place.as_ref())));
        }
        "s3" => Box::new(s3::open(bucket, options, credentials?)?),
        "az" => Box::new(azure::open(bucket, options, credentials?)?),
        "gs" => Box::new(google::open(bucket, options, credentials?)?),
        _ => {
            return Err(StoreError::Unknown(
                "the URL begins with none of s3://, az://, gs:// and file://".to_owned(),
            ));
        }
    };
    Ok(Arc::new(CloudStore { provider, prefix: prefix.to_owned(), etag_form: OnceLock::new() }))
}
