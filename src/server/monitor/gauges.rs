//! Lets the program around a node read its metrics without an HTTP listener, together with what the
//! node holds for connections and requests. The simulator finds leaks with them.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};

use ottla_base::env::erased::Boxed;
use ottla_base::metrics::exposition::{Exposition, Kind, Labels};
use ottla_broker::metrics::held;

use super::health::Health;
use super::scrape::Scraper;
use crate::listener::Shared;

/// Clones read the same node. None of them keeps it alive.
#[derive(Clone, Default)]
pub struct Gauges(Arc<OnceLock<Sources>>);

struct Sources {
    shared: Weak<Shared>,
    health: Weak<Health>,
}

impl Gauges {
    pub(crate) fn on_ready(&self, shared: &Arc<Shared>, health: &Arc<Health>) {
        let sources = Sources { shared: Arc::downgrade(shared), health: Arc::downgrade(health) };
        self.0.get_or_init(|| sources);
    }

    /// The text of `/metrics`, followed by the gauges whose names begin with `held_`. `None` before
    /// the node is ready, and after it is gone.
    pub fn read(&self) -> Boxed<'_, Option<String>> {
        Box::pin(async move {
            let sources = self.0.get()?;
            let shared = sources.shared.upgrade()?;
            let scraper = Scraper::new(&shared.env, sources.health.upgrade()?);
            scraper.set_broker(&shared.broker);

            // The scrape comes second, because it sends requests of its own.
            let held = held_by(&shared);
            drop(shared);
            let scraped = scraper.text().await;
            String::from_utf8([scraped.as_slice(), held.as_slice()].concat()).ok()
        })
    }
}

fn held_by(shared: &Shared) -> Vec<u8> {
    let mut out = Exposition::default();
    held::write(&shared.broker, &mut out);

    let connections = &shared.connections;
    out.gauge("held_connections", "Connections that count for the limits.", connections.count());
    let help = "Connections above the limits that may come from a broker.";
    out.gauge("held_unidentified_connections", help, connections.unidentified_count());
    let help = "Connections above the quota of their address.";
    out.gauge("held_throttled_connections", help, shared.held_conns.load(Ordering::Relaxed));

    for (name, memory) in [
        ("held_client_memory", &shared.memory),
        ("held_broker_memory", &shared.broker_memory),
        ("held_controller_memory", &shared.controller_memory),
    ] {
        out.gauge(&format!("{name}_waiters"), "Requests that wait for memory.", memory.waiters());
        out.family(&format!("{name}_bytes"), Kind::Gauge, "Reserved memory.");
        for (pool, bytes) in memory.used_bytes() {
            out.sample(&Labels::new().with("pool", pool), bytes);
        }
    }
    out.finish()
}
