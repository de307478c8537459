//! How a tool fails. An error of a broker names Java's exception, because scripts search for that name.

use ottla_client::CallError;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use super::plain;
use crate::failure::Failure;
use crate::refusal::error_of;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The broker refused.
    #[error("{message}")]
    Refused { code: ErrorCode, message: String },
    #[error("{0}")]
    Other(String),
    /// The tool has printed the error in its own form.
    #[error("see above")]
    Reported,
    /// The reader of standard output has closed it.
    #[error("standard output was closed")]
    OutputClosed,
}

impl Error {
    pub fn refused(code: ErrorCode, message: Option<&str>) -> Error {
        let message = message.filter(|message| !message.is_empty());
        Error::Refused { code, message: message.map_or_else(|| default_message(code), plain) }
    }

    pub fn is(&self, wanted: ErrorCode) -> bool {
        matches!(self, Error::Refused { code, .. } if *code == wanted)
    }

    /// As Java prints an exception.
    pub fn with_class(&self) -> String {
        match self {
            Error::Refused { code, message } => {
                format!("org.apache.kafka.common.errors.{}Exception: {message}", class(*code))
            }
            other => other.to_string(),
        }
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Error {
        match error {
            CallError::ErrorResponse { code } => Error::refused(code, None),
            CallError::Unsupported { .. } => {
                Error::refused(ErrorCode::UnsupportedVersion, Some(&error.to_string()))
            }
            other => Error::Other(other.to_string()),
        }
    }
}

impl From<ottla_admin::Error> for Error {
    fn from(error: ottla_admin::Error) -> Error {
        match error {
            ottla_admin::Error::Call { source, .. } => source.into(),
            ottla_admin::Error::Refused { code, message } => {
                Error::refused(code, message.as_deref())
            }
            other => Error::Other(other.to_string()),
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        Error::Other(failure.lines().join("; "))
    }
}

/// The error in a response, if there is one.
pub fn check(code: i16, message: Option<&Text>) -> Result<(), Error> {
    error_of(code).map_or(Ok(()), |code| Err(Error::refused(code, message.map(Text::as_str))))
}

pub fn fail<T>(message: impl Into<String>) -> Result<T, Error> {
    Err(Error::Other(message.into()))
}

/// The name of Java's exception, without `Exception`.
fn class(code: ErrorCode) -> String {
    let name = match code {
        ErrorCode::TopicAlreadyExists => "TOPIC_EXISTS",
        ErrorCode::NonEmptyGroup => "GROUP_NOT_EMPTY",
        ErrorCode::InvalidConfig => "INVALID_CONFIGURATION",
        ErrorCode::RequestTimedOut => "TIMEOUT",
        ErrorCode::MessageTooLarge => "RECORD_TOO_LARGE",
        ErrorCode::RecordListTooLarge => "RECORD_BATCH_TOO_LARGE",
        other => other.name(),
    };
    let words = name.split('_').filter(|word| !["FAILED", "EXCEPTION", "ERROR"].contains(word));
    words.map(|word| format!("{}{}", &word[..1], word[1..].to_lowercase())).collect()
}

/// For a response without a message: what Kafka's tools print for the errors that scripts expect.
fn default_message(code: ErrorCode) -> String {
    let message = match code {
        ErrorCode::GroupIdNotFound => "The group id does not exist.",
        ErrorCode::NonEmptyGroup => "The group is not empty.",
        ErrorCode::UnknownTopicOrPartition => "This server does not host this topic-partition.",
        ErrorCode::TopicAuthorizationFailed => "Topic authorization failed.",
        ErrorCode::GroupAuthorizationFailed => "Group authorization failed.",
        ErrorCode::ClusterAuthorizationFailed => "Cluster authorization failed.",
        ErrorCode::GroupSubscribedToTopic => {
            "Deleting offsets of a topic is forbidden while the consumer group is actively subscribed to it."
        }
        other => return other.to_string(),
    };
    message.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_the_names_of_javas_exceptions() {
        assert_eq!(class(ErrorCode::TopicAuthorizationFailed), "TopicAuthorization");
        assert_eq!(class(ErrorCode::UnknownServerError), "UnknownServer");
        assert_eq!(class(ErrorCode::TopicAlreadyExists), "TopicExists");
        assert!(ErrorCode::ALL.iter().all(|code| !class(*code).is_empty()));
    }
}
