//! `ottla chaos`: runs a user's program under faults, and finds where it loses or doubles records.
//!
//! A proxy between the program and the brokers does what Kafka may do. The engine around it starts
//! processes and a cluster, and needs the feature `engine`. The simulator uses the proxy alone.
//!
//! # Invariants
//!
//! - The proxy says nothing that Kafka could not: a refused request is not forwarded, no success is
//!   invented but that of a login, and responses keep their order.
//! - No crate of the broker depends on this one, so no option of a broker reaches it.
//! - No process of the user's program outlives its owner (`engine/processes`).
//!
//! # The ways through the files
//!
//! ## A frame
//!
//! 1. `relay` moves the frames over `Env`, and `traffic` reads them into the events of `history`.
//!    A record gets its id from `ids`, after `decoding` by what `schemas` has looked up.
//! 2. The pure `proxy` decides about each frame. `fault` says what can be done, and when.
//! 3. `rewrite` and `login` make the only frames that come from the proxy itself.
//!
//! ## A search
//!
//! 1. `engine/search` first runs the program without faults, which gives the `engine/baseline`.
//! 2. `engine/seeds` chooses the faults of each seed, and `engine/run` carries that `engine/plan`
//!    out on a fresh `engine/testbed`. The first seeds fill the table of `engine/coverage`, which
//!    has a row for each of the program's `engine/paths`.
//! 3. `engine/verdict` compares the outputs with the baseline. `engine/search/trial` adds a run
//!    where one is not enough to accuse the program.
//! 4. After a violation `engine/shrink` proposes smaller plans, `engine/explanation` follows the
//!    first wrong record, and `engine/report` prints the result.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

mod decoding;
#[cfg(feature = "engine")]
pub mod engine;
pub mod fault;
pub mod history;
pub mod ids;
mod login;
pub mod proxy;
pub mod relay;
mod rewrite;
mod schemas;
mod traffic;
