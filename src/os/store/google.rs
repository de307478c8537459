//! Google Cloud Storage, by its XML API. Its conditions compare generations, and not ETags.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use object_store::UpdateVersion;
use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder};
use ottla_base::env::store::{StoreCredentials, StoreError, StoreOptions};

use super::cloud::{CloudClient, Provider, failed, no_retries, required_variable};
use super::connections::{ChecksumHeader, Connections};

pub(super) fn open(
    bucket: &str,
    options: &StoreOptions,
    credentials: &StoreCredentials,
) -> Result<GoogleCloudStorage, StoreError> {
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(bucket)
        .with_retry(no_retries())
        .with_disable_bulk_delete(true)
        .with_http_connector(Connections::new());
    if let Some(endpoint) = &options.endpoint {
        builder = builder.with_base_url(endpoint);
    }

    builder = match credentials {
        StoreCredentials::Keys { secret, .. } if secret.starts_with('{') => {
            builder.with_service_account_key(secret.as_str())
        }
        StoreCredentials::Keys { secret, .. } => builder.with_service_account_path(secret.as_str()),
        StoreCredentials::Environment => {
            builder.with_service_account_path(required_variable("GOOGLE_APPLICATION_CREDENTIALS")?)
        }
        StoreCredentials::Role => return builder.build().map_err(failed),
    };
    // The library's error may quote the secret.
    let advice =
        "the key cannot be read: give the JSON key of a service account, or the path of its file";
    builder.build().map_err(|_| StoreError::Unknown(advice.to_owned()))
}

impl Provider for GoogleCloudStorage {
    fn client(&self) -> &dyn CloudClient {
        self
    }

    fn checksum(&self, parts: &[Bytes]) -> Option<ChecksumHeader> {
        let crc = parts.iter().fold(0, |crc, part| crc32c::crc32c_append(crc, part));
        let value = format!("crc32c={}", STANDARD.encode(u32::to_be_bytes(crc)));
        Some(ChecksumHeader { name: "x-goog-hash", value, azure_key: None })
    }

    fn version(&self, versions: UpdateVersion) -> Option<String> {
        versions.version
    }
}
