//! Chooses the files that give up their descriptors, by the clock algorithm: the oldest one that was
//! not used since it was last checked.
//!
//! A segment with records in the journal stays unsynced for many seconds, and needs a syncfs if it
//! loses its descriptor. So files in use borrow the descriptors that connections leave free. A new
//! descriptor gets the lowest free number, which therefore shows when the process runs short.

use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use tracing::warn;

use super::{Files, Handle, NO_PANIC};

/// The most descriptors that are checked to find an unused one.
const CLOCK_STEPS_MAX: usize = 64;

/// So many borrowed descriptors are given back at once.
const RETURNED_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pressure {
    /// Only files that are unused and synced give up their descriptors.
    Spare,
    Insist,
}

impl Files {
    /// Counts the descriptor that `handle` has opened, and takes those of others when there are too
    /// many.
    pub(super) fn admit(&self, handle: &Arc<Handle>) {
        let number = handle.state().descriptor.as_ref().map(|file| file.as_raw_fd());
        {
            let mut clock = self.clock.lock().expect(NO_PANIC);
            clock.open += 1;
            clock.queue.push_back(Arc::downgrade(handle));
            if clock.queue.len() > 2 * clock.open + CLOCK_STEPS_MAX {
                clock.queue.retain(|handle| handle.strong_count() > 0);
            }
            if clock.open <= self.open_max - self.open_max / 8 {
                return;
            }
        }

        match number {
            Some(number) if self.is_short_at(number) => self.return_borrowed(),
            _ => self.take_descriptors(self.open_max, Pressure::Spare),
        }
    }

    /// To be called with the descriptor of each new connection.
    pub(crate) fn on_socket_opened(&self, number: RawFd) {
        if self.is_short_at(number) {
            self.return_borrowed();
        }
    }

    fn is_short_at(&self, number: RawFd) -> bool {
        self.process_open_max.get().is_none_or(|max| number as usize >= *max)
    }

    fn return_borrowed(&self) {
        let open = self.clock.lock().expect(NO_PANIC).open;
        let kept = open.saturating_sub(RETURNED_MAX).max(self.open_max);
        self.take_descriptors(kept, Pressure::Insist);
    }

    pub(super) fn warn_of_shortage(&self) {
        self.shortage_warning.call_once(|| {
            warn!(
                "more files are written than can stay open, so writes wait for extra syncs: \
                raise the limit (ulimit -n)"
            );
        });
    }

    /// Takes descriptors away until at most `open_max` are open, and a few more if they are unused.
    pub(super) fn take_descriptors(&self, open_max: usize, pressure: Pressure) {
        // Dropped after the lock: closing a file may take a while, and the last reference to a
        // handle takes the lock.
        let (mut looked_at, mut taken) = (Vec::new(), Vec::new());
        let mut clock = self.clock.lock().expect(NO_PANIC);
        let steps = clock.queue.len();
        for step in 0..2 * steps {
            let insists = step >= steps.min(CLOCK_STEPS_MAX);
            let enough = if insists { open_max } else { open_max - open_max / 8 };
            if clock.open <= enough || insists && pressure == Pressure::Spare {
                break;
            }
            let Some(oldest) = clock.queue.pop_front() else { break };
            let Some(handle) = oldest.upgrade() else { continue };
            match handle.give_up_descriptor(insists) {
                Some(descriptor) => {
                    clock.open -= 1;
                    taken.push(descriptor);
                }
                None => clock.queue.push_back(oldest),
            }
            looked_at.push(handle);
        }
        drop(clock);
    }
}
