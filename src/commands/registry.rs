//! The way to a schema registry, for the commands that read or write by schemas.

use clap::Args;
use ottla_admin::schemas::web::{Access, WebRegistry};
use ottla_admin::schemas::{self, Registry};
use ottla_os::TokioEnv;
use ottla_schema::rest::Error;

use self::properties::URL;
use super::failure::Failure;
use super::refusal::{CONFLICT, NO_ANSWER, NOT_ALLOWED, NOT_FOUND};
use super::session::Session;
use super::{client_properties, output};

pub(crate) mod properties;

#[derive(Args, Clone, Debug, Default)]
pub struct RegistryFlags {
    /// Use the schema registry at this URL, which may have USER:PASSWORD@ [default: schema.registry.url of the client's properties, or the one in the cluster]
    #[arg(long, global = true, value_name = "URL", env = "OTTLA_REGISTRY", hide_env_values = true)]
    #[arg(help_heading = "Connection")]
    pub registry: Option<String>,
    /// The certificates that a registry with https is trusted by, in PEM [default: those of the system]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Connection")]
    pub registry_ca: Option<String>,
}

impl RegistryFlags {
    /// The registry of the flag, else that of the client's properties, else the cluster's.
    pub async fn open(&self, session: &Session) -> Result<Box<dyn Registry>, Failure> {
        let urls = session.registry.urls();
        if let Some(url) = &self.registry {
            if !urls.is_empty() && !session.registry.names(url) {
                output::warn(&format!(
                    "{URL} has no effect, because --registry or OTTLA_REGISTRY is given"
                ));
            }
            return self.open_at(session, "--registry", url).await;
        }

        let Some((last, others)) = urls.split_last() else {
            if let Some(key) = session.registry.prefixed_url_key() {
                output::warn(&format!(
                    "{key} has no effect, and the cluster's registry is used: for another one, \
                     set {URL} or --registry"
                ));
            }
            return Ok(Box::new(session.admin.clone()));
        };

        // Several URLs are servers of one registry, so the first that answers will do.
        for url in others {
            let registry = self.open_at(session, URL, url).await?;
            if !schemas::level(&*registry, None).await.is_err_and(|error| error.is_transient()) {
                return Ok(registry);
            }
        }
        self.open_at(session, URL, last).await
    }

    /// The registry that an import from `source` fills. Until a move is done, a client's properties
    /// name the old registry, so they never choose the target.
    pub(crate) async fn open_import_target(
        &self,
        session: &Session,
        source: &str,
    ) -> Result<Box<dyn Registry>, Failure> {
        if let Some(url) = &self.registry {
            return self.open_at(session, "--registry", url).await;
        }

        if !session.registry.urls().is_empty() && !session.registry.names(source) {
            output::warn(&format!(
                "{URL} has no effect: an import goes into the cluster's registry, or into that of --registry"
            ));
        }
        Ok(Box::new(session.admin.clone()))
    }

    /// Opens `url` with the login that the client's properties have for it. `origin` is the flag or
    /// the key that has named it.
    pub(crate) async fn open_at(
        &self,
        session: &Session,
        origin: &str,
        url: &str,
    ) -> Result<Box<dyn Registry>, Failure> {
        self.open_with(session.client.env(), origin, url, session.registry.access_to(url)?).await
    }

    /// For a command that has no client.
    pub async fn open_url(
        &self,
        env: &TokioEnv,
        origin: &str,
        url: &str,
    ) -> Result<Box<dyn Registry>, Failure> {
        self.open_with(env, origin, url, Access::default()).await
    }

    async fn open_with(
        &self,
        env: &TokioEnv,
        origin: &str,
        url: &str,
        mut access: Access,
    ) -> Result<Box<dyn Registry>, Failure> {
        if let Some(file) = &self.registry_ca {
            let trust = [("ssl.truststore.location".to_owned(), file.clone())];
            client_properties::merge(&mut access.tls, trust.into());
        }

        let opened = WebRegistry::open(env, url, access).await;
        Ok(Box::new(opened.map_err(|why| Failure::Usage(format!("{origin}: {why}")))?))
    }
}

/// For `map_err`. `what` says what was not done.
pub fn refused(what: &str) -> impl FnOnce(Error) -> Failure {
    move |error| {
        let code = match error.status() {
            _ if error.is_transient() => NO_ANSWER,
            401 | 403 => NOT_ALLOWED,
            404 => NOT_FOUND,
            409 => CONFLICT,
            _ => 1,
        };
        Failure::Request { code, line: format!("{what}: {error}") }
    }
}
