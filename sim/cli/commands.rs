//! What the command line can do.
//!
//! These files stand in the real world, around the simulated one. A failure's kind is the exit code
//! (`Kind`), of a batch the gravest; 2 says that the command line makes no sense.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_base::types::cold::ColdSort;

pub mod artifacts;
pub mod batch;
pub mod corpus;
pub mod determinism;
pub mod drill;
pub mod files;
pub mod findings;
pub mod judge;
pub mod night;
pub mod process;
pub mod record;
pub mod replay;
pub mod run;
pub mod shrink;
pub mod stories;
pub mod summary;

/// Does something with each, `jobs` at once. The results keep the order.
pub fn in_parallel<T: Sync, R: Send>(
    jobs: u64,
    all: &[T],
    each: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let done = Mutex::new(Vec::with_capacity(all.len()));
    let work = || loop {
        let at = next.fetch_add(1, Ordering::Relaxed);
        let Some(one) = all.get(at) else { return };
        let result = each(one);
        done.lock().expect("nobody panics with it").push((at, result));
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(work);
        }
    });

    let mut done = done.into_inner().expect("nobody panicked with it");
    done.cold_sort_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, result)| result).collect()
}

/// The command line made no sense.
pub fn complain(error: &str) -> i32 {
    eprintln!("{error}");
    2
}
