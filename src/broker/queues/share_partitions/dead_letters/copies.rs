//! Reads the records that dead letters copy.

use bytes::Bytes;
use ottla_base::types::Offset;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::compression::demand;
use ottla_protocol::records::record::Header;
use ottla_security::budget::Spender;
use ottla_storage::partition::fetch::{FetchError, FetchParams, read_bytes};

use super::letter::{Omission, RecordCopy};
use super::{BYTES_MAX, LetterError};
use crate::queues::share_partitions::task::Task;
use crate::tiers::tiering::read::Wanted;
use crate::to_code::ToCode;

const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;
/// Of one record in memory, with its decoded headers.
const COPY_BYTES_MAX: usize = 64 << 20;

type Copies = Vec<Result<RecordCopy, Omission>>;

/// Returns the copies for the first of `offsets`, which ascend. There is at least one.
pub(super) async fn read(task: &Task, offsets: Vec<i64>) -> Result<Copies, LetterError> {
    let partition = task.partition().map_err(LetterError::Refused)?;
    let bytes_max = if offsets.len() == 1 { 0 } else { BYTES_MAX as u32 };
    // The records were committed, but the high watermark of a new leader may be behind them.
    let params =
        FetchParams { bytes_max, from_follower: true, ..task.share.params(Offset(offsets[0])) };
    let not_served = |error: FetchError| LetterError::Refused(error.to_code());

    let bytes = match partition.read(&params) {
        Err(FetchError::OutOfRange(log)) => {
            let deleted = offsets.partition_point(|offset| *offset < log.start.0);
            return Ok(vec![Err(Omission::Deleted); deleted.max(1)]);
        }
        Err(FetchError::Tiered(log)) => {
            let wanted = Wanted { end: Offset(offsets[offsets.len() - 1] + 1), is_exact: true };
            task.queues.tiering.read(&partition, &log, &params, wanted).await.map_err(unreadable)?
        }
        read => {
            let slice = read.map_err(not_served)?.plan.resolve().await.map_err(unreadable)?;
            read_bytes(&slice).await.map_err(unreadable)?
        }
    };

    // A former leader may have truncated the file meanwhile.
    partition.end_offset_for(task.share.latest_epoch(), task.share.epoch).map_err(not_served)?;

    let cluster = &task.queues.cluster;
    let turns = cluster.record_turns(Spender::Topic(partition.topic_id));
    let codec_bytes = demand::to_decompress_each(&bytes, DECOMPRESSED_BYTES_MAX);
    Ok(turns.run_codec(&cluster.codec_memory, codec_bytes, move || decode(bytes, &offsets)).await)
}

fn decode(bytes: Bytes, offsets: &[i64]) -> Copies {
    let mut copies = Copies::new();
    let outcome = collect(bytes, offsets, &mut copies);

    // Otherwise the next read begins at whatever has ended this one.
    if copies.is_empty() {
        copies.push(Err(outcome.err().unwrap_or(Omission::Deleted)));
    }
    copies
}

fn collect(mut bytes: Bytes, offsets: &[i64], copies: &mut Copies) -> Result<(), Omission> {
    let mut total_bytes = 0;
    while let Some(batch) = Batch::split_complete(&mut bytes).or(Err(Omission::Unreadable))? {
        let Some(&next) = offsets.get(copies.len()) else { break };
        if batch.is_control() || next >= batch.next_offset().0 {
            continue;
        }

        batch.verify_crc().or(Err(Omission::Unreadable))?;
        for record in batch.records(DECOMPRESSED_BYTES_MAX) {
            let record = record.or(Err(Omission::Unreadable))?;
            let Ok(index) = offsets.binary_search(&batch.offset_of(&record).0) else { continue };
            let size = record.size_bytes() + record.headers.iter().len() * size_of::<Header>();
            copies.resize(index, Err(Omission::Deleted));
            let copy = RecordCopy { record, is_transactional: batch.is_transactional() };
            copies.push(if size <= COPY_BYTES_MAX { Ok(copy) } else { Err(Omission::TooLarge) });

            total_bytes += size;
            if total_bytes > BYTES_MAX || copies.len() == offsets.len() {
                return Ok(());
            }
        }
        copies.resize(
            offsets.partition_point(|offset| *offset < batch.next_offset().0),
            Err(Omission::Deleted),
        );
    }
    Ok(())
}

fn unreadable(error: impl std::error::Error + Send + Sync + 'static) -> LetterError {
    LetterError::Unreadable(Box::new(error))
}

#[cfg(test)]
mod tests {
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};

    use super::*;

    #[test]
    fn a_compacted_or_damaged_record_costs_only_its_own_copy() {
        let batch = |base| {
            let mut batch = BatchBuilder::new(BatchOptions {
                base_offset: Offset(base),
                ..BatchOptions::default()
            });
            batch.push_at(1, NewRecord::default());
            batch.build()
        };
        let mut log = [batch(0), batch(2)].concat();
        *log.last_mut().unwrap() ^= 1;

        let omissions = |offsets: &[i64]| {
            Vec::from_iter(decode(log.clone().into(), offsets).into_iter().map(Result::err))
        };
        assert_eq!(omissions(&[0, 1, 3]), [Some(Omission::Deleted), None]);
        assert_eq!(omissions(&[3]), [Some(Omission::Unreadable)]);
    }
}
