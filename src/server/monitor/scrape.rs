//! `/metrics`. One scrape is computed at a time, off the threads that serve connections.
//!
//! **Invariant.** However many requests come, scrapes take a bounded part of one core, and a bounded number of
//! their results is in memory.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::metrics::exposition::{Exposition, Kind, Labels};
use ottla_base::types::Instant;
use ottla_broker::Broker;
use ottla_broker::metrics::{self, Gathered, History};
use tokio::sync::oneshot;
use tracing::warn;

use super::health::{Health, Stage};

/// After a scrape the next one waits so many times as long as that took, but at most `PAUSE_MAX`.
const PAUSE_FACTOR: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// While slow peers hold so many results, further requests get the newest of them.
const RESULTS_MAX: usize = 4;

pub(crate) struct Scraper {
    env: DynEnv,
    health: Arc<Health>,
    broker: OnceLock<Arc<Broker>>,
    /// The number of scrapes that have begun.
    begun: AtomicU64,
    state: Arc<tokio::sync::Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The results that are still being sent, with the numbers of their scrapes. The newest is last.
    results: Vec<(u64, Weak<Vec<u8>>)>,
    next_at: Instant,
    last_bytes: usize,
    was_cut: bool,
    history: History,
}

/// A result, as `Bytes` can own it.
struct SharedText(Arc<Vec<u8>>);

impl AsRef<[u8]> for SharedText {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Scraper {
    pub(crate) fn new(env: &DynEnv, health: Arc<Health>) -> Arc<Scraper> {
        let (broker, begun, state) = Default::default();
        Arc::new(Scraper { env: env.clone(), health, broker, begun, state })
    }

    pub(crate) fn set_broker(&self, broker: &Arc<Broker>) {
        self.broker.get_or_init(|| broker.clone());
    }

    pub(crate) async fn bytes(self: Arc<Self>) -> Bytes {
        Bytes::from_owner(SharedText(self.text().await))
    }

    /// The series that say whether the node is ready.
    pub(crate) fn without_names(&self) -> Vec<u8> {
        let mut out = Exposition::with_capacity(0);
        self.write_readiness(&mut out);
        out.finish()
    }

    pub(crate) async fn text(self: Arc<Self>) -> Arc<Vec<u8>> {
        let begun_before = self.begun.load(Ordering::Relaxed);
        let mut state = self.state.clone().lock_owned().await;
        if let Some(text) = state.reusable(begun_before) {
            return text;
        }
        self.env.clock().sleep_until(state.next_at).await;
        let number = self.begun.fetch_add(1, Ordering::Relaxed) + 1;
        let (env, (result, text)) = (self.env.clone(), oneshot::channel());
        // The work goes on if the peer leaves, so it takes the lock with it.
        self.env.clone().spawn("scrape", async move {
            let begun_at = env.clock().now();
            let broker = self.broker.get().filter(|_| self.health.stage() == Stage::Running);
            let gathered = match broker {
                Some(broker) => Some(metrics::gather(broker, &mut state.history).await),
                None => None,
            };
            let scraping = env.offload(move || {
                let text = Arc::new(self.scrape(gathered.as_ref(), &mut state));
                let now = self.env.clock().now();
                state.next_at = now.after(PAUSE_MAX.min(now.since(begun_at) * PAUSE_FACTOR));
                state.results.push((number, Arc::downgrade(&text)));
                let _ = result.send(text);
            });
            scraping.await;
        });
        // Only the end of the runtime drops the task.
        text.await.unwrap_or_default()
    }

    fn scrape(&self, gathered: Option<&Gathered>, state: &mut State) -> Vec<u8> {
        let mut out = Exposition::with_capacity(state.last_bytes + state.last_bytes / 16);
        self.write_readiness(&mut out);
        if let Some((broker, gathered)) = self.broker.get().zip(gathered) {
            metrics::write(broker, gathered, &mut state.history, &mut out);
        }
        state.finish(out)
    }

    fn write_readiness(&self, out: &mut Exposition) {
        out.family("ottla_build_info", Kind::Gauge, "The version of this node.");
        out.sample(&Labels::new().with("version", env!("CARGO_PKG_VERSION")), 1);
        out.gauge("ottla_ready", "1 if /readyz answers 200.", self.health.reasons().is_empty());
    }
}

impl State {
    /// The newest result, if it is as good as a new one for a request that came when `begun_before` scrapes had
    /// begun, or if there is no room for a new one.
    fn reusable(&mut self, begun_before: u64) -> Option<Arc<Vec<u8>>> {
        self.results.retain(|(_, text)| text.strong_count() > 0);
        let (number, text) = self.results.last()?;
        (*number > begun_before || self.results.len() >= RESULTS_MAX).then(|| text.upgrade())?
    }

    fn finish(&mut self, mut out: Exposition) -> Vec<u8> {
        let (series, dropped) = (out.series(), out.dropped());
        if dropped > 0 && !self.was_cut {
            warn!(series, dropped, "metrics are incomplete: raise metrics.series.max");
        }
        self.was_cut = dropped > 0;
        out.limit(usize::MAX);
        let help = "Series that this scrape lacks because of metrics.series.max.";
        out.gauge("ottla_metrics_series_dropped", help, dropped);
        let text = out.finish();
        self.last_bytes = text.len();
        text
    }
}
