//! The state of the cluster, computed from the records of the metadata log.
//!
//! `replay` applies records and gives an immutable [`image::MetadataImage`], which everybody shares as an
//! `Arc`. This module does no I/O, and knows nothing of consensus. The same code replays a log, loads a
//! snapshot, and applies the controller's decisions before they are committed.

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
