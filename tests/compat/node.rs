//! Starts a node, in the real world and in any other.

use std::net::SocketAddr;

use ottla::config::builder::StartupConfig;
use ottla::env::Env;
use ottla::env::tokio::{Descriptors, TokioEnv};
use ottla::server::ListenError;
use ottla::server::node::{self, Ready, RunError};
use tokio::sync::oneshot;

use super::env::OwnEnv;

fn serve(
    start: StartupConfig,
    stop: oneshot::Receiver<()>,
) -> Result<(), Box<dyn std::error::Error>> {
    let runtime = TokioEnv::runtime()?;
    let env = TokioEnv::new(runtime.handle().clone());
    // Neither the callback nor the stop has to be `Send`.
    let addresses = std::rc::Rc::new(std::cell::RefCell::new(Vec::<(String, SocketAddr)>::new()));
    let on_ready = |Ready { cluster_id, is_fresh, bound, advertised }| {
        let _: (String, bool, Vec<String>) = (cluster_id, is_fresh, advertised);
        addresses.replace(bound);
    };
    Ok(runtime.block_on(node::run(env, start, on_ready, async { drop(stop.await) }))?)
}

fn spawn<E: Env>(env: E, start: StartupConfig) -> tokio::task::JoinHandle<Result<(), RunError>> {
    tokio::spawn(node::run(env, start, drop, std::future::pending()))
}

fn spawn_in_two_worlds(own: OwnEnv, start: StartupConfig) {
    let descriptors = Descriptors { files_max: 100, conns_max: Descriptors::of(1024).conns_max };
    spawn(
        TokioEnv::with_descriptors(tokio::runtime::Handle::current(), descriptors),
        start.clone(),
    );
    spawn(own, start);
}

fn exit_code(error: &RunError) -> u16 {
    match error {
        RunError::Listen(ListenError { name: _, host: _, port, error: _ }) => *port,
        RunError::Directory(_) | RunError::Offline(_) => 74,
        RunError::Controller(_) | RunError::Membership(_) | RunError::Unpublished => 1,
    }
}
