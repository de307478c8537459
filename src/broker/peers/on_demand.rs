//! Creates the topics that clients need: those that they name, and the internal ones.
//!
//! A replication factor that somebody has set is never lowered: the topic waits for enough brokers (KIP-115).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::{debug, warn};

use crate::client::envelope::Caller;
use crate::config::broker::BrokerConfig;
use crate::config::quorum::sign_of_other_nodes;
use crate::config::schemas;
use crate::config::settings::Settings;
use crate::controller::mutation_quota::OverQuota;
use crate::controller::request::Requester;
use crate::coordinator::{group, share, transaction};
use crate::env::Env;
use crate::env::clock::Clock;
use crate::metadata::image::MetadataImage;
use crate::peers::cluster::ClusterView;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use crate::protocol::wire::Text;
use crate::types::Instant;
use crate::types::bound::Bound;

const LOG_TARGET: &str = "ottla::broker::on_demand";

/// Partitions of all topics in one request to the controller, which creates all of them or none.
const CREATED_PARTITIONS_MAX: usize = 5000;

/// Clients ask for a missing topic several times a second.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const INTERNAL_TOPICS: [&str; 3] = [group::TOPIC, transaction::TOPIC, share::TOPIC];

pub(crate) struct OnDemandTopics {
    cluster: Arc<ClusterView>,
    on_demand: Mutex<OnDemand>,
}

#[derive(Default)]
struct OnDemand {
    being_created: BTreeSet<String>,
    /// By `factor_option`.
    warned_at: BTreeMap<&'static str, Instant>,
    /// The internal topics with too few copies that the log has told of.
    reported: BTreeSet<&'static str>,
}

impl OnDemandTopics {
    pub fn new(cluster: Arc<ClusterView>) -> Arc<Self> {
        Arc::new(OnDemandTopics { cluster, on_demand: Mutex::default() })
    }

    /// With a caller, the controller judges the request as that client's.
    pub(crate) fn create_missing_topics_for<'a>(
        self: &Arc<Self>,
        caller: Option<Arc<Caller>>,
        missing: impl Iterator<Item = &'a str>,
    ) {
        let requester = caller.map(|caller| Requester {
            caller,
            required: None,
            over_quota: OverQuota::Refuse,
        });
        let mut names = Vec::new();
        let mut state = self.on_demand();
        for name in missing {
            if state.being_created.len() >= self.cluster.env.bound(Bound::TopicsBeingCreated) {
                break;
            }
            if state.being_created.insert(name.to_owned()) {
                names.push(name.to_owned());
            }
        }
        drop(state);
        if names.is_empty() {
            return;
        }
        let this = self.clone();
        self.cluster.env.spawn("create-topics", async move {
            let partitions_each = this.cluster.settings().config.num_partitions.max(1) as usize;
            for some in names.chunks((CREATED_PARTITIONS_MAX / partitions_each).max(1)) {
                this.create_on_demand(some, requester.clone()).await;
                this.on_demand().being_created.retain(|name| !some.contains(name));
            }
        });
    }

    async fn create_on_demand(&self, names: &[String], requester: Option<Requester>) {
        let settings = self.cluster.settings();
        let topics = names.iter().map(|name| self.creatable(name, &settings)).collect();
        let request = CreateTopicsRequest { topics, ..CreateTopicsRequest::default() };
        for topic in self.cluster.controller.handle_for(requester, request).await.topics {
            let code = ErrorCode::from_code(topic.error_code);
            match code.unwrap_or(ErrorCode::UnknownServerError) {
                ErrorCode::None => debug!(
                    target: LOG_TARGET,
                    topic = %topic.name,
                    "topic created on demand"
                ),
                // The client asks again.
                ErrorCode::TopicAlreadyExists | ErrorCode::ThrottlingQuotaExceeded => {}
                ErrorCode::InvalidReplicationFactor => self.warn_of_few_brokers(&topic.name),
                code => {
                    let message = topic.error_message.as_deref();
                    warn!(
                        target: LOG_TARGET,
                        topic = %topic.name,
                        %code,
                        message,
                        "cannot create a topic on demand"
                    );
                }
            }
        }
    }

    /// Whether this is a single node, and nothing in its options says that others will join.
    pub(crate) fn stays_alone(&self, Settings { layers, config, .. }: &Settings) -> bool {
        let expects_others =
            self.cluster.quorum.can_be_joined() && sign_of_other_nodes(config, layers).is_some();
        self.cluster.is_alone() && !expects_others
    }

    fn creatable(&self, name: &str, settings: &Settings) -> CreatableTopic {
        let mut topic = configured(name, &settings.config);
        if settings.layers.startup(factor_option(name)).is_some() {
            return topic;
        }
        if !INTERNAL_TOPICS.contains(&name) {
            // The controller's default, which somebody may have set there.
            topic.replication_factor = -1;
        } else if self.stays_alone(settings) {
            // Kafka's default of 3 would leave a single node without groups and transactions.
            topic.replication_factor = 1;
        }
        topic
    }

    fn warn_of_few_brokers(&self, topic: &str) {
        let (now, option) = (self.cluster.env.clock().now(), factor_option(topic));
        let warned_at = &mut self.on_demand().warned_at;
        if warned_at.get(option).is_none_or(|at| now.since(*at) >= WARNING_INTERVAL) {
            warned_at.insert(option, now);
            let brokers = self.cluster.image().brokers_alive().count();
            warn!(
                target: LOG_TARGET,
                topic,
                brokers,
                option,
                "a topic is not created yet: its replication factor is \
                higher than the number of brokers. Start more brokers, or lower the option"
            );
        }
    }

    /// Warns once of an internal topic that has fewer replicas than configured, as after a single node has grown.
    pub(crate) fn warn_of_missing_copies(&self, image: &MetadataImage) {
        let settings = self.cluster.settings();
        let of_registry = image.registry_owner(schemas::TOPIC).map(|_| schemas::TOPIC);
        for name in INTERNAL_TOPICS.into_iter().chain(of_registry) {
            let Some(topic) = image.topic(name) else { continue };
            let replicas = topic.partitions.iter().map(|(_, it)| it.replicas.len()).min();
            let replicas = replicas.unwrap_or(0);
            let is_of_registry = name == schemas::TOPIC;
            let option =
                if is_of_registry { schemas::REPLICATION_FACTOR } else { factor_option(name) };
            let wanted = match name {
                group::TOPIC => settings.config.offsets_topic_replication_factor,
                share::TOPIC => settings.config.share_coordinator_state_topic_replication_factor,
                schemas::TOPIC => settings.layers.schema_registry_replication_factor(),
                _ => settings.config.transaction_state_log_replication_factor,
            };
            let is_wanted =
                settings.layers.startup(option).is_some() || image.brokers.len() > replicas;
            if replicas >= wanted as usize || !is_wanted {
                self.on_demand().reported.remove(name);
            } else if self.on_demand().reported.insert(name) {
                warn!(
                    target: LOG_TARGET,
                    topic = name,
                    replicas,
                    wanted,
                    option,
                    "an internal topic has fewer replicas \
                    than configured; add some with `ottla cluster reassign`"
                );
            }
        }
    }

    fn on_demand(&self) -> MutexGuard<'_, OnDemand> {
        self.on_demand.lock().expect("nothing panics while it holds the topics")
    }
}

