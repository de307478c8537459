//! Lets a view read the very files that its segments had when it was taken.
//!
//! The log and its views share one `SegmentHandles` for each segment. While the files have their
//! names, a reader opens them when it needs them, so the log keeps no descriptor, and no call is
//! made under its lock. Whoever takes the names away first `retire`s the segment, which opens the
//! handles for all views. The log then exchanges the segment in memory.
//!
//! | State | A reader gets | Until |
//! |---|---|---|
//! | `Named` | the file by its name | a deletion or a replacement retires it, or a truncation removes it |
//! | `Retired` | the handle | the last `Hold` is gone |
//! | `Closed` | the error `Overtaken` | |
//!
//! A retired segment is held by the log while it lists the segment, by whoever removes its files
//! later, and by each view that begins in it. So a slow reader keeps the descriptors and the disk
//! space of one segment, however many others go meanwhile.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeBounds;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use ottla_base::env::disk::{Disk, Open};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Work;
use ottla_base::types::Offset;

use crate::log::segment::{FileKind, segment_path};

const READ_KINDS: [FileKind; 4] =
    [FileKind::Log, FileKind::Index, FileKind::TimeIndex, FileKind::TxnIndex];

/// The segments of a log by their bases. A clone is a view of them. None in the table of the log
/// itself is `Closed`, so a reader that was overtaken succeeds with a new view.
pub struct HandleTable<F>(Arc<BTreeMap<Offset, Arc<SegmentHandles<F>>>>);

/// Keeps the handles of a segment open, once it is retired, for the views that have it.
pub struct Hold<F>(Weak<SegmentHandles<F>>);

/// The segment has left the log during the read, and its files are gone. That is no damage.
#[derive(Debug, thiserror::Error)]
#[error("the segment has left the log during the read")]
struct Overtaken;

struct SegmentHandles<F> {
    state: Mutex<State<F>>,
    /// The number of `Hold`s, and one more while the log lists the segment.
    holders: AtomicUsize,
}

enum State<F> {
    Named,
    /// The results of opening the files of `READ_KINDS`.
    Retired(Vec<io::Result<F>>),
    Closed,
}

pub fn is_overtaken(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Overtaken>())
}

impl<F> HandleTable<F> {
    pub fn new(bases: impl Iterator<Item = Offset>) -> HandleTable<F> {
        let mut table = HandleTable(Arc::default());
        bases.for_each(|base| table.add(base));
        table
    }

    /// To be called when a new segment has its files.
    pub fn add(&mut self, base: Offset) {
        let handles = SegmentHandles { state: Mutex::new(State::Named), holders: 1.into() };
        let before = Arc::make_mut(&mut self.0).insert(base, Arc::new(handles));
        assert!(before.is_none(), "the former segment at {base} was removed from the table");
    }

    /// Takes segments out of the log. Unless they are retired, this must come before their files go.
    pub fn remove(&mut self, bases: impl RangeBounds<Offset>) {
        let removed = Vec::from_iter(self.0.range(bases).map(|(base, _)| *base));
        for base in removed {
            let handles = Arc::make_mut(&mut self.0).remove(&base).expect("it was just found");

            let mut state = handles.state();
            if matches!(*state, State::Named) {
                *state = State::Closed;
            }
            drop(state);
            handles.release();
        }
    }

    /// `None` if no segment begins at `base`.
    pub fn hold(&self, base: Offset) -> Option<Hold<F>> {
        let handles = self.0.get(&base)?;
        handles.holders.fetch_add(1, Ordering::SeqCst);
        Some(Hold(Arc::downgrade(handles)))
    }

    /// Whether a view has one of the segments.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1 || self.0.values().any(|each| Arc::strong_count(each) > 1)
    }
}

impl<F: Clone> HandleTable<F> {
    pub fn open<DynEnv: Env<Disk: Disk<File = F>>>(
        &self,
        env: &DynEnv,
        dir: &Path,
        base: Offset,
        kind: FileKind,
    ) -> io::Result<F> {
        let handles = self.0.get(&base).ok_or(io::ErrorKind::NotFound)?;

        // The state changes before any name does. So if it is still `Named` after this call, the name
        // has led to the right file, and no lock is held while the disk answers.
        let by_name = env.disk().open(&segment_path(dir, base, kind), Open::Existing);
        let opened = match &*handles.state() {
            State::Named => return by_name,
            State::Retired(files) => {
                let at = READ_KINDS.iter().position(|each| *each == kind);
                files[at.expect("a view reads no snapshot")].as_ref().cloned().map_err(copy_of)
            }
            State::Closed => Err(io::Error::other(Overtaken)),
        };

        env.on_interrupted(Work::Lookup);
        opened
    }
}

impl<F> Clone for HandleTable<F> {
    fn clone(&self) -> HandleTable<F> {
        HandleTable(self.0.clone())
    }
}

/// Opens the files of the segment at `base` for its views. To be called before the first of them is
/// renamed. It cannot fail, because a full disk must not keep a deletion from freeing space.
pub fn retire(env: &DynEnv, dir: &Path, base: Offset, hold: &Hold<DynFile>) {
    let Some(handles) = hold.0.upgrade() else { return };
    if !matches!(*handles.state(), State::Named) {
        return;
    }

    let open = |kind: FileKind| env.disk().open(&segment_path(dir, base, kind), Open::Existing);
    let files = READ_KINDS.map(open).into();

    let mut state = handles.state();
    if matches!(*state, State::Named) {
        *state = State::Retired(files);
    }
}

impl<F> Drop for Hold<F> {
    fn drop(&mut self) {
        if let Some(handles) = self.0.upgrade() {
            handles.release();
        }
    }
}

impl<F> SegmentHandles<F> {
    fn release(&self) {
        if self.holders.fetch_sub(1, Ordering::SeqCst) == 1 {
            // The files are closed after the lock is released.
            let _files = std::mem::replace(&mut *self.state(), State::Closed);
        }
    }

    fn state(&self) -> MutexGuard<'_, State<F>> {
        self.state.lock().expect("nothing panics under this lock")
    }
}

/// The error number tells a lack of descriptors from damage.
fn copy_of(error: &io::Error) -> io::Error {
    error.raw_os_error().map_or_else(|| error.kind().into(), io::Error::from_raw_os_error)
}
