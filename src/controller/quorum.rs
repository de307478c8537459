//! The metadata log's consensus: KRaft, with any number of voters.
//!
//! `raft` is pure, and decides; `driver` executes its effects. The quorum does not know the meaning of the
//! records. A single voter follows the same rules as many: it elects itself with a majority of one, and
//! commits what its own disk has synced.

pub mod control;
pub mod divergence;
pub mod driver;
pub mod log_history;
pub mod progress;
pub mod raft;
pub mod snapshot;
pub mod state;
pub mod voters;
pub mod wire;
