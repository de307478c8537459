//! Serves the calls to the schema registry on any node: the leader of `_schemas` decides, and the others forward.
//!
//! **Invariant.** A change whose outcome is unknown is not sent again: its caller decides that.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_admin::schemas::web::WebRegistry;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::limits::bound::Bound;
use ottla_base::metrics::Counter;
use ottla_base::metrics::exposition::Exposition;
use ottla_base::types::{NodeId, TopicId};
use ottla_config::values::schemas::{
    OWNER, PINNED, REPLICATION_FACTOR, SchemaRules, TOPIC, initial_options,
};
use ottla_coordinator::driver::{Coordinator, Options};
use ottla_coordinator::schemas::read::{self, no_schema};
use ottla_coordinator::schemas::request::{Change, Read, Request, Route, View, route};
use ottla_coordinator::schemas::{Counts, FIRST_OWNER, Registry, access};
use ottla_metadata::authorizer::Access;
use ottla_metadata::delta::MetadataDelta;
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use ottla_protocol::records::compression::Codec;
use ottla_protocol::wire::Text;
use ottla_schema::content::SchemaKey;
use ottla_schema::rest::{Call, Error, Method, Reply, code};
use ottla_security::acl::Operation;
use ottla_security::principal::Principal;
use ottla_storage::partition::led_partition::LedPartition;
use serde_json::json;
use tokio::sync::OnceCell;

use self::cache::SchemaCache;
use self::confirmation::Confirmations;
use crate::peers::cluster::ClusterView;
use crate::peers::on_demand::OnDemandTopics;
use crate::peers::peer_call::{PeerCall, PeerReply, SchemaCall, SchemaUser};

mod cache;
mod confirmation;
mod leader;
pub(crate) mod resolution;

const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Connections to the leader. Each carries one call at a time.
const LANES: u32 = 8;
const LOAD_BYTES: u32 = 1 << 20;
/// Between two records that confirm the leader, and between two questions whether the topic exists.
const LEADER_CONFIRMATION_INTERVAL: Duration = Duration::from_millis(2);
const ABSENCE_CONFIRMATION_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) type SchemaCoordinator = Coordinator<Registry, LedPartition>;

pub struct Schemas {
    cluster: Arc<ClusterView>,
    cluster_id: String,
    on_demand: Arc<OnDemandTopics>,
    pub(super) coordinator: Arc<SchemaCoordinator>,
    leadership: Confirmations,
    absence: Confirmations,
    cache: SchemaCache,
    external: OnceCell<WebRegistry<DynEnv>>,
    /// Of the topics that demand schemas. Most clusters have none, and `has_rules` spares them the look.
    rules: ArcSwap<BTreeMap<TopicId, SchemaRules>>,
    has_rules: AtomicBool,
    next_lane: AtomicU32,
    pub meters: SchemaMeters,
}

#[derive(Default)]
pub struct SchemaMeters {
    pub requests: Counter,
    pub failures: Counter,
    pub invalid_records: Counter,
    pub unchecked_records: Counter,
}

/// Who has sent a call.
#[derive(Clone)]
pub struct User {
    pub principal: Principal,
    pub host: IpAddr,
}

/// Where the state of the registry is.
enum Location {
    Here,
    At(NodeId),
    /// The cluster has never had a schema.
    NoTopic,
}

/// The outcome of one attempt.
enum Attempt<T> {
    Final(Result<T, Error>),
    /// Nothing was changed.
    Retry(Error),
}

