//! Fits a node's bounds on memory into the limit of its container or service.
//!
//! The defaults add up to over 3 GiB. Under a lower limit the kernel would kill the node before any
//! of them makes a client wait.

use ottla_config::layers::{Origin, Setting};
use ottla_config::option::find;
use ottla_config::sources::builder::StartupConfig;
use ottla_config::tables::broker::{BROKER_OPTIONS, BrokerConfig};
use ottla_os::sys::MemoryLimit;

/// An option that gets at most the limit divided by `parts`.
struct Share {
    option: &'static str,
    parts: u64,
    /// The memory for one of what the option counts.
    unit_bytes: u64,
}

const SHARES: [Share; 6] = [
    // Fetches have as much again.
    Share::of_bytes("queued.max.request.bytes", 8),
    // Transactional ids have as much again.
    Share::of_bytes("coordinator.memory.max.bytes", 4),
    Share::of_bytes("log.cleaner.dedupe.buffer.size", 16),
    Share::of_bytes("object.store.cache.bytes", 16),
    // Each fetcher holds two responses.
    Share::of_bytes("replica.fetch.response.max.bytes", 64),
    // A scrape holds a line for each series, and the figures from which it is written.
    Share { option: "metrics.series.max", parts: 16, unit_bytes: 128 },
];

impl Share {
    const fn of_bytes(option: &'static str, parts: u64) -> Share {
        Share { option, parts, unit_bytes: 1 }
    }
}

/// Within the range of each of these options.
const SHARE_BYTES_MIN: u64 = 2 << 20;

/// Lowers the options that the user has not set. Returns each as `NAME=VALUE`.
pub fn fit(start: &mut StartupConfig, limit: &MemoryLimit) -> Vec<String> {
    let mut lowered = Vec::new();
    for share in SHARES {
        let value = (limit.bytes / share.parts).max(SHARE_BYTES_MIN) / share.unit_bytes;
        if start.layers.startup(share.option).is_some() || value >= default_of(share.option) {
            continue;
        }

        let origin = Origin::File { path: limit.file.display().to_string(), line: None };
        start.layers.set_startup(share.option, Some(Setting { value: value.to_string(), origin }));
        lowered.push(format!("{}={value}", share.option));
    }

    if !lowered.is_empty() {
        start.config = BrokerConfig::resolve(&start.layers).expect("each share is in its range");
    }
    lowered
}

fn default_of(name: &str) -> u64 {
    let default = find(BROKER_OPTIONS, name).and_then(|option| option.default_text());
    default.and_then(|text| text.parse().ok()).expect("each share has a number as its default")
}

#[cfg(test)]
mod tests {
    use ottla_config::sources::builder::ConfigBuilder;

    use super::*;

    fn fitted(limit_bytes: u64, assignments: &[&str]) -> (BrokerConfig, Vec<String>) {
        let mut settings = ConfigBuilder::default();
        assignments.iter().for_each(|text| settings.add_assignment(text).unwrap());
        let mut start = settings.build("localhost", true).unwrap();

        let limit = MemoryLimit { bytes: limit_bytes, file: "memory.max".into() };
        let lowered = fit(&mut start, &limit);
        (start.config, lowered)
    }

    #[test]
    fn the_bounds_together_stay_within_a_low_limit() {
        let (config, lowered) = fitted(256 << 20, &[]);
        let sum = 2 * config.queued_max_request_bytes
            + 2 * config.coordinator_memory_max_bytes
            + config.log_cleaner_dedupe_buffer_size
            + config.object_store_cache_bytes
            + 4 * i64::from(config.replica_fetch_response_max_bytes);
        assert!(sum < 256 << 20, "{lowered:?}");
        assert_eq!(config.metrics_series_max, 131_072);
    }

    #[test]
    fn a_value_of_the_user_stays_and_no_default_rises() {
        let (config, _) = fitted(1, &["queued.max.request.bytes=-1"]);
        assert_eq!(config.queued_max_request_bytes, -1);
        assert_eq!(config.object_store_cache_bytes, 2 << 20);

        assert!(fitted(4 << 30, &[]).1.is_empty() && fitted(u64::MAX, &[]).1.is_empty());
    }
}
