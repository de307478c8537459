//! Removes large files, and frees their space so slowly that the syncs of other files go on.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Files, is_removed};
use crate::bulk::BulkBudget;
use crate::offload;

/// Disk space is freed in steps of so many bytes. Larger ones take as long in all, but where the file system
/// informs the device, each sync of a log then waits for up to 100 ms. Smaller ones may cut a large page, whose
/// rest the kernel then fills with zeroes, even if a socket still has to send it.
const FREED_BYTES: u64 = 2 << 20;

/// A step that took longer has met a stall of the machine, and says nothing of the device.
const FREE_PAUSE_MAX: Duration = Duration::from_secs(1);

impl Files {
    /// As `remove`, for a large file.
    pub async fn discard(self: &Arc<Files>, path: &Path) -> io::Result<()> {
        let (files, root, path) = (self.clone(), self.root_above(path), path.to_owned());
        let budget = self.permits(root.as_deref()).bulk.clone();
        let discard = move || {
            let file = fs::File::options().write(true).open(&path);
            let is_open = files.remove(&path, |path| fs::remove_file(path))?;

            // With another link the file is still somebody's backup.
            if let Ok(file) = file
                && !is_open
                && is_removed(&file)
            {
                // A full Btrfs may refuse a truncation. Closing the file then frees the rest.
                _ = free(&file, &budget);
            }
            Ok(())
        };
        offload(self.removals(root.as_deref()), discard).await
    }
}

/// Frees the space of an unused file in small steps. For a whole GB at once the file system would be busy
/// for a third of a second, or much longer if it also informs the device, and all syncs would wait.
fn free(file: &fs::File, budget: &BulkBudget) -> io::Result<()> {
    let mut len = file.metadata()?.len();
    while len > 0 {
        let freed = (len - 1) % FREED_BYTES + 1;
        len -= freed;

        let began = Instant::now();
        file.set_len(len)?;
        let pause = FREE_PAUSE_MAX.min(2 * began.elapsed());
        std::thread::sleep(pause.max(budget.pause_after_freeing(freed)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::runtime;

    use super::*;

    #[tokio::test]
    async fn a_file_with_another_link_keeps_its_bytes() {
        let (files, dir) = (
            Files::new(crate::sys::NATIVE, runtime::Handle::current(), 16),
            tempfile::tempdir().unwrap(),
        );
        let [segment, backup] = ["segment", "backup"].map(|name| dir.path().join(name));
        fs::write(&segment, "records").unwrap();
        fs::hard_link(&segment, &backup).unwrap();
        files.discard(&segment).await.unwrap();
        assert_eq!(fs::read(backup).unwrap(), b"records");
    }
}
