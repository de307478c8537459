//! Simulated files are small, but they may stand for large ones: `Device::size_scale` says how
//! large. Their removals then wait in one queue for minutes, and long reads of records take time.
//!
//! That is no fault, so no healing ends it. Nothing that a client or another node waits for may
//! wait for a removal.

use std::io;
use std::path::Path;
use std::time::Duration;

use ottla_base::env::disk::Disk;

use super::SimDisk;

/// Production frees the space of a file in steps, so that other calls are not held up.
const REMOVED_BYTES_PER_SECOND: u64 = 128 << 20;

const READ_BYTES_PER_SECOND: u64 = 200 << 20;
/// A shorter read is a lookup, which is as short in a large file.
const LONG_READ_BYTES_MIN: u64 = 2048;
/// The broker reads a large file in pieces, so no single read takes longer.
const READ_TIME_MAX: Duration = Duration::from_millis(40);

impl SimDisk {
    /// As in production, the name goes when the file's turn comes, and the caller waits until its
    /// space is free.
    pub(super) async fn remove_in_turn(&self, path: &Path) -> io::Result<()> {
        if self.node.state().device.size_scale == 0 {
            return self.remove(path);
        }

        let _turn = self.bulk.removals.lock().await;
        let len = self.node.with_volume(|volume| volume.find(path).map(|ino| volume.len(ino)));
        self.remove(path)?;

        let time = self.scaled_time(len.unwrap_or(0), REMOVED_BYTES_PER_SECOND);
        self.node.scheduler.sleep(time).await;
        Ok(())
    }

    /// Takes the time of a cold read of so many bytes, beyond the latency of the device.
    pub(super) async fn wait_for_transfer(&self, path: &Path, bytes: u64) {
        let is_long = bytes >= LONG_READ_BYTES_MIN && path.extension() == Some("log".as_ref());
        let time = self.scaled_time(bytes, READ_BYTES_PER_SECOND).min(READ_TIME_MAX);

        if !is_long || time.is_zero() {
            return;
        }

        let end = self.node.scheduler.now() + time;
        let until = self.node.long_reads_until().max(end);
        self.node.state().long_reads_until = until;
        self.node.scheduler.sleep(time).await;
    }

    fn scaled_time(&self, bytes: u64, bytes_per_second: u64) -> Duration {
        let scaled = bytes.saturating_mul(self.node.state().device.size_scale.into());
        Duration::from_millis(scaled / (bytes_per_second / 1000))
    }
}
