//! The error of one item of a request: Kafka's code, and the message that Kafka gives. Pure.

use ottla_config::checks::alter::AlterError;
use ottla_metadata::authorizer::refusal_message;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use crate::request::ControllerError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiError {
    pub code: ErrorCode,
    pub message: Option<String>,
}

impl ApiError {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> ApiError {
        ApiError { code, message: Some(message.into()) }
    }

    /// The whole request failed.
    pub fn from_controller(error: &ControllerError) -> ApiError {
        ApiError::refused(error.code())
    }

    /// With Kafka's message, if the code is one of authorization.
    pub fn refused(code: ErrorCode) -> ApiError {
        ApiError { code, message: refusal_message(code).map(str::to_owned) }
    }

    pub fn wire_message(&self) -> Option<Text> {
        self.message.as_deref().map(Text::new)
    }
}

impl From<AlterError> for ApiError {
    fn from(error: AlterError) -> ApiError {
        let code = match error {
            AlterError::InvalidConfig(_) => ErrorCode::InvalidConfig,
            AlterError::InvalidRequest(_) => ErrorCode::InvalidRequest,
        };
        ApiError::new(code, error.to_string())
    }
}
