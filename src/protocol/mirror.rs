//! The call by which a mirror appends the batches of another cluster at their own offsets.
//!
//! The call is the data of an Envelope: the mark, a timeout, and the partitions. The reply has a
//! pause for the quota, and one error code for each partition, in the same order.

use bytes::Bytes;
use ottla_base::types::{ProducerId, TopicId};

use crate::error::ErrorCode;
use crate::frame::RequestFrame;
use crate::records::batch::{Batch, BatchHeader, NONE};
use crate::wire::reader::Reader;
use crate::wire::writer::Writer;
use crate::wire::{DecodeError, EncodeError, Text};

/// No request of Kafka begins with these bytes.
pub const MIRROR_MARK: &[u8] = b"\xff\xffmirror1";

/// The most partitions in one call.
pub const PARTITIONS_MAX: usize = 10_000;

/// The most offsets that one call adds to a partition. They fit into the index of one segment, so
/// a call cannot make a second segment before the first one is durable.
pub const OFFSETS_MAX: i64 = 1 << 31;

/// The batches do not begin at the end of the log.
pub const NOT_AT_END: ErrorCode = ErrorCode::OffsetOutOfRange;
/// The topic mirrors another source than the one that the call names.
pub const OTHER_SOURCE: ErrorCode = ErrorCode::InconsistentTopicId;
/// The topic is no mirror, and all that a mirror has appended to the partition is committed.
pub const NO_MIRROR: ErrorCode = ErrorCode::PolicyViolation;

