//! Kafka's protocol: every message, and its encoding. Pure, with its submodules.
//!
//! One struct stands for all versions of a message, and the version is an argument of the codec.
//! The records of the metadata log and of the internal topics are described in the same way.
//!
//! # Invariants
//!
//! - Decoding ends in a value or a typed error, whatever the bytes are, and allocates in proportion
//!   to them.
//! - A record batch has one format for the producer, the log and the consumer, and is read in
//!   place.
//!
//! # The way through the files
//!
//! 1. The tables in `protocol/schema` list every message. `schema/header.schema` explains their
//!    notation.
//! 2. The build script (`codegen`) makes the structs of [`messages`] from them, with their codec.
//! 3. [`wire`] reads and writes single values, and [`frame`] adds the header and the length.
//!    [`api`] has the keys of the APIs, and [`error`] Kafka's error codes.
//! 4. [`records`] has the batches: `records/build` writes one, `records/batch` reads one, and
//!    `records/validate` checks what a producer has sent.
//!
//! # Example
//!
//! ```
//! # mod ottla { pub use ottla_protocol as protocol; }
//! use ottla_protocol::frame::{RequestFrame, encode_request};
//! use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
//! use ottla_protocol::wire::writer::Writer;
//!
//! let request = HeartbeatRequest { group_id: "billing".into(), ..Default::default() };
//! let version = 4;
//! let correlation_id = 7;
//! let sent = encode_request(&mut Writer::new(), version, correlation_id, None, &request)?;
//!
//! // The first four bytes are the length of the frame.
//! let received = RequestFrame::decode(sent.to_bytes().slice(4..))?;
//! assert_eq!(received.correlation_id, 7);
//! assert_eq!(received.body::<HeartbeatRequest>()?, request);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

pub mod acknowledge;
pub mod api;
mod conversions;
pub mod error;
pub mod frame;
pub mod layouts;
pub mod messages;
pub mod mirror;
pub mod queue;
pub mod records;
pub mod wire;
