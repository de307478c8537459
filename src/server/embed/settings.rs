//! What the builders of a node and of a cluster collect, and how it becomes a configuration.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ottla_config::layers::Origin;
use ottla_config::sources::builder::{ConfigBuilder, StartupConfig};
use ottla_config::values::schemas;
use tracing::warn;

use super::error::Error;
use super::resources::ReservedPort;

/// Far more than any machine has cores.
const WORKER_THREADS_MAX: usize = 1024;

#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) options: BTreeMap<String, String>,
    pub(super) data_dir: Option<PathBuf>,
    pub(super) timeout: Duration,
    pub(super) worker_threads: usize,
    pub(super) has_schema_registry: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        let (timeout, worker_threads) = (Duration::from_secs(60), 2);
        Settings {
            options: BTreeMap::new(),
            data_dir: None,
            timeout,
            worker_threads,
            has_schema_registry: false,
        }
    }
}

impl Settings {
    /// The first of `names` that the user has set.
    pub(super) fn first_set<'a>(&self, names: &[&'a str]) -> Option<&'a str> {
        names.iter().copied().find(|name| self.options.contains_key(*name))
    }

    /// The option for the listener of the schema registry, if that is wanted. Its port is added to `ports`.
    pub(super) fn registry_listener(
        &self,
        ports: &mut Vec<ReservedPort>,
    ) -> Result<Option<(&'static str, String)>, Error> {
        if !self.has_schema_registry {
            return Ok(None);
        }

        let port = ReservedPort::new()?;
        let address = port.address.to_string();
        ports.push(port);
        Ok(Some((schemas::LISTENER, address)))
    }

    /// The user's options over `defaults`. An unknown option is an error. The environment is not read.
    pub(super) fn configure(&self, defaults: &[(&str, String)]) -> Result<StartupConfig, Error> {
        if !(1..=WORKER_THREADS_MAX).contains(&self.worker_threads) {
            let count = self.worker_threads;
            let message = format!("worker_threads is {count}; allowed: 1 to {WORKER_THREADS_MAX}");
            return Err(Error::config(message));
        }
        let mut builder = ConfigBuilder::default();
        let mut set = |name: &str, value: &str| {
            builder.set(name, value, Origin::File { path: "the builder".to_owned(), line: None });
        };
        // The members of a test's group come at once.
        set("group.initial.rebalance.delay.ms", "0");
        defaults.iter().for_each(|(name, value)| set(name, value));
        self.options.iter().for_each(|(name, value)| set(name, value));
        let start = builder
            .build("localhost", true)
            .map_err(|errors| Error::Config(errors.iter().map(ToString::to_string).collect()))?;
        for warning in &start.warnings {
            warn!("{warning}");
        }
        Ok(start)
    }
}

/// The value of `log.dirs` that names this one directory.
pub(super) fn log_dirs(path: &Path) -> Result<String, Error> {
    let text = path.to_str().filter(|text| !text.contains(',') && text.trim() == *text);
    text.map(str::to_owned).ok_or_else(|| {
        Error::config(format!(
            "the path of the data directory '{}' must be UTF-8, without a comma or a trailing space",
            path.display()
        ))
    })
}
