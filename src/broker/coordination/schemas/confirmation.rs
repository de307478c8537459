//! Lets concurrent requests share one proof that something was true at their time, at a limited rate.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ottla_base::env::clock::Clock;
use ottla_base::types::Instant;
use tokio::sync::Mutex;

pub(super) struct Confirmations {
    interval: Duration,
    /// How many proofs have begun.
    begun: AtomicU64,
    last: Mutex<Last>,
}

#[derive(Default)]
struct Last {
    succeeded: u64,
    begun_at: Instant,
}

impl Confirmations {
    pub fn new(interval: Duration) -> Confirmations {
        Confirmations { interval, begun: AtomicU64::new(0), last: Mutex::default() }
    }

    /// Returns when a proof has succeeded that began after this call.
    pub async fn confirm<X, F: Future<Output = Result<(), X>>>(
        &self,
        clock: &impl Clock,
        prove: impl FnOnce() -> F,
    ) -> Result<(), X> {
        let earlier = self.begun.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if last.succeeded > earlier {
            return Ok(());
        }

        let due = last.begun_at.after(self.interval);
        if earlier > 0 && clock.now() < due {
            clock.sleep_until(due).await;
        }
        last.begun_at = clock.now();
        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        prove().await?;
        last.succeeded = number;
        Ok(())
    }
}
