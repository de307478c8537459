//! Moves records between the logs of this broker and the object store: tiered topics, and restore points.
//! `remote` has the formats.

pub(crate) mod backup;
pub mod tiering;
