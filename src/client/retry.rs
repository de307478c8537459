//! Retries operations after temporary errors, with growing pauses.

use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;

use super::{CallError, Client};

/// `retry.backoff.ms` and `retry.backoff.max.ms` of Kafka's clients.
const FIRST_MS: u64 = 100;
const MS_MAX: u64 = 1000;

/// Pauses that double each time, and vary by up to a fifth, so that many clients do not retry at the same
/// time (KIP-580).
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    next_ms: u64,
}

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff::new(FIRST_MS)
    }
}

impl Backoff {
    pub fn new(first_ms: u64) -> Backoff {
        Backoff { next_ms: first_ms }
    }

    pub fn next(&mut self, random: u64) -> Duration {
        let ms = self.next_ms;
        self.next_ms = ms.max((ms * 2).min(MS_MAX));
        Duration::from_micros(ms * (800 + random % 401))
    }
}

impl<E: Env> Client<E> {
    /// Repeats `operation` until it succeeds, has a permanent error, or the time of a request is over. The
    /// operation must be safe to repeat. A client that never reached a broker fails at once.
    pub async fn retry<T>(
        &mut self,
        mut operation: impl AsyncFnMut(&mut Client<E>) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        let clock = self.env.clock().clone();
        let deadline = clock.now().after(self.options.request_timeout());
        let mut backoff = Backoff::default();
        loop {
            let error = match operation(self).await {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            let was_connected = !self.brokers.is_empty() || !self.connections.is_empty();
            let is_hopeless = matches!(error, CallError::Unreachable { .. }) && !was_connected;
            if !error.is_transient() || is_hopeless || clock.now() >= deadline {
                return Err(error);
            }
            clock.sleep(backoff.next(self.env.random_u64())).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_second_and_are_spread() {
        let mut backoff = Backoff::default();
        let middle = 200;
        let pauses: Vec<_> = (0..6).map(|_| backoff.next(middle).as_millis()).collect();
        assert_eq!(pauses, [100, 200, 400, 800, 1000, 1000]);
        assert_eq!(backoff.next(0), Duration::from_millis(800));
        assert_eq!(backoff.next(400), Duration::from_millis(1200));
        let mut long = Backoff::new(5000);
        assert_eq!((long.next(middle), long.next(middle)).1, Duration::from_secs(5));
    }
}
