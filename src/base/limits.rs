//! What bounds work, rates and lines of the log. Pure, with its submodules.

pub mod bound;
pub mod log_limiter;
pub mod rate_limit;
pub mod rate_limits;
pub mod retry_warning;
pub mod steps;
pub mod work_count;
