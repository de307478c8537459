//! What an error of the disk means for its directory.
//!
//! | Error | Remedy |
//! |---|---|
//! | No space, for a write that may use the disk reserve | A part of the reserve is freed, and the write is retried |
//! | No space, no file descriptor, or no memory | The write waits. A directory that stays full is impaired |
//! | Any other failed append | It has no effect, and the next one may succeed. If all fail for a second, the directory goes offline |
//! | Any other failed write, and every failed sync | The directory goes offline: its state is unknown |

use std::io;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use tracing::warn;

use crate::directory::flusher::Flusher;
use crate::directory::reserve::ReserveUse;
use crate::log::Log;
use crate::log::write_error::{WriteError, is_out_of_resources};

/// How long a task that found the disk full waits before it tries again.
pub const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// For so long all appends to a log must fail before its directory is given up. Clients send
/// several requests at once, so one short fault can fail many appends.
const FAILING_APPENDS_TIME: Duration = Duration::from_secs(1);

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
    pub fn on_append_error(&self, log: &mut Log, error: &io::Error) {
        if is_out_of_resources(error) {
            return self.warn_disk_full(error);
        }

        let now = log.env().clock().now();
        let failing_for = log.on_failed_append(now);
        let dir = log.dir().display();
        match failing_for {
            None => warn!(log = %dir, %error,
                "an append has failed: if all fail for a second, the log directory goes offline"),
            Some(time) if time >= FAILING_APPENDS_TIME => {
                let why = format!("all appends to {dir} have failed for a second: {error}");
                self.take_offline(io::Error::new(error.kind(), why));
            }
            Some(_) => {}
        }
    }

    /// Passes on the result of a sync. One that failed is never retried: it could succeed without the pages.
    pub fn check_sync(&self, synced: io::Result<()>) -> io::Result<()> {
        let synced = synced.map_err(WriteError::of_sync);
        synced.inspect_err(|error| _ = self.on_error(error, None)).map_err(WriteError::into_io)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use ottla_base::env::disk::Disk;
    use ottla_base::types::{DirectoryId, Offset, TopicId};
    use ottla_os::TokioEnv;
    use ottla_testkit::memory::MemoryEnv;

    use super::*;

    #[tokio::test]
    async fn a_directory_outlasts_a_burst_of_failed_appends_and_any_lack_of_memory() {
        let real = TokioEnv::new(tokio::runtime::Handle::current());
        let (memory, clock) = MemoryEnv::with_manual_clock(real);
        let env = memory.erased();
        let path = Path::new("/data/t-0");
        memory.disk().put(&path.with_file_name("meta.properties"), Vec::new());
        memory.disk().create_dir_all(path).unwrap();
        let created =
            Log::create_anew(env.clone(), path, TopicId([1; 16]), Arc::default(), Offset(0), 0);
        let mut log = created.await.unwrap();
        let flusher = Flusher::start(&env, Path::new("/data"), DirectoryId([1; 16]));

        let (enomem, eio) = (12, 5);
        let mut is_offline_after = |pause_ms, number| {
            clock.advance(Duration::from_millis(pause_ms));
            flusher.on_append_error(&mut log, &io::Error::from_raw_os_error(number));
            flusher.offline().is_some()
        };
        assert!((0..5).all(|_| !is_offline_after(1000, enomem)));
        assert!((0..10).all(|_| !is_offline_after(100, eio)));
        assert!(is_offline_after(100, eio));
    }
}
