//! The state of the cluster, computed from the records of the metadata log.
//!
//! # Invariants
//!
//! - The crate does no I/O, and knows nothing of consensus. The same code replays a log, loads a
//!   snapshot, and applies the controller's decisions before they are committed.
//! - An image never changes once it is shared.
//! - Records that Ottla does not use are kept (`unmanaged`).
//!
//! # The way through the files
//!
//! 1. `image` is the cluster at one offset of the metadata log, with its ACLs, users, tokens and
//!    quotas.
//! 2. `replay` reads records, and `apply` says how each changes the image. `image_writer` turns an
//!    image into the records of a snapshot.
//! 3. `handle` gives the newest published image, and `delta` compares two.
//! 4. `authorizer` decides by an image what a principal may do.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

pub mod acls;
pub mod apply;
pub mod authorizer;
pub mod backup_options;
pub mod credentials;
pub mod delta;
mod durability;
pub mod events;
pub mod handle;
pub mod image;
pub mod image_writer;
mod in_force;
pub mod invalid;
pub mod map;
pub mod quotas;
pub mod record;
pub mod replay;
mod schema_options;
pub mod topic;
pub mod unmanaged;
