//! Numbers about a node, and Prometheus' text format for them.
//!
//! Counting takes no lock and allocates nothing. All other values are computed when a scrape asks for them.

use std::sync::atomic::{AtomicU64, Ordering};

pub mod exposition;
pub mod histogram;
pub mod log_growth;
pub mod window;

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    #[inline]
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
