//! A disk whose syncs of files take as long as a test wants.

use tokio::sync::OwnedRwLockWriteGuard;

use super::MemoryDisk;

impl MemoryDisk {
    /// No sync of a file ends until the result is dropped.
    pub async fn hold_syncs(&self) -> OwnedRwLockWriteGuard<()> {
        self.0.syncs.clone().write_owned().await
    }

    /// Without a hold, the caller does not yield.
    pub(super) async fn wait_while_syncs_are_held(&self) {
        if self.0.syncs.try_read().is_err() {
            drop(self.0.syncs.read().await);
        }
    }
}
