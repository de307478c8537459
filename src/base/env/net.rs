//! What the broker needs from a network, and what it does not rely on.
//!
//! 1. A connection carries bytes in order, or breaks. A successful write does not mean that the peer has
//!    read the bytes.
//! 2. Reads and writes may be short, and split anywhere.
//! 3. A vanished peer may look alive for ever. Only timers detect it.
//! 4. `connect` may hang.
//! 5. An address is not a process. It may refuse connections while its node serves, or lead to another node.
//! 6. Written bytes may stay in a buffer until the writer is flushed.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};

pub trait Net: Clone + Send + Sync + 'static {
    type Conn: Conn;
    type Listener: Listener<Conn = Self::Conn>;

    /// Resolves a name. The addresses are in the order in which they should be tried.
    fn resolve(
        &self,
        host: &str,
        port: u16,
    ) -> impl Future<Output = io::Result<Vec<SocketAddr>>> + Send;

    /// Backlog of at least 1024. Port 0 stands for any free port. An IPv6 socket accepts no IPv4
    /// connections, so both need a socket of their own.
    fn listen(&self, at: SocketAddr) -> impl Future<Output = io::Result<Self::Listener>> + Send;

    /// As `listen`, but connections are refused until `Listener::listen` is called.
    fn bind(&self, at: SocketAddr) -> impl Future<Output = io::Result<Self::Listener>> + Send {
        self.listen(at)
    }

    fn connect(&self, to: SocketAddr) -> impl Future<Output = io::Result<Self::Conn>> + Send;
}

pub trait Listener: Send + Sync + 'static {
    type Conn: Conn;

    fn local(&self) -> SocketAddr;

    /// Ends the refusals of a socket from `Net::bind`. It must be called before `accept`, and may be repeated. It
    /// can fail because another process has taken the port meanwhile.
    fn listen(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Returns the next connection. An error means that the machine has no resources for it (file
    /// descriptors, memory); the caller should pause and continue. Connections that were closed meanwhile
    /// are skipped.
    fn accept(&self) -> impl Future<Output = io::Result<Self::Conn>> + Send;
}

/// Ends a connection for its peer. It does not keep the connection open.
pub type Closer = Box<dyn FnOnce() + Send + Sync>;

/// A stream in both directions, without Nagle's delay. Vectored writes are efficient.
pub trait Conn: Send + 'static {
    type Reader: AsyncRead + Unpin + Send + Sync + 'static;
    type Writer: AsyncWrite + Unpin + Send + Sync + 'static;

    fn peer(&self) -> SocketAddr;
    fn local(&self) -> SocketAddr;
    fn split(self) -> (Self::Reader, Self::Writer);

    /// As `split`, with a way to end the connection while the thread that has the halves is blocked. Only a
    /// world with threads needs one.
    fn split_closable(self) -> (Self::Reader, Self::Writer, Option<Closer>)
    where
        Self: Sized,
    {
        let (reader, writer) = self.split();
        (reader, writer, None)
    }

    /// The server's side of a TLS handshake. Returns the connection, which encrypts from now on, and the
    /// verified certificate of the client in DER, if it has shown one. It may hang.
    fn accept_tls(
        self,
        _server: &TlsServer,
    ) -> impl Future<Output = io::Result<(Self, Option<Vec<u8>>)>> + Send
    where
        Self: Sized,
    {
        async { Err(no_tls()) }
    }

    /// The certificates in DER that the peer has sent behind its own. Only some of them may have been verified.
    fn peer_intermediates(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// The client's side of a TLS handshake with `host`. It may hang. If the server refuses the client's
    /// certificate, that may show only at the first read.
    fn connect_tls(
        self,
        _client: &TlsClient,
        _host: &str,
    ) -> impl Future<Output = io::Result<Self>> + Send
    where
        Self: Sized,
    {
        async { Err(no_tls()) }
    }
}

fn no_tls() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "this network has no TLS")
}

/// The keys and rules of one side of TLS. Clones share them, so that a reload reaches every new connection.
#[derive(Debug)]
pub struct TlsHandle<C>(Arc<ArcSwap<C>>);

pub type TlsServer = TlsHandle<ServerConfig>;
pub type TlsClient = TlsHandle<ClientConfig>;

impl<C> TlsHandle<C> {
    pub fn new(config: C) -> TlsHandle<C> {
        TlsHandle(Arc::new(ArcSwap::from_pointee(config)))
    }

    pub fn config(&self) -> Arc<C> {
        self.0.load_full()
    }

    /// Open connections keep what they began with.
    pub fn replace(&self, config: C) {
        self.0.store(Arc::new(config));
    }
}

impl<C> Clone for TlsHandle<C> {
    fn clone(&self) -> TlsHandle<C> {
        TlsHandle(self.0.clone())
    }
}
