//! How long deleted files remain for readers.

use std::time::Duration;

use ottla_base::env::clock::Clock;
use tokio::sync::watch;

/// It ends early when the disk becomes full: writes then wait for the space of those files.
pub struct RemovalDelay {
    duration: Duration,
    is_disk_full: Option<watch::Receiver<bool>>,
}

impl RemovalDelay {
    pub const NONE: RemovalDelay = RemovalDelay { duration: Duration::ZERO, is_disk_full: None };

    pub(super) fn new(duration: Duration, is_disk_full: watch::Receiver<bool>) -> RemovalDelay {
        RemovalDelay { duration, is_disk_full: Some(is_disk_full) }
    }

    pub async fn pass(self, clock: &impl Clock) {
        let becomes_full = async {
            let mut is_full = self.is_disk_full?;
            is_full.wait_for(|is_full| *is_full).await.ok().map(drop)
        };

        tokio::select! {
            biased;
            () = clock.sleep(self.duration) => {}
            Some(()) = becomes_full => {}
        }
    }
}
