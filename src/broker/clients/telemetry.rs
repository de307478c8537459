//! Keeps the metrics that clients push (KIP-714), for the next scrape.
//!
//! A client asks what it should push, and then pushes that to one broker, once in each interval. Each push
//! replaces the series of the client. They go when the client has been silent for three intervals.
//! **Invariant.** The number of clients and the memory of their series are bounded.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_base::metrics::Counter;
use ottla_base::metrics::exposition::{Exposition, Kind, Labels};
use ottla_base::types::{Instant, Uuid};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::records::compression::{Codec, CompressionError, decompress};

use self::series::{Sample, Series};
use self::subscriptions::{Subscription, Subscriptions, TelemetryClient};

mod otlp;
mod series;
pub(crate) mod subscriptions;
#[cfg(test)]
mod tests;

const INSTANCES_MAX: usize = 16 << 10;
/// The memory that the series of all clients may take.
const SERIES_BYTES_MAX: usize = 32 << 20;
/// Also the last push of a client stays for so long, so that a scrape can find it.
const KEPT_MIN: Duration = Duration::from_secs(60);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TelemetryError {
    #[error("the interval has not passed")]
    TooEarly,
    #[error("the client has sent its last push")]
    Terminated,
    #[error("the subscription has changed")]
    UnknownSubscription,
    #[error("no codec has this id")]
    UnknownCodec,
    #[error("the metrics are larger than telemetry.max.bytes")]
    TooLarge,
    #[error("the metrics cannot be read")]
    Malformed,
}

/// The fields of a PushTelemetry request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Push<'a> {
    pub subscription_id: i32,
    pub is_last: bool,
    pub codec: i8,
    pub data: &'a [u8],
    /// `telemetry.max.bytes`, with and without compression.
    pub bytes_max: usize,
}

#[derive(Default)]
pub(crate) struct Telemetry {
    subscriptions: ArcSwap<Subscriptions>,
    instances: Mutex<Instances>,
    pushes: Counter,
    pushes_refused: Counter,
    series_dropped: Counter,
}

#[derive(Default)]
struct Instances {
    /// By instance id and user: the id is not a secret, and must not let one user speak for another.
    by_id: BTreeMap<(Uuid, String), Instance>,
    series_bytes: usize,
    swept_at: Instant,
}

#[derive(Default)]
struct Instance {
    /// `turns` hold for this subscription id, on the connection from this address.
    session: Option<(i32, SocketAddr)>,
    turns: Turns,
    expires_at: Instant,
    series: Arc<Series>,
}

/// When a client may send what.
#[derive(Clone, Copy, Default)]
struct Turns {
    next_get: Instant,
    next_push: Instant,
    has_terminated: bool,
}

impl Telemetry {
    /// What the client should push.
    pub(crate) fn subscribe(
        &self,
        image: &MetadataImage,
        client: &TelemetryClient<'_>,
        now: Instant,
    ) -> Result<Subscription, TelemetryError> {
        let subscription = self.subscription(image, client);
        if let Some(Instance { turns, .. }) = self.lock().get(client, &subscription, now) {
            if now < turns.next_get {
                return Err(TelemetryError::TooEarly);
            }
            // The first push comes at a random time within the interval.
            (turns.next_get, turns.next_push) = (now.after(subscription.interval), now);
        }
        Ok(subscription)
    }

    pub(crate) fn push(
        &self,
        image: &MetadataImage,
        client: &TelemetryClient<'_>,
        push: &Push<'_>,
        now: Instant,
    ) -> Result<(), TelemetryError> {
        let subscription = self.subscription(image, client);
        let admitted = match self.lock().get(client, &subscription, now) {
            Some(instance) => instance.admit(push, &subscription, now),
            None => Instance::default().admit(push, &subscription, now),
        };
        // Without the lock, because it may take long.
        let series = admitted.and_then(|codec| read(codec, push, client, &subscription));
        let series = series.inspect_err(|_| self.pushes_refused.add(1))?;
        self.pushes.add(1);
        self.series_dropped.add(series.dropped as u64);
        if !push.data.is_empty() {
            self.series_dropped.add(self.lock().store(client, series) as u64);
        }
        Ok(())
    }

    fn subscription(&self, image: &MetadataImage, client: &TelemetryClient<'_>) -> Subscription {
        let mut subscriptions = self.subscriptions.load_full();
        if !subscriptions.are_those_of(image) {
            subscriptions = Arc::new(Subscriptions::of(image));
            self.subscriptions.store(subscriptions.clone());
        }
        subscriptions.of_client(client)
    }

