//! `partition.checksums`: what the files of a log without a checksum of their own must contain. Pure.
//!
//! Kafka and earlier releases ignore this file, so it may be out of date. It therefore never gives
//! an answer: a file that agrees with it is used, and any other is compared with the batches.
//!
//! It has a line of JSON, and a line with the CRC-32C of that one.

use std::collections::BTreeMap;

use ottla_base::types::{LeaderEpoch, Offset};
use ottla_protocol::records;
use serde::{Deserialize, Serialize};

use crate::log::epochs::{EpochEntry, LeaderEpochs};
use crate::log::txn_index::TxnChecksum;

pub const CHECKSUMS_FILE: &str = "partition.checksums";

/// A segment of up to this size is simply read when there is a doubt about its indexes.
pub(super) const SMALL_SEGMENT_BYTES_MAX: u64 = 8 << 20;

/// A log without the file has the default, so most new logs need none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogChecksums {
    /// Of `leader-epoch-checkpoint`; see `of_epochs`.
    pub epochs: Option<u32>,
    /// By base offset, for each segment with a transaction index.
    pub txn_indexes: BTreeMap<i64, TxnChecksum>,
    /// By base offset: the last timestamp in the time index of a large closed segment.
    pub largest_timestamps: BTreeMap<i64, i64>,
}

/// `None` for a log that still has its first leader and its first record.
pub(super) fn of_epochs(epochs: &LeaderEpochs) -> Option<u32> {
    match epochs.entries() {
        [] | [EpochEntry { epoch: LeaderEpoch(0), start: Offset(0) }] => None,
        _ => Some(records::crc(0, epochs.to_text().as_bytes())),
    }
}

impl LogChecksums {
    pub fn to_text(&self) -> String {
        with_crc(&serde_json::to_string(self).expect("it has only numbers"))
    }

    /// `None` if the file is corrupt.
    pub fn parse(text: &str) -> Option<LogChecksums> {
        let json = text.lines().next().filter(|json| with_crc(json) == text)?;
        serde_json::from_str(json).ok()
    }
}

fn with_crc(json: &str) -> String {
    format!("{json}\n{:08x}\n", records::crc(0, json.as_bytes()))
}
