//! Counts what clients use of their quotas on this broker, and computes how long they must pause.
//!
//! Each quota is a token bucket that holds the amount of Kafka's window, and may go below zero. The pause is the
//! time until it is back at zero. Every broker counts alone.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_base::limits::rate_limit::RateLimit;
use ottla_base::limits::rate_limits::RateLimits;
use ottla_base::metrics::Counter;
use ottla_base::metrics::exposition::{Exposition, Kind, Labels};
use ottla_base::types::Instant;
use ottla_config::tables::broker::BrokerConfig;
use ottla_metadata::quotas::{ClientQuotas, Quota, QuotaKind};

/// A scrape leaves out quotas that nobody has used for so long.
const SHOWN_IDLE_MAX: Duration = Duration::from_secs(3600);
/// A scrape shows so many quotas: those that have caused the longest pauses.
const SHOWN_MAX: usize = 1000;

/// The name of a user, and a client id.
pub(crate) type Client<'a> = (&'a str, &'a str);

pub struct ClientThrottle {
    /// Whether any quota is set. If not, a request looks at nothing else.
    is_active: AtomicBool,
    quotas: ArcSwap<ClientQuotas>,
    /// Grows with each change of the quotas.
    version: AtomicU64,
    /// `quota.window.size.seconds`: the longest pause for request time or a new connection.
    short_pause_max: Duration,
    clients: Mutex<RateLimits<Usage>>,
    addresses: Mutex<RateLimits>,
    listeners: Mutex<RateLimits>,
    connections_refused: Counter,
    connections_delayed: Counter,
}

/// What a scrape shows of one bucket.
#[derive(Clone)]
struct Usage {
    kind: QuotaKind,
    labels: Labels,
    rate: i64,
    amount: u64,
    paused: Duration,
    used_at: Instant,
}

/// How a fetch may go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FetchAllowance {
    pub pause: Duration,
    /// What is in the bucket, and at least the bytes of one second.
    pub bytes_max: u64,
}

impl ClientThrottle {
    pub(crate) fn new(config: &BrokerConfig) -> ClientThrottle {
        let sample = Duration::from_secs(config.quota_window_size_seconds as u64);
        // Kafka's newest sample is not complete, so its rates are averages over one sample less.
        let window = sample * (config.quota_window_num - 1).max(1) as u32;
        ClientThrottle {
            is_active: AtomicBool::new(false),
            quotas: ArcSwap::default(),
            version: AtomicU64::new(0),
            short_pause_max: sample,
            clients: Mutex::new(RateLimits::new(window)),
            addresses: Mutex::new(RateLimits::new(window)),
            listeners: Mutex::new(RateLimits::new(window)),
            connections_refused: Counter::default(),
            connections_delayed: Counter::default(),
        }
    }

