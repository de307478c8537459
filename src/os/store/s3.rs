//! Amazon's S3, and the servers that speak its protocol.

use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use ottla_base::env::store::{StoreCredentials, StoreError, StoreOptions};

use super::cloud::{CloudClient, Provider, failed, no_retries, required_variable, variable};
use super::connections::{ChecksumHeader, Connections};

/// The variables that platforms set for a role.
const ROLE_VARIABLES: [&str; 6] = [
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
];

pub(super) fn open(
    bucket: &str,
    options: &StoreOptions,
    credentials: &StoreCredentials,
) -> Result<AmazonS3, StoreError> {
    let mut builder = with_credentials(credentials)?
        .with_bucket_name(bucket)
        .with_region(&options.region)
        .with_retry(no_retries())
        // SHA-256 would cost more than all else that the broker does with a record.
        .with_unsigned_payload(true)
        .with_checksum_algorithm(Checksum::CRC64NVME)
        .with_disable_bulk_delete(true)
        .with_http_connector(Connections::new());
    if let Some(endpoint) = &options.endpoint {
        builder = builder.with_endpoint(endpoint).with_allow_http(true);
    }
    builder.build().map_err(failed)
}

fn with_credentials(credentials: &StoreCredentials) -> Result<AmazonS3Builder, StoreError> {
    let names: &[&str] = match credentials {
        StoreCredentials::Keys { id, secret } => {
            return Ok(AmazonS3Builder::new()
                .with_access_key_id(id)
                .with_secret_access_key(secret.as_str()));
        }
        StoreCredentials::Environment => {
            required_variable("AWS_ACCESS_KEY_ID")?;
            &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"]
        }
        StoreCredentials::Role => &ROLE_VARIABLES,
    };
    names.iter().try_fold(AmazonS3Builder::new(), |builder, name| {
        let key: AmazonS3ConfigKey = name.to_ascii_lowercase().parse().map_err(failed)?;
        Ok(variable(name)
            .into_iter()
            .fold(builder, |builder, value| builder.with_config(key, value)))
    })
}

impl Provider for AmazonS3 {
    fn client(&self) -> &dyn CloudClient {
        self
    }

    fn checksum(&self, _parts: &[Bytes]) -> Option<ChecksumHeader> {
        None
    }

    /// Otherwise it is a 409: two writers have met, and neither may have won.
    fn proves_existence(&self, cause: &(dyn std::error::Error + Send + Sync + 'static)) -> bool {
        cause.is::<object_store::Error>()
    }
}
