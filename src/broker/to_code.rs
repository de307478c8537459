//! The way from an error of the data path to Kafka's code. Pure.

use ottla_protocol::error::ErrorCode;

/// `api/error` has the table. It cannot implement `From`, because both types are of other crates.
pub(crate) trait ToCode {
    fn to_code(&self) -> ErrorCode;
}
