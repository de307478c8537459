//! Who a peer is, and how it proves that: TLS, SASL, ACLs and the audit log.
//!
//! # Invariants
//!
//! - The crate reads no file. Bytes, keys and the time come in as arguments.
//! - A `secret` is never printed.
//! - Each peer has a bounded share of threads and memory (`budget`).
//!
//! # The way through the files
//!
//! 1. `tls` turns keystores into rustls' configuration, which `Env` takes. `tls/trust` checks a
//!    peer's chain of certificates.
//! 2. `sasl` has each mechanism as a state machine, for both sides. On a broker, `login/handshake`
//!    and `server/login` drive TLS and SASL, and the result is a `principal`.
//! 3. `acl` says what one ACL covers. The ACLs of a cluster are metadata, so `metadata/authorizer`
//!    decides what a principal may do.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

pub mod acl;
pub mod audit;
pub mod budget;
pub mod codec_memory;
pub mod pattern;
pub mod principal;
pub mod sasl;
pub mod secret;
mod signature;
#[cfg(test)]
mod tests;
pub mod tls;
