//! The bound on what one kind of coordinator keeps in memory, for all its shards together (decision 0024).
//!
//! A request reserves an estimate before the state grows. Nothing is given back one by one: the driver measures
//! the state again when much was reserved, or when a request was refused.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

/// What a request adds to the state of a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Growth {
    pub bytes: usize,
    /// It creates a group or a transactional id. These stop at three quarters of the limit, so that a flood of
    /// them leaves room for those that exist.
    pub is_new: bool,
}

#[derive(Debug, Default)]
pub struct MemoryLimit {
    bytes_max: usize,
    measured_bytes: AtomicUsize,
    /// Since the last measurement.
    reserved_bytes: AtomicUsize,
    has_refused: AtomicBool,
}

impl MemoryLimit {
    pub fn new(bytes_max: usize) -> MemoryLimit {
        MemoryLimit { bytes_max, ..MemoryLimit::default() }
    }

    /// Returns whether there is room.
    pub fn reserve(&self, Growth { bytes, is_new }: Growth) -> bool {
        let bytes_max = if is_new { self.bytes_max / 4 * 3 } else { self.bytes_max };
        let room = bytes_max.saturating_sub(self.measured_bytes.load(Relaxed));
        let add = |reserved: usize| reserved.checked_add(bytes).filter(|sum| *sum <= room);
        let fits = bytes == 0 || self.reserved_bytes.fetch_update(Relaxed, Relaxed, add).is_ok();
        if !fits {
            self.has_refused.store(true, Relaxed);
        }
        fits
    }

    /// What a log has is loaded in any case.
    pub fn on_loaded(&self, bytes: usize) {
        self.reserved_bytes.fetch_add(bytes, Relaxed);
    }

    pub fn is_measurement_due(&self) -> bool {
        self.has_refused.load(Relaxed) || self.reserved_bytes.load(Relaxed) > self.bytes_max / 8
    }

    /// Replaces the reservations so far by what `measure` finds. Returns whether a request was refused since the
    /// last call.
    pub fn measure(&self, measure: impl FnOnce() -> usize) -> bool {
        let reserved = self.reserved_bytes.load(Relaxed);
        self.measured_bytes.store(measure(), Relaxed);
        self.reserved_bytes.fetch_sub(reserved, Relaxed);
        self.has_refused.swap(false, Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_ones_leave_room_and_a_measurement_frees_what_is_not_used() {
        let limit = MemoryLimit::new(800);
        let reserve = |bytes, is_new| limit.reserve(Growth { bytes, is_new });
        assert!(reserve(100, true) && !limit.is_measurement_due());
        assert!(reserve(500, true) && limit.is_measurement_due());
        assert!(!reserve(1, true) && reserve(200, false) && !reserve(1, false));
        assert!(limit.measure(|| 590) && !limit.is_measurement_due());
        assert!(!reserve(11, true) && limit.is_measurement_due() && reserve(10, true));
        limit.on_loaded(1000);
        assert!(!reserve(1, false) && reserve(0, false), "what does not grow goes on");
    }
}
