//! Validation of produced records by the options of their topic.
//!
//! Most batches are validated inline, in microseconds. Some batches would delay the other connections of
//! the thread: large ones, highly compressed ones, and those that must be compressed again. They are
//! validated in `Env::offload`.

use bytes::Bytes;
use ottla_base::env::clock::Clock;
use ottla_config::tables::topic::TopicConfig;
use ottla_config::values::{CompressionType, TimestampType};
use ottla_protocol::records::batch::{self, Batch};
use ottla_protocol::records::compression::{Codec, Compression};
use ottla_protocol::records::validate::{
    Rules, ValidationError, codec_bytes, try_validate_inline, validate,
};

/// The most bytes of a batch after decompression.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// The records of one Produce request for one partition, and the rules for them.
#[derive(Clone, Debug)]
pub struct Validation {
    records: Bytes,
    rules: Rules,
}

impl Validation {
    pub fn new(
        records: &Bytes,
        config: &TopicConfig,
        now_ms: i64,
        zstd_allowed: bool,
    ) -> Validation {
        Validation { records: records.clone(), rules: rules(config, now_ms, zstd_allowed) }
    }

    /// Validates the batch if that is quick. `None` if it would take long: then the caller uses `run` in
    /// `Env::offload`.
    pub fn try_run_inline(&self) -> Result<Option<Batch>, ValidationError> {
        try_validate_inline(&self.records, &self.rules)
    }

    pub fn run(&self) -> Result<Batch, ValidationError> {
        validate(&self.records, &self.rules)
    }

    /// The most memory that the codecs of `run` will need.
    pub fn codec_bytes(&self) -> usize {
        codec_bytes(&self.records, &self.rules)
    }

    pub fn now_ms(&self) -> i64 {
        self.rules.now_ms
    }

    /// The batch with the time of its append, if the topic uses LogAppendTime. Other batches may
    /// have been appended during a long validation, and times must not decrease along a log. So the
    /// caller holds the lock of the partition, and the clock is read again.
    pub fn with_append_time(&self, batch: &Batch, clock: &impl Clock) -> Option<Batch> {
        self.sets_append_time().then(|| batch.with_log_append_time(clock.wall_ms()))
    }

    /// Whether the topic uses LogAppendTime.
    pub fn sets_append_time(&self) -> bool {
        self.rules.timestamp_type == batch::TimestampType::LogAppendTime
    }
}

fn rules(config: &TopicConfig, now_ms: i64, zstd_allowed: bool) -> Rules {
    let level = match config.compression_type {
        CompressionType::Gzip => Some(config.compression_gzip_level),
        CompressionType::Zstd => Some(config.compression_zstd_level),
        _ => None,
    };
    let codec = match config.compression_type {
        CompressionType::Producer => None,
        CompressionType::Uncompressed => Some(Codec::None),
        CompressionType::Gzip => Some(Codec::Gzip),
        CompressionType::Snappy => Some(Codec::Snappy),
        CompressionType::Lz4 => Some(Codec::Lz4),
        CompressionType::Zstd => Some(Codec::Zstd),
    };
    let timestamp_type = match config.message_timestamp_type {
        TimestampType::CreateTime => batch::TimestampType::CreateTime,
        TimestampType::LogAppendTime => batch::TimestampType::LogAppendTime,
    };
    Rules {
        now_ms,
        timestamp_type,
        timestamp_before_max_ms: config.message_timestamp_before_max_ms,
        timestamp_after_max_ms: config.message_timestamp_after_max_ms,
        message_bytes_max: config.max_message_bytes.max(0) as u32,
        segment_bytes: config.segment_bytes.max(0) as u32,
        compacted: config.cleanup_policy.compact,
        compression: codec.map(|codec| Compression { codec, level }),
        zstd_allowed,
        decompressed_record_bytes_max: config.max_decompressed_message_bytes.max(0) as u32,
        decompressed_bytes_max: DECOMPRESSED_BYTES_MAX,
    }
}
