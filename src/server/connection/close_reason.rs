//! Why a connection was closed, and which reasons are worth a line in the log.

use std::io;
use std::time::Duration;

use ottla_broker::api;
use ottla_protocol::api::ApiKey;
use ottla_protocol::frame::REQUEST_BYTES_MAX;

use super::READ_STALL_BYTES;
use crate::listener::pending::Unfinished;

/// An error and its API, by which the log counts repetitions.
pub type LogKey = (&'static str, Option<ApiKey>);

#[derive(Debug, thiserror::Error)]
pub enum CloseReason {
    #[error("the peer closed the connection")]
    PeerClosed,
    #[error("the peer closed the connection in the middle of a frame")]
    PeerClosedWithinFrame,
    #[error("its requests may wait for a disk that hangs, or for a leader that was replaced")]
    Stuck,
    #[error("the broker is shutting down")]
    Shutdown,
    #[error("a frame of {size} bytes; 1 to {size_max} are allowed (socket.request.max.bytes)")]
    FrameSize { size: i32, size_max: i32 },
    #[error(
        "a frame of {size} bytes; only Produce and SyncGroup may have more than {REQUEST_BYTES_MAX}, and no option raises that: split the request"
    )]
    RequestSize { size: i32 },
    #[error("{0}")]
    Request(api::RequestError),
    #[error("idle for {} ms (connections.max.idle.ms)", .0.as_millis())]
    Idle(Duration),
    #[error("less than {READ_STALL_BYTES} bytes of a frame in {} ms", .0.as_millis())]
    ReadStalled(Duration),
    #[error("the peer read nothing for {} ms", .0.as_millis())]
    WriteStalled(Duration),
    #[error("too slow for {} ms, while others wait for its memory", .0.as_millis())]
    TooSlow(Duration),
    #[error(
        "a frame of {size} bytes before a login; at most {size_max} are allowed (sasl.server.max.receive.size)"
    )]
    LoginFrameSize { size: i32, size_max: i32 },
    #[error("{0} before a login; does the client have the security.protocol of this listener?")]
    NotLoggedIn(ApiKey),
    #[error(
        "a frame that is no request of a login; does the client have the security.protocol of this listener?"
    )]
    NoLoginRequest,
    #[error(transparent)]
    Unfinished(#[from] Unfinished),
    /// The audit log has the reason.
    #[error("the handshake or the login was refused")]
    Refused,
    #[error("its session has expired, and the client has not logged in again")]
    SessionExpired,
    #[error("its user or its delegation token was deleted")]
    Revoked,
    #[error("{0}")]
    Io(#[from] io::Error),
}

impl CloseReason {
    /// If not, the broker has closed the connection of a client that may be healthy.
    pub(crate) fn is_failure_of_peer(&self) -> bool {
        !matches!(
            self,
            CloseReason::Shutdown
                | CloseReason::Idle(_)
                | CloseReason::TooSlow(_)
                | CloseReason::SessionExpired
                | CloseReason::Revoked
                | CloseReason::Stuck
                | CloseReason::Request(api::RequestError::OutdatedMetadata)
        )
    }

    /// Whether the broker has refused to serve the client, and no response has said so.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(
            self,
            CloseReason::FrameSize { .. }
                | CloseReason::RequestSize { .. }
                | CloseReason::SessionExpired
                | CloseReason::Revoked
                | CloseReason::Request(
                    api::RequestError::InvalidHeader(_)
                        | api::RequestError::UnsupportedVersion { .. }
                        | api::RequestError::InvalidRequest { .. }
                )
        )
    }

    /// The key under which the log counts it. `None`: an ordinary end, which is only logged for debugging.
    pub fn log_key(&self) -> Option<LogKey> {
        let named = |name| Some((name, None));
        match self {
            CloseReason::PeerClosed | CloseReason::Shutdown | CloseReason::Idle(_) => None,
            CloseReason::Io(error) => match error.kind() {
                io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => None,
                _ => named("failed"),
            },
            CloseReason::Refused => None,
            CloseReason::Stuck => named("stuck"),
            CloseReason::LoginFrameSize { .. }
            | CloseReason::NotLoggedIn(_)
            | CloseReason::NoLoginRequest => named("no login"),
            CloseReason::Unfinished(_) => named("unfinished login"),
            CloseReason::SessionExpired => named("expired"),
            CloseReason::Revoked => named("revoked"),
            CloseReason::PeerClosedWithinFrame => named("within a frame"),
            CloseReason::FrameSize { .. } | CloseReason::RequestSize { .. } => named("frame size"),
            CloseReason::ReadStalled(_) | CloseReason::WriteStalled(_) => named("stalled"),
            CloseReason::TooSlow(_) => named("too slow"),
            CloseReason::Request(refusal) => Some(refusal.log_key()),
        }
    }
}
