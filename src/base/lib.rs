//! What every other crate stands on: the traits of the world, named numbers and counters.
//!
//! The broker reaches the clock, the disk, the network, the object store, random numbers and tasks
//! through one trait, `Env`. The crate `os` gives it the real ones. The simulator gives it a world
//! that breaks every promise that the traits do not make, and the broker cannot tell which one it
//! has.
//!
//! # Invariants
//!
//! - Code may rely on the numbered promises at the head of each trait, and on nothing else.
//! - No layer of the broker opens a file, a socket or a thread, reads a clock or draws a random
//!   number except through `Env`. The command line and `embed` may, to read a configuration, to
//!   catch signals and to own a runtime.
//! - Counting a metric takes no lock and allocates nothing.
//! - Ranges are half-open: an `_end` is the first offset that is not included.
//!
//! # The way through the files
//!
//! 1. Start with `env`, and the promises in `env/clock`, `env/disk`, `env/net` and `env/store`.
//! 2. `env/erased` hides any `Env` behind one type, `DynEnv`, so the broker is compiled once.
//!    `env/probe` has the events that the broker reports to the simulator, and `env/nonblocking`
//!    marks the code that must never wait for a disk.
//! 3. `types` gives offsets, epochs, ids and instants a type each, and `types/partition_map` is the
//!    compact map of all partitions. `text` reads and writes addresses, dates and shell words.
//!    `limits/rate_limit` is the token bucket of the throttles, and
//!    `limits/retry_warning` decides when endless retries warn. The bounds on one step of long work
//!    (`limits/bound`) come through `Env`, so that a simulation can shrink them.
//! 4. `metrics` has counters and histograms, and `metrics/exposition` their text for Prometheus.
//! 5. `cause` names the faults that may explain an ERROR line of the log.
//!
//! # Example
//!
//! Code that decides takes the time as an argument, so its test needs no clock:
//!
//! ```
//! use std::time::Duration;
//!
//! use ottla_base::types::Instant;
//! use ottla_base::limits::rate_limit::RateLimit;
//!
//! let start = Instant::default();
//! let mut throttle = RateLimit::default();
//! throttle.update(Some(1000), start).record(1500);
//! assert_eq!(throttle.pause(), Duration::from_millis(500));
//!
//! let later = start.after(throttle.pause());
//! assert!(!throttle.advance(later).is_exceeded());
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

pub mod cause;
pub mod env;
pub mod limits;
pub mod metrics;
pub mod text;
pub mod types;
