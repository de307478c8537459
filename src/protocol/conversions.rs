//! Conversions between two types of this crate, which no other crate may implement.

use crate::error::ErrorCode;
use crate::messages::alter_configs_response::{
    AlterConfigsResourceResponse as LegacyResult, AlterConfigsResponse,
};
use crate::messages::incremental_alter_configs_response::IncrementalAlterConfigsResponse;
use crate::records::compression::CompressionError;
use crate::records::validate::ValidationError;

impl From<IncrementalAlterConfigsResponse> for AlterConfigsResponse {
    fn from(response: IncrementalAlterConfigsResponse) -> AlterConfigsResponse {
        let responses = response.responses.into_iter().map(|result| LegacyResult {
            error_code: result.error_code,
            error_message: result.error_message,
            resource_type: result.resource_type,
            resource_name: result.resource_name,
        });
        AlterConfigsResponse { throttle_time_ms: 0, responses: responses.collect() }
    }
}

impl From<&ValidationError> for ErrorCode {
    /// A batch that decompresses to too many bytes gets the code that makes a producer split it.
    fn from(error: &ValidationError) -> ErrorCode {
        match error {
            ValidationError::Corrupt(_) => ErrorCode::CorruptMessage,
            ValidationError::ZstdVersion => ErrorCode::UnsupportedCompressionType,
            ValidationError::BatchTooLarge { .. } => ErrorCode::MessageTooLarge,
            ValidationError::SegmentTooSmall { .. } => ErrorCode::RecordListTooLarge,
            ValidationError::Compression(CompressionError::TooLarge { .. }) => {
                ErrorCode::MessageTooLarge
            }
            ValidationError::Compression(_)
            | ValidationError::UnknownCodec(_)
            | ValidationError::NonSequentialOffsets => ErrorCode::UnknownServerError,
            ValidationError::Records(invalid) if invalid.has_timestamp_error => {
                ErrorCode::InvalidTimestamp
            }
            ValidationError::NoBatch { .. }
            | ValidationError::SecondBatch
            | ValidationError::OldMagic { .. }
            | ValidationError::BaseOffset { .. }
            | ValidationError::Count { .. }
            | ValidationError::Sequence { .. }
            | ValidationError::Control
            | ValidationError::Record(_)
            | ValidationError::Records(_) => ErrorCode::InvalidRecord,
        }
    }
}
