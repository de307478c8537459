//! Any `Net`, its listeners and its connections behind concrete types.

use std::any::Any;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};

use super::{Boxed, Erased};
use crate::env::net::{Closer, Conn, Listener, Net, TlsClient, TlsServer};

#[derive(Clone)]
pub struct DynNet(Arc<dyn NetObject>);

pub struct DynListener(Box<dyn ListenerObject>);

pub struct DynConn(Box<dyn ConnObject>);

pub type DynReader = Box<dyn AsyncRead + Unpin + Send + Sync>;
pub type DynWriter = Box<dyn WriterObject>;

/// The result of `Conn::accept_tls`.
type Accepted = io::Result<(DynConn, Option<Vec<u8>>)>;

impl DynNet {
    pub(super) fn new(net: impl Net) -> DynNet {
        DynNet(Arc::new(Erased(net)))
    }
}

impl DynListener {
    fn new(listener: impl Listener) -> DynListener {
        DynListener(Box::new(Erased(listener)))
    }
}

impl DynConn {
    fn new(conn: impl Conn) -> DynConn {
        DynConn(Box::new(Erased(conn)))
    }
}

pub(super) fn downcast_writer<W: 'static>(writer: &mut DynWriter) -> &mut W {
    let writer: &mut dyn Any = &mut **writer;
    writer.downcast_mut().expect("a connection is used with the Env that made it")
}

impl Net for DynNet {
    type Conn = DynConn;
    type Listener = DynListener;

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        self.0.resolve(host, port).await
    }

    async fn listen(&self, at: SocketAddr) -> io::Result<DynListener> {
        self.0.listen(at).await
    }

    async fn bind(&self, at: SocketAddr) -> io::Result<DynListener> {
        self.0.bind(at).await
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<DynConn> {
        self.0.connect(to).await
    }
}

impl Listener for DynListener {
    type Conn = DynConn;

    fn local(&self) -> SocketAddr {
        self.0.local()
    }

    fn listen(&mut self) -> io::Result<()> {
        self.0.listen()
    }

    async fn accept(&self) -> io::Result<DynConn> {
        self.0.accept().await
    }
}

impl Conn for DynConn {
    type Reader = DynReader;
    type Writer = DynWriter;

    fn peer(&self) -> SocketAddr {
        self.0.peer()
    }

    fn local(&self) -> SocketAddr {
        self.0.local()
    }

    fn split(self) -> (DynReader, DynWriter) {
        self.0.split()
    }

    fn split_closable(self) -> (DynReader, DynWriter, Option<Closer>) {
        self.0.split_closable()
    }

    fn peer_intermediates(&self) -> Vec<Vec<u8>> {
        self.0.peer_intermediates()
    }

    async fn accept_tls(self, server: &TlsServer) -> Accepted {
        self.0.accept_tls(server).await
    }

    async fn connect_tls(self, client: &TlsClient, host: &str) -> io::Result<DynConn> {
        self.0.connect_tls(client, host).await
    }
}

trait NetObject: Send + Sync {
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Boxed<'a, io::Result<Vec<SocketAddr>>>;
    fn listen(&self, at: SocketAddr) -> Boxed<'_, io::Result<DynListener>>;
    fn bind(&self, at: SocketAddr) -> Boxed<'_, io::Result<DynListener>>;
    fn connect(&self, to: SocketAddr) -> Boxed<'_, io::Result<DynConn>>;
}

impl<N: Net> NetObject for Erased<N> {
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Boxed<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(self.0.resolve(host, port))
    }

    fn listen(&self, at: SocketAddr) -> Boxed<'_, io::Result<DynListener>> {
        Box::pin(async move { self.0.listen(at).await.map(DynListener::new) })
    }

    fn bind(&self, at: SocketAddr) -> Boxed<'_, io::Result<DynListener>> {
        Box::pin(async move { self.0.bind(at).await.map(DynListener::new) })
    }

    fn connect(&self, to: SocketAddr) -> Boxed<'_, io::Result<DynConn>> {
        Box::pin(async move { self.0.connect(to).await.map(DynConn::new) })
    }
}

trait ListenerObject: Send + Sync {
    fn local(&self) -> SocketAddr;
    fn listen(&mut self) -> io::Result<()>;
    fn accept(&self) -> Boxed<'_, io::Result<DynConn>>;
}

impl<L: Listener> ListenerObject for Erased<L> {
    fn local(&self) -> SocketAddr {
        self.0.local()
    }

    fn listen(&mut self) -> io::Result<()> {
        self.0.listen()
    }

    fn accept(&self) -> Boxed<'_, io::Result<DynConn>> {
        Box::pin(async { self.0.accept().await.map(DynConn::new) })
    }
}

trait ConnObject: Send {
    fn peer(&self) -> SocketAddr;
    fn local(&self) -> SocketAddr;
    fn split(self: Box<Self>) -> (DynReader, DynWriter);
    fn split_closable(self: Box<Self>) -> (DynReader, DynWriter, Option<Closer>);
    fn accept_tls(self: Box<Self>, server: &TlsServer) -> Boxed<'_, Accepted>;
    fn peer_intermediates(&self) -> Vec<Vec<u8>>;
    fn connect_tls<'a>(
        self: Box<Self>,
        client: &'a TlsClient,
        host: &'a str,
    ) -> Boxed<'a, io::Result<DynConn>>;
}

impl<C: Conn> ConnObject for Erased<C> {
    fn peer(&self) -> SocketAddr {
        self.0.peer()
    }

    fn local(&self) -> SocketAddr {
        self.0.local()
    }

    fn split(self: Box<Self>) -> (DynReader, DynWriter) {
        let (reader, writer) = self.0.split();
        (Box::new(reader), Box::new(writer))
    }

    fn split_closable(self: Box<Self>) -> (DynReader, DynWriter, Option<Closer>) {
        let (reader, writer, closer) = self.0.split_closable();
        (Box::new(reader), Box::new(writer), closer)
    }

    fn peer_intermediates(&self) -> Vec<Vec<u8>> {
        self.0.peer_intermediates()
    }

    fn accept_tls(self: Box<Self>, server: &TlsServer) -> Boxed<'_, Accepted> {
        Box::pin(async move {
            let (conn, certificate) = self.0.accept_tls(server).await?;
            Ok((DynConn::new(conn), certificate))
        })
    }

    fn connect_tls<'a>(
        self: Box<Self>,
        client: &'a TlsClient,
        host: &'a str,
    ) -> Boxed<'a, io::Result<DynConn>> {
        Box::pin(async move { self.0.connect_tls(client, host).await.map(DynConn::new) })
    }
}

pub trait WriterObject: Any + AsyncWrite + Unpin + Send + Sync {}

impl<W: Any + AsyncWrite + Unpin + Send + Sync> WriterObject for W {}
