//! Tells the requests that wait for the active controller whether it is in a long step.
//!
//! The controller decides one request after another, and some decisions concern every partition.
//! A broker without answers would take that for an outage: it would open new connections, and ask
//! all its peers about its leader epochs. So during a long step `handle` answers the heartbeats
//! that ask for no change, by the committed image.
//!
//! Such an answer changes nothing in the controller. One heartbeat of each broker stays in the
//! queue, which the controller empties before it ends any session.
//!
//! A controller that waits for a commit is in no step. It may have lost its quorum, and its brokers
//! must notice that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::nonblocking::NodeMutex;
use ottla_base::types::{Instant, NodeId};
use ottla_metadata::image::MetadataImage;

/// A step is long from this duration on. Brokers send a heartbeat every 500 ms.
pub(crate) const LONG_STEP_MIN: Duration = Duration::from_millis(200);

/// A handle; clones share the step.
#[derive(Clone, Default)]
pub(crate) struct CurrentStep(Arc<NodeMutex<Option<Step>>>);

struct Step {
    began_at: Instant,
    committed: Arc<MetadataImage>,
    /// The brokers with a heartbeat that stays in the queue until this step has ended.
    queued: BTreeSet<NodeId>,
}

/// Ends the step when it is dropped.
pub(crate) struct StepGuard(CurrentStep);

impl CurrentStep {
    /// To be called after the controller has taken the requests of this step from its queue.
    pub fn begin(&self, committed: Arc<MetadataImage>, now: Instant) -> StepGuard {
        let step = Step { began_at: now, committed, queued: BTreeSet::new() };
        let previous = self.0.lock().replace(step);
        assert!(previous.is_none(), "the controller takes one step at a time");

        StepGuard(self.clone())
    }

    /// The committed image at the beginning of the step, if that step is long.
    pub fn image_if_long(&self, now: Instant) -> Option<Arc<MetadataImage>> {
        let step = self.0.lock();
        let long = step.as_ref().filter(|step| now.since(step.began_at) >= LONG_STEP_MIN);
        long.map(|step| step.committed.clone())
    }

    /// To be called for a valid heartbeat that entered the queue at `queued_at` or later.
    pub fn on_queued(&self, broker: NodeId, queued_at: Instant) {
        // The step may have taken an earlier heartbeat from the queue already.
        if let Some(step) = self.0.lock().as_mut().filter(|step| step.began_at < queued_at) {
            step.queued.insert(broker);
        }
    }

    pub fn has_queued(&self, broker: NodeId) -> bool {
        self.0.lock().as_ref().is_some_and(|step| step.queued.contains(&broker))
    }
}

impl Drop for StepGuard {
    fn drop(&mut self) {
        // The step may hold the last reference to a large image, which is freed outside the lock.
        let ended = self.0.0.lock().take();
        drop(ended);
    }
}
