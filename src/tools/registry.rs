//! The way to a schema registry, for the commands that read or write by schemas.

use clap::Args;
use ottla_admin::Admin;
use ottla_admin::schemas::Registry;
use ottla_admin::schemas::web::WebRegistry;
use ottla_os::TokioEnv;
use ottla_schema::schema::rest::Error;

use super::failure::Failure;
use super::refusal::{CONFLICT, NO_ANSWER, NOT_ALLOWED, NOT_FOUND};

#[derive(Args, Clone, Debug, Default)]
pub struct RegistryFlags {
    /// Use the schema registry at this URL, which may have USER:PASSWORD@ [default: the one in the cluster]
    #[arg(long, global = true, value_name = "URL", env = "OTTLA_REGISTRY", hide_env_values = true)]
    #[arg(help_heading = "Connection")]
    pub registry: Option<String>,
    /// The certificates that a registry with https is trusted by, in PEM [default: those of the system]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Connection")]
    pub registry_ca: Option<String>,
}

impl RegistryFlags {
    pub async fn open(&self, env: &TokioEnv, admin: &Admin) -> Result<Box<dyn Registry>, Failure> {
        match &self.registry {
            Some(url) => self.open_url(env, "--registry", url).await,
            None => Ok(Box::new(admin.clone())),
        }
    }

    pub async fn open_url(
        &self,
        env: &TokioEnv,
        flag: &str,
        url: &str,
    ) -> Result<Box<dyn Registry>, Failure> {
        let opened = WebRegistry::open(env, url, self.registry_ca.as_deref()).await;
        Ok(Box::new(opened.map_err(|why| Failure::Usage(format!("{flag}: {why}")))?))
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
