//! The faults that explain an ERROR line on a node without damaged data.
//!
//! A line names its own fault with `name: cause::…`, which is not printed. The simulator fails a run
//! that has the line and not the fault.

/// A disk call of this process has failed.
pub const FAILED_CALL: &str = "failed call";
/// A disk call has failed, or has found no space or no file descriptors.
pub const FAILED_OR_REFUSED_CALL: &str = "failed or refused call";
pub const SLOW_DISK: &str = "slow disk";
/// A topic that does not sync each record has lost committed records with the power.
pub const LOST_RELAXED_RECORDS: &str = "lost relaxed records";
/// A second process runs with the id of a node.
pub const TWIN: &str = "twin";
