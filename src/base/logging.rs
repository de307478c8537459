//! The macros of `tracing`, with targets that do not depend on the division into crates.
//!
//! Operators and embedding programs set log levels by target, such as `ottla_storage::log::recovery`.
//! `tracing` would call that module `ottla_storage::log::recovery`. These macros put the constant
//! `LOG_ROOT` of the calling crate in the place of the crate's name, at compile time.

// `crate` in these macros is meant to be the caller's.
#![allow(clippy::crate_in_macro_def)]

/// The log target of the calling module.
#[macro_export]
macro_rules! log_target {
    () => {{
        const MODULE: &str = $crate::logging::without_crate(module_path!());
        const BYTES: &[u8; crate::LOG_ROOT.len() + MODULE.len()] =
            &$crate::logging::concatenate(crate::LOG_ROOT, MODULE);
        $crate::logging::as_text(BYTES)
    }};
}

/// The faults that explain an ERROR line on a node without damaged data. A line names its own with
/// `cause:`, which is not printed. The simulator fails a run that has the line and not the fault.
pub mod cause {
    /// A disk call of this process has failed.
    pub const FAILED_CALL: &str = "failed call";
    /// A disk call has failed, or has found no space or no file descriptors.
    pub const FAILED_OR_REFUSED_CALL: &str = "failed or refused call";
    pub const SLOW_DISK: &str = "slow disk";
    /// A topic that does not sync each record has lost committed records with the power.
    pub const LOST_RELAXED_RECORDS: &str = "lost relaxed records";
    /// A second process runs with the id of a node.
    pub const TWIN: &str = "twin";
}

/// Logs at a level. A line whose code has moved keeps its old target with `target:`.
#[macro_export]
macro_rules! event {
    ($level:expr, cause: $cause:ident, target: $target:expr, $($fields:tt)+) => {
        ::tracing::event!(
            name: $crate::logging::cause::$cause, target: $target, $level, { $($fields)+ }
        )
    };
    ($level:expr, cause: $cause:ident, $($fields:tt)+) => {{
        const MODULE_TARGET: &str = $crate::log_target!();
        $crate::event!($level, cause: $cause, target: MODULE_TARGET, $($fields)+)
    }};
    ($level:expr, target: $target:expr, $($fields:tt)+) => {
        ::tracing::event!(target: $target, $level, { $($fields)+ })
    };
    ($level:expr, $($fields:tt)+) => {{
        const MODULE_TARGET: &str = $crate::log_target!();
        $crate::event!($level, target: MODULE_TARGET, $($fields)+)
    }};
}

/// Whether the calling module's lines of a level are written.
#[macro_export]
macro_rules! enabled {
    ($level:expr) => {{
        const MODULE_TARGET: &str = $crate::log_target!();
        ::tracing::enabled!(target: MODULE_TARGET, $level)
    }};
}

#[macro_export]
macro_rules! error {
    ($($line:tt)+) => { $crate::event!(::tracing::Level::ERROR, $($line)+) };
}

#[macro_export]
macro_rules! warn {
    ($($line:tt)+) => { $crate::event!(::tracing::Level::WARN, $($line)+) };
}

#[macro_export]
macro_rules! info {
    ($($line:tt)+) => { $crate::event!(::tracing::Level::INFO, $($line)+) };
}

#[macro_export]
macro_rules! debug {
    ($($line:tt)+) => { $crate::event!(::tracing::Level::DEBUG, $($line)+) };
}

/// A module's path from its first `::` on. That is empty for the root of a crate.
pub const fn without_crate(path: &str) -> &str {
    let mut name_end = 0;
    while name_end < path.len() && path.as_bytes()[name_end] != b':' {
        name_end += 1;
    }

    path.split_at(name_end).1
}

pub const fn concatenate<const LEN: usize>(first: &str, second: &str) -> [u8; LEN] {
    let mut bytes = [0; LEN];
    let (head, tail) = bytes.split_at_mut(first.len());

    head.copy_from_slice(first.as_bytes());
    tail.copy_from_slice(second.as_bytes());
    bytes
}

pub const fn as_text(bytes: &[u8]) -> &str {
    match str::from_utf8(bytes) {
        Ok(text) => text,
        Err(_) => panic!("two joined strings are UTF-8"),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_target_has_the_root_in_the_place_of_the_crate() {
        assert_eq!(log_target!(), "ottla::logging::tests");
        assert_eq!(super::without_crate("ottla_os"), "");
    }
}
