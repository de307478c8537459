//! An open file of the simulated disk: how its reads, writes and fsyncs wait and fail.

use std::cell::RefCell;
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ottla_base::env::disk::File;
use ottla_os::transfer;

use super::answers::{Reads, Writes};
use super::device::StalledCalls;
use super::faults::{FailureReason, Fault, eio};
use super::removals::Call;
use super::tree::InodeId;
use super::{SimDisk, State, text};
use crate::trace::TraceEvent;
use crate::triggers::Window;

/// How often a read that could be answered from memory would wait all the same.
const READ_WAITS: f64 = 0.01;

/// How often a read that may be short is.
const SHORT_READ: f64 = 0.02;
/// The share of the flushes in place that first wait for the budget of bulk work.
const WRITES_OUT: f64 = 0.05;

/// Shared by the files of all disk reserves, which are megabytes on each node.
static ZEROES: [u8; 512 << 10] = [0; 512 << 10];

/// Files that a start reads as a whole, and that have no checksum.
const REPLACED: [&str; 7] = [
    "recovery-point-offset-checkpoint",
    "log-start-offset-checkpoint",
    "replication-offset-checkpoint",
    "cleaner-offset-checkpoint",
    "leader-epoch-checkpoint",
    "meta.properties",
    "quorum-state",
];

#[derive(Clone)]
pub struct SimFile {
    pub(super) handle: Arc<Handle>,
}

pub(super) struct Handle {
    pub(super) disk: SimDisk,
    pub(super) ino: InodeId,
    /// Its name when it was opened.
    pub(super) path: PathBuf,
}

impl Drop for Handle {
    fn drop(&mut self) {
        if let Ok(mut state) = self.disk.state_if_alive() {
            state.volume.close(self.ino);
        }
    }
}

impl SimFile {
    pub(super) fn disk(&self) -> &SimDisk {
        &self.handle.disk
    }

    fn record(&self, what: TraceEvent) {
        self.disk().node.record(what);
    }

    fn path(&self) -> Box<str> {
        text(&self.handle.path).into()
    }

    fn write(&self, at: u64, data: Bytes) -> io::Result<()> {
        let (len, wall_ms) = (data.len(), self.disk().node.clock.wall_ms());
        let (ino, path) = (self.handle.ino, &self.handle.path);
        let removals = self.before_change(&Call::Overwrite, at);
        let mut state = self.disk().state_if_alive()?;
        let State { volume, faults, .. } = &mut *state;
        let struck = faults.take(Fault::FailWrite, path);
        let tried = struck.clone().map_or(len, |mut prng| prng.index(len + 1));
        let written = volume.write(ino, at, data.slice(..tried), wall_ms);
        if written < tried {
            faults.on_disk_full();
        }
        if struck.is_none() && faults.take(Fault::LoseWrite, path).is_some() {
            volume.lose_last_write(ino);
        }
        let has_quota = written < tried && state.answers_rarely();
        let full = if has_quota { ErrorKind::QuotaExceeded } else { ErrorKind::StorageFull };
        drop(state);
        self.disk().node.after_removal(&removals);
        if path.extension().is_some_and(|kind| kind == "log") {
            self.disk().node.triggers.fire(Window::Unsynced);
        }
        self.record(TraceEvent::Write { path: self.path(), at, bytes: written as u64 });
        let error = struck.map(|_| eio()).or((written < len).then(|| full.into()));
        error.map_or(Ok(()), |error| Err(self.disk().failed("write", path, error)))
    }
}

