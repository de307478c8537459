//! Limits the speed of a cleaning, and ends it when it was interrupted.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::Instant;

use crate::log::cleaner::CleanError;

/// The longest pause, so that an interruption is noticed soon.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Counts the bytes of reads and writes, and pauses when they are above a limit per second on average.
pub struct Throttle {
    env: DynEnv,
    bytes_per_second: f64,
    begun: Instant,
    bytes: u64,
    is_wanted: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl Throttle {
    pub fn new(
        env: &DynEnv,
        bytes_per_second: f64,
        is_wanted: Arc<dyn Fn() -> bool + Send + Sync>,
    ) -> Throttle {
        let (env, begun) = (env.clone(), env.clock().now());
        Throttle { env, bytes_per_second, begun, bytes: 0, is_wanted }
    }

    /// Counts bytes, and pauses if necessary.
    pub async fn on_bytes(&mut self, bytes: u64) -> Result<(), CleanError> {
        self.bytes += bytes;
        let seconds = self.bytes as f64 / self.bytes_per_second.max(1.0);
        let due = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
        loop {
            if !(self.is_wanted)() {
                return Err(CleanError::Interrupted);
            }
            let clock = self.env.clock();
            let pause = due.saturating_sub(clock.now().since(self.begun));
            if pause.is_zero() {
                return Ok(());
            }
            clock.sleep(pause.min(PAUSE_MAX)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_os::TokioEnv;
    use ottla_testkit::memory::MemoryEnv;

    use super::*;

    #[tokio::test]
    async fn it_pauses_for_what_was_too_much_and_no_longer_than_it_is_wanted() {
        let real = TokioEnv::new(tokio::runtime::Handle::current());
        let env = MemoryEnv::new(real);
        let begun = env.clock().now();
        let mut throttle = Throttle::new(&env.erased(), 1e6, Arc::new(|| true));
        throttle.on_bytes(1000).await.unwrap();
        throttle.on_bytes(4000).await.unwrap();
        assert!(env.clock().now().since(begun) >= Duration::from_millis(5));
        let mut unwanted = Throttle::new(&env.erased(), 1.0, Arc::new(|| false));
        assert!(matches!(unwanted.on_bytes(1 << 40).await, Err(CleanError::Interrupted)));
    }
}
