//! Changes the options of a running broker: by the metadata, or by a new reading of its configuration and
//! certificates.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_base::types::cold::ColdCollect;
use ottla_config::checks::alter::ResourceType;
use ottla_config::layers::Layers;
use ottla_config::settings::Settings;
use ottla_config::tables::broker::BrokerConfig;
use ottla_config::tables::quota::ReplicationQuotas;
use ottla_metadata::delta::MetadataDelta;
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_storage::replicas::topic_configs::owned;
use tracing::{info, warn};

use crate::Broker;

/// The controller has its own copy of these, and the nodes must agree on them.
const OF_CONTROLLER: [&str; 5] = [
    "cordoned.log.dirs",
    "default.replication.factor",
    "min.insync.replicas",
    "num.partitions",
    "unclean.leader.election.enable",
];

/// Applies the options of `new` that can change, and logs each difference. Without `new` the options stay.
/// `are_logins_current` is for the line that says whether all files have taken effect.
pub async fn reload(broker: &Broker, new: Option<&Layers>, are_logins_current: bool) {
    let _applying = broker.storage.lock_replicas().await;
    let old = broker.settings();
    let mut layers = old.layers.clone();
    let changed = new.map_or(0, |new| take_changes(&mut layers, new));
    if changed > 0 {
        let (config, quotas) = (old.config.clone(), old.quotas.clone());
        broker.cluster.settings.store(Arc::new(Settings {
            layers: layers.clone(),
            config,
            quotas,
        }));
        apply_startup_config(broker, &broker.image()).await;
    }
    let is_complete =
        broker.tls.reload(broker.env(), &layers).await && new.is_some() && are_logins_current;
    info!(options = changed, complete = is_complete, "reloaded");
}

/// Applies the options of the start again, after some have changed.
async fn apply_startup_config(broker: &Broker, image: &MetadataImage) {
    let configs_changed = [ConfigResource::broker(broker.cluster.node)].into();
    let delta = MetadataDelta { configs_changed, ..MetadataDelta::default() };
    apply_broker_config(broker, &delta, image);
    broker.storage.reconfigure(&delta, image).await;
}

pub(crate) fn apply_broker_config(broker: &Broker, delta: &MetadataDelta, image: &MetadataImage) {
    let ours = [ConfigResource::broker(broker.cluster.node), ConfigResource::all_brokers()];
    if !ours.iter().any(|resource| delta.configs_changed.contains(resource)) {
        return;
    }
    let layers = layers_at(broker, image);
    let config = BrokerConfig::resolve(&layers).expect("only valid values are in force");
    let quotas = ReplicationQuotas::resolve(&layers).expect("only valid values are in force");

    let old = broker.cluster.settings.swap(Arc::new(Settings { layers, config, quotas }));
    if broker.fetchers.count(&old) != broker.fetchers.count(&broker.settings()) {
        for hosted in broker.storage.partitions.all() {
            broker.fetchers.update_fetcher(&hosted.partition);
        }
    }
}

/// The options of the start, and the dynamic ones of `image`.
pub fn layers_at(broker: &Broker, image: &MetadataImage) -> Layers {
    let mut layers = broker.settings().layers.clone();
    layers
        .set_cluster(image.config(&ConfigResource::all_brokers()).iter().map(owned).cold_collect());
    layers.set_broker(
        image.config(&ConfigResource::broker(broker.cluster.node)).iter().map(owned).cold_collect(),
    );
    layers
}

/// Returns how many options were changed.
fn take_changes(layers: &mut Layers, new: &Layers) -> usize {
    let names = layers.startup_settings().keys().chain(new.startup_settings().keys());
    let mut changed = 0;
    for name in names.cloned().cold_collect::<BTreeSet<String>>() {
        let [from, to] = [&*layers, new].map(|it| it.startup(&name).map(|set| set.value.as_str()));
        let Some(option) = ResourceType::Broker.option(&name).filter(|_| from != to) else {
            continue;
        };
        let [from, to] = [from, to].map(|value| match value {
            None => "(default)",
            Some(_) if option.is_sensitive() => "(hidden)",
            Some(value) => value,
        });

        // Without a time in milliseconds, the hours of the start count again, and may be invalid.
        let mut changed_layers = layers.clone();
        changed_layers.set_startup(&name, new.startup(&name).cloned());
        let is_valid = BrokerConfig::resolve(&changed_layers).is_ok();

        if option.is_read_only() || OF_CONTROLLER.contains(&option.name) || !is_valid {
            warn!(option = name, from, to, "this change of the configuration needs a restart");
        } else if ResourceType::Broker.unsupported_reason(&name).is_none() {
            info!(option = name, from, to, "option reloaded");
            *layers = changed_layers;
            changed += 1;
        }
    }
    changed
}
