//! Finds the schema that a record names: in the cache, at the leader of `_schemas`, or in another registry.

use std::sync::Arc;
use std::time::Duration;

use ottla_admin::schemas;
use ottla_admin::schemas::web::{self, WebRegistry};
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_config::values::schemas::{EXTERNAL_URL, RegistryUrl, TOPIC};
use ottla_coordinator::schemas::access;
use ottla_metadata::authorizer::Access;
use ottla_schema::content::{Resolved, SchemaKey};
use ottla_schema::decoder::Source;
use ottla_schema::rest::{Error, code};
use ottla_security::acl::Operation;

use super::cache::Cached;
use super::leader::unavailable;
use super::{Attempt, Location, Schemas, no_leader};
use crate::peers::peer_call::{PeerReply, Resolution, SchemaCall};

/// Who has a stale copy, or can show bytes instead, waits no longer.
const SHORT_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// Its subjects may be a few seconds old, and older while the registry does not answer. An absence is current.
    Recent,
    /// Everything that was acknowledged before the call counts.
    Confirmed,
}

pub(crate) type Found = Result<Option<Arc<Resolved>>, Error>;

pub(crate) fn may_read(access: &Access, schema: &Resolved) -> bool {
    schema.readers.iter().any(|subject| access::allows(access, Operation::Describe, subject))
}

impl Schemas {
    pub(super) async fn external(&self) -> Result<Option<&WebRegistry<DynEnv>>, Error> {
        let Some(RegistryUrl(url)) =
            self.cluster.settings().config.schema_registry_external_url.clone()
        else {
            return Ok(None);
        };
        let opened = self
            .external
            .get_or_try_init(|| WebRegistry::open(&self.cluster.env, &url, web::Access::default()))
            .await;
        opened
            .map(Some)
            .map_err(|why| Error::new(code::STORE_FAILED, format!("{EXTERNAL_URL}: {why}")))
    }

    pub(crate) fn has_external(&self) -> bool {
        self.cluster.settings().config.schema_registry_external_url.is_some()
    }

    /// Whether a refusal of a record may tell this user what is in the schema.
    pub(crate) fn may_explain(&self, access: &Access, schema: &Resolved) -> bool {
        if !self.has_external() {
            return may_read(access, schema);
        }

        // Another registry names no readers. The console shows all its schemas to these users.
        let may_describe = |subject: &String| access::allows(access, Operation::Describe, subject);
        access.allows_cluster(Operation::Describe) || schema.subjects.iter().any(may_describe)
    }

    /// A copy that needs no question to the registry.
    pub(crate) fn fresh(&self, key: SchemaKey) -> Option<Arc<Resolved>> {
        match self.cache.get(key, self.cluster.env.clock().now()) {
            Cached::Fresh(schema) => Some(schema),
            _ => None,
        }
    }

    /// For the built-in registry's own API. With another registry, the cache is that one's.
    pub(super) async fn resolve_here(&self, key: SchemaKey) -> Found {
        let wait_max = self.wait_max();
        match self.has_external() {
            true => self.ask_leader(key, Freshness::Recent, wait_max).await,
            false => self.resolve(key, Freshness::Recent, wait_max).await,
        }
    }

    pub(crate) async fn resolve(
        &self,
        key: SchemaKey,
        freshness: Freshness,
        limit: Duration,
    ) -> Found {
        let clock = self.cluster.env.clock();
        let stale = match self.cache.get(key, clock.now()) {
            _ if freshness == Freshness::Confirmed => None,
            Cached::Fresh(schema) => return Ok(Some(schema)),
            Cached::Stale(schema) => Some(schema),
            Cached::RecentlyAbsent | Cached::Unknown => None,
        };

        let limit = if stale.is_some() { limit.min(SHORT_WAIT) } else { limit };
        let found = match Box::pin(self.ask(key, freshness, limit)).await {
            Ok(found) => found,
            Err(error) => Some(stale.ok_or(error)?),
        };
        Ok(self.cache.put(key, found, clock.now()))
    }

    /// For a decoder, which shows the bytes of what it cannot find. `None` if the registry must be asked.
    pub(crate) fn known_to_decoder(&self, key: SchemaKey) -> Option<Source> {
        match self.cache.get(key, self.cluster.env.clock().now()) {
            Cached::Fresh(schema) => Some(Some(schema)),
            Cached::RecentlyAbsent => Some(None),
            _ if self.cluster.image().registry_owner(TOPIC).is_none() && !self.has_external() => {
                Some(None)
            }
            Cached::Stale(_) | Cached::Unknown => None,
        }
    }

    pub(crate) async fn resolve_for_decoder(&self, key: SchemaKey) -> Found {
        self.resolve(key, Freshness::Recent, SHORT_WAIT).await
    }

    async fn ask(&self, key: SchemaKey, freshness: Freshness, limit: Duration) -> Found {
        let Some(external) = self.external().await? else {
            return self.ask_leader(key, freshness, limit).await;
        };

        let resolving = schemas::resolve_with_subjects(external, key);
        let late = |_| {
            Error::new(
                code::TIMED_OUT,
                format!("the registry of {EXTERNAL_URL} has not answered in time"),
            )
        };
        Ok(self.cluster.env.clock().timeout(limit, resolving).await.map_err(late)??.map(Arc::new))
    }

    pub(super) async fn ask_leader(
        &self,
        key: SchemaKey,
        freshness: Freshness,
        limit: Duration,
    ) -> Found {
        let Resolution { schema, max_id } =
            self.retry(limit, || Box::pin(self.attempt_to_resolve(key, freshness))).await?;
        if schema.is_none() && !self.has_external() {
            self.cache.on_max_id(max_id, self.cluster.env.clock().now());
        }
        Ok(schema.map(Arc::from))
    }

    async fn attempt_to_resolve(
        &self,
        key: SchemaKey,
        freshness: Freshness,
    ) -> Attempt<Resolution> {
        match self.locate().await {
            Err(attempt) => attempt,
            Ok(Location::NoTopic) => Attempt::Final(Ok(Resolution { schema: None, max_id: 0 })),
            Ok(Location::Here) => match self.resolve_as_leader(key, freshness).await {
                Ok(resolution) => Attempt::Final(Ok(resolution)),
                Err(error) => Attempt::Retry(unavailable(error)),
            },
            Ok(Location::At(leader)) => {
                let call =
                    SchemaCall::Resolve { key, is_confirmed: freshness == Freshness::Confirmed };
                match self.forward(leader, call, false).await {
                    Ok(PeerReply::Schema(resolution)) => Attempt::Final(Ok(resolution)),
                    Ok(_) => Attempt::Retry(no_leader()),
                    Err(attempt) => attempt,
                }
            }
        }
    }
}