    pub(crate) fn write_metrics(&self, out: &mut Exposition, now: Instant) {
        let mut instances = self.lock();
        instances.sweep(now);
        let pushed = instances.by_id.values().filter(|it| !it.series.samples.is_empty());
        let pushed: Vec<Arc<Series>> = pushed.map(|it| it.series.clone()).collect();
        drop(instances);
        out.gauge("ottla_telemetry_clients", "Clients whose metrics are shown.", pushed.len());
        out.counter("ottla_telemetry_pushes_total", "Accepted pushes.", self.pushes.get());
        let help = "Pushes that got an error.";
        out.counter("ottla_telemetry_pushes_refused_total", help, self.pushes_refused.get());
        let help = "Pushed series that did not fit, or that are neither gauges nor sums.";
        out.counter("ottla_telemetry_series_dropped_total", help, self.series_dropped.get());
        let mut families: BTreeMap<&str, Vec<(&Labels, &Sample)>> = BTreeMap::new();
        for ((name, labels), sample) in pushed.iter().flat_map(|series| &series.samples) {
            families.entry(name).or_default().push((labels, sample));
        }
        for (name, samples) in families {
            let is_counter = samples.iter().all(|(_, sample)| sample.is_counter);
            let kind = if is_counter { Kind::Counter } else { Kind::Gauge };
            out.family(name, kind, "Pushed by clients.");
            samples.iter().for_each(|(labels, sample)| out.sample(labels, sample.value));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Instances> {
        self.instances.lock().expect("nothing panics while it holds the clients")
    }
}

fn read(
    codec: Codec,
    push: &Push<'_>,
    client: &TelemetryClient<'_>,
    subscription: &Subscription,
) -> Result<Series, TelemetryError> {
    if push.data.is_empty() {
        return Ok(Series::default());
    }
    let data = decompress(codec, push.data, push.bytes_max).map_err(|error| match error {
        CompressionError::TooLarge { .. } => TelemetryError::TooLarge,
        _ => TelemetryError::Malformed,
    })?;
    Series::read(&data, client, subscription).map_err(|_| TelemetryError::Malformed)
}

impl Instances {
    /// `None` if there is no room for another client.
    fn get(
        &mut self,
        client: &TelemetryClient<'_>,
        subscription: &Subscription,
        now: Instant,
    ) -> Option<&mut Instance> {
        if now.since(self.swept_at) >= SWEEP_INTERVAL {
            self.sweep(now);
        }
        let key = (client.instance_id, client.user.to_owned());
        if self.by_id.len() >= INSTANCES_MAX && !self.by_id.contains_key(&key) {
            return None;
        }
        let instance = self.by_id.entry(key).or_default();
        let session = Some((subscription.id, client.peer));
        if instance.session != session {
            (instance.session, instance.turns) = (session, Turns::default());
        }
        instance.expires_at = now.after(KEPT_MIN.max(3 * subscription.interval));
        Some(instance)
    }

    /// Removes the clients that are silent. If room is short, also those that have pushed nothing.
    fn sweep(&mut self, now: Instant) {
        let is_crowded = self.by_id.len() > INSTANCES_MAX / 2;
        self.by_id.retain(|_, it| now < it.expires_at && (!is_crowded || it.series.bytes > 0));
        self.series_bytes = self.by_id.values().map(|it| it.series.bytes).sum();
        self.swept_at = now;
    }

    /// Replaces the series of a client. Returns how many were dropped for lack of room.
    fn store(&mut self, client: &TelemetryClient<'_>, mut series: Series) -> usize {
        let key = (client.instance_id, client.user.to_owned());
        let Some(instance) = self.by_id.get_mut(&key) else { return series.samples.len() };
        let of_others = self.series_bytes - instance.series.bytes;
        let mut dropped = 0;
        if of_others + series.bytes > SERIES_BYTES_MAX {
            dropped = std::mem::take(&mut series).samples.len();
        }
        series.add_earlier(&instance.series);
        self.series_bytes = of_others + series.bytes;
        assert!(self.series_bytes <= SERIES_BYTES_MAX, "the series of clients are bounded");
        instance.series = Arc::new(series);
        dropped
    }
}

impl Instance {
    /// Checks a push as Kafka does, and in its order.
    fn admit(
        &mut self,
        push: &Push<'_>,
        subscription: &Subscription,
        now: Instant,
    ) -> Result<Codec, TelemetryError> {
        let turns = &mut self.turns;
        if turns.has_terminated {
            return Err(TelemetryError::Terminated);
        }
        if push.is_last {
            (turns.has_terminated, self.expires_at) = (true, now.after(KEPT_MIN));
        } else if now < turns.next_push {
            return Err(TelemetryError::TooEarly);
        }
        // After the next two errors a client asks for its subscription at once.
        (turns.next_get, turns.next_push) = (now, now.after(subscription.interval));
        if push.subscription_id != subscription.id {
            return Err(TelemetryError::UnknownSubscription);
        }
        let codec = Codec::from_id(push.codec as u8).map_err(|_| TelemetryError::UnknownCodec)?;
        turns.next_get = turns.next_push;
        if push.data.len() > push.bytes_max { Err(TelemetryError::TooLarge) } else { Ok(codec) }
    }
}
