//! What a client's properties say of a schema registry, in the keys of Confluent's serializers.

use std::collections::BTreeMap;

use ottla_admin::schemas::web::{Access, basic_authorization};
use ottla_security::secret::Secret;

use crate::escape::quoted;
use crate::failure::Failure;

pub const URL: &str = "schema.registry.url";
pub const USER_INFO: &str = "basic.auth.user.info";
pub const TOKEN: &str = "bearer.auth.token";
pub const BASIC_SOURCE: &str = "basic.auth.credentials.source";
pub const BEARER_SOURCE: &str = "bearer.auth.credentials.source";

/// The keys that choose a kind of login, each with the kinds that the commands have.
const LOGIN_SOURCES: [(&str, &[&str]); 2] =
    [(BASIC_SOURCE, &["URL", "USER_INFO"]), (BEARER_SOURCE, &["STATIC_TOKEN"])];

/// The merged properties of a client, which have no synonyms.
#[derive(Default)]
pub struct RegistryProperties(pub BTreeMap<String, String>);

impl RegistryProperties {
    /// The servers of the registry. Empty if the properties name none.
    pub fn urls(&self) -> Vec<&str> {
        let list = self.get(URL).unwrap_or_default();
        list.split(',').map(str::trim).filter(|url| !url.is_empty()).collect()
    }

    /// A key by which Connect, ksqlDB or Spring name a registry, unless the plain key is given too.
    pub fn prefixed_url_key(&self) -> Option<&str> {
        if self.0.contains_key(URL) {
            return None;
        }
        self.0.keys().map(String::as_str).find(|key| key.ends_with(URL))
    }

    pub fn names(&self, url: &str) -> bool {
        let url = url.trim().trim_end_matches('/');
        self.urls().iter().any(|own| own.trim_end_matches('/') == url)
    }

    /// The login and the TLS options for `url`. A registry that the properties do not name gets
    /// neither, because the password is not meant for it.
    pub fn access_to(&self, url: &str) -> Result<Access, Failure> {
        if !self.names(url) {
            return Ok(Access::default());
        }
        self.check_login_sources()?;

        let basic = self.get(USER_INFO).map(|login| basic_authorization(login.as_bytes()));
        let bearer = self.get(TOKEN).map(|token| Secret::new(format!("Bearer {token}")));

        let mut tls = BTreeMap::new();
        for (key, value) in &self.0 {
            if let Some(option) = key.strip_prefix("schema.registry.ssl.") {
                tls.insert(format!("ssl.{option}"), value.clone());
            }
        }
        Ok(Access { authorization: bearer.or(basic), tls })
    }

    fn check_login_sources(&self) -> Result<(), Failure> {
        for (key, supported) in LOGIN_SOURCES {
            if let Some(source) = self.get(key)
                && !supported.iter().any(|name| name.eq_ignore_ascii_case(source))
            {
                return Err(Failure::Config(vec![format!(
                    "{key} is {}, and the commands have no such login for {URL}: \
                     remove the key, and give {USER_INFO} or {TOKEN}",
                    quoted(source)
                )]));
            }
        }
        Ok(())
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(|value| value.trim()).filter(|value| !value.is_empty())
    }
}
