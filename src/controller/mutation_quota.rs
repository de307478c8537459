//! Limits the partitions that a client creates and deletes in a second (`controller_mutation_rate`, KIP-599). Pure.
//!
//! A topic is admitted while the bucket of the client is not below zero, however large it is. After that a client
//! that knows THROTTLING_QUOTA_EXCEEDED gets this error. An older one is served, and only has to pause.

use std::time::Duration;

use ottla_base::limits::rate_limits::RateLimits;
use ottla_config::layers::Layers;
use ottla_config::tables::broker::BrokerConfig;
use ottla_metadata::quotas::{QuotaKind, UNITS_PER_MUTATION};
use ottla_protocol::error::ErrorCode;

use crate::api_error::ApiError;
use crate::context::Context;

/// What happens to the mutations of a request whose client has exceeded its quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OverQuota {
    #[default]
    Refuse,
    Pause,
}

/// The buckets of all clients. A new active controller begins with full ones.
#[derive(Debug)]
pub struct MutationQuota {
    limits: RateLimits,
    /// Of the request that is being decided.
    over_quota: OverQuota,
    pause: Duration,
}

impl MutationQuota {
    pub fn new(layers: &Layers) -> MutationQuota {
        let config = BrokerConfig::resolve(layers).unwrap_or_default();
        let seconds = config.controller_quota_window_num as u64
            * config.controller_quota_window_size_seconds as u64;
        MutationQuota::with_window(Duration::from_secs(seconds))
    }

    /// A client may use its rate of this time at once.
    pub(crate) fn with_window(window: Duration) -> MutationQuota {
        let limits = RateLimits::new(window);
        MutationQuota { limits, over_quota: OverQuota::default(), pause: Duration::ZERO }
    }

    /// To be called before each request is decided.
    pub fn begin(&mut self, over_quota: OverQuota) {
        (self.over_quota, self.pause) = (over_quota, Duration::ZERO);
    }

    /// For the response to the request.
    pub fn throttle_time_ms(&self) -> i32 {
        i32::try_from(self.pause.as_millis()).unwrap_or(i32::MAX)
    }
}

impl Context<'_> {
    /// Counts the partitions of one topic that are about to be created or deleted, or refuses them.
    pub(crate) fn admit_mutations(&mut self, partitions: usize) -> Result<(), ApiError> {
        let Some(caller) = self.caller else { return Ok(()) };
        let client = (&*caller.principal.name, caller.client_id.as_deref().unwrap_or_default());
        let Some(quota) = self.image.quotas.of_client(QuotaKind::ControllerMutation, client) else {
            return Ok(());
        };
        let MutationQuota { limits, over_quota, pause } = &mut *self.mutations;
        let (limit, ()) = limits.get(&quota.owner, (quota.rate, self.now), || ());
        if *over_quota == OverQuota::Refuse && limit.is_exceeded() {
            *pause = limit.pause();
            let message = "The throttling quota has been exceeded.";
            return Err(ApiError::new(ErrorCode::ThrottlingQuotaExceeded, message));
        }
        limit.record(partitions as u64 * UNITS_PER_MUTATION);
        if *over_quota == OverQuota::Pause {
            *pause = limit.pause();
        }
        Ok(())
    }
}
