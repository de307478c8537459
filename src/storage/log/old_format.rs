//! Recognises a message of format 0 or 1, which Kafka wrote up to 2.8 and still serves.
//!
//! Ottla does not read such messages, and must not take them for a torn write. The magic byte alone
//! does not tell them from zeros or from a flipped bit, so their lengths must add up, too.

use std::io;
use std::path::Path;

use ottla_base::env::disk::{Disk, File, Open};

/// So many bytes of a message are enough for `begins_with_message`.
pub const HEAD_BYTES: u32 = 4096;

const SIZE_AT: usize = 8;
const MAGIC_AT: usize = 16;
const LENGTH_BYTES: usize = 4;

/// Whether such a message begins at `position` of the segment at `path`.
pub(crate) async fn is_at<D: Disk>(disk: &D, path: &Path, position: u64) -> io::Result<bool> {
    let file = disk.open(path, Open::Existing)?;
    Ok(begins_with_message(&file.read_at(position, HEAD_BYTES).await?))
}

pub fn begins_with_message(head: &[u8]) -> bool {
    // The attributes follow the magic byte, and in format 1 a timestamp follows them.
    let key_at = match head.get(MAGIC_AT) {
        Some(0) => MAGIC_AT + 2,
        Some(1) => MAGIC_AT + 10,
        _ => return false,
    };
    let Some(end) = field_end(head, SIZE_AT) else { return false };
    let Some(value_at) = field_end(head, key_at) else { return false };

    // A long key hides the length of the value.
    if head.len() == HEAD_BYTES as usize && value_at + LENGTH_BYTES > head.len() {
        return value_at + LENGTH_BYTES <= end;
    }
    field_end(head, value_at) == Some(end)
}

/// Where the bytes end whose length stands at `at`. The length of null is -1.
fn field_end(head: &[u8], at: usize) -> Option<usize> {
    let len = match i32::from_be_bytes(*head.get(at..)?.first_chunk()?) {
        -1 => 0,
        len => usize::try_from(len).ok()?,
    };
    Some(at + LENGTH_BYTES + len)
}

#[cfg(test)]
pub mod tests {
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};

    use super::*;

    /// A message without a key. Nothing here reads its checksum.
    pub(crate) fn old_message(magic: u8, offset: i64) -> Vec<u8> {
        let timestamp = vec![0; 8 * usize::from(magic)];
        let body = [&[0, 0, 0, 0, magic, 0], &timestamp[..], &[0xff; 4], b"\0\0\0\x03old"].concat();
        [&offset.to_be_bytes()[..], &(body.len() as i32).to_be_bytes(), &body].concat()
    }

    #[test]
    fn old_messages_are_told_from_damage() {
        assert!(begins_with_message(&old_message(0, 7)));
        assert!(begins_with_message(&old_message(1, 7)));

        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(NewRecord::default());
        let batch = builder.build().to_vec();
        for at in 0..batch.len() {
            let mut torn = batch.clone();
            torn[at..].fill(0);
            assert!(!begins_with_message(&torn), "zeros from byte {at}");
            assert!(!begins_with_message(&batch[..at]), "{at} bytes");
        }

        for magic in [0, 1] {
            let mut flipped = batch.clone();
            flipped[MAGIC_AT] = magic;
            assert!(!begins_with_message(&flipped), "magic {magic}");
        }
    }
}
