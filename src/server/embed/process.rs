//! One life of an embedded node, from a start to a stop: what a process is to the binary.
//!
//! A thread of its own creates the runtime and drops it. So the caller may be inside another runtime, and when that
//! thread has been joined, all threads of the node have ended.

use std::future::pending;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_config::sources::builder::StartupConfig;
use ottla_os::embedded::EmbeddedRuntime;
use tokio::sync::oneshot;

use super::error::Error;
use crate::monitor::{Supervisor, WebAddresses};
use crate::node::Ready;

/// Dropping it kills the node.
pub(super) struct Process {
    node: i32,
    events: Receiver<Event>,
    stop: Option<oneshot::Sender<()>>,
    kill: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

pub(super) enum Event {
    Ready(Ready, WebAddresses),
    Ended(Result<(), Error>),
}

impl Process {
    pub(super) fn spawn(start: StartupConfig, worker_threads: usize) -> Result<Process, Error> {
        let node = start.config.node_id;
        let (sender, events) = mpsc::channel();
        let ((stop, stopped), (kill, killed)) = (oneshot::channel(), oneshot::channel());
        let live = move || {
            let ended = live(start, worker_threads, sender.clone(), stopped, killed);
            // The receiver outlives this thread.
            let _ = sender.send(Event::Ended(ended));
        };
        let thread = thread::Builder::new().name("ottla-node".to_owned()).spawn(live);
        let thread = Some(thread.map_err(Error::io("start a thread"))?);
        Ok(Process { node, events, stop: Some(stop), kill: Some(kill), thread })
    }

    /// The next event, or `None` after `wait`.
    pub(super) fn next_event(&self, wait: Duration) -> Option<Event> {
        match self.events.recv_timeout(wait) {
            Ok(event) => Some(event),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => {
                Some(Event::Ended(Err(Error::Panicked { node: self.node, task: "runtime" })))
            }
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    pub(super) fn request_stop(&mut self) {
        // The node may have ended by itself.
        let _ = self.stop.take().map(|stop| stop.send(()));
    }

    pub(super) fn request_kill(&mut self) {
        self.kill = None;
    }

    /// Waits for the end of a node that was asked to stop, and kills it after `timeout`.
    pub(super) fn wait_for_end(self, timeout: Duration) -> Result<(), Error> {
        loop {
            match self.next_event(timeout) {
                Some(Event::Ready(..)) => {}
                Some(Event::Ended(ended)) => return ended,
                None => return Err(Error::StopTimedOut { node: self.node, timeout }),
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.request_kill();
        // A panic of the thread has been printed, and a drop must not add a second one.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn live(
    start: StartupConfig,
    worker_threads: usize,
    events: Sender<Event>,
    stopped: oneshot::Receiver<()>,
    killed: oneshot::Receiver<()>,
) -> Result<(), Error> {
    let node = start.config.node_id;
    let runtime = EmbeddedRuntime::new(worker_threads).map_err(Error::io("start a runtime"))?;
    let supervisor = Supervisor::default();
    let web = supervisor.web_addresses();
    let on_ready = Box::new(move |ready| drop(events.send(Event::Ready(ready, web()))));
    let stop = Box::pin(async {
        if stopped.await.is_err() {
            pending::<()>().await;
        }
    });
    // As a task, it ends with all other tasks at a kill, and has no chance to clean up before.
    let running = crate::node::run(runtime.env(), start, supervisor, on_ready, stop);
    let (end, ended) = oneshot::channel();
    runtime.env().spawn("node", async move { drop(end.send(running.await)) });
    runtime.handle().block_on(async {
        tokio::select! {
            biased;
            task = runtime.panicked() => Err(Error::Panicked { node, task }),
            ended = ended => match ended {
                Ok(ended) => ended.map_err(|error| Error::Failed { node, error: error.into() }),
                Err(_) => Err(Error::Panicked { node, task: "node" }),
            },
            _ = killed => Ok(()),
        }
    })
}
