//! The real object stores: S3, and a directory.

use std::sync::Arc;

use tokio::runtime::Handle;

use crate::env::store::{Store, StoreError, StoreOptions};

mod directory;
mod s3;

/// Makes no call to the store.
pub(super) fn open(runtime: &Handle, options: &StoreOptions) -> Result<Arc<dyn Store>, StoreError> {
    match options.url.split_once("://") {
        Some(("file", path)) => {
            Ok(Arc::new(directory::DirectoryStore::new(runtime.clone(), path.as_ref())))
        }
        Some(("s3", place)) => Ok(Arc::new(s3::S3Store::new(place, options)?)),
        _ => Err(StoreError::Unknown("write s3://BUCKET/PREFIX or file:///PATH".to_owned())),
    }
}
