//! Record batches: the one format that clients send, the log keeps and consumers read.
//!
//! A batch (magic 2) is a header of 61 bytes and a body of records, compressed as a whole or not
//! at all. The broker reads the header, checks the body without copying it, and hands both on;
//! only offset and leader epoch change on the way into the log, and the checksum leaves those out.
//!
//! `batch` reads and writes the header, `record` and `iter` read the body, `compression` has the codecs,
//! `build` makes batches, `control` has the keys of control records, `validate` checks Produce requests.

use crc_fast::{CrcAlgorithm, Digest};

pub mod batch;
pub mod build;
pub mod compression;
pub mod control;
pub mod iter;
pub mod record;
pub mod validate;
pub mod varint;

/// CRC-32C of `bytes`, continuing from the checksum of what came before (0 at the start).
pub fn crc(before: u32, bytes: &[u8]) -> u32 {
    // Unoptimized, the wide kernel is far slower.
    match bytes.len() >= WIDE_CRC_BYTES_MIN && !cfg!(debug_assertions) {
        true => wide_crc(before, bytes),
        false => crc32c::crc32c_append(before, bytes),
    }
}

/// From here on, carry-less multiplication beside the CRC instruction is about twice as fast as that alone.
const WIDE_CRC_BYTES_MIN: usize = 4 << 10;

fn wide_crc(before: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, (!before).into());
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests;
