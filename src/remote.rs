//! What a cluster keeps in its object store: the records of tiers and backups, and what describes them.
//!
//! ```text
//! cluster                              whose store this is (`identity`)
//! topics/<id>/<partition>/manifest     the segments of a partition (`manifest`); replaced by compare-and-swap
//! topics/<id>/<partition>/<object>     their batches and indexes (`block`)
//! backup                               the first and the last restore point (`catalog`)
//! points/<number>                      a restore point (`point`)
//! packs/<object>                       its metadata, and the batches that no segment had yet
//! ```
//!
//! **Invariant.** An object is stored before anything names it, and deleted only when nothing can name it again.

pub mod block;
pub mod bucket;
pub(crate) mod buffers;
pub mod catalog;
pub mod format;
pub mod identity;
pub mod manifest;
pub(crate) mod parallel;
pub mod point;
pub mod point_reader;
#[cfg(test)]
mod tests;
pub mod uncommitted;
pub(crate) mod writer;
