//! Why a connection was closed, and which reasons are worth a line in the log.

use std::io;
use std::time::Duration;

use super::connection::READ_STALL_BYTES;
use super::log_limiter::LogKey;
use crate::api;

#[derive(Debug, thiserror::Error)]
pub enum CloseReason {
    #[error("the peer closed the connection")]
    PeerClosed,
    #[error("the peer closed the connection in the middle of a frame")]
    PeerClosedWithinFrame,
    #[error("the broker is shutting down")]
    Shutdown,
    #[error("a frame of {size} bytes; 1 to {size_max} are allowed (socket.request.max.bytes)")]
    FrameSize { size: i32, size_max: i32 },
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
    #[error("{0}")]
    Io(#[from] io::Error),
}

impl CloseReason {
    /// The key under which the log counts it. `None`: an ordinary end, which is only logged for debugging.
    pub fn log_key(&self) -> Option<LogKey> {
        let named = |name| Some((name, None));
        match self {
            CloseReason::PeerClosed | CloseReason::Shutdown | CloseReason::Idle(_) => None,
            CloseReason::Io(error) => match error.kind() {
                io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => None,
                _ => named("failed"),
            },
            CloseReason::PeerClosedWithinFrame => named("within a frame"),
            CloseReason::FrameSize { .. } => named("frame size"),
            CloseReason::ReadStalled(_) | CloseReason::WriteStalled(_) => named("stalled"),
            CloseReason::TooSlow(_) => named("too slow"),
            CloseReason::Request(refusal) => Some(refusal.log_key()),
        }
    }
}
