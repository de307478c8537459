//! Restore points before their time: for `ottla backup now`, and when a broker stops.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::Instant;
use ottla_client::store::PointOutcome;
use ottla_storage::remote::point::PointId;
use tokio::sync::{Mutex, mpsc, oneshot};
use tracing::warn;

use super::Backup;
use crate::peers::peer_call::{BackupCall, PeerReply};

/// The first point after a change of a leader is often partial.
const ATTEMPTS: usize = 3;
const BACKOFF: Duration = Duration::from_millis(200);
const REQUESTS_MAX: usize = 64;

/// Gets the next point if that is complete, and is dropped otherwise.
type Request = oneshot::Sender<PointId>;

pub(super) struct PointRequests {
    sender: mpsc::Sender<Request>,
    receiver: Mutex<mpsc::Receiver<Request>>,
}

impl Default for PointRequests {
    fn default() -> PointRequests {
        let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
        PointRequests { sender, receiver: Mutex::new(receiver) }
    }
}

impl PointRequests {
    /// For a point that begins after this call.
    pub async fn wait_for_point(&self) -> Option<PointId> {
        let (request, point) = oneshot::channel();
        self.sender.try_send(request).ok()?;
        point.await.ok()
    }

    /// Waits until there are some, or until the deadline.
    pub async fn take_by(&self, clock: &impl Clock, deadline: Instant) -> Vec<Request> {
        let mut receiver = self.receiver.lock().await;
        let mut requests = Vec::new();
        tokio::select! {
            biased;
            _ = receiver.recv_many(&mut requests, REQUESTS_MAX) => {}
            () = clock.sleep_until(deadline) => {}
        }
        requests
    }
}

impl Backup {
    pub(crate) async fn request_point(&self) -> PointOutcome {
        if !self.cluster.settings().config.backup_enable {
            return PointOutcome::BackupIsOff;
        }

        for _ in 0..ATTEMPTS {
            let call =
                Vec::from_iter(self.tiering.driver().map(|driver| (driver, BackupCall::Now)));
            // The driver may have to end another point first.
            let reply = self.call_all(call, 4 * self.pack_time_max()).await.into_values().next();
            if let Some(PeerReply::Point(PointId { number, time_ms })) = reply {
                return PointOutcome::Complete { number, time_ms };
            }
            self.cluster.env.clock().sleep(BACKOFF).await;
        }
        PointOutcome::Failed
    }

    /// To be called while this broker still leads its partitions.
    pub async fn make_last_point(&self, wait_max: Duration) {
        if !self.cluster.settings().config.backup_enable {
            return;
        }

        self.is_stopping.store(true, Ordering::Relaxed);
        let outcome =
            self.cluster.env.clock().timeout(wait_max, Box::pin(self.request_point())).await;
        if !matches!(outcome, Ok(PointOutcome::Complete { .. })) {
            warn!(
                "stopping without a last complete restore point: the backup may lack the newest records"
            );
        }
    }
}
