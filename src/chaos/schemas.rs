//! Asks the registry of the cluster for the schemas that records name.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_admin::Admin;
use ottla_admin::schemas::resolve;
use ottla_schema::content::SchemaKey;
use ottla_schema::decoder::Source;
use ottla_schema::rest::Error;

/// The registry is away for a moment when a fault restarts its broker.
const ATTEMPTS_MAX: usize = 50;
const PAUSE: Duration = Duration::from_millis(100);

pub struct Found {
    pub key: SchemaKey,
    pub source: Source,
}

pub async fn look_up(admin: &Admin, keys: BTreeSet<SchemaKey>) -> Result<Vec<Found>, Error> {
    let mut found = Vec::new();
    let mut attempts = 1;

    for key in keys {
        let resolved = loop {
            match resolve(admin, key).await {
                Err(error) if error.is_transient() && attempts < ATTEMPTS_MAX => attempts += 1,
                resolved => break resolved?,
            }
            admin.sleep(PAUSE).await;
        };
        found.push(Found { key, source: resolved.map(Into::into) });
    }
    Ok(found)
}