impl Schemas {
    pub(super) fn new(
        cluster: &Arc<ClusterView>,
        cluster_id: &str,
        on_demand: &Arc<OnDemandTopics>,
    ) -> Schemas {
        let options = Options {
            topic: TOPIC,
            machine: (),
            compression: Codec::None.into(),
            commit_timeout: cluster.env.duration(Bound::SchemaCommit),
            load_bytes: LOAD_BYTES,
            memory_bytes_max: cluster.settings().config.coordinator_memory_max_bytes as usize,
        };
        Schemas {
            cluster: cluster.clone(),
            cluster_id: cluster_id.to_owned(),
            on_demand: on_demand.clone(),
            coordinator: Arc::new(Coordinator::new(&cluster.env, options)),
            leadership: Confirmations::new(LEADER_CONFIRMATION_INTERVAL),
            absence: Confirmations::new(ABSENCE_CONFIRMATION_INTERVAL),
            cache: SchemaCache::default(),
            external: OnceCell::new(),
            rules: ArcSwap::default(),
            has_rules: AtomicBool::new(false),
            next_lane: AtomicU32::new(0),
            meters: SchemaMeters::default(),
        }
    }

    /// To be called before the image is published.
    pub(crate) fn on_image(&self, delta: &MetadataDelta, image: &MetadataImage) {
        if delta.configs_changed.is_empty() && delta.topics_removed.is_empty() {
            return;
        }

        let topics = image.configs.keys().filter(|resource| resource.kind == ConfigResource::TOPIC);
        let rules = topics.filter_map(|topic| {
            Some((image.topic(&topic.name)?.id, image.schema_rules(&topic.name)?))
        });
        let rules = BTreeMap::from_iter(rules);

        let has_rules = !rules.is_empty();
        self.rules.store(Arc::new(rules));
        self.has_rules.store(has_rules, Ordering::Release);
        if image.registry_owner(TOPIC) != self.cluster.image().registry_owner(TOPIC) {
            self.cache.clear();
        }
    }

    pub(crate) fn rules_of(&self, topic: TopicId) -> Option<SchemaRules> {
        self.has_rules.load(Ordering::Acquire).then(|| self.rules.load().get(&topic).copied())?
    }

    pub async fn serve(&self, user: &User, call: &Call) -> Reply {
        let reply = self.route(user, call).await;
        if call.method == Method::Delete {
            self.cache.clear();
        }

        self.meters.requests.add(1);
        self.meters.failures.add(reply.as_ref().is_err_and(|error| error.status() >= 500).into());
        reply
    }

    /// For the console, which shows the registry that decodes its records.
    pub(crate) async fn serve_any_registry(&self, user: &User, call: &Call) -> Reply {
        let Some(external) = self.external().await? else { return self.serve(user, call).await };

        access::check_cluster(&self.access(user), Operation::Describe)?;
        if matches!(route(call)?, Route::Request(request) if request.may_change()) {
            return Err(Error::new(
                code::NOT_PERMITTED,
                "the console changes nothing in another registry",
            ));
        }
        external.send(call).await
    }

    async fn route(&self, user: &User, call: &Call) -> Reply {
        let request = match route(call)? {
            Route::Constant(json) => return Ok(json.to_owned()),
            Route::ClusterId => return Ok(self.cluster_id_json()),
            Route::Request(request) => request,
        };
        if let Request::Read(Read::Schema {
            key,
            view: view @ View { form: None, .. },
            with_max_id: false,
        }) = request
        {
            return self.serve_by_id(user, key, view).await;
        }

        self.retry(self.wait_max(), || Box::pin(self.attempt(user, call, &request))).await
    }

    fn wait_max(&self) -> Duration {
        self.cluster.env.duration(Bound::SchemaCall)
    }

    /// Tools tell registries apart by it. A cluster has one registry, which has Confluent's default name.
    fn cluster_id_json(&self) -> String {
        let clusters =
            json!({"kafka-cluster": self.cluster_id, "schema-registry-cluster": "schema-registry"});
        json!({"id": "", "scope": {"path": [], "clusters": clusters}}).to_string()
    }

    async fn serve_by_id(&self, user: &User, key: SchemaKey, view: View) -> Reply {
        let access = self.access(user);
        let mut found = self.resolve_here(key).await?;
        if found.as_ref().is_some_and(|schema| !resolution::may_read(&access, schema)) {
            found = self.ask_leader(key, resolution::Freshness::Confirmed, self.wait_max()).await?;
        }

        let schema = found.ok_or_else(|| no_schema(key))?;
        access::check_any(&access, schema.readers.iter().map(String::as_str))?;
        Ok(match view.is_bare {
            true => schema.content.text.clone(),
            false => read::body(&schema.content, schema.guid).to_string(),
        })
    }