/// The option with the replication factor of a topic.
fn factor_option(topic: &str) -> &'static str {
    match topic {
        group::TOPIC => "offsets.topic.replication.factor",
        transaction::TOPIC => "transaction.state.log.replication.factor",
        share::TOPIC => "share.coordinator.state.topic.replication.factor",
        _ => "default.replication.factor",
    }
}

/// How a topic is created that a client needs and that does not exist.
fn configured(name: &str, config: &BrokerConfig) -> CreatableTopic {
    let topic = CreatableTopic {
        name: Text::new(name),
        num_partitions: -1,
        replication_factor: config.default_replication_factor as i16,
        ..CreatableTopic::default()
    };
    let with = |num_partitions, replication_factor, configs: &[(&'static str, &str)]| {
        let configs = configs.iter().map(|(name, value)| CreatableTopicConfig {
            name: Text::from(*name),
            value: Some(Text::new(value)),
        });
        let configs = configs.collect();
        CreatableTopic { num_partitions, replication_factor, configs, ..topic.clone() }
    };
    match name {
        group::TOPIC => with(
            config.offsets_topic_num_partitions,
            config.offsets_topic_replication_factor,
            &[
                ("cleanup.policy", "compact"),
                ("compression.type", "producer"),
                ("segment.bytes", &config.offsets_topic_segment_bytes.to_string()),
            ],
        ),
        transaction::TOPIC => with(
            config.transaction_state_log_num_partitions,
            config.transaction_state_log_replication_factor,
            &[
                ("cleanup.policy", "compact"),
                ("compression.type", "uncompressed"),
                ("min.insync.replicas", &config.transaction_state_log_min_isr.to_string()),
                ("segment.bytes", &config.transaction_state_log_segment_bytes.to_string()),
                ("unclean.leader.election.enable", "false"),
            ],
        ),
        share::TOPIC => with(
            config.share_coordinator_state_topic_num_partitions,
            config.share_coordinator_state_topic_replication_factor,
            &[
                ("cleanup.policy", "delete"),
                ("compression.type", "producer"),
                ("min.insync.replicas", &config.share_coordinator_state_topic_min_isr.to_string()),
                ("retention.bytes", "-1"),
                ("retention.ms", "-1"),
                ("segment.bytes", &config.share_coordinator_state_topic_segment_bytes.to_string()),
            ],
        ),
        _ => topic,
    }
}
