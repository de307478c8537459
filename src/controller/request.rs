//! The interface of requests that the controller decides. They are messages of the protocol, from clients
//! and from brokers. Pure.
//!
//! A request is a plain value, so it can be decided here, or be sent to another node.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::types::{Instant, Offset};
use ottla_client::envelope::Caller;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::wire::Request;
use ottla_security::acl;
use tokio::sync::oneshot;

use crate::context::Context;
use crate::mutation_quota::OverQuota;
use crate::sessions::Heartbeat;

/// For requests that carry no timeout of their own.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The first attempt of requests that the cluster depends on: a third of a broker's default session.
pub const URGENT_ATTEMPT_MAX: Duration = Duration::from_secs(3);

pub trait ControllerRequest: Request + Sized + Send + Sync + 'static {
    /// After so long without a response the connection may be dead, and the request is sent on a new one. Each
    /// further attempt waits twice as long.
    const FIRST_ATTEMPT_MAX: Duration = Duration::MAX;

    /// Reads the top-level error code, for the requests that nodes make on their own behalf. They go to the active
    /// controller as they are. All others are requests of clients, and go in an envelope.
    const ERROR_CODE: Option<fn(&Self::Response) -> i16> = None;

    /// The first version whose clients know THROTTLING_QUOTA_EXCEEDED.
    const THROTTLED_SINCE: Option<i16> = None;

    /// How long the sender waits. In Kafka zero means that the request times out at once.
    fn timeout(&self) -> Duration {
        TIMEOUT
    }

    /// The heartbeat in this request, if it has one.
    fn heartbeat(&self) -> Option<Heartbeat> {
        None
    }

    /// The response to a heartbeat that need not wait for a decision, by the committed image.
    fn interim_response(&self, _: &MetadataImage) -> Option<Self::Response> {
        None
    }

    /// The same request in the newest version of its API. Other nodes get it in that one, without the fields that
    /// only older versions have.
    fn upgraded(self) -> Self {
        self
    }

    /// The same request in the last version before `THROTTLED_SINCE`, if that has other fields.
    fn downgraded(&self) -> Option<Self> {
        None
    }

    /// Adds to a response what only older versions have a field for.
    fn complete(&self, _: &mut Self::Response) {}

    /// Reads the image and returns records, which are the decision.
    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<Self::Response>;

    /// The response when the request as a whole failed.
    fn error_response(&self, error: &ControllerError) -> Self::Response;
}

/// A decision. Either all its records are committed, or none.
#[derive(Debug)]
pub struct ControllerResult<R> {
    pub records: Vec<MetadataRecord>,
    pub response: R,
    /// The new level of kraft.version, if the decision raises it. The quorum writes the records for it.
    pub kraft_version: Option<i16>,
    /// For the controller's log: why the request was refused, where the response has only a code.
    pub warning: Option<String>,
}

impl<R> ControllerResult<R> {
    pub fn new(records: Vec<MetadataRecord>, response: R) -> ControllerResult<R> {
        ControllerResult { records, response, kraft_version: None, warning: None }
    }

    pub fn refused(response: R, why: &impl fmt::Display) -> ControllerResult<R> {
        let warning = Some(why.to_string());
        ControllerResult { warning, ..ControllerResult::new(vec![], response) }
    }
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ControllerError {
    #[error("this node is not the active controller")]
    NotController,
    /// The request was not committed in time. If it was decided, its records may still be committed later.
    #[error("{api} was not committed in time")]
    TimedOut { api: ApiKey },
    /// Nothing was changed.
    #[error("out of disk space for the metadata log")]
    DiskFull,
    #[error("the active controller refused the forwarded request: {code}")]
    Refused { code: ErrorCode },
    #[error("the controller stopped: {why}")]
    Stopped { why: Arc<str> },
}

impl ControllerError {
    pub fn code(&self) -> ErrorCode {
        match self {
            ControllerError::NotController | ControllerError::Stopped { .. } => {
                ErrorCode::NotController
            }
            ControllerError::TimedOut { .. } => ErrorCode::RequestTimedOut,
            ControllerError::DiskFull => ErrorCode::KafkaStorageError,
            ControllerError::Refused { code } => *code,
        }
    }
}

/// `timeout_ms` of a request.
pub fn timeout(timeout_ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0))
}

