//! What tests in this environment share, and the test of its disk.

use super::*;
use crate::env::disk::conformance;

/// On a runtime with one thread: runs every task until none has anything to do.
pub async fn settle() {
    for _ in 0..50 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn it_does_what_every_disk_does() {
    let disk = MemoryDisk::default();
    conformance::check(&disk, Path::new("/data")).await;
    let nothing_new = |disk: &MemoryDisk| disk.after_power_loss(|_| 0);
    conformance::check_power_loss(disk, Path::new("/power"), nothing_new).await;
}
