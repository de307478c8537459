//! An HTTP listener of a node: for metrics, health checks and the console, or for the schema registry. hyper speaks the protocol.
//!
//! **Invariant.** It shares no memory budget and no connection limit with Kafka's listeners. Connections,
//! requests and waits are bounded (`connection`), so slow peers cannot keep others out.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::net::{DynConn, DynListener};
use ottla_base::env::net::{Conn, Listener};
use ottla_base::env::{Env, Task};
use ottla_metadata::authorizer::Authorizer;
use tracing::debug;

use self::activity::{Activity, Connections, TICK};
use self::handshake::{Accepted, Handshakes};
use self::message::Peer;
use self::router::Router;

mod activity;
mod connection;
pub(crate) mod gate;
pub(crate) mod handshake;
pub mod message;
pub mod router;

/// Each listener takes at most a sixteenth of the descriptors.
pub(crate) const CONSOLE_CONNECTIONS_MAX: usize = 128;
pub(crate) const REGISTRY_CONNECTIONS_MAX: usize = 4096;
const CONNECTIONS_MIN: usize = 8;

/// How long to wait after the system refused a connection, for example for lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Serves until it is dropped.
pub(crate) struct HttpServer {
    router: Router,
    connections: Arc<Connections>,
    accepting: Vec<Box<dyn Task>>,
    tls: Option<Arc<Handshakes>>,
}

impl HttpServer {
    /// The sockets must listen already.
    pub(crate) fn start(
        env: &DynEnv,
        sockets: Vec<DynListener>,
        router: Router,
        tls: Option<Arc<Handshakes>>,
        connections_max: usize,
    ) -> HttpServer {
        let connections_max = (env.conns_max() / 16).clamp(CONNECTIONS_MIN, connections_max);
        let connections = Arc::new(Connections::new(connections_max));
        let spawn = |socket| {
            let accepting =
                accept(env.clone(), (socket, tls.clone()), router.clone(), connections.clone());
            Box::new(env.spawn("http-accept", accepting)) as Box<dyn Task>
        };
        let accepting = sockets.into_iter().map(spawn).collect();
        HttpServer { router, connections, accepting, tls }
    }

    pub(crate) fn audit_with(&self, authorizer: &Arc<Authorizer>) {
        if let Some(handshakes) = &self.tls {
            handshakes.audit_with(authorizer);
        }
    }

    pub(crate) fn close_connections(&self) {
        self.connections.close_all();
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.accepting.iter().for_each(|task| task.abort());
        self.connections.close_all();
        // The handlers hold the broker, and so the locks of its directories.
        self.router.clear();
    }
}

async fn accept(
    env: DynEnv,
    (socket, tls): (DynListener, Option<Arc<Handshakes>>),
    router: Router,
    connections: Arc<Connections>,
) {
    loop {
        match socket.accept().await {
            Ok(conn) => {
                let activity = connections.admit(conn.peer().ip());
                env.spawn(
                    "http",
                    serve(env.clone(), (conn, tls.clone()), router.clone(), activity),
                );
                // The connection that made room must close before the next one takes a descriptor.
                env.yield_now().await;
            }
            Err(error) => {
                debug!(%error, "cannot accept an HTTP connection");
                env.clock().sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn serve(
    env: DynEnv,
    (conn, tls): (DynConn, Option<Arc<Handshakes>>),
    router: Router,
    activity: Arc<Activity>,
) {
    let address = conn.peer();
    let serving = async {
        let Accepted { conn, certificate } = match &tls {
            Some(handshakes) => handshakes.accept(&env, conn).await?,
            None => Accepted { conn, certificate: None },
        };
        let peer = Peer { address, local: conn.local(), is_tls: tls.is_some(), certificate };
        let (reader, writer) = conn.split();
        connection::serve(Box::new(reader), Box::new(writer), peer, router, activity.clone()).await
    };
    let expired = async {
        loop {
            env.clock().sleep(TICK).await;
            if activity.on_tick() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = activity.closed() => {}
        served = serving => {
            if let Err(error) = served {
                debug!(peer = %address, %error, "HTTP connection failed");
            }
        }
        () = expired => debug!(peer = %address, "HTTP connection timed out"),
    }
}
