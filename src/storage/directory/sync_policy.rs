//! Chooses how a flush syncs its files. Pure.
//!
//! One syncfs needs one journal commit, and on ext4 as much CPU time as two fdatasyncs. But it also waits for
//! whatever others have written to the file system. So it is used only under load, and only while it is not
//! slower than syncing the files side by side.

use std::time::Duration;

use crate::types::Instant;

/// How many files are synced at the same time.
pub(super) const PARALLEL_SYNCS_MAX: usize = 16;
/// Up to this many are never worth a syncfs.
const FEW: usize = 2;
/// After such a pause others may have written much, and CPU time is not scarce.
const IDLE: Duration = Duration::from_millis(50);
/// Files are synced one by one after this many syncfs calls, and a few more for each file, to compare the two.
const COMPARED_EVERY: usize = 256;
/// A syncfs may take this much longer than twice the expected time.
const NOISE: Duration = Duration::from_millis(1);
/// So many slower ones in a row are no accident.
const SLOWER_MAX: u32 = 4;
const PATIENCE_MIN: Duration = Duration::from_millis(50);
const AVOIDED_FOR: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncMethod {
    EachFile,
    /// If it has not ended within `patience`, each file is synced beside it.
    FileSystem {
        patience: Duration,
    },
}

#[derive(Debug, Default)]
pub(super) struct SyncPolicy {
    has_syncfs: bool,
    last_end: Option<Instant>,
    /// What `PARALLEL_SYNCS_MAX` syncs side by side have taken lately.
    parallel_time: Duration,
    since_compared: usize,
    slower_in_a_row: u32,
    avoided_until: Instant,
}

impl SyncPolicy {
    pub fn new(has_syncfs: bool) -> SyncPolicy {
        SyncPolicy { has_syncfs, ..SyncPolicy::default() }
    }

    pub fn choose(&self, files: usize, now: Instant) -> SyncMethod {
        let is_idle = self.last_end.is_none_or(|end| now.since(end) >= IDLE)
            && files <= 4 * PARALLEL_SYNCS_MAX;
        // The load may have grown since the last comparison.
        let compares = self.slower_in_a_row == SLOWER_MAX / 2
            || self.since_compared >= COMPARED_EVERY + 16 * files;
        let compares = compares && self.since_compared > 0;
        if !self.has_syncfs || files <= FEW || is_idle || compares || now < self.avoided_until {
            return SyncMethod::EachFile;
        }
        SyncMethod::FileSystem { patience: PATIENCE_MIN.max(4 * self.expected(files)) }
    }

    pub fn on_synced(&mut self, method: SyncMethod, files: usize, begun: Instant, now: Instant) {
        let took = now.since(begun);
        self.last_end = Some(now);
        match method {
            SyncMethod::EachFile if files <= FEW => {}
            SyncMethod::EachFile => {
                // It rises at once, and falls slowly: one quick flush does not speak against syncfs.
                self.parallel_time = (took / rounds(files)).max(self.parallel_time / 2);
                self.since_compared = 0;
            }
            SyncMethod::FileSystem { patience } => {
                let is_slower = took > 2 * self.expected(files) + NOISE;
                self.slower_in_a_row = if is_slower { self.slower_in_a_row + 1 } else { 0 };
                self.since_compared += 1;
                if took >= patience || self.slower_in_a_row >= SLOWER_MAX {
                    (self.avoided_until, self.slower_in_a_row) = (now.after(AVOIDED_FOR), 0);
                }
            }
        }
    }

    fn expected(&self, files: usize) -> Duration {
        self.parallel_time * rounds(files)
    }
}

fn rounds(files: usize) -> u32 {
    files.div_ceil(PARALLEL_SYNCS_MAX).max(1) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 1,000 flushes use syncfs. Eight fdatasyncs take 3 ms.
    fn syncfs_calls(policy: &mut SyncPolicy, syncfs_ms: u64, pause_ms: u64) -> usize {
        let flush = |_: &i32| {
            let begun = policy.last_end.unwrap_or_default().after(Duration::from_millis(pause_ms));
            let method = policy.choose(8, begun);
            let ms = if method == SyncMethod::EachFile { 3 } else { syncfs_ms };
            policy.on_synced(method, 8, begun, begun.after(Duration::from_millis(ms)));
            method != SyncMethod::EachFile
        };
        (0..1000).filter(flush).count()
    }

    #[test]
    fn syncfs_is_used_under_load_and_only_while_it_is_not_slower() {
        let policy = &mut SyncPolicy::new(true);
        assert_eq!(syncfs_calls(policy, 2, 100), 0);
        assert!(syncfs_calls(policy, 2, 0) > 990);
        assert!(syncfs_calls(policy, 20, 0) < 20);
        assert!(syncfs_calls(policy, 60, 0) < 5);
        assert!(syncfs_calls(policy, 2, 0) > 600);
        assert_eq!(syncfs_calls(&mut SyncPolicy::new(false), 2, 0), 0);
    }
}