impl File for SimFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.disk().state_if_alive()?.volume.len(self.handle.ino))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let removals = self.before_change(&Call::Truncate, len);
        let wall_ms = self.disk().node.clock.wall_ms();
        let mut state = self.disk().state_if_alive()?;
        self.disk().fail_if_armed(&mut state.faults, Fault::FailWrite, &self.handle.path)?;
        state.volume.set_len(self.handle.ino, len, wall_ms);
        drop(state);
        self.disk().node.after_removal(&removals);
        self.disk().add_to_step("truncate", &self.handle.path);
        self.record(TraceEvent::SetLen { path: self.path(), len });
        Ok(())
    }

    /// In one write, where the usual way takes many.
    fn allocate(&self, len: u64) -> io::Result<()> {
        let zeroes = ZEROES.get(..len as usize).map(Bytes::from_static);
        self.write(0, zeroes.unwrap_or_else(|| vec![0; len as usize].into()))
    }

    fn write_at(&self, at: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let path = &self.handle.path;
        if path.file_name().is_some_and(|name| REPLACED.iter().any(|it| name == *it)) {
            self.disk().state_if_alive()?.unsafe_replacement.get_or_insert_with(|| path.clone());
        }
        self.disk().charge_write(parts.iter().map(|part| part.len()).sum());

        let mut state = self.disk().state_if_alive()?;
        let mut writes = Writes { state: &mut state, start: at, bytes: Vec::new() };
        transfer::write_all(&mut writes, at, parts)?;
        let bytes = writes.bytes;
        drop(state);

        self.write(at, bytes.into())
    }

    fn try_read_at(&self, at: u64, len_max: u32, into: &mut BytesMut) -> io::Result<Option<u32>> {
        let is_stalled = self.disk().is_stalled(StalledCalls::Reads, &self.handle.path)?;
        let mut state = self.disk().state_if_alive()?;
        if is_stalled || state.volume.is_evicted(self.handle.ino) || state.prng.happens(READ_WAITS)
        {
            return Ok(None);
        }
        if state.volume.has_bad_sector(self.handle.ino, at..at + u64::from(len_max)) {
            return Ok(None);
        }
        let mut len = len_max as usize;
        if len > 1 && state.prng.happens(SHORT_READ) {
            len = state.prng.between(1..len as u64) as usize;
        }

        let reads = Reads { state: RefCell::new(&mut state), ino: self.handle.ino };
        Ok(transfer::read_cached(&reads, at, len as u32, into))
    }

    async fn read_at(&self, at: u64, len_max: u32) -> io::Result<Bytes> {
        self.disk().wait_for_read(&self.handle.path).await?;
        let bytes = self.len()?.saturating_sub(at).min(len_max.into());
        self.disk().wait_for_transfer(&self.handle.path, bytes).await;
        let mut state = self.disk().state_if_alive()?;
        let State { volume, faults, .. } = &mut *state;
        self.disk().fail_if_armed(faults, Fault::FailRead, &self.handle.path)?;
        if volume.has_bad_sector(self.handle.ino, at..at + u64::from(len_max)) {
            faults.record_reason(FailureReason::Error);
            return Err(self.disk().failed("read", &self.handle.path, eio()));
        }

        let mut read = BytesMut::new();
        let reads = Reads { state: RefCell::new(&mut state), ino: self.handle.ino };
        if !transfer::fill_from_cache(&reads, at, len_max, &mut read) {
            transfer::fill_from_device(&reads, at, len_max, &mut read)?;
        }

        if !read.is_empty()
            && let Some(mut prng) = state.faults.take(Fault::FlipRead, &self.handle.path)
        {
            let bit = prng.index(read.len() * 8);
            read[bit / 8] ^= 1 << (bit % 8);
        }
        Ok(read.freeze())
    }

    fn drop_cache(&self) -> io::Result<()> {
        self.disk().state_if_alive()?.volume.evict(self.handle.ino);
        Ok(())
    }

    fn evict(&self, _bytes: Range<u64>) {
        if let Ok(mut state) = self.disk().state_if_alive() {
            state.volume.make_cold(self.handle.ino);
        }
    }

    fn needs_write_out(&self) -> bool {
        self.disk().state_if_alive().is_ok_and(|mut state| state.prng.happens(WRITES_OUT))
    }

    async fn write_out(&self) {
        _ = self.disk().wait_for_bulk().await;
    }

    async fn write_back(&self) {
        self.write_out().await;
    }

    async fn sync(&self) -> io::Result<()> {
        self.sync_prefix(u64::MAX).await
    }

    async fn sync_ahead_of_bulk(&self) -> io::Result<()> {
        self.disk().bulk.budget.run_small_sync(self.sync()).await
    }

    async fn sync_prefix(&self, end: u64) -> io::Result<()> {
        let path = &self.handle.path;
        self.disk().add_to_step("sync", path);
        let upto = self.disk().begin_sync(path.parent().unwrap_or(path))?;
        self.disk().wait_for_sync(path).await?;
        let mut state = self.disk().state_if_alive()?;
        let State { volume, faults, failed_syncs, .. } = &mut *state;
        let struck = faults.take(Fault::FailSync, &self.handle.path);
        let wronged = volume.take_corruption(self.handle.ino);
        if struck.is_some() || wronged {
            faults.sync_failed(&self.handle.path);
            if let Some(mut prng) = struck {
                volume.fail_sync(self.handle.ino, upto, &mut prng);
                *failed_syncs += 1;
            }
            drop(state);
            return Err(self.disk().failed("sync", path, eio()));
        }
        volume.finish_sync_prefix(self.handle.ino, upto, end);
        drop(state);
        self.record(TraceEvent::Sync { path: self.path() });
        Ok(())
    }
}
