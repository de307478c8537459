//! What a cluster keeps in its object store: the records of tiers and backups, and what describes them.
//!
//! ```text
//! cluster                              whose store this is (`identity`)
//! brokers/<id>                         how far the metadata was when this broker last wrote (`identity`)
//! reserve                              is deleted to make room in a full store
//! topics/<id>/<partition>/manifest     the segments of a partition (`manifest`); replaced by compare-and-swap
//! topics/<id>/<partition>/<object>     their batches and indexes (`block`), or a page of the manifest (`pages`)
//! backup                               the first and the last restore point (`catalog`)
//! points/<number>                      a restore point (`point`)
//! packs/<object>                       its metadata, and the batches that no segment had yet
//! ```
//!
//! **Invariant.** An object is stored before anything names it, and deleted only as `deletion` decides.

mod access;
pub mod block;
pub mod bucket;
pub mod buffers;
pub mod catalog;
pub mod deletion;
pub mod format;
pub mod identity;
pub mod inspect;
mod link;
pub mod listing;
pub mod manifest;
pub mod merge;
pub(crate) mod page_reader;
pub mod pages;
pub mod point;
pub mod point_reader;
pub mod rebuild;
pub mod reconcile;
pub mod repair;
mod salvage;
#[cfg(test)]
mod tests;
pub mod thinning;
pub mod uncommitted;
pub mod writer;
