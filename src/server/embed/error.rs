//! Why an embedded node did not start or stop.

use std::io;
use std::time::Duration;

/// Why a [`Node`](crate::Node) or a [`Cluster`](crate::Cluster) did not start or stop.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Options are unknown or invalid. There is one message for each.
    #[error("invalid configuration: {}", .0.join("; "))]
    Config(Vec<String>),
    /// The system refused a directory, a port or a thread.
    #[error("cannot {action}: {error}")]
    Io {
        /// What was tried.
        action: String,
        /// What the system answered.
        error: io::Error,
    },
    /// The node refused to start, or stopped by itself, as the `ottla` binary would have.
    #[error("node {node}: {error}")]
    Failed {
        /// Its `node.id`.
        node: i32,
        /// The error that the binary prints.
        error: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A task of the node panicked, and the node was killed. This is a bug in Ottla.
    #[error("node {node} was killed because its task {task} panicked")]
    Panicked {
        /// Its `node.id`.
        node: i32,
        /// The name of the task.
        task: &'static str,
    },
    /// The node was not ready in time, and was killed.
    #[error(
        "node {node} was not ready within {} ms; in a cluster, a majority of the controllers must run",
        timeout.as_millis()
    )]
    StartTimedOut {
        /// Its `node.id`.
        node: i32,
        /// How long it was waited for.
        timeout: Duration,
    },
    /// The node did not stop in time, and was killed. Its next start recovers the logs.
    #[error("node {node} did not stop within {} ms, and was killed", timeout.as_millis())]
    StopTimedOut {
        /// Its `node.id`.
        node: i32,
        /// How long it was waited for.
        timeout: Duration,
    },
}

impl Error {
    pub(super) fn config(message: impl Into<String>) -> Error {
        Error::Config(vec![message.into()])
    }

    pub(super) fn io(action: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
        move |error| Error::Io { action: action.into(), error }
    }
}
