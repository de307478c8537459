//! How much memory a codec will need at most, by the headers in its data alone. Pure.
//!
//! A few bytes can ask for a window of 128 MiB, so a node reserves this before it decompresses.
//! Damaged data counts as far as a decoder would get in it.

use bytes::Bytes;

use super::{Codec, Compression, lz4, snappy};
use crate::records::batch::Batch;

const MIB: usize = 1 << 20;

/// Deflate's longest match of 258 bytes takes two bits.
const GZIP_RATIO_MAX: usize = 1032;

/// From RFC 8878.
const ZSTD_MAGIC: u32 = 0xFD2F_B528;
const ZSTD_SKIPPABLE_MAGIC: u32 = 0x184D_2A50;
const ZSTD_BLOCK_BYTES_MAX: usize = 128 << 10;
const ZSTD_RAW_BLOCK: usize = 0;
const ZSTD_RLE_BLOCK: usize = 1;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Demand {
    /// What the decoder holds at one time.
    pub window_bytes: usize,
    /// All that it gives out.
    pub output_bytes: usize,
}

impl Demand {
    /// Counts a block or a frame, whose window the next one reuses.
    pub fn add(&mut self, window_bytes: usize, output_bytes: usize) {
        self.window_bytes = self.window_bytes.max(window_bytes);
        self.output_bytes = self.output_bytes.saturating_add(output_bytes);
    }
}

/// For reading the records of `batch` one chunk after the other.
pub fn to_stream(batch: &Batch) -> usize {
    of_batch(batch).window_bytes
}

/// For `Batch::records` with this limit, which decompresses them all at once.
pub fn to_decompress(batch: &Batch, decompressed_bytes_max: usize) -> usize {
    let demand = of_batch(batch);
    demand.window_bytes + demand.output_bytes.min(decompressed_bytes_max)
}

/// As `to_decompress`, for the whole batches at the start of `bytes`, one after the other.
pub fn to_decompress_each(bytes: &Bytes, decompressed_bytes_max: usize) -> usize {
    let mut rest = bytes.clone();
    let batches = std::iter::from_fn(|| Batch::split(&mut rest).ok()?);
    batches.map(|batch| to_decompress(&batch, decompressed_bytes_max)).max().unwrap_or_default()
}

/// For an encoder. Only zstd's tables are large, and they grow with the level.
pub fn to_compress(compression: Compression) -> usize {
    match (compression.codec, compression.level.unwrap_or_default()) {
        (Codec::Zstd, ..=8) => 8 * MIB,
        (Codec::Zstd, 9..=16) => 72 * MIB,
        (Codec::Zstd, 17..=19) => 96 * MIB,
        (Codec::Zstd, 20..) => 768 * MIB,
        _ => 0,
    }
}

fn of_batch(batch: &Batch) -> Demand {
    let data = &batch.body()[..];
    match batch.codec() {
        Ok(Codec::None) | Err(_) => Demand::default(),
        Ok(Codec::Gzip) => {
            Demand { window_bytes: 0, output_bytes: data.len().saturating_mul(GZIP_RATIO_MAX) }
        }
        Ok(Codec::Snappy) => snappy::demand(data),
        Ok(Codec::Lz4) => lz4::demand(data),
        Ok(Codec::Zstd) => of_zstd(data),
    }
}

fn of_zstd(mut data: &[u8]) -> Demand {
    let mut demand = Demand::default();
    loop {
        let mut frame = Demand::default();
        let is_whole = cut_zstd_frame(&mut data, &mut frame).is_some();

        // The decoder touches only as much of its window as the frame fills.
        demand.add(frame.window_bytes.min(frame.output_bytes), frame.output_bytes);
        if !is_whole {
            return demand;
        }
    }
}

