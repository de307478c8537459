//! Turns the points of a push into series for Prometheus. Pure.
//!
//! **Invariant.** Whatever a client calls its metrics and attributes, its series have a prefix that none of the
//! broker has, and labels that name the client.

use std::collections::BTreeMap;

use ottla_base::metrics::exposition::{Labels, valid_name};
use ottla_base::types::cold::ColdCollect;

use super::otlp::{self, Malformed, Point};
use super::subscriptions::{Subscription, TelemetryClient};

/// The standard metrics of clients have this prefix, and keep their names.
const STANDARD_PREFIX: &str = "org_apache_kafka_";
const OTHER_PREFIX: &str = "kafka_client_";
/// The memory that the series of one client may take.
const CLIENT_BYTES_MAX: usize = 1 << 20;
/// The memory of a series, without its name and labels.
const SERIES_BYTES: usize = 128;
/// Labels cut longer values.
const VALUE_BYTES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Sample {
    pub value: f64,
    pub is_counter: bool,
    is_delta: bool,
}

/// The series of one client.
#[derive(Debug, Default)]
pub(super) struct Series {
    /// By name and labels.
    pub samples: BTreeMap<(String, Labels), Sample>,
    /// Their memory, about.
    pub bytes: usize,
    /// Points that did not fit, and metrics of a type that is not shown.
    pub dropped: usize,
}

impl Series {
    /// The metrics in `data` that the client was asked for.
    pub(super) fn read(
        data: &[u8],
        client: &TelemetryClient<'_>,
        subscription: &Subscription,
    ) -> Result<Series, Malformed> {
        let instance_id = client.instance_id.to_string();
        let own = [
            ("client_id", client.client_id),
            ("client_instance_id", &instance_id),
            ("client_software_name", client.software_name),
            ("client_software_version", client.software_version),
            ("user", client.user),
        ];
        let mut series = Series::default();
        let skipped = otlp::read(data, &mut |point| {
            if series.bytes >= CLIENT_BYTES_MAX {
                series.dropped += 1;
            } else if subscription.includes(point.name) {
                series.add(point, &own);
            }
        })?;
        series.dropped += skipped;
        Ok(series)
    }

    fn add(&mut self, point: &Point<'_>, own: &[(&str, &str)]) {
        let mut name = valid_name(point.name);
        if !name.starts_with(STANDARD_PREFIX) {
            name.insert_str(0, OTHER_PREFIX);
        }
        // Of two labels with the same name the later one counts.
        let pushed = point.resource.iter().chain(point.attributes).map(|(key, it)| (*key, &**it));
        let pairs = pushed.chain(own.iter().copied()).map(|(key, value)| (valid_name(key), value));
        let pairs: BTreeMap<String, &str> = pairs.cold_collect();
        let mut labels = Labels::new();
        self.bytes += SERIES_BYTES + name.len();
        // Names that begin with two underscores are Prometheus' own.
        for (key, value) in pairs.iter().filter(|(key, _)| !key.starts_with("__")) {
            let value = &value[..value.floor_char_boundary(2 * VALUE_BYTES_MAX)];
            labels = labels.with(key, value);
            self.bytes += key.len() + value.len() + 4;
        }
        let Point { value, is_monotonic: is_counter, is_delta, .. } = *point;
        self.samples.insert((name, labels), Sample { value, is_counter, is_delta });
    }

    /// Makes totals of the deltas.
    pub(super) fn add_earlier(&mut self, earlier: &Series) {
        for (key, sample) in self.samples.iter_mut().filter(|(_, sample)| sample.is_delta) {
            let total = earlier.samples.get(key).map(|it| it.value).filter(|it| it.is_finite());
            sample.value += total.unwrap_or(0.0);
        }
    }
}
