//! The delivery of records to share groups (KIP-932). Pure, with its submodules.
//!
//! The leader of a partition has a `window` for each group: which records are locked, by whom, and how often they
//! were delivered. The share coordinator keeps what must survive the leader, which is `stored`.

pub mod acknowledgement;
mod ranges;
pub mod stored;
pub mod window;
