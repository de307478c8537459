//! What clients are told of the errors of coordinators. Pure.

use ottla_metadata::authorizer::refusal_message;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use crate::driver::CoordinatorError;
use crate::group::GroupError;

impl CoordinatorError {
    pub fn to_code(self) -> ErrorCode {
        match self {
            CoordinatorError::NotCoordinator => ErrorCode::NotCoordinator,
            CoordinatorError::Loading => ErrorCode::CoordinatorLoadInProgress,
            CoordinatorError::Write(error) => error.code(),
        }
    }
}

impl From<CoordinatorError> for GroupError {
    fn from(error: CoordinatorError) -> GroupError {
        GroupError::new(error.to_code(), &error.to_string())
    }
}

impl From<ErrorCode> for GroupError {
    fn from(code: ErrorCode) -> GroupError {
        GroupError::new(code, refusal_message(code).unwrap_or(code.name()))
    }
}

impl GroupError {
    /// The two fields of a response. A message may quote a name that is as long as a string can be.
    pub fn fields(self) -> (i16, Option<Text>) {
        let message = (!self.message.is_empty()).then(|| format!("{:.4000}", self.message).into());
        (self.code.code(), message)
    }
}
