//! Azure Blob Storage. The id of a key is the name of its storage account.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use object_store::azure::{
    AzureAccessKey, AzureConfigKey, AzureCredential, MicrosoftAzure, MicrosoftAzureBuilder,
};
use ottla_base::env::store::{StoreCredentials, StoreError, StoreOptions};

use super::cloud::{CloudClient, Provider, failed, no_retries, required_variable, variable};
use super::connections::{AzureKey, ChecksumHeader, Connections};

/// The variables that platforms set for a workload identity or a managed one.
const ROLE_VARIABLES: [&str; 5] = [
    "AZURE_CLIENT_ID",
    "AZURE_TENANT_ID",
    "AZURE_FEDERATED_TOKEN_FILE",
    "AZURE_AUTHORITY_HOST",
    "IDENTITY_ENDPOINT",
];

pub(super) struct Azure {
    client: MicrosoftAzure,
    key: Option<Arc<AzureKey>>,
}

pub(super) fn open(
    container: &str,
    options: &StoreOptions,
    credentials: &StoreCredentials,
) -> Result<Azure, StoreError> {
    let account = match credentials {
        StoreCredentials::Keys { id, .. } => id.clone(),
        _ => required_variable("AZURE_STORAGE_ACCOUNT_NAME")?,
    };
    // It becomes a part of the host name.
    if !account.chars().all(|letter| letter.is_ascii_alphanumeric()) {
        return Err(StoreError::Unknown(
            "the name of a storage account has only letters and digits".to_owned(),
        ));
    }
    let secret = match credentials {
        StoreCredentials::Keys { secret, .. } => Some(secret.clone()),
        StoreCredentials::Environment => {
            Some(required_variable("AZURE_STORAGE_ACCOUNT_KEY")?.into())
        }
        StoreCredentials::Role => None,
    };

    let mut builder = MicrosoftAzureBuilder::new()
        .with_account(&account)
        .with_container_name(container)
        .with_retry(no_retries())
        .with_http_connector(Connections::new());
    if let Some(endpoint) = &options.endpoint {
        builder = builder.with_endpoint(endpoint.clone()).with_allow_http(true);
    }

    let Some(secret) = secret else {
        return Ok(Azure { client: with_role(builder)?.build().map_err(failed)?, key: None });
    };
    let credential =
        AzureAccessKey::try_new(&secret).map(AzureCredential::AccessKey).map_err(|_| {
            StoreError::Unknown(
                "the secret is not base64: give an access key of the storage account".to_owned(),
            )
        })?;
    let client = builder.with_access_key(secret.as_str()).build().map_err(failed)?;
    Ok(Azure { client, key: Some(Arc::new(AzureKey { account, credential })) })
}

fn with_role(mut builder: MicrosoftAzureBuilder) -> Result<MicrosoftAzureBuilder, StoreError> {
    for name in ROLE_VARIABLES {
        if let Some(value) = variable(name) {
            let key: AzureConfigKey = name.to_ascii_lowercase().parse().map_err(failed)?;
            builder = builder.with_config(key, value);
        }
    }
    Ok(builder)
}

impl Provider for Azure {
    fn client(&self) -> &dyn CloudClient {
        &self.client
    }

    fn checksum(&self, parts: &[Bytes]) -> Option<ChecksumHeader> {
        let mut digest = Digest::new(CrcAlgorithm::Crc64Nvme);
        parts.iter().for_each(|part| digest.update(part));

        let value = STANDARD.encode(digest.finalize().to_le_bytes());
        Some(ChecksumHeader { name: "x-ms-content-crc64", value, azure_key: self.key.clone() })
    }
}
