//! Decides what a start does with a log. Pure, with its submodules.
//!
//! Each submodule takes the facts of one round, and returns steps, a request to read more, or a
//! refusal. `recovery/tests` shows the plans of the hard cases.
//!
//! | Module | Decides |
//! |---|---|
//! | `names` | What is left of a deletion or a compaction |
//! | `epochs` | Whether the file of the leader epochs is believed |
//! | `batch` | Whether a batch can follow the one before it |
//! | `end` | Where the log ends, and what is cut |
//! | `closed` | Which older segments get new indexes |
//! | `start` | Where the log starts, and when it begins anew |
//! | `snapshots` | Which producer snapshots are believed |
//! | `txn_index` | Which entries of a transaction index are believed |
//! | `pending` | The recovery point, and what the first flush and checkpoint must do |

use super::facts::{LogFacts, Syncer};
use super::step::{FileName, Step};

pub mod batch;
pub mod closed;
pub mod end;
pub mod epochs;
pub mod names;
pub mod pending;
pub mod snapshots;
pub mod start;
pub mod txn_index;

/// The step that makes `files` durable, unless the owner of the log does that.
fn sync(known: &LogFacts, files: Vec<FileName>) -> Option<Step> {
    match (known.syncer, files.len()) {
        (Syncer::Owner, _) | (Syncer::Log, 0) => None,
        (Syncer::Log, _) => Some(Step::Sync(files)),
    }
}