/// Both clusters count their producers from 0. Under the same id, the first batches of a new
/// producer would look like retries of mirrored ones, and be dropped. So mirrored ids begin here.
const FIRST_MIRRORED_ID: i64 = 1 << 56;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendCall {
    /// How long the leader waits for its in-sync replicas.
    pub timeout_ms: i32,
    pub partitions: Vec<PartitionAppend>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionAppend {
    pub topic_id: TopicId,
    pub partition: i32,
    /// The value that the topic's option `mirror.source` must have.
    pub source: Text,
    /// Whole batches as the source has them, without a gap between their offsets.
    pub records: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendReply {
    pub throttle_time_ms: i32,
    pub error_codes: Vec<i16>,
}

impl AppendCall {
    /// The data of the Envelope, with the mark.
    pub fn encode(&self) -> Result<Bytes, EncodeError> {
        assert!(self.partitions.len() <= PARTITIONS_MAX, "the sender splits larger calls");

        let mut writer = Writer::new();
        writer.put_raw(&Bytes::from_static(MIRROR_MARK));
        writer.put("timeout_ms", &self.timeout_ms)?;
        writer.put("partitions", &(self.partitions.len() as u16))?;
        for append in &self.partitions {
            writer.put("topic_id", &append.topic_id)?;
            writer.put("partition", &append.partition)?;
            writer.put("source", &append.source)?;
            writer.put("records", &append.records)?;
        }
        Ok(writer.finish().to_bytes())
    }

    /// `body` is what follows the mark.
    pub fn decode(body: Bytes) -> Result<AppendCall, DecodeError> {
        let mut reader = Reader::new(body);
        let timeout_ms = reader.get("timeout_ms")?;
        let count = usize::from(reader.get::<u16>("partitions")?);
        if count > PARTITIONS_MAX {
            return Err(DecodeError::TooManyElements { field: "partitions", count });
        }

        let mut partitions = Vec::new();
        for _ in 0..count {
            partitions.push(PartitionAppend {
                topic_id: reader.get("topic_id")?,
                partition: reader.get("partition")?,
                source: reader.get("source")?,
                records: reader.get("records")?,
            });
        }
        reader.finish()?;
        Ok(AppendCall { timeout_ms, partitions })
    }
}

impl AppendReply {
    pub fn encode(&self) -> Result<Bytes, EncodeError> {
        let mut writer = Writer::new();
        writer.put("throttle_time_ms", &self.throttle_time_ms)?;
        writer.put("error_codes", &self.error_codes)?;
        Ok(writer.finish().to_bytes())
    }

    pub fn decode(body: Bytes) -> Result<AppendReply, DecodeError> {
        let mut reader = Reader::new(body);
        let throttle_time_ms = reader.get("throttle_time_ms")?;
        let error_codes = reader.get("error_codes")?;
        Ok(AppendReply { throttle_time_ms, error_codes })
    }
}

/// Whether the frame of an Envelope has this call. Its first bytes are enough for that.
pub fn is_call(envelope: &RequestFrame) -> bool {
    let mut body = envelope.clone().into_body();
    body.unsigned_varint("request_data").is_ok() && body.rest().starts_with(MIRROR_MARK)
}

/// The id that a producer of the source has in the copy. An addition keeps the ids apart also in
/// the mirror of a mirror.
pub fn mirrored_id(at_source: ProducerId) -> ProducerId {
    let count = i64::MAX - FIRST_MIRRORED_ID + 1;
    ProducerId(FIRST_MIRRORED_ID + at_source.0.rem_euclid(count))
}

/// An id of which `mirrored_id` makes `mirrored`.
pub fn id_at_source(mirrored: ProducerId) -> ProducerId {
    ProducerId(mirrored.0 - FIRST_MIRRORED_ID)
}

/// Whether the id is that of a producer of another cluster.
pub fn is_mirrored_id(id: ProducerId) -> bool {
    id.0 >= FIRST_MIRRORED_ID
}

/// Whether this is an empty batch with which a mirror has filled a gap between the source's offsets.
pub fn is_filler(batch: &BatchHeader) -> bool {
    batch.body_bytes() == 0 && batch.producer_id().is_none() && batch.max_timestamp_ms() == NONE
}

/// The batch as the copy stores it. Its records are not touched.
pub fn mirrored_batch(at_source: Batch) -> Batch {
    match at_source.producer_id() {
        Some(id) => at_source.with_producer_id(mirrored_id(id)),
        None => at_source,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    #[test]
    fn a_call_and_its_reply_read_back_as_written() {
        let append = PartitionAppend {
            topic_id: TopicId([7; 16]),
            partition: 3,
            source: Text::new("old/AAAAAAAAAAAAAAAAAAAAAQ"),
            records: Bytes::from(vec![9; 100_000]),
        };
        let call = AppendCall { timeout_ms: 500, partitions: vec![append.clone(), append] };
        let encoded = call.encode().unwrap();
        assert!(encoded.starts_with(b"\xff\xffmirror1"));
        assert_eq!(AppendCall::decode(encoded.slice(MIRROR_MARK.len()..)), Ok(call));

        let reply = AppendReply { throttle_time_ms: 20, error_codes: vec![0, 6] };
        assert_eq!(AppendReply::decode(reply.encode().unwrap()), Ok(reply));
    }

    #[test]
    fn the_mirror_of_a_mirror_keeps_the_producers_of_both_apart() {
        let once = mirrored_id(ProducerId(0));
        assert_eq!(once, ProducerId(1 << 56));
        assert_eq!(mirrored_id(once), ProducerId(1 << 57));
        assert!(!is_mirrored_id(ProducerId((1 << 56) - 1)));
    }

    proptest! {
        #[test]
        fn each_id_of_a_source_becomes_a_mirrored_one(id in 0..=i64::MAX) {
            let mirrored = mirrored_id(ProducerId(id));
            assert!(is_mirrored_id(mirrored));
            assert_eq!(mirrored_id(id_at_source(mirrored)), mirrored);
        }

        #[test]
        fn any_bytes_are_a_call_or_an_error(bytes in any::<Vec<u8>>()) {
            if let Ok(call) = AppendCall::decode(bytes.clone().into()) {
                assert_eq!(call.encode().unwrap()[MIRROR_MARK.len()..], bytes);
            }
        }
    }
}