/// For a request that Kafka answers whatever its `timeout_ms` is: one without items, or one that has no deadline
/// in the controller.
pub(crate) fn timeout_or_default(timeout_ms: i32) -> Duration {
    if timeout_ms > 0 { timeout(timeout_ms) } else { TIMEOUT }
}

/// `timeout_ms` of a request with a list of items.
pub(crate) fn timeout_for_items(timeout_ms: i32, is_empty: bool) -> Duration {
    if is_empty { timeout_or_default(timeout_ms) } else { timeout(timeout_ms) }
}

/// The response, and the end offset of the records. An image with this offset contains the decision.
pub type Committed<R> = Result<(<R as Request>::Response, Offset), ControllerError>;

/// The client of a request. A node's own requests have none, and may do everything.
#[derive(Clone, Debug)]
pub struct Requester {
    pub caller: Arc<Caller>,
    /// What the request as a whole needs on the cluster.
    pub required: Option<acl::Operation>,
    pub over_quota: OverQuota,
}

/// A request in the controller's queue, of any type.
pub trait Operation: Send + 'static {
    fn api(&self) -> ApiKey;
    fn queued_at(&self) -> Instant;
    /// The request is not decided after this time.
    fn deadline(&self) -> Instant;
    fn heartbeat(&self) -> Option<Heartbeat>;
    fn requester(&self) -> Option<Requester>;
    /// Called once. The response is kept until the records are committed.
    fn decide(&mut self, context: &mut Context<'_>) -> ControllerResult<()>;
    /// The records of the decision are committed: they end at `end`.
    fn complete(self: Box<Self>, end: Offset);
    fn fail(self: Box<Self>, error: ControllerError);
}

struct PendingRequest<R: ControllerRequest> {
    request: Arc<R>,
    requester: Option<Requester>,
    queued_at: Instant,
    deadline: Instant,
    response: Option<R::Response>,
    reply: oneshot::Sender<Committed<R>>,
}

pub fn operation<R: ControllerRequest>(
    request: Arc<R>,
    requester: Option<Requester>,
    queued_at: Instant,
    deadline: Instant,
) -> (Box<dyn Operation>, oneshot::Receiver<Committed<R>>) {
    let (reply, committed) = oneshot::channel();
    let pending = PendingRequest { request, requester, queued_at, deadline, response: None, reply };
    (Box::new(pending), committed)
}

impl<R: ControllerRequest> Operation for PendingRequest<R> {
    fn api(&self) -> ApiKey {
        R::API
    }

    fn queued_at(&self) -> Instant {
        self.queued_at
    }

    fn deadline(&self) -> Instant {
        self.deadline
    }

    fn heartbeat(&self) -> Option<Heartbeat> {
        self.request.heartbeat()
    }

    fn requester(&self) -> Option<Requester> {
        self.requester.clone()
    }

    fn decide(&mut self, context: &mut Context<'_>) -> ControllerResult<()> {
        assert!(self.response.is_none(), "a request is decided once");
        let decided = self.request.decide(context);
        let ControllerResult { records, response, kraft_version, warning } = decided;
        self.response = Some(response);
        ControllerResult { records, response: (), kraft_version, warning }
    }

    fn complete(self: Box<Self>, end: Offset) {
        let response = self.response.expect("decided before it is committed");
        // The sender may have given up. The decision is committed anyway.
        let _ = self.reply.send(Ok((response, end)));
    }

    fn fail(self: Box<Self>, error: ControllerError) {
        let _ = self.reply.send(Err(error));
    }
}
