//! A broker inside another program.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use ottla_base::env::erased::Boxed;
use ottla_config::sources::builder::StartupConfig;
use ottla_os::TokioEnv;

use crate::monitor::Supervisor;
use crate::node::{Ready, RunError, run_supervised};

pub(crate) mod cluster;
pub(crate) mod error;
pub(crate) mod node;
mod process;
mod resources;
mod settings;
#[cfg(test)]
mod tests;

/// `server::node::run` for `TokioEnv`, compiled once.
pub fn run_node<'a>(
    env: TokioEnv,
    start: StartupConfig,
    on_ready: Box<dyn FnOnce(Ready) + Send + 'a>,
    stop: Boxed<'a, ()>,
) -> Boxed<'a, Result<(), RunError>> {
    run_supervised_node(env, start, Supervisor::default(), on_ready, stop)
}

/// `server::node::run_supervised` for `TokioEnv`, compiled once.
#[inline(never)]
pub fn run_supervised_node<'a>(
    env: TokioEnv,
    start: StartupConfig,
    supervisor: Supervisor,
    on_ready: Box<dyn FnOnce(Ready) + Send + 'a>,
    stop: Boxed<'a, ()>,
) -> Boxed<'a, Result<(), RunError>> {
    Box::pin(run_supervised(env, start, supervisor, on_ready, stop))
}
