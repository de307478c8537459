//! Which metrics a client should push, and how often: the sum of the subscriptions that match it. Pure.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::types::Uuid;
use ottla_config::option::split_list;
use ottla_metadata::image::{ConfigOverrides, ConfigResource, MetadataImage};
use ottla_security::pattern::compile_whole;
use regex::Regex;

/// Also the longest interval: a client asks this often whether there is a new subscription.
const INTERVAL_DEFAULT: Duration = Duration::from_secs(300);
/// As a prefix, it stands for all metrics.
const ALL: &str = "*";
/// A compiled pattern takes no more memory than this.
const PROGRAM_BYTES_MAX: usize = 1 << 20;

/// What subscriptions select a client by.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TelemetryClient<'a> {
    pub instance_id: Uuid,
    pub user: &'a str,
    pub client_id: &'a str,
    pub software_name: &'a str,
    pub software_version: &'a str,
    pub peer: SocketAddr,
}

/// What one client is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subscription {
    /// Changes when the rest does. It is the same on every broker.
    pub id: i32,
    /// Beginnings of the names of metrics.
    pub prefixes: BTreeSet<String>,
    pub interval: Duration,
}

/// The subscriptions of one image.
#[derive(Default)]
pub(super) struct Subscriptions(Vec<Selector>);

struct Selector {
    config: Arc<ConfigOverrides>,
    /// A pattern that cannot be compiled matches nothing.
    patterns: Vec<(String, Option<Regex>)>,
}

fn configs(image: &MetadataImage) -> impl Iterator<Item = &Arc<ConfigOverrides>> {
    let first = ConfigResource::new(ConfigResource::CLIENT_METRICS, "");
    let configs = image.configs.range_from(Bound::Included(&first));
    let configs = configs.take_while(|(resource, _)| resource.kind == first.kind);
    configs.map(|(_, config)| config).collect::<Vec<_>>().into_iter()
}

fn list<'a>(config: &'a ConfigOverrides, key: &str) -> Vec<&'a str> {
    config.get(key).map(|text| split_list(text)).unwrap_or_default()
}

impl Subscriptions {
    pub(super) fn of(image: &MetadataImage) -> Subscriptions {
        let pattern = |item: &str| {
            let (name, pattern) = item.split_once('=').unwrap_or((item, ""));
            (name.trim().to_owned(), compile_whole(pattern.trim(), PROGRAM_BYTES_MAX).ok())
        };
        let selector = |config: &Arc<ConfigOverrides>| Selector {
            config: config.clone(),
            patterns: list(config, "match").into_iter().map(pattern).collect(),
        };
        Subscriptions(configs(image).map(selector).collect())
    }

    pub(super) fn are_those_of(&self, image: &MetadataImage) -> bool {
        configs(image).eq(self.0.iter().map(|selector| &selector.config))
    }

    pub(super) fn of_client(&self, client: &TelemetryClient<'_>) -> Subscription {
        let (mut prefixes, mut interval) = (BTreeSet::new(), INTERVAL_DEFAULT);
        for Selector { config, .. } in self.0.iter().filter(|it| it.matches(client)) {
            prefixes.extend(list(config, "metrics").into_iter().map(str::to_owned));
            let millis = config.get("interval.ms").and_then(|text| text.trim().parse().ok());
            interval = interval.min(millis.map_or(INTERVAL_DEFAULT, Duration::from_millis));
        }
        if prefixes.contains(ALL) {
            prefixes.retain(|prefix| prefix == ALL);
        }
        let mut crc = crc32c::crc32c(&client.instance_id.0);
        for part in prefixes.iter().chain([&interval.as_millis().to_string()]) {
            crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, part.as_bytes()), b",");
        }
        Subscription { id: crc as i32, prefixes, interval }
    }
}

impl Selector {
    fn matches(&self, client: &TelemetryClient<'_>) -> bool {
        self.patterns.iter().all(|(name, pattern)| {
            let value = match name.as_str() {
                "client_instance_id" => client.instance_id.to_string(),
                "client_id" => client.client_id.to_owned(),
                "client_software_name" => client.software_name.to_owned(),
                "client_software_version" => client.software_version.to_owned(),
                "client_source_address" => client.peer.ip().to_canonical().to_string(),
                "client_source_port" => client.peer.port().to_string(),
                _ => return false,
            };
            pattern.as_ref().is_some_and(|pattern| pattern.is_match(&value))
        })
    }
}

impl Subscription {
    pub(super) fn includes(&self, metric: &str) -> bool {
        self.prefixes.iter().any(|prefix| prefix == ALL || metric.starts_with(prefix))
    }
}
