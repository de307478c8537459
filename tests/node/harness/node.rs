//! One node on a runtime of its own: dropping the runtime is the death of its process.

use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::mpsc::{self, Receiver};

use ottla_base::env::Env;
use ottla_config::layers::Origin;
use ottla_config::sources::builder::{ConfigBuilder, StartupConfig};
use ottla_os::TokioEnv;
use ottla_server::node::{self, Ready, RunError};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

use super::PATIENCE;
use super::wire::Wire;

pub struct Node {
    runtime: Option<Runtime>,
    stop: Option<oneshot::Sender<()>>,
    happened: Receiver<Happened>,
    pub ready: Ready,
    pub address: SocketAddr,
}

type OnReady = Box<dyn FnOnce(Ready) + Send>;
type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

enum Happened {
    Ready(Ready),
    Ended(Result<(), RunError>),
}

/// What the command line would make of `options`, on a free port.
pub fn configured(dir: &Path, options: &[(&str, &str)]) -> StartupConfig {
    let mut settings = ConfigBuilder::default();
    let dir = dir.to_str().expect("temporary directories have names in ASCII");
    let own = [("listeners", "PLAINTEXT://127.0.0.1:0"), ("log.dirs", dir)];
    for (name, value) in own.iter().chain(options) {
        settings.set(name, value, Origin::CommandLine);
    }
    settings.build("localhost", true).expect("the options are right")
}

impl Node {
    pub fn start(dir: &Path, options: &[(&str, &str)]) -> Node {
        Node::try_start(dir, options).expect("the node starts")
    }

    pub fn try_start(dir: &Path, options: &[(&str, &str)]) -> Result<Node, RunError> {
        let start = configured(dir, options);
        Node::launch(|runtime, ready, stop| {
            Box::pin(node::run(TokioEnv::new(runtime), start, Default::default(), ready, stop))
        })
    }

    /// Each type of `Env` compiles the whole broker once more.
    pub fn start_in<E: Env>(
        env: impl FnOnce(Handle) -> E,
        start: StartupConfig,
    ) -> Result<Node, RunError> {
        Node::launch(|runtime, ready, stop| {
            Box::pin(node::run(env(runtime), start, Default::default(), ready, stop))
        })
    }

    fn launch(
        run: impl FnOnce(Handle, OnReady, Boxed<()>) -> Boxed<Result<(), RunError>>,
    ) -> Result<Node, RunError> {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let (tell, happened) = mpsc::channel();
        let tell_ready = tell.clone();
        let running = run(
            runtime.handle().clone(),
            Box::new(move |ready| drop(tell_ready.send(Happened::Ready(ready)))),
            Box::pin(async move { drop(stopped.await) }),
        );
        runtime.spawn(async move {
            let _ = tell.send(Happened::Ended(running.await));
        });
        match happened.recv_timeout(PATIENCE).expect("the node starts or fails") {
            Happened::Ended(ended) => {
                runtime.shutdown_timeout(PATIENCE);
                Err(ended.expect_err("nobody stopped it"))
            }
            Happened::Ready(ready) => {
                let address = ready.bound[0].1;
                let (runtime, stop) = (Some(runtime), Some(stop));
                Ok(Node { runtime, stop, happened, ready, address })
            }
        }
    }

    pub fn connect(&self) -> Wire {
        Wire::connect(self.address)
    }

    /// A clean stop.
    pub fn stop(mut self) -> Result<(), RunError> {
        self.begin_stop();
        self.ended()
    }

    /// Begins a clean stop, which `ended` waits for.
    pub fn begin_stop(&mut self) {
        drop(self.stop.take());
    }

    /// Waits until the node ends of itself, or as it was told.
    pub fn ended(&mut self) -> Result<(), RunError> {
        match self.happened.recv_timeout(PATIENCE).expect("the node ends") {
            Happened::Ended(ended) => ended,
            Happened::Ready(_) => unreachable!("it was ready before"),
        }
    }

    /// Every task is gone at its next await, as if the process had died. What was written stays in
    /// the page cache.
    pub fn kill(mut self) {
        let runtime = self.runtime.take().expect("killed once");
        // So that nobody mistakes the death for a stop.
        let _keep = self.stop.take();
        runtime.shutdown_timeout(PATIENCE);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            std::mem::forget(self.stop.take());
            runtime.shutdown_timeout(PATIENCE);
        }
    }
}
