//! Formats the error of a broker, or of a connection, as one line: what has failed, Kafka's error code, and
//! what to do.

use std::io;

use ottla_client::offsets::Partitions;
use ottla_client::{CallError, Topic};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use super::failure::Failure;

const NEEDS_PROPERTIES: &str = "Name a client's properties with --command-config FILE";

const OTHER: u8 = 1;
pub const NOT_FOUND: u8 = 3;
pub const CONFLICT: u8 = 4;
pub const NO_ANSWER: u8 = 5;
pub const NOT_ALLOWED: u8 = 6;
pub const PARTLY_DONE: u8 = 7;
pub const CHECK_FAILED: u8 = 10;
pub const INCONCLUSIVE: u8 = 11;

/// `what` says what was not done; `why` are the broker's own words.
pub fn refused(what: &str, code: ErrorCode, why: Option<&Text>) -> Failure {
    let mut line = format!("{what}: {code}");
    let why = why.map(|why| why.trim().trim_end_matches('.'));
    let why = why.filter(|why| !why.is_empty() && *why != code.name());
    if let Some(why) = why {
        line.push_str(&format!(": {why}"));
    }

    // Ottla gives this code a message only if its cause is not the ISR, as in a mirror.
    let is_explained = code == ErrorCode::NotEnoughReplicas && why.is_some();
    if let Some(advice) = advice(code).filter(|_| !is_explained) {
        line.push_str(&format!(". {advice}"));
    }
    Failure::Request { code: exit_code(code), line }
}

/// For `map_err`.
pub fn failed(what: &str) -> impl FnOnce(CallError) -> Failure {
    let what = what.to_owned();
    move |error| match error {
        CallError::ErrorResponse { code } => refused(&what, code, None),
        CallError::Unreachable { ref tried, ref source } if error.is_rejected() => {
            Failure::Request { code: NOT_ALLOWED, line: format!("{what}: {tried}: {source}") }
        }
        _ if error.is_rejected() => {
            Failure::Request { code: NOT_ALLOWED, line: format!("{what}: {error}") }
        }
        // An alert of TLS reads as this length.
        CallError::TooLarge { len, .. } if len >> 16 == 0x1503 => Failure::Request {
            code: OTHER,
            line: format!("{what}: the listener expects TLS. {NEEDS_PROPERTIES}"),
        },
        // The first word of a web server's response reads as this length.
        CallError::TooLarge { len, .. } if len == u64::from(u32::from_be_bytes(*b"HTTP")) => {
            let line = format!(
                "{what}: this port speaks HTTP, as the console and the schema registry do. \
                 Name the port for Kafka's clients, by default 9092"
            );
            Failure::Request { code: OTHER, line }
        }
        CallError::Io(ref cause) if cause.kind() == io::ErrorKind::UnexpectedEof => {
            let line = format!(
                "{what}: the broker closed the connection. If it expects a login: {NEEDS_PROPERTIES}"
            );
            Failure::Request { code: NO_ANSWER, line }
        }
        _ if error.is_other_node() => {
            let advice = "Give each broker an address of its own in advertised.listeners";
            Failure::Request { code: NO_ANSWER, line: format!("{what}: {error}. {advice}") }
        }
        CallError::Unreachable { .. } => {
            let advice = "Start a broker with `ottla`, or name one with -b HOST:PORT";
            Failure::Request { code: NO_ANSWER, line: format!("{what}: {error}. {advice}") }
        }
        CallError::Io(_) | CallError::TimedOut { .. } => {
            Failure::Request { code: NO_ANSWER, line: format!("{what}: {error}") }
        }
        _ => Failure::Request { code: OTHER, line: format!("{what}: {error}") },
    }
}

/// For the results of `admin`.
pub trait OrFail<T> {
    /// `what` says what was not done.
    fn or_fail(self, what: &str) -> Result<T, Failure>;
}

impl<T> OrFail<T> for Result<T, ottla_admin::Error> {
    fn or_fail(self, what: &str) -> Result<T, Failure> {
        self.map_err(|error| not_done(what, error))
    }
}

pub fn not_done(what: &str, error: ottla_admin::Error) -> Failure {
    let (code, why) = match error {
        ottla_admin::Error::Call { source, .. } => return failed(what)(source),
        ottla_admin::Error::Refused { code, message } => {
            return refused(what, code, message.as_ref());
        }
        ottla_admin::Error::NotFound(why) => (NOT_FOUND, why),
        ottla_admin::Error::Conflict(why) => (CONFLICT, why),
        ottla_admin::Error::Unavailable(why) => (NO_ANSWER, why),
        ottla_admin::Error::NotAllowed(why) => (NOT_ALLOWED, why),
    };
    Failure::Request { code, line: format!("{what}: {why}") }
}

/// Names the first of `partitions` that `topic` does not have.
pub fn has_partitions(
    what: &str,
    topic: &Topic,
    partitions: Partitions<'_>,
) -> Result<(), Failure> {
    let count = topic.leaders.len();
    let unknown = partitions.unwrap_or_default().iter().find(|&&index| index as usize >= count);
    let Some(index) = unknown else { return Ok(()) };
    let line = format!(
        "{what}: topic '{}' has no partition {index}: its partition count is {count}",
        topic.name
    );
    Err(Failure::Request { code: NOT_FOUND, line })
}

