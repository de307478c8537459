//! Kafka's protocol: every message, and its encoding. Pure, with its submodules.
//!
//! `schema/` lists the messages, and the build script generates `messages` from it. `wire` reads and writes
//! values, `frame` has the headers of requests and responses, `records` has record batches.

pub mod api;
pub mod error;
pub mod frame;
pub mod messages;
pub mod queue;
pub mod records;
pub mod wire;
