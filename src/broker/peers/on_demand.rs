//! Creates the topics that clients need: those that they name, and the internal ones.
//!
//! A replication factor is never lowered: the topic waits for enough brokers (KIP-115).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;
use ottla_base::types::Instant;
use ottla_client::envelope::Caller;
use ottla_config::settings::Settings;
use ottla_config::values::quorum::sign_of_other_nodes;
use ottla_config::values::replicas::{FACTOR, FULL_FACTOR, MIN_ISR, own_factor_option};
use ottla_controller::mutation_quota::OverQuota;
use ottla_controller::request::Requester;
use ottla_coordinator::{group, share, transaction};
use ottla_metadata::topic::Topic;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use ottla_protocol::wire::Text;
use tracing::{debug, warn};

use crate::peers::cluster::ClusterView;

/// Partitions of all topics in one request to the controller, which creates all of them or none.
const CREATED_PARTITIONS_MAX: usize = 5000;

/// Clients ask for a missing topic several times a second.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct OnDemandTopics {
    cluster: Arc<ClusterView>,
    on_demand: Mutex<OnDemand>,
}

#[derive(Default)]
struct OnDemand {
    being_created: BTreeSet<String>,
    /// By the option that has the replication factor.
    warned_at: BTreeMap<&'static str, Instant>,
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
                    topic = %topic.name,
                    "topic created on demand"
                ),
                // The client asks again.
                ErrorCode::TopicAlreadyExists | ErrorCode::ThrottlingQuotaExceeded => {}
                ErrorCode::InvalidReplicationFactor => self.warn_of_few_brokers(&topic.name),
                code => {
                    let message = topic.error_message.as_deref();
                    warn!(
                        topic = %topic.name,
                        %code,
                        message,
                        "cannot create a topic on demand"
                    );
                }
            }
        }
    }

    /// The replication factor of a topic that the cluster creates for itself.
    ///
    /// The broker decides that, and not the controller, whose `default.replication.factor` may be 1.
    pub(crate) fn own_factor(&self, topic: &str, settings: &Settings) -> i16 {
        let Settings { layers, config, .. } = settings;
        if layers.startup(factor_option(topic)).is_some() {
            return match topic {
                group::TOPIC => config.offsets_topic_replication_factor,
                transaction::TOPIC => config.transaction_state_log_replication_factor,
                share::TOPIC => config.share_coordinator_state_topic_replication_factor,
                _ => config.schema_registry_replication_factor as i16,
            };
        }

        let by_default = self.cluster.default_replication_factor();
        let expects_others =
            self.cluster.quorum.can_be_joined() && sign_of_other_nodes(config, layers).is_some();
        if self.cluster.is_alone() && !expects_others {
            return by_default as i16;
        }

        // Brokers that are no controllers are unknown until they register, and the first one that
        // does must not become the only home of all groups.
        let of_other_topics = layers.chosen_replicas(FACTOR).unwrap_or(0);
        by_default.max(of_other_topics).clamp(2, FULL_FACTOR) as i16
    }

    fn creatable(&self, name: &str, settings: &Settings) -> CreatableTopic {
        let replication_factor = match settings.layers.startup(FACTOR) {
            _ if Topic::is_internal(name) => self.own_factor(name, settings),
            Some(_) => settings.config.default_replication_factor as i16,
            // The controller's default, which somebody may have set there.
            None => -1,
        };
        configured(name, replication_factor, settings)
    }

    fn warn_of_few_brokers(&self, topic: &str) {
        let (now, option) = (self.cluster.env.clock().now(), factor_option(topic));
        let warned_at = &mut self.on_demand().warned_at;
        if warned_at.get(option).is_none_or(|at| now.since(*at) >= WARNING_INTERVAL) {
            warned_at.insert(option, now);
            let brokers = self.cluster.image().brokers_alive().count();
            warn!(
                topic,
                brokers,
                option,
                "a topic is not created yet: its replication factor is \
                higher than the number of brokers. Start more brokers, or set the option to a lower number"
            );
        }
    }

    fn on_demand(&self) -> MutexGuard<'_, OnDemand> {
        self.on_demand.lock().expect("nothing panics while it holds the topics")
    }
}

/// The option with the replication factor of a topic.
fn factor_option(topic: &str) -> &'static str {
    own_factor_option(topic).unwrap_or(FACTOR)
}

/// How a topic is created that a client needs and that does not exist.
fn configured(name: &str, replication_factor: i16, settings: &Settings) -> CreatableTopic {
    let Settings { layers, config, .. } = settings;
    let option = |name: &'static str, value: String| CreatableTopicConfig {
        name: Text::from(name),
        value: Some(Text::from(value)),
    };
    // Kafka's default of 2 would stop a topic with two replicas whenever one of them restarts.
    let min_isr = |broker_option: &str, value: i32| {
        let applies =
            layers.startup(broker_option).is_some() || replication_factor as usize >= FULL_FACTOR;
        applies.then(|| option(MIN_ISR, value.to_string()))
    };
    let with = |num_partitions,
                configs: &[(&'static str, &str)],
                min_isr: Option<CreatableTopicConfig>| {
        let configs = configs.iter().map(|&(name, value)| option(name, value.to_owned()));
        CreatableTopic {
            name: Text::new(name),
            num_partitions,
            replication_factor,
            configs: configs.chain(min_isr).collect(),
            ..CreatableTopic::default()
        }
    };

    match name {
        group::TOPIC => with(
            config.offsets_topic_num_partitions,
            &[
                ("cleanup.policy", "compact"),
                ("compression.type", "producer"),
                ("segment.bytes", &config.offsets_topic_segment_bytes.to_string()),
            ],
            None,
        ),
        transaction::TOPIC => with(
            config.transaction_state_log_num_partitions,
            &[
                ("cleanup.policy", "compact"),
                ("compression.type", "uncompressed"),
                ("segment.bytes", &config.transaction_state_log_segment_bytes.to_string()),
                ("unclean.leader.election.enable", "false"),
            ],
            min_isr("transaction.state.log.min.isr", config.transaction_state_log_min_isr),
        ),
        share::TOPIC => with(
            config.share_coordinator_state_topic_num_partitions,
            &[
                ("cleanup.policy", "delete"),
                ("compression.type", "producer"),
                ("retention.bytes", "-1"),
                ("retention.ms", "-1"),
                ("segment.bytes", &config.share_coordinator_state_topic_segment_bytes.to_string()),
            ],
            min_isr(
                "share.coordinator.state.topic.min.isr",
                config.share_coordinator_state_topic_min_isr.into(),
            ),
        ),
        _ => with(-1, &[], None),
    }
}
