//! The levels of the process's log, which an operator may change while it runs.

use tracing::Level;

/// A target is the path of a module, such as `ottla_controller::quorum`. The empty one is the root. A target without a
/// level of its own has that of its nearest parent.
pub trait Loggers: Send + Sync {
    /// `None`: nothing is logged.
    fn level(&self, target: &str) -> Option<Level>;
    /// `None` removes the target's own level.
    fn set_level(&self, target: &str, level: Option<Level>);
}
