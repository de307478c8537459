//! The TLS handshakes of the HTTP listener.
//!
//! Its own stores decide who may connect, and so who gets metrics and health checks. Those of the listener that it
//! stands for decide whether the certificate counts at the `gate`.

use std::io;
use std::sync::{Arc, OnceLock};

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::net::DynConn;
use ottla_base::env::net::{Conn, TlsServer};
use ottla_broker::api::offloaded::poll_offloaded;
use ottla_broker::tls::{HTTP, NodeTls};
use ottla_metadata::authorizer::Authorizer;
use ottla_security::budget::{Budget, Spender};

pub(crate) struct Handshakes {
    server: TlsServer,
    stores: Arc<NodeTls>,
    /// Not those of Kafka's listeners, so that a health check waits for no login.
    threads: Budget,
    /// It has the audit log. The listener opens before it exists.
    authorizer: OnceLock<Arc<Authorizer>>,
}

pub(super) struct Accepted {
    pub conn: DynConn,
    pub certificate: Option<Vec<u8>>,
}

impl Handshakes {
    /// `None` if the listener has no TLS.
    pub fn new(stores: &Arc<NodeTls>, cores: usize) -> Option<Handshakes> {
        let server = stores.server(HTTP)?;
        Some(Handshakes {
            server,
            stores: stores.clone(),
            threads: Budget::of_threads(cores),
            authorizer: OnceLock::new(),
        })
    }

    pub(super) fn audit_with(&self, authorizer: &Arc<Authorizer>) {
        self.authorizer.get_or_init(|| authorizer.clone());
    }

    pub(super) async fn accept(
        self: &Arc<Self>,
        env: &DynEnv,
        conn: DynConn,
    ) -> io::Result<Accepted> {
        let host = conn.peer().ip();
        let spender = Spender::at(host);
        let handshake = Box::pin(self.clone().run(env.clone(), conn));
        let accepted = poll_offloaded(env, || self.threads.take(&spender), handshake).await;

        if let Err(error) = &accepted
            && error.kind() == io::ErrorKind::InvalidData
            && let Some(authorizer) = self.authorizer.get()
        {
            authorizer.audit().refused_handshake(env.clock().now(), HTTP, host, &error.to_string());
        }
        accepted
    }

    async fn run(self: Arc<Self>, env: DynEnv, conn: DynConn) -> io::Result<Accepted> {
        let (conn, certificate) = conn.accept_tls(&self.server).await?;

        let behind = self.stores.credentials_behind_http();
        let certificate = certificate.filter(|leaf| {
            behind.is_none_or(|stores| {
                stores.trusts_client(leaf, conn.peer_intermediates(), env.clock().wall_ms())
            })
        });
        Ok(Accepted { conn, certificate })
    }
}
