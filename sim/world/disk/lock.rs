//! The lock of a log directory.

use super::file::SimFile;

/// An advisory lock. Released when dropped, or by the kernel when the process dies.
pub struct SimLock {
    pub(super) file: SimFile,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        if let Ok(mut state) = self.file.disk().state_if_alive() {
            state.volume.unlock(self.file.handle.ino);
        }
    }
}