/// Counts the frame at the start of `data` in `frame`. `None` if the data ends or is damaged there.
fn cut_zstd_frame(data: &mut &[u8], frame: &mut Demand) -> Option<()> {
    let magic = cut_number(data, 4)? as u32;
    if magic & !0xF == ZSTD_SKIPPABLE_MAGIC {
        let len = cut_number(data, 4)?;
        return data.split_off(..len).map(drop);
    }
    if magic != ZSTD_MAGIC {
        return None;
    }

    let descriptor = cut_number(data, 1)?;
    let is_single_segment = descriptor & 1 << 5 != 0;
    frame.window_bytes = match is_single_segment {
        true => usize::MAX,
        false => zstd_window_bytes(cut_number(data, 1)?),
    };

    let dictionary_id_bytes = [0, 1, 2, 4][descriptor & 0b11];
    let content_size_bytes = [usize::from(is_single_segment), 2, 4, 8][descriptor >> 6];
    data.split_off(..dictionary_id_bytes + content_size_bytes)?;

    loop {
        let header = cut_number(data, 3)?;
        let size = header >> 3;
        let (stored_bytes, output_bytes) = match header >> 1 & 0b11 {
            ZSTD_RAW_BLOCK => (size, size),
            ZSTD_RLE_BLOCK => (1, size),
            _ => (size, ZSTD_BLOCK_BYTES_MAX),
        };
        frame.add(0, output_bytes);
        data.split_off(..stored_bytes)?;

        let is_last = header & 1 != 0;
        if is_last {
            let checksum_bytes = if descriptor & 1 << 2 != 0 { 4 } else { 0 };
            return data.split_off(..checksum_bytes).map(drop);
        }
    }
}

fn zstd_window_bytes(descriptor: usize) -> usize {
    let base = 1_u64 << (10 + (descriptor >> 3));
    let bytes = base + base / 8 * (descriptor as u64 & 0b111);
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// A little-endian number of at most four bytes.
fn cut_number(data: &mut &[u8], len: usize) -> Option<usize> {
    let bytes = data.split_off(..len)?;
    Some(bytes.iter().rev().fold(0, |number, byte| number << 8 | usize::from(*byte)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;
    use crate::records::build::{BatchBuilder, BatchOptions, NewRecord};

    /// A frame with a window of 2^`log` bytes, and blocks that each repeat one byte 128 Ki times.
    fn runs(log: u8, blocks: usize) -> Vec<u8> {
        let mut frame = vec![0x28, 0xb5, 0x2f, 0xfd, 0, (log - 10) << 3];
        for block in 1..=blocks {
            frame.extend([2 | u8::from(block == blocks), 0, 0x10, b'x']);
        }
        frame
    }

    #[test]
    fn a_window_counts_as_far_as_its_frame_fills_it() {
        assert_eq!(of_zstd(&runs(27, 2000)).window_bytes, 128 * MIB);
        assert_eq!(of_zstd(&runs(27, 8)), Demand { window_bytes: MIB, output_bytes: MIB });
        assert_eq!(
            of_zstd(&runs(21, 80)),
            Demand { window_bytes: 2 * MIB, output_bytes: 10 * MIB }
        );
    }

    #[test]
    fn a_large_window_does_not_hide_behind_other_frames_or_in_a_cut_one() {
        let skippable = b"\x53\x2a\x4d\x18\x03\0\0\0abc".to_vec();
        let frames =
            [zstd::encode_all(&b"small"[..], 3).unwrap(), skippable, runs(27, 2000)].concat();

        assert_eq!(of_zstd(&frames).window_bytes, 128 * MIB);
        assert_eq!(of_zstd(&frames[..frames.len() - 9]).window_bytes, 128 * MIB);
    }

    #[test]
    fn each_codec_asks_for_at_least_its_records_and_an_ordinary_batch_for_little() {
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let batch_of = |bytes: usize| {
                let options = BatchOptions { compression: codec.into(), ..BatchOptions::default() };
                let mut batch = BatchBuilder::new(options);
                batch
                    .push(NewRecord { value: Some(vec![0; bytes].into()), ..NewRecord::default() });
                batch.build_batch()
            };

            assert!(to_decompress(&batch_of(5 * MIB), usize::MAX) >= 5 * MIB, "{codec:?}");
            assert!(to_stream(&batch_of(16 << 10)) <= ZSTD_BLOCK_BYTES_MAX, "{codec:?}");
        }
    }

    proptest! {
        #[test]
        fn no_data_gives_out_more_than_its_demand(at in 0..14_usize, byte in any::<u8>()) {
            let mut frame = runs(17, 2);
            frame[at] = byte;
            if let Ok(output) = super::super::decompress(Codec::Zstd, &frame, usize::MAX) {
                assert!(output.len() <= of_zstd(&frame).output_bytes);
            }
        }
    }
}
