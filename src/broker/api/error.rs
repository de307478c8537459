//! The table of errors. It maps each of our errors to Kafka's code, and no other file does. Pure.
//!
//! The controller and the coordinators decide requests of the protocol, and answer them with Kafka's
//! codes by themselves. `versions` replaces the codes that the version of a request does not know.

use bytes::Bytes;
use ottla_base::types::Offset;
use ottla_coordinator::delivery::acknowledgement::AcknowledgeError;
use ottla_coordinator::driver::CoordinatorError;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::produce_response::BatchIndexAndErrorMessage;
use ottla_protocol::mirror;
use ottla_protocol::records::batch::BatchHeader;
use ottla_protocol::records::validate::ValidationError;
use ottla_protocol::wire::Text;
use ottla_storage::log::append::AppendError;
use ottla_storage::log::producer_state::ProducerError;
use ottla_storage::partition::Unavailable;
use ottla_storage::partition::fetch::FetchError;
use ottla_storage::partition::list_offsets::ListOffsetsError;
use ottla_storage::partition::maintenance::DeleteRecordsError;
use ottla_storage::partition::mirror::MirrorError;
use ottla_storage::partition::produce::ProduceError;
use ottla_storage::partition::replica::LeadershipError;
use ottla_storage::replicas::NotHosted;

use crate::clients::telemetry::TelemetryError;
use crate::fetches::fetch_sessions::SessionError;
use crate::queues::share_partitions::Inactive;
use crate::queues::share_partitions::read::ShareReadError;
use crate::queues::share_sessions::ShareSessionError;
use crate::to_code::ToCode;

pub mod versions;

/// A failed partition of a Produce request.
#[derive(Clone, Debug)]
pub struct ProduceFailure {
    pub code: ErrorCode,
    pub message: Option<Text>,
    /// The invalid records, if the error is about single records.
    pub records: Vec<BatchIndexAndErrorMessage>,
    pub log_start: Option<Offset>,
}

impl From<ErrorCode> for ProduceFailure {
    fn from(code: ErrorCode) -> ProduceFailure {
        ProduceFailure { code, message: None, records: Vec::new(), log_start: None }
    }
}

impl From<ProduceError> for ProduceFailure {
    fn from(error: ProduceError) -> ProduceFailure {
        let code = error.to_code();
        if let ProduceError::UnknownProducer { .. } | ProduceError::Mirrored = error {
            // The code alone would mislead whoever reads the log of the client.
            return ProduceFailure { message: Some(Text::from(error.to_string())), ..code.into() };
        }
        // Kafka sends messages for single records only.
        let ProduceError::Invalid(ValidationError::Records(faults)) = &error else {
            return code.into();
        };
        let invalid_records = faults.reported.iter().map(|fault| BatchIndexAndErrorMessage {
            batch_index: fault.index as i32,
            batch_index_error_message: Some(Text::from(fault.kind.to_string())),
        });
        let (message, records) = (Some(Text::from(error.to_string())), invalid_records.collect());
        ProduceFailure { code, message, records, log_start: None }
    }
}

impl ToCode for ProduceError {
    fn to_code(&self) -> ErrorCode {
        match self {
            ProduceError::Leadership(error) => error.to_code(),
            ProduceError::Unavailable(error) => error.to_code(),
            ProduceError::Invalid(error) => error.into(),
            ProduceError::Append(error) => error.to_code(),
            ProduceError::NotInTransaction { .. } => ErrorCode::InvalidTxnState,
            // Every client retries after this code, with the same sequences, and knows that nothing was stored.
            ProduceError::UnknownProducer { .. } => ErrorCode::NotEnoughReplicas,
            // So producers can move to the copy early, and wait there for the promotion.
            ProduceError::Mirrored => ErrorCode::NotEnoughReplicas,
        }
    }
}

impl ToCode for MirrorError {
    fn to_code(&self) -> ErrorCode {
        match self {
            MirrorError::Produce(error) => error.to_code(),
            MirrorError::Batch(_) | MirrorError::Codec(_) => ErrorCode::CorruptMessage,
            MirrorError::NotAMarker => ErrorCode::InvalidRecord,
            // The mirror looks again, and its next call learns of the promotion.
            MirrorError::NotAtEnd { .. } | MirrorError::Promoted => mirror::NOT_AT_END,
        }
    }
}

