//! The bound on what one kind of coordinator keeps in memory, for all its shards together (decision 0024).
//!
//! A request reserves an estimate before the state grows. Nothing is given back one by one: the driver measures
//! the state again when much was reserved, or when a request was refused.
//!
//! The state may be above the limit without any request: after a failover, or when the limit is lowered. Then
//! only new names are refused, and those that exist may grow by a third of that state.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

/// What a request adds to the state of a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Growth {
    pub bytes: usize,
    /// It creates a group or a transactional id. These stop at three quarters of the limit, so that a flood of
    /// them leaves room for those that exist.
    pub is_new: bool,
}

/// How near the state is to the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    Low,
    AboveHalf,
    /// A request was refused since the last measurement.
    Full,
}

#[derive(Debug, Default)]
pub struct MemoryLimit {
    bytes_max: AtomicUsize,
    measured_bytes: AtomicUsize,
    /// Since the last measurement.
    reserved_bytes: AtomicUsize,
    /// The state after the last change of the shards or of the limit.
    baseline_bytes: AtomicUsize,
    /// The baseline is an estimate, until the next measurement.
    is_baseline_due: AtomicBool,
    has_refused: AtomicBool,
}

impl MemoryLimit {
    pub fn new(bytes_max: usize) -> MemoryLimit {
        MemoryLimit { bytes_max: bytes_max.into(), ..MemoryLimit::default() }
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max.load(Relaxed)
    }

    /// An upper estimate of the state.
    pub fn used_bytes(&self) -> usize {
        self.measured_bytes.load(Relaxed) + self.reserved_bytes.load(Relaxed)
    }

    /// By the last measurement, because reservations overestimate the state.
    pub fn is_above_half(&self) -> bool {
        self.measured_bytes.load(Relaxed) > self.bytes_max() / 2
    }

    pub fn set_bytes_max(&self, bytes_max: usize) {
        if self.bytes_max() != bytes_max {
            self.raise_baseline(self.used_bytes());
            self.bytes_max.store(bytes_max, Relaxed);
        }
    }

    /// Returns whether there is room.
    pub fn reserve(&self, Growth { bytes, is_new }: Growth) -> bool {
        let ceiling = match is_new {
            true => self.bytes_max() / 4 * 3,
            false => self.bytes_max().max(self.baseline_bytes.load(Relaxed) / 3 * 4),
        };
        let room = ceiling.saturating_sub(self.measured_bytes.load(Relaxed));
        let add = |reserved: usize| reserved.checked_add(bytes).filter(|sum| *sum <= room);
        let fits = bytes == 0 || self.reserved_bytes.try_update(Relaxed, Relaxed, add).is_ok();
        if !fits {
            self.has_refused.store(true, Relaxed);
        }
        fits
    }

    /// What a log has is loaded in any case.
    pub fn on_loaded(&self, bytes: usize) {
        if bytes > 0 {
            self.raise_baseline(self.used_bytes() + bytes);
            self.reserved_bytes.fetch_add(bytes, Relaxed);
        }
    }

    /// To be called when a shard was dropped. The room that it had added goes with it.
    pub fn on_unloaded(&self) {
        self.is_baseline_due.store(true, Relaxed);
    }

    fn raise_baseline(&self, bytes: usize) {
        self.baseline_bytes.fetch_max(bytes, Relaxed);
        self.is_baseline_due.store(true, Relaxed);
    }

    pub fn is_measurement_due(&self) -> bool {
        let (reserved, bytes_max) = (self.reserved_bytes.load(Relaxed), self.bytes_max());
        let half = self.measured_bytes.load(Relaxed)..self.used_bytes();
        // Just below half of the limit, not each small reservation is worth a measurement.
        let may_pass_half = half.contains(&(bytes_max / 2)) && reserved > bytes_max / 256;
        self.has_refused.load(Relaxed)
            || self.is_baseline_due.load(Relaxed)
            || reserved > bytes_max / 8
            || may_pass_half
    }

    /// Replaces the reservations so far by what `measure` finds.
    pub fn measure(&self, measure: impl FnOnce() -> usize) -> Usage {
        let is_baseline_due = self.is_baseline_due.swap(false, Relaxed);
        let reserved = self.reserved_bytes.load(Relaxed);
        let measured = measure();
        self.measured_bytes.store(measured, Relaxed);
        self.reserved_bytes.fetch_sub(reserved, Relaxed);
        if is_baseline_due {
            // A shard that was loaded meanwhile is among the reservations.
            self.baseline_bytes.store(self.used_bytes(), Relaxed);
        }
        match self.has_refused.swap(false, Relaxed) {
            true => Usage::Full,
            false if self.is_above_half() => Usage::AboveHalf,
            false => Usage::Low,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: bool = true;
    const KNOWN: bool = false;

    fn reserve(limit: &MemoryLimit, bytes: usize, is_new: bool) -> bool {
        limit.reserve(Growth { bytes, is_new })
    }

    #[test]
    fn new_ones_leave_room_and_a_measurement_frees_what_is_not_used() {
        let limit = &MemoryLimit::new(800);
        assert!(reserve(limit, 100, NEW) && !limit.is_measurement_due());
        assert!(reserve(limit, 500, NEW) && limit.is_measurement_due());
        assert!(!reserve(limit, 1, NEW) && reserve(limit, 200, KNOWN));
        assert!(!reserve(limit, 1, KNOWN) && reserve(limit, 0, KNOWN), "no growth needs no room");
        assert!(limit.measure(|| 590) == Usage::Full && !limit.is_measurement_due());
        assert!(!reserve(limit, 11, NEW) && limit.is_measurement_due() && reserve(limit, 10, NEW));
    }

    #[test]
    fn after_a_failover_those_that_exist_have_the_room_of_all_former_brokers() {
        let limit = &MemoryLimit::new(800);
        assert!(reserve(limit, 600, NEW));
        (0..2).for_each(|_| limit.on_loaded(600));
        assert!(!reserve(limit, 1, NEW) && reserve(limit, 600, KNOWN));
        limit.measure(|| 1800);
        assert!(reserve(limit, 600, KNOWN) && !reserve(limit, 1, KNOWN));
        limit.measure(|| 2400);
        assert!(!reserve(limit, 1, KNOWN), "growth does not raise the ceiling");

        limit.on_unloaded();
        assert!(limit.is_measurement_due());
        limit.measure(|| 600);
        assert!(reserve(limit, 200, KNOWN) && !reserve(limit, 1, KNOWN));
    }

    #[test]
    fn a_lower_limit_refuses_only_new_ones_and_a_higher_one_takes_them_at_once() {
        let limit = &MemoryLimit::new(800);
        assert!(reserve(limit, 600, NEW));
        limit.set_bytes_max(100);
        assert!(!reserve(limit, 1, NEW) && reserve(limit, 200, KNOWN));
        limit.set_bytes_max(1600);
        assert!(reserve(limit, 400, NEW));
    }

    #[test]
    fn half_of_the_limit_is_noticed_before_anything_is_refused() {
        let limit = &MemoryLimit::new(800);
        assert_eq!(limit.measure(|| 390), Usage::Low);
        assert!(reserve(limit, 10, NEW) && !limit.is_measurement_due());
        assert!(reserve(limit, 1, NEW) && limit.is_measurement_due());
        assert_eq!(limit.measure(|| 401), Usage::AboveHalf);
    }
}
