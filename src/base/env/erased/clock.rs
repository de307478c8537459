//! Any `Clock` behind one concrete type.

use std::sync::Arc;

use super::{Boxed, Erased};
use crate::env::clock::Clock;
use crate::types::Instant;

#[derive(Clone)]
pub struct DynClock(Arc<dyn ClockObject>);

impl DynClock {
    pub(super) fn new(clock: impl Clock) -> DynClock {
        DynClock(Arc::new(Erased(clock)))
    }
}

#[allow(clippy::missing_trait_methods, reason = "`sleep` and `timeout` follow from the others")]
impl Clock for DynClock {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall_ms(&self) -> i64 {
        self.0.wall_ms()
    }

    /// `async`, so that a timeout that never waits allocates nothing.
    async fn sleep_until(&self, deadline: Instant) {
        self.0.sleep_until(deadline).await;
    }
}

trait ClockObject: Send + Sync {
    fn now(&self) -> Instant;
    fn wall_ms(&self) -> i64;
    fn sleep_until(&self, deadline: Instant) -> Boxed<'_, ()>;
}

impl<C: Clock> ClockObject for Erased<C> {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall_ms(&self) -> i64 {
        self.0.wall_ms()
    }

    fn sleep_until(&self, deadline: Instant) -> Boxed<'_, ()> {
        Box::pin(self.0.sleep_until(deadline))
    }
}