/// For the error code of a response or of one of its items.
pub fn check(what: &str, code: i16, why: Option<&Text>) -> Result<(), Failure> {
    error_of(code).map_or(Ok(()), |code| Err(refused(what, code, why)))
}

/// The error in a response, if there is one.
pub fn error_of(code: i16) -> Option<ErrorCode> {
    let code = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
    (code != ErrorCode::None).then_some(code)
}

pub(crate) fn exit_code(code: ErrorCode) -> u8 {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::UnknownTopicId
        | ErrorCode::GroupIdNotFound
        | ErrorCode::TransactionalIdNotFound
        | ErrorCode::ResourceNotFound => NOT_FOUND,
        ErrorCode::TopicAlreadyExists
        | ErrorCode::NonEmptyGroup
        | ErrorCode::GroupSubscribedToTopic
        | ErrorCode::UnknownMemberId => CONFLICT,
        ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed
        | ErrorCode::TransactionalIdAuthorizationFailed
        | ErrorCode::SaslAuthenticationFailed => NOT_ALLOWED,
        other if other.is_retriable() => NO_ANSWER,
        _ => OTHER,
    }
}

fn advice(code: ErrorCode) -> Option<&'static str> {
    let advice = match code {
        ErrorCode::UnknownTopicOrPartition => "`ottla topic list` shows the existing topics",
        ErrorCode::GroupIdNotFound => "`ottla group list` shows the existing groups",
        ErrorCode::TopicAlreadyExists => "--if-not-exists ignores this",
        ErrorCode::InvalidReplicationFactor => {
            "A topic cannot have more replicas than there are brokers: start more brokers, or choose fewer replicas"
        }
        ErrorCode::NonEmptyGroup
        | ErrorCode::UnknownMemberId
        | ErrorCode::GroupSubscribedToTopic => {
            "Stop its members first: `ottla group describe` shows them"
        }
        ErrorCode::MessageTooLarge => "Raise the topic's max.message.bytes with `ottla config set`",
        ErrorCode::RecordListTooLarge => "Raise the topic's segment.bytes with `ottla config set`",
        ErrorCode::NotEnoughReplicas | ErrorCode::NotEnoughReplicasAfterAppend => {
            "The ISR is smaller than min.insync.replicas: see `ottla topic describe`"
        }
        ErrorCode::LeaderNotAvailable => {
            "`ottla topic describe --unavailable` shows the partitions without a leader"
        }
        ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed => {
            "An administrator sees why with `ottla acl check`"
        }
        ErrorCode::SecurityDisabled => "Set authorizer.class.name on all nodes",
        _ => return None,
    };
    Some(advice)
}

/// Counts what was done, where one command does several things.
#[derive(Debug, Default)]
pub struct Tally {
    done: usize,
    failures: Vec<Failure>,
}

impl Tally {
    pub fn add(&mut self, outcome: Result<(), Failure>) {
        match outcome {
            Ok(()) => self.done += 1,
            Err(failure) => self.failures.push(failure),
        }
    }

    pub fn finish(self) -> Result<(), Failure> {
        let Some(first) = self.failures.first() else { return Ok(()) };
        let code = if self.done > 0 { PARTLY_DONE } else { first.code() };
        Err(Failure::Several {
            code,
            lines: self.failures.iter().flat_map(Failure::lines).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_says_what_why_and_what_to_do_in_one_line() {
        let why = Text::from("Topic 't' already exists.");
        let failure = refused("topic 't' not created", ErrorCode::TopicAlreadyExists, Some(&why));
        assert_eq!(
            failure.to_string(),
            "topic 't' not created: TOPIC_ALREADY_EXISTS (36): Topic 't' already exists. \
             --if-not-exists ignores this"
        );
        assert_eq!(failure.code(), 4);
        let bare = refused("no", ErrorCode::InvalidConfig, Some(&Text::default()));
        assert_eq!(bare.to_string(), "no: INVALID_CONFIG (40)");
    }

    #[test]
    fn a_mirror_that_refuses_records_is_not_blamed_on_its_isr() {
        let line = |why: Option<Text>| {
            refused("no", ErrorCode::NotEnoughReplicas, why.as_ref()).to_string()
        };
        assert!(line(None).contains("ISR"));
        assert!(!line(Some("the topic is a mirror".into())).contains("ISR"));
    }

    #[test]
    fn what_was_done_in_part_has_a_code_of_its_own() {
        let failure = || refused("x", ErrorCode::UnknownTopicOrPartition, None);
        let mut tally = Tally::default();
        tally.add(Err(failure()));
        tally.add(Err(failure()));
        assert_eq!(tally.finish().unwrap_err().code(), 3);
        let mut tally = Tally::default();
        tally.add(Ok(()));
        tally.add(Err(failure()));
        let both = tally.finish().unwrap_err();
        assert_eq!((both.code(), both.lines().len()), (7, 1));
        assert!(Tally::default().finish().is_ok());
    }
}