impl ToCode for AppendError {
    fn to_code(&self) -> ErrorCode {
        match self {
            AppendError::Producer(error) => match error {
                ProducerError::InvalidProducerEpoch { .. } => ErrorCode::InvalidProducerEpoch,
                ProducerError::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
                ProducerError::InvalidTxnState { .. } => ErrorCode::InvalidTxnState,
                ProducerError::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
                // Old clients do not retry after the error that Kafka has for this case.
                ProducerError::ConcurrentTransactions { .. } => ErrorCode::NotEnoughReplicas,
            },
            AppendError::BatchTooLarge { .. } => ErrorCode::RecordListTooLarge,
            AppendError::Batch(_) | AppendError::OutOfOrder { .. } => ErrorCode::CorruptMessage,
            AppendError::StaleEpoch(_)
            | AppendError::UnknownEpoch { .. }
            | AppendError::Io(_)
            | AppendError::LogFailed
            | AppendError::TruncationUnsynced => ErrorCode::KafkaStorageError,
        }
    }
}

impl ToCode for LeadershipError {
    fn to_code(&self) -> ErrorCode {
        match self {
            LeadershipError::NotLeader(_) => ErrorCode::NotLeaderOrFollower,
            LeadershipError::FencedEpoch { .. } => ErrorCode::FencedLeaderEpoch,
            LeadershipError::UnknownEpoch { .. } => ErrorCode::UnknownLeaderEpoch,
            LeadershipError::NotEnoughReplicas { .. } => ErrorCode::NotEnoughReplicas,
            LeadershipError::NotEnoughReplicasAfterAppend { .. } => {
                ErrorCode::NotEnoughReplicasAfterAppend
            }
            // The other broker may have read more of the metadata log than this one.
            LeadershipError::UnknownReplica(_) => ErrorCode::UnknownLeaderEpoch,
            LeadershipError::StaleBroker(_) => ErrorCode::NotLeaderOrFollower,
        }
    }
}

impl ToCode for Unavailable {
    fn to_code(&self) -> ErrorCode {
        match self {
            Unavailable::Deleted => ErrorCode::UnknownTopicOrPartition,
            Unavailable::Stopping | Unavailable::Moving | Unavailable::MovedAway => {
                ErrorCode::NotLeaderOrFollower
            }
            Unavailable::Offline(_) => ErrorCode::KafkaStorageError,
        }
    }
}

impl ToCode for FetchError {
    fn to_code(&self) -> ErrorCode {
        match self {
            FetchError::Leadership(error) => error.to_code(),
            FetchError::OutOfRange(_) => ErrorCode::OffsetOutOfRange,
            FetchError::Unavailable(error) => error.to_code(),
            FetchError::Damaged | FetchError::Tiered(_) | FetchError::Overtaken => {
                ErrorCode::KafkaStorageError
            }
            FetchError::MovedToTier(_) => ErrorCode::OffsetMovedToTieredStorage,
        }
    }
}

impl ToCode for SessionError {
    fn to_code(&self) -> ErrorCode {
        match self {
            SessionError::IdNotFound => ErrorCode::FetchSessionIdNotFound,
            SessionError::InvalidEpoch => ErrorCode::InvalidFetchSessionEpoch,
            SessionError::TopicKind => ErrorCode::FetchSessionTopicIdError,
        }
    }
}

impl ToCode for ShareSessionError {
    fn to_code(&self) -> ErrorCode {
        match self {
            ShareSessionError::NotFound => ErrorCode::ShareSessionNotFound,
            ShareSessionError::InvalidEpoch => ErrorCode::InvalidShareSessionEpoch,
            ShareSessionError::LimitReached => ErrorCode::ShareSessionLimitReached,
        }
    }
}

impl ToCode for AcknowledgeError {
    fn to_code(&self) -> ErrorCode {
        match self {
            AcknowledgeError::Malformed | AcknowledgeError::BeyondWindow(_) => {
                ErrorCode::InvalidRequest
            }
            AcknowledgeError::NotHeld(_) | AcknowledgeError::RenewalDisabled => {
                ErrorCode::InvalidRecordState
            }
        }
    }
}

impl ToCode for Inactive {
    fn to_code(&self) -> ErrorCode {
        match self {
            Inactive::NotLoaded => ErrorCode::UnknownTopicOrPartition,
            Inactive::NotLeader | Inactive::Replaced => ErrorCode::NotLeaderOrFollower,
            Inactive::NoState => ErrorCode::UnknownServerError,
        }
    }
}

