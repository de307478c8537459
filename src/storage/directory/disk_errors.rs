//! What an error of the disk means for its directory.
//!
//! | Error | Remedy |
//! |---|---|
//! | No space, for a write that may use the disk reserve | A part of the reserve is freed, and the write is retried |
//! | No space, or no file descriptor | The write waits. A directory that stays full is impaired |
//! | Any other failed append | It has no effect, and the next one may succeed. If that fails too, the directory goes offline |
//! | Any other failed write, and every failed sync | The directory goes offline: its state is unknown |

use std::io;
use std::time::Duration;

use ottla_base::warn;

use crate::directory::flusher::Flusher;
use crate::directory::reserve::ReserveUse;
use crate::env::erased::DynEnv;
use crate::log::Log;
use crate::log::write_error::{WriteError, is_out_of_resources};

/// How long a task that found the disk full waits before it tries again.
pub const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// What the caller of a failed write does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    Retry,
    Wait,
    /// The directory is offline, and takes no more writes.
    Offline,
}

impl Flusher {
    /// Without `reserve_use` the remedy is never `Retry`.
    pub fn on_error(&self, error: &WriteError, reserve_use: Option<ReserveUse>) -> Remedy {
        match error {
            WriteError::DiskFull(error) => {
                if reserve_use.is_some_and(|it| self.reserve().release_if_full(error, it)) {
                    return Remedy::Retry;
                }
                self.warn_disk_full(error);
                Remedy::Wait
            }
            WriteError::Failed(error) => {
                self.take_offline(io::Error::new(error.kind(), error.to_string()));
                Remedy::Offline
            }
        }
    }

    /// A log that cannot be appended to has nothing left to sync, so no failed sync would ever
    /// hand its partition to another broker, or end a node that cannot follow the metadata.
    #[cold]
    pub fn on_append_error(&self, log: &mut Log<DynEnv>, error: &io::Error) {
        if is_out_of_resources(error) {
            return self.warn_disk_full(error);
        }

        let is_repeated = log.on_failed_append();
        let dir = log.dir().display();
        if is_repeated {
            let why = format!("two appends in a row to {dir} have failed: {error}");
            self.take_offline(io::Error::new(error.kind(), why));
        } else {
            warn!(log = %dir, %error,
                "an append has failed: if the next one fails too, the log directory goes offline");
        }
    }

    /// Passes on the result of a sync. One that failed is never retried: it could succeed without the pages.
    pub fn check_sync(&self, synced: io::Result<()>) -> io::Result<()> {
        let synced = synced.map_err(WriteError::of_sync);
        synced.inspect_err(|error| _ = self.on_error(error, None)).map_err(WriteError::into_io)
    }
}
