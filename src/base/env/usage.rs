//! What the process has used since its start.

use std::time::Duration;

/// What the system does not tell is `None`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub cpu: Duration,
    /// The mean time for which each thread that serves connections has worked.
    pub busy: Duration,
    pub resident_bytes: Option<u64>,
    pub open_descriptors: Option<u64>,
    pub descriptors_max: Option<u64>,
    /// From the device, and to it. Reads of the page cache do not count.
    pub disk_read_bytes: Option<u64>,
    pub disk_written_bytes: Option<u64>,
}