impl ToCode for ShareReadError {
    fn to_code(&self) -> ErrorCode {
        match self {
            ShareReadError::Inactive(error) => error.to_code(),
            // The request has no leader epoch that could be wrong.
            ShareReadError::Log(_, FetchError::Leadership(_)) => ErrorCode::NotLeaderOrFollower,
            ShareReadError::Log(_, error) => error.to_code(),
        }
    }
}

impl ToCode for TelemetryError {
    fn to_code(&self) -> ErrorCode {
        match self {
            TelemetryError::TooEarly => ErrorCode::ThrottlingQuotaExceeded,
            TelemetryError::Terminated => ErrorCode::InvalidRequest,
            TelemetryError::UnknownSubscription => ErrorCode::UnknownSubscriptionId,
            TelemetryError::UnknownCodec => ErrorCode::UnsupportedCompressionType,
            TelemetryError::TooLarge => ErrorCode::TelemetryTooLarge,
            TelemetryError::Malformed => ErrorCode::InvalidRecord,
        }
    }
}

/// Older Java consumers give up if an OffsetFetch gets COORDINATOR_NOT_AVAILABLE.
pub fn of_offset_fetch(error: &CoordinatorError) -> ErrorCode {
    match error.to_code() {
        ErrorCode::CoordinatorNotAvailable => ErrorCode::NotCoordinator,
        code => code,
    }
}

impl ToCode for ListOffsetsError {
    fn to_code(&self) -> ErrorCode {
        match self {
            ListOffsetsError::Fetch(error) => error.to_code(),
            ListOffsetsError::OffsetNotAvailable => ErrorCode::OffsetNotAvailable,
        }
    }
}

impl ToCode for DeleteRecordsError {
    fn to_code(&self) -> ErrorCode {
        match self {
            DeleteRecordsError::Fetch(error) => error.to_code(),
            DeleteRecordsError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            DeleteRecordsError::Compacted => ErrorCode::PolicyViolation,
        }
    }
}

impl ToCode for NotHosted {
    fn to_code(&self) -> ErrorCode {
        match self {
            NotHosted::UnknownPartition | NotHosted::Deleting => ErrorCode::UnknownTopicOrPartition,
            NotHosted::Unopened => ErrorCode::KafkaStorageError,
            NotHosted::Elsewhere => ErrorCode::NotLeaderOrFollower,
        }
    }
}

/// Whether the response to a failed append has the start of the log. Kafka includes it when the log
/// rejected the batch.
pub fn includes_log_start(error: &ProduceError) -> bool {
    match error {
        ProduceError::Leadership(LeadershipError::NotEnoughReplicas { .. })
        | ProduceError::UnknownProducer { .. }
        | ProduceError::Mirrored => true,
        ProduceError::Leadership(_)
        | ProduceError::Unavailable(_)
        | ProduceError::NotInTransaction { .. } => false,
        ProduceError::Append(error) => matches!(error, AppendError::Producer(_)),
        ProduceError::Invalid(invalid) => !matches!(
            invalid,
            ValidationError::NoBatch { .. }
                | ValidationError::SecondBatch
                | ValidationError::OldMagic { .. }
                | ValidationError::ZstdVersion
                | ValidationError::Corrupt(_)
                | ValidationError::BatchTooLarge { .. }
                | ValidationError::SegmentTooSmall { .. }
        ),
    }
}

/// Whether a response with this code also has the current leader (KIP-951).
pub fn includes_current_leader(code: i16) -> bool {
    let naming = [ErrorCode::NotLeaderOrFollower, ErrorCode::FencedLeaderEpoch];
    naming.iter().any(|naming| naming.code() == code)
}

/// The header of records that belong to a transaction. `None` if the bytes are not a batch: the append
/// reports that.
pub fn transactional_header(records: &Bytes) -> Option<BatchHeader> {
    BatchHeader::parse(records).ok().filter(|header| header.is_transactional())
}

/// The error for a producer when the coordinator of its transaction rejected a partition. `retry` is an
/// error after which every client sends the same request to this broker again.
pub fn of_verification(code: ErrorCode, retry: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::ConcurrentTransactions
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NetworkException
        | ErrorCode::NotCoordinator
        // The coordinator does not know a partition of the request yet.
        | ErrorCode::OperationNotAttempted => retry,
        code => code,
    }
}

/// Whether the metrics count a partition with this code as failed. Stale metadata of a client is no failure.
pub(super) fn is_failure(code: ErrorCode) -> bool {
    !matches!(
        code,
        ErrorCode::None
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::OffsetOutOfRange
    )
}
