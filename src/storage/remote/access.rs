//! Which endpoint and keys reach a store: those of `object.store`, or those of `restore.source`.
//!
//! **Invariant.** The keys for a cluster's own store are never sent to another endpoint, or another kind of cloud.

use ottla_base::env::store::{StoreCredentials, StoreOptions};
use ottla_config::tables::broker::BrokerConfig;
use ottla_config::values::store::{CredentialSource, SecretKey, StoreEndpoint};

pub(super) struct StoreAccess {
    own_url: Option<String>,
    region: String,
    source_region: Option<String>,
    own: Server,
    source: Server,
}

struct Server {
    endpoint: Option<StoreEndpoint>,
    credentials: CredentialSource,
    key_id: Option<String>,
    secret: Option<SecretKey>,
}

impl StoreAccess {
    pub fn new(config: &BrokerConfig) -> StoreAccess {
        StoreAccess {
            own_url: config.object_store_url.clone().map(|url| url.0),
            region: config.object_store_region.clone(),
            source_region: config.restore_source_region.clone().map(|region| region.0),
            own: Server {
                endpoint: config.object_store_endpoint.clone(),
                credentials: config.object_store_credentials,
                key_id: config.object_store_access_key_id.clone(),
                secret: config.object_store_secret_access_key.clone(),
            },
            source: Server {
                endpoint: config.restore_source_endpoint.clone(),
                credentials: config.restore_source_credentials.unwrap_or(CredentialSource::Options),
                key_id: config.restore_source_access_key_id.clone().map(|id| id.0),
                secret: config.restore_source_secret_access_key.clone(),
            },
        }
    }

    /// For a node's store, or the one of `--from`. Without `object.store.url`, its keys are meant for that, unless
    /// the source has options of its own.
    pub fn for_named(&mut self, url: &str) -> StoreOptions {
        let has_source = self.source.endpoint.is_some()
            || self.source_region.is_some()
            || self.source.has_credentials();
        if self.own_url.is_none() && self.own.has_credentials() && !has_source {
            self.own_url = Some(url.to_owned());
        }
        if self.own_url.as_deref() != Some(url) {
            return self.for_source(url);
        }

        StoreOptions {
            url: url.to_owned(),
            endpoint: self.own.endpoint.clone().map(|endpoint| endpoint.0),
            region: self.region.clone(),
            credentials: self.own.credentials_for(url),
        }
    }

    /// What is not set for the source is as for the own store, unless that is in another kind of cloud.
    pub fn for_source(&self, url: &str) -> StoreOptions {
        let inherits =
            self.own_url.as_deref().is_none_or(|own| ["file", scheme(url)].contains(&scheme(own)));
        let fallback = if inherits { &self.own } else { &self.source };
        let has_own_keys = self.source.has_credentials() || self.source.endpoint.is_some();
        let with_keys = if has_own_keys { &self.source } else { fallback };
        let endpoint = self.source.endpoint.as_ref().or(fallback.endpoint.as_ref());

        StoreOptions {
            url: url.to_owned(),
            endpoint: endpoint.map(|endpoint| endpoint.0.clone()),
            region: self.source_region.as_ref().unwrap_or(&self.region).clone(),
            credentials: with_keys.credentials_for(url),
        }
    }
}

impl Server {
    fn has_credentials(&self) -> bool {
        self.credentials != CredentialSource::Options
            || self.key_id.is_some()
            || self.secret.is_some()
    }

    fn credentials_for(&self, url: &str) -> Option<StoreCredentials> {
        match self.credentials {
            CredentialSource::Options => {
                // Google's key has its id within it.
                let id = self.key_id.clone().or((scheme(url) == "gs").then(String::new))?;
                let secret = self.secret.clone()?;
                Some(StoreCredentials::Keys { id, secret: secret.0.into() })
            }
            CredentialSource::Environment => Some(StoreCredentials::Environment),
            CredentialSource::Role => Some(StoreCredentials::Role),
        }
    }
}

fn scheme(url: &str) -> &str {
    url.split(':').next().unwrap_or(url)
}

#[cfg(test)]
mod tests {
    use ottla_config::values::store::StoreUrl;

    use super::*;

    #[test]
    fn a_source_inherits_keys_only_within_one_kind_of_cloud() {
        let config = BrokerConfig {
            object_store_url: Some(StoreUrl("s3://new".to_owned())),
            object_store_access_key_id: Some("dummy".to_owned()),
            object_store_secret_access_key: Some(SecretKey("dummy".to_owned())),
            ..BrokerConfig::default()
        };
        let mut access = StoreAccess::new(&config);
        access.source_region = Some("eu-west-1".to_owned());

        let has_keys = ["s3://old", "az://old", "gs://old"]
            .map(|url| access.for_named(url).credentials.is_some());
        assert_eq!(has_keys, [true, false, false]);
        assert_eq!(access.for_named("s3://old").region, "eu-west-1");
        assert_eq!(access.for_named("s3://new").region, "us-east-1");
    }

    #[test]
    fn the_options_of_a_source_count_without_an_own_store() {
        let config = BrokerConfig {
            object_store_access_key_id: Some("dummy".to_owned()),
            object_store_secret_access_key: Some(SecretKey("dummy".to_owned())),
            ..BrokerConfig::default()
        };
        let mut access = StoreAccess::new(&config);
        access.source_region = Some("eu-west-1".to_owned());

        let options = access.for_named("s3://old");
        assert_eq!((options.region.as_str(), options.credentials.is_some()), ("eu-west-1", true));
    }
}
