//! What the command line can do.
//!
//! These files stand in the real world, around the simulated one. A failure's kind is the exit code
//! (`run::Kind`), of a batch the gravest; 2 says that the command line makes no sense.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod artifacts;
pub mod batch;
pub mod canary;
pub mod corpus;
pub mod determinism;
pub mod drill;
pub mod judge;
pub mod process;
pub mod record;
pub mod replay;
pub mod run;
pub mod shrink;
pub mod stories;
pub mod summary;

/// The command line made no sense.
fn complain(error: &str) -> i32 {
    eprintln!("{error}");
    2
}
