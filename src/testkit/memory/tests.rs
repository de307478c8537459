//! The disk in memory keeps the promises of every disk.

use super::*;
use crate::disk_conformance as conformance;

#[tokio::test]
async fn it_does_what_every_disk_does() {
    let disk = MemoryDisk::default();
    conformance::check(&disk, Path::new("/data")).await;
    let nothing_new = |disk: &MemoryDisk| disk.after_power_loss(|_| 0);
    conformance::check_power_loss(disk, Path::new("/power"), nothing_new).await;
}
