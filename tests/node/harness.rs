//! Starts nodes, speaks to them in whole requests or in single bytes, and kills them.

pub mod addresses;
pub mod calls;
pub mod faults;
pub mod node;
pub mod wire;

use std::time::{Duration, Instant};

/// Nothing here takes so long unless it is broken. After 60 s the broker closes any stalled connection.
pub const PATIENCE: Duration = Duration::from_secs(55);

/// For requests that must not time out, however slow the disk is.
pub const TIMEOUT_MS: i32 = PATIENCE.as_millis() as i32;

/// A fetch that waits so long fails its test, because the connection gives up after `PATIENCE`.
pub const LONG_MS: i32 = 10 * TIMEOUT_MS;

/// A stop that waits for a connection takes at least this long.
pub const DRAIN_MAX: Duration = Duration::from_secs(10);

/// Waits until `holds`, looking again and again.
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "not within {PATIENCE:?}: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}