    async fn retry<T: Send, F: Future<Output = Attempt<T>> + Send>(
        &self,
        limit: Duration,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Error> {
        let clock = self.cluster.env.clock();
        let deadline = clock.now().after(limit);
        loop {
            let late = || {
                Error::new(
                    code::TIMED_OUT,
                    format!("the leader of {TOPIC} has not answered in time: retry"),
                )
            };
            match clock.timeout(deadline.since(clock.now()), attempt()).await.map_err(|_| late())? {
                Attempt::Final(outcome) => return outcome,
                Attempt::Retry(error) if clock.now().after(2 * RETRY_INTERVAL) >= deadline => {
                    return Err(error);
                }
                Attempt::Retry(_) => clock.sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn attempt(&self, user: &User, call: &Call, request: &Request) -> Attempt<String> {
        match self.locate().await {
            Err(attempt) => attempt,
            Ok(Location::Here) => self.decide(user, request).await,
            Ok(Location::NoTopic) => self.decide_without_topic(user, request).await,
            Ok(Location::At(leader)) => {
                let user = SchemaUser {
                    kind: user.principal.kind().to_owned(),
                    name: user.principal.name().to_owned(),
                    host: user.host,
                };
                match self
                    .forward(leader, SchemaCall::Rest(user, call.clone()), request.may_change())
                    .await
                {
                    Ok(PeerReply::Rest(reply)) => Attempt::Final(reply),
                    Ok(_) => Attempt::Retry(no_leader()),
                    Err(attempt) => attempt,
                }
            }
        }
    }

    async fn locate<T>(&self) -> Result<Location, Attempt<T>> {
        if self.cluster.image().topic(TOPIC).is_none() {
            // Another node may just have created it.
            let current = || async { self.cluster.current_image().await.map(drop) };
            self.absence.confirm(self.cluster.env.clock(), current).await.map_err(|error| {
                Attempt::Retry(Error::new(
                    code::NO_LEADER,
                    format!("the controller does not answer: {error}"),
                ))
            })?;
        }

        let image = self.cluster.image();
        let Some(topic) = image.topic(TOPIC) else { return Ok(Location::NoTopic) };
        if image.registry_owner(TOPIC).is_none() {
            let message = format!(
                "{TOPIC} belongs to another registry: name that by --registry or schema.registry.external.url, or stop it and run `ottla schema adopt`"
            );
            return Err(Attempt::Final(Err(Error::new(code::STORE_FAILED, message))));
        }
        match topic.partition(0).and_then(|partition| partition.leader) {
            Some(leader) if leader == self.cluster.node => Ok(Location::Here),
            Some(leader) => Ok(Location::At(leader)),
            None => Err(Attempt::Retry(no_leader())),
        }
    }

    async fn forward<T>(
        &self,
        leader: NodeId,
        call: SchemaCall,
        may_change: bool,
    ) -> Result<PeerReply, Attempt<T>> {
        let peer = self.cluster.address_of(leader).ok_or_else(|| Attempt::Retry(no_leader()))?;
        // A look-up for a producer must not wait behind a slow comparison.
        let purpose = if matches!(call, SchemaCall::Rest(..)) { "schemas" } else { "schema-ids" };
        let lane = self.next_lane.fetch_add(1, Ordering::Relaxed) % LANES;

        let sent = self
            .cluster
            .call_peer_in_lane(&peer, purpose, lane, PeerCall::Schemas(call), self.wait_max())
            .await;
        sent.map_err(|error| {
            let message =
                format!("broker {}, which leads {TOPIC}, does not answer: {error}", leader.0);
            let failure = Error::new(code::NOT_FORWARDED, message);
            if may_change && !error.is_definite() {
                Attempt::Final(Err(failure))
            } else {
                Attempt::Retry(failure)
            }
        })
    }

    /// Only who may make the first change creates the topic.
    async fn decide_without_topic(&self, user: &User, request: &Request) -> Attempt<String> {
        let access = self.access(user);
        let allowed = match request {
            Request::Submit(submission) if request.may_change() => submission.check_access(&access),
            Request::Change(change) if Change::needs_log(change) => change.check_access(&access),
            _ => return Attempt::Final(self.answer_from_nothing(user, request).await),
        };

        match allowed {
            Ok(()) => Attempt::Retry(self.create_topic().await.err().unwrap_or_else(no_leader)),
            Err(refusal) => Attempt::Final(Err(refusal)),
        }
    }

    async fn create_topic(&self) -> Result<(), Error> {
        let settings = self.cluster.settings();
        let replication_factor = self.on_demand.own_factor(TOPIC, &settings);

        let initial = initial_options(replication_factor as usize);
        let configs = PINNED.into_iter().chain(initial).chain([(OWNER, FIRST_OWNER)]);
        let configs = configs.map(|(name, value)| CreatableTopicConfig {
            name: name.into(),
            value: Some(value.into()),
        });
        let topic = CreatableTopic {
            name: Text::new(TOPIC),
            num_partitions: 1,
            replication_factor,
            configs: configs.collect(),
            ..CreatableTopic::default()
        };

        let request = CreateTopicsRequest { topics: vec![topic], ..CreateTopicsRequest::default() };
        let results = self.cluster.controller.handle_for(None, request).await.topics;
        let Some(failed) = results.iter().find(|result| result.error_code != 0) else {
            return Ok(());
        };

        let error =
            ErrorCode::from_code(failed.error_code).unwrap_or(ErrorCode::UnknownServerError);
        let why = match error {
            ErrorCode::InvalidReplicationFactor => {
                format!(
                    "start {replication_factor} brokers, or set {REPLICATION_FACTOR} to a lower number"
                )
            }
            _ => failed.error_message.as_deref().unwrap_or(error.name()).to_owned(),
        };
        Err(Error::new(code::STORE_FAILED, format!("{TOPIC} cannot be created: {why}")))
    }

    fn access(&self, user: &User) -> Access {
        let now = || self.cluster.env.clock().now();
        self.cluster.controller.authorizer().access(
            (&user.principal, user.host),
            "SchemaRegistry",
            now,
        )
    }

    pub(crate) fn write_metrics(&self, out: &mut Exposition) {
        let SchemaMeters { requests, failures, invalid_records, unchecked_records } = &self.meters;
        out.counter(
            "ottla_schema_requests_total",
            "Requests to the schema registry that this node has answered.",
            requests.get(),
        );
        out.counter(
            "ottla_schema_failed_requests_total",
            "Requests to the schema registry that have ended with a status of 500.",
            failures.get(),
        );
        let help =
            "Produced records without a valid schema, whether they were refused or only counted.";
        out.counter("ottla_schema_invalid_records_total", help, invalid_records.get());
        let help = "Produced records that the mode report admitted although validation could not check them.";
        out.counter("ottla_schema_unchecked_records_total", help, unchecked_records.get());

        let is_responsive = !self.coordinator.has_blocked_shard();
        let counts = is_responsive
            .then(|| self.coordinator.read(Some(0), |registry, _| registry.counts()).ok());
        let Counts { subjects, versions, unreadable } = counts.flatten().unwrap_or_default();
        out.gauge(
            "ottla_schema_subjects",
            "Subjects, also soft-deleted ones. Only the leader of _schemas counts them.",
            subjects as u64,
        );
        out.gauge(
            "ottla_schema_versions",
            "Versions of all subjects, also soft-deleted ones.",
            versions as u64,
        );
        out.gauge(
            "ottla_schema_unreadable_records",
            "Records of _schemas that its leader could not read, and has skipped.",
            unreadable,
        );
    }
}

fn no_leader() -> Error {
    Error::new(
        code::NO_LEADER,
        format!("{TOPIC} has no leader that serves: see `ottla cluster health`, and retry"),
    )
}
