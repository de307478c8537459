//! Reads the evidence of a cut once more, before anything is removed.
//!
//! The scan reads from the page cache by a call that must not wait, and some kernels end such a read
//! too early. So this file shares neither that call nor the scanner with it.

use std::io;

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File};
use ottla_protocol::records;
use ottla_protocol::records::batch::{BatchError, BatchHeader, HEADER_BYTES};

use super::LogLocation;
use super::cut::{Evidence, SecondLook};
use super::facts::Flaw;
use crate::log::scan::{CHECKED_AT, CHUNK_BYTES_MAX};

/// Fails unless the file shows the same as at the first look.
pub async fn confirm(place: &LogLocation<'_>, evidence: &Evidence) -> io::Result<()> {
    let file = place.open(&evidence.file)?;
    let file_bytes = place.env.disk().len(&place.path(&evidence.file))?;
    let header = file.read_plainly(evidence.position, HEADER_BYTES as u32).await?;

    let mut batch = BatchHeader::parse(&header);
    if let (Ok(header), Some(Flaw::Corrupt(_))) = (&batch, &evidence.flaw) {
        batch = verify(&file, evidence.position, file_bytes, *header).await?;
    }

    let second = SecondLook { file_bytes, header_bytes: header.len(), batch };
    if evidence.is_confirmed_by(&second) { Ok(()) } else { Err(disagreement(evidence.position)) }
}

pub fn disagreement(position: u64) -> io::Error {
    io::Error::other(format!(
        "two reads disagree at byte {position}, so the file is left as it is. Check the disk, \
         the kernel, and that no other program writes there"
    ))
}

/// Checks the length and the checksum of the batch at `position`.
async fn verify<F: File>(
    file: &F,
    position: u64,
    file_bytes: u64,
    header: BatchHeader,
) -> io::Result<Result<BatchHeader, BatchError>> {
    let end = position + u64::from(header.size_bytes());
    if end > file_bytes {
        let have = file_bytes.saturating_sub(position) as usize;
        return Ok(Err(BatchError::Truncated { have, size: header.size_bytes() as usize }));
    }

    let mut computed = 0;
    let mut at = position + CHECKED_AT as u64;
    while at < end {
        let wanted = (end - at).min(CHUNK_BYTES_MAX.into());
        let bytes = file.read_plainly(at, wanted as u32).await?;
        if bytes.len() as u64 != wanted {
            return Err(disagreement(at));
        }

        computed = records::crc(computed, &bytes);
        at += wanted;
    }

    let stored = header.crc();
    Ok(if stored == computed { Ok(header) } else { Err(BatchError::Crc { stored, computed }) })
}
