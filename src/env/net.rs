//! What the broker needs from a network, and what it does not rely on.
//!
//! 1. A connection carries bytes in order, or breaks. A successful write does not mean that the peer has
//!    read the bytes.
//! 2. Reads and writes may be short, and split anywhere.
//! 3. A vanished peer may look alive for ever. Only timers detect it.
//! 4. `connect` may hang.
//! 5. An address is not a process. It may refuse connections while its node serves, or lead to another node.

use std::future::Future;
use std::io;
use std::net::SocketAddr;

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

/// A stream in both directions, without Nagle's delay. Vectored writes are efficient.
pub trait Conn: Send + 'static {
    type Reader: AsyncRead + Unpin + Send + Sync + 'static;
    type Writer: AsyncWrite + Unpin + Send + Sync + 'static;

    fn peer(&self) -> SocketAddr;
    fn local(&self) -> SocketAddr;
    fn split(self) -> (Self::Reader, Self::Writer);
}
