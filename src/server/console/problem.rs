//! Why a request of the console failed: a status, and one line for its user.

use hyper::StatusCode;
use ottla_client::CallError;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;
use ottla_security::budget::Limit;
use serde_json::json;

use crate::http::gate::Closed;
use crate::http::message::{self, Response};

pub(super) type Outcome<T> = Result<T, Problem>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Problem {
    pub status: StatusCode,
    pub line: String,
}

impl Problem {
    pub fn new(status: StatusCode, line: impl Into<String>) -> Problem {
        Problem { status, line: line.into() }
    }

    pub fn invalid(line: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, line)
    }

    pub fn forbidden(line: impl Into<String>) -> Problem {
        Problem::new(StatusCode::FORBIDDEN, line)
    }

    pub fn not_found(line: impl Into<String>) -> Problem {
        Problem::new(StatusCode::NOT_FOUND, line)
    }

    pub fn unavailable(line: impl Into<String>) -> Problem {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, line)
    }

    pub fn busy(what: &str, limit: Limit) -> Problem {
        let line = format!("this node runs {} {what} at a time: try again in a moment", limit.each);
        Problem::new(StatusCode::TOO_MANY_REQUESTS, line)
    }

    pub fn of_code(code: ErrorCode, words: Option<&Text>) -> Problem {
        let (status, line) = match code {
            ErrorCode::UnknownTopicOrPartition => (StatusCode::NOT_FOUND, "there is no such topic"),
            ErrorCode::GroupIdNotFound => (StatusCode::NOT_FOUND, "there is no such group"),
            ErrorCode::ResourceNotFound => (StatusCode::NOT_FOUND, "it does not exist"),
            ErrorCode::TopicAlreadyExists => (StatusCode::CONFLICT, "the topic exists already"),
            ErrorCode::NonEmptyGroup | ErrorCode::UnknownMemberId => {
                (StatusCode::CONFLICT, "the group has members: stop them first")
            }
            ErrorCode::SecurityDisabled => {
                let line = "ACLs are off: set authorizer.class.name on all nodes";
                return Problem::new(StatusCode::CONFLICT, line);
            }
            ErrorCode::TopicAuthorizationFailed
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::ClusterAuthorizationFailed
            | ErrorCode::TransactionalIdAuthorizationFailed => {
                return Problem::forbidden(format!("no ACL allows you this ({})", code.name()));
            }
            ErrorCode::ThrottlingQuotaExceeded => {
                (StatusCode::TOO_MANY_REQUESTS, "you are above your quota: try again later")
            }
            ErrorCode::MessageTooLarge => {
                (StatusCode::BAD_REQUEST, "the record is above the topic's max.message.bytes")
            }
            _ if code.is_retriable() => (StatusCode::SERVICE_UNAVAILABLE, "try again in a moment"),
            _ => (StatusCode::BAD_REQUEST, "the cluster refuses this"),
        };
        let words = words.map(|words| words.trim().trim_end_matches('.'));
        let line = words.filter(|words| !words.is_empty()).unwrap_or(line);
        Problem::new(status, format!("{line} ({})", code.name()))
    }

    pub fn of_call(node: Option<i32>, error: CallError) -> Problem {
        match (error, node) {
            (CallError::ErrorResponse { code }, _) => Problem::of_code(code, None),
            (CallError::Encode(error), _) => Problem::invalid(error.to_string()),
            (CallError::Unreachable { tried, source }, Some(node)) => {
                Problem::unavailable(format!("broker {node} does not answer at {tried}: {source}"))
            }
            (error, Some(node)) => {
                Problem::unavailable(format!("broker {node} does not answer: {error}"))
            }
            (error, None) => Problem::unavailable(format!("the cluster does not answer: {error}")),
        }
    }

    pub fn into_response(self) -> Response {
        message::json(self.status, &json!({ "error": self.line }))
    }
}

impl From<ottla_admin::Error> for Problem {
    fn from(error: ottla_admin::Error) -> Problem {
        match error {
            ottla_admin::Error::Call { node, source } => Problem::of_call(node, source),
            ottla_admin::Error::Refused { code, message } => {
                Problem::of_code(code, message.as_ref())
            }
            ottla_admin::Error::NotFound(line) => Problem::not_found(line),
            ottla_admin::Error::Conflict(line) => Problem::new(StatusCode::CONFLICT, line),
            ottla_admin::Error::Unavailable(line) => Problem::unavailable(line),
            ottla_admin::Error::NotAllowed(line) => Problem::forbidden(line),
        }
    }
}

impl From<Closed> for Problem {
    fn from(closed: Closed) -> Problem {
        Problem::forbidden(closed.to_string())
    }
}

/// For the error code of a response, or of one of its items.
pub(super) fn check(code: i16, words: Option<&Text>) -> Outcome<()> {
    match ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => Err(Problem::of_code(code, words)),
    }
}

/// The only item of a response.
pub(super) fn only<T>(items: impl IntoIterator<Item = T>) -> Outcome<T> {
    items.into_iter().next().ok_or_else(|| Problem::of_call(None, CallError::IncompleteResponse))
}