    /// To be called before an image is published.
    pub(crate) fn on_image(&self, quotas: &ClientQuotas) {
        if quotas.entities().is_same(self.quotas.load().entities()) {
            return;
        }

        let before = self.quotas.swap(Arc::new(quotas.clone()));
        self.is_active.store(!quotas.entities().is_empty(), Ordering::Relaxed);

        // A snapshot brings equal quotas in a new map, which must end no pause.
        if before.entities() != quotas.entities() {
            self.version.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    pub(crate) fn has_quota(&self, kind: QuotaKind, client: Client<'_>) -> bool {
        self.quotas.load().of_client(kind, client).is_some()
    }

    /// Counts bytes, or for `QuotaKind::Request` nanoseconds, and returns how long the client must pause.
    pub(crate) fn charge(
        &self,
        kind: QuotaKind,
        client: Client<'_>,
        amount: u64,
        now: Instant,
    ) -> Duration {
        let charge = |limit: &mut RateLimit, usage: &mut Usage| {
            usage.amount = usage.amount.saturating_add(amount);
            if kind == QuotaKind::Request {
                // Its pauses are too short to pay every debt, so the debt is bounded, too.
                limit.record_exempt(amount);
                return limit.pause().min(self.short_pause_max);
            }
            limit.record(amount);
            usage.paused = usage.paused.saturating_add(limit.pause());
            limit.pause()
        };
        self.with_bucket(kind, client, now, charge).unwrap_or_default()
    }

    /// How long it takes until the client is within its quota again.
    pub(crate) fn debt(&self, kind: QuotaKind, client: Client<'_>, now: Instant) -> Duration {
        self.with_bucket(kind, client, now, |limit, _| limit.pause()).unwrap_or_default()
    }

    /// The pause that a new request gets for the time that earlier ones took.
    pub(crate) fn request_pause(&self, client: Client<'_>, now: Instant) -> Duration {
        let pause = |limit: &mut RateLimit, usage: &mut Usage| {
            let pause = limit.pause().min(self.short_pause_max);
            usage.paused = usage.paused.saturating_add(pause);
            pause
        };
        self.with_bucket(QuotaKind::Request, client, now, pause).unwrap_or_default()
    }

    /// `None` if the client has no quota for fetching.
    pub(crate) fn fetch_allowance(
        &self,
        client: Client<'_>,
        now: Instant,
    ) -> Option<FetchAllowance> {
        self.with_bucket(QuotaKind::Fetch, client, now, |limit, usage| FetchAllowance {
            pause: limit.pause(),
            bytes_max: limit.available().max(usage.rate as u64),
        })
    }

    fn with_bucket<T>(
        &self,
        kind: QuotaKind,
        client: Client<'_>,
        now: Instant,
        change: impl FnOnce(&mut RateLimit, &mut Usage) -> T,
    ) -> Option<T> {
        let Quota { owner, rate } = self.quotas.load().of_client(kind, client)?;
        let new = || {
            let labels = Labels::new().with("quota", kind.key());
            let labels = labels.with("user", owner.user.unwrap_or_default());
            let labels = labels.with("client_id", owner.client_id.unwrap_or_default());
            Usage { kind, labels, rate, amount: 0, paused: Duration::ZERO, used_at: now }
        };
        let mut clients = lock(&self.clients);
        let (limit, usage) = clients.get(&(kind, owner), (rate, now), new);
        (usage.rate, usage.used_at) = (rate, now);
        Some(change(limit, usage))
    }

    /// Counts a new connection of this address. If it exceeds the quota, it does not count, and the error says
    /// how long it should be held before it is closed: by then the next one is admitted.
    pub fn admit_address(&self, address: IpAddr, now: Instant) -> Result<(), Duration> {
        let rate = self.is_active().then(|| self.quotas.load().of_address(address));
        let Some(rate) = rate.flatten() else { return Ok(()) };
        let mut addresses = lock(&self.addresses);
        let (limit, ()) = addresses.get(&address.to_canonical(), (rate, now), || ());
        if limit.available() == 0 {
            self.connections_refused.add(1);
            return Err(Duration::from_millis(1000_u64.div_ceil(rate as u64)));
        }
        limit.record(1);
        Ok(())
    }

    /// Counts a new connection for each of these rates: that of a listener, and without a name that of the broker.
    /// Returns how long the listener must wait before it serves the connection.
    pub fn accept_pause<'a>(
        &self,
        rates: impl Iterator<Item = (Option<&'a str>, i64)>,
        now: Instant,
    ) -> Duration {
        let count = |(listener, rate)| {
            let mut listeners = lock(&self.listeners);
            let (limit, ()) = listeners.get(&listener, (rate, now), || ());
            limit.record_exempt(1);
            limit.pause().min(self.short_pause_max)
        };
        let pause = rates.map(count).max().unwrap_or_default();
        self.connections_delayed.add(u64::from(!pause.is_zero()));
        pause
    }

    pub(crate) fn write_metrics(&self, out: &mut Exposition, now: Instant) {
        let help = "Connections that were closed because their address exceeded its quota.";
        out.counter("ottla_quota_connections_refused_total", help, self.connections_refused.get());
        let help = "Connections that waited because of max.connection.creation.rate.";
        out.counter("ottla_quota_connections_delayed_total", help, self.connections_delayed.get());
        let (shown, omitted) = self.most_paused(now);
        out.add_dropped(3 * omitted);
        // Request time is shown in seconds.
        let scaled = |usage: &Usage, amount: f64| match usage.kind {
            QuotaKind::Request => amount / 1e9,
            _ => amount,
        };
        out.family("ottla_quota_limit", Kind::Gauge, "Bytes or seconds that a second allows.");
        shown.iter().for_each(|it| out.sample(&it.labels, scaled(it, it.rate as f64)));
        out.family("ottla_quota_used_total", Kind::Counter, "Bytes or seconds that were used.");
        shown.iter().for_each(|it| out.sample(&it.labels, scaled(it, it.amount as f64)));
        let help = "The sum of the pauses that clients were given.";
        out.family("ottla_quota_throttle_seconds_total", Kind::Counter, help);
        shown.iter().for_each(|it| out.sample(&it.labels, it.paused.as_secs_f64()));
    }

    /// The buckets for a scrape, and how many more there are.
    fn most_paused(&self, now: Instant) -> (Vec<Usage>, usize) {
        let clients = lock(&self.clients);
        let recent = clients.values().filter(|it| now.since(it.used_at) < SHOWN_IDLE_MAX);
        let mut recent: Vec<&Usage> = recent.collect();
        let omitted = recent.len().saturating_sub(SHOWN_MAX);
        if omitted > 0 {
            recent.select_nth_unstable_by_key(omitted, |it| (it.paused, it.amount));
        }
        (recent[omitted..].iter().copied().cloned().collect(), omitted)
    }
}

fn lock<T>(limits: &Mutex<T>) -> MutexGuard<'_, T> {
    limits.lock().expect("nothing panics while it holds the buckets")
}

#[cfg(test)]
mod tests;
