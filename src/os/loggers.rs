//! The log is global, and so is the handle to its levels.

use std::sync::OnceLock;

use ottla_base::env::loggers::Loggers;

static LOGGERS: OnceLock<&'static dyn Loggers> = OnceLock::new();

/// Lets the nodes of this process change the levels of its log. Only the first call counts.
pub fn install(loggers: &'static dyn Loggers) {
    LOGGERS.get_or_init(|| loggers);
}

pub(super) fn installed() -> Option<&'static dyn Loggers> {
    LOGGERS.get().copied()
}
