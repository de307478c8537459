//! Sockets: no Nagle, keepalive on, a long backlog.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Weak;
use std::time::Duration;

use ottla_base::env::net::{Closer, Conn, Listener, Net, TlsClient, TlsServer};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpStream};

use super::files::Files;
use super::halves::{Half, TokioReader, TokioWriter};
use super::resolver::Resolver;
use super::tls::Session;

/// Connections the kernel keeps for us until we accept them; it may allow fewer
/// (`net.core.somaxconn`).
const BACKLOG: i32 = 4096;

/// After this idle time the system checks whether the peer is alive. So idle clients behind a firewall stay
/// connected, and vanished ones are detected.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default)]
pub struct TokioNet {
    resolver: Resolver,
    borrower: Borrower,
}

/// The files that may have borrowed descriptors from the share of the connections.
#[derive(Clone, Debug, Default)]
struct Borrower(Weak<Files>);

// The public types that hold a borrower were released as unwind safe. It reaches the files only
// through their atomics and locks.
impl UnwindSafe for Borrower {}
impl RefUnwindSafe for Borrower {}

impl Borrower {
    fn on_opened(&self, stream: &TcpStream) {
        if let Some(files) = self.0.upgrade() {
            files.on_socket_opened(stream.as_raw_fd());
        }
    }
}

impl TokioNet {
    pub(super) fn lending_to(files: Weak<Files>) -> TokioNet {
        TokioNet { resolver: Resolver::default(), borrower: Borrower(files) }
    }
}

impl Net for TokioNet {
    type Conn = TokioConn;
    type Listener = TokioListener;

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let addresses = self.resolver.resolve(host, port).await?;
        if addresses.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address")));
        }
        Ok(addresses)
    }

    async fn listen(&self, at: SocketAddr) -> io::Result<TokioListener> {
        let mut listener = self.bind(at).await?;
        listener.listen()?;
        Ok(listener)
    }

    async fn bind(&self, at: SocketAddr) -> io::Result<TokioListener> {
        let socket = Socket::new(Domain::for_address(at), Type::STREAM, Some(Protocol::TCP))?;
        if at.is_ipv6() {
            // This allows [::1] and 127.0.0.1, or [::] and 0.0.0.0, to use the same port.
            socket.set_only_v6(true)?;
        }
        socket.set_nonblocking(true)?;
        // With SO_REUSEADDR a socket keeps others off its port only once it listens. So that is set early only
        // if connections of an earlier process may still linger there.
        if socket.bind(&at.into()).is_err() {
            socket.set_reuse_address(true)?;
            socket.bind(&at.into())?;
        }
        let local = socket.local_addr()?.as_socket().unwrap_or(at);
        Ok(TokioListener {
            bound: Some(socket),
            listening: None,
            local,
            borrower: self.borrower.clone(),
        })
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<TokioConn> {
        let stream = TcpStream::connect(to).await?;
        self.borrower.on_opened(&stream);
        Ok(TokioConn::new(stream, to))
    }
}

#[derive(Debug)]
pub struct TokioListener {
    /// Until it listens. The event loop would take it for a closed socket.
    bound: Option<Socket>,
    listening: Option<TcpListener>,
    local: SocketAddr,
    borrower: Borrower,
}

impl Listener for TokioListener {
    type Conn = TokioConn;

    fn local(&self) -> SocketAddr {
        self.local
    }

    fn listen(&mut self) -> io::Result<()> {
        if let Some(socket) = self.bound.take() {
            socket.set_reuse_address(true)?;
            socket.listen(BACKLOG)?;
            self.listening = Some(TcpListener::from_std(socket.into())?);
        }
        Ok(())
    }

    async fn accept(&self) -> io::Result<TokioConn> {
        let socket = self.listening.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        let (stream, peer) = socket.accept().await?;
        self.borrower.on_opened(&stream);
        Ok(TokioConn::new(stream, peer))
    }
}

#[derive(Debug)]
pub struct TokioConn {
    stream: Half<TcpStream>,
    peer: SocketAddr,
    local: SocketAddr,
}

impl TokioConn {
    fn new(stream: TcpStream, peer: SocketAddr) -> TokioConn {
        // A sandbox may lack these options, and the connection works without them.
        _ = stream.set_nodelay(true);
        _ = SockRef::from(&stream)
            .set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_IDLE));

        let unknown = || SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let local = stream.local_addr().unwrap_or_else(|_| unknown());
        TokioConn { stream: Half::Plain(stream), peer, local }
    }
}

impl Half<TcpStream> {
    fn into_plain(self) -> TcpStream {
        let Half::Plain(stream) = self else { unreachable!("a connection has one handshake") };
        stream
    }
}

impl Conn for TokioConn {
    type Reader = TokioReader;
    type Writer = TokioWriter;

    fn peer(&self) -> SocketAddr {
        self.peer
    }

    fn local(&self) -> SocketAddr {
        self.local
    }

    fn split(self) -> (TokioReader, TokioWriter) {
        match self.stream {
            Half::Plain(stream) => {
                let (reader, writer) = stream.into_split();
                (TokioReader::plain(reader), TokioWriter(Half::Plain(writer)))
            }
            Half::Tls(session) => {
                (TokioReader(Half::Tls(session.clone())), TokioWriter(Half::Tls(session)))
            }
        }
    }

    fn split_closable(self) -> (TokioReader, TokioWriter, Option<Closer>) {
        let (reader, writer) = self.split();
        let closer = reader.closer();
        (reader, writer, Some(closer))
    }

    async fn accept_tls(self, server: &TlsServer) -> io::Result<(TokioConn, Option<Vec<u8>>)> {
        let session = Session::accept(self.stream.into_plain(), server).await?;
        let certificate = session.peer_certificate();
        Ok((TokioConn { stream: Half::Tls(session), ..self }, certificate))
    }

    fn peer_intermediates(&self) -> Vec<Vec<u8>> {
        match &self.stream {
            Half::Plain(_) => Vec::new(),
            Half::Tls(session) => session.peer_intermediates(),
        }
    }

    async fn connect_tls(self, client: &TlsClient, host: &str) -> io::Result<TokioConn> {
        let session = Session::connect(self.stream.into_plain(), client, host).await?;
        Ok(TokioConn { stream: Half::Tls(session), ..self })
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::net::Ipv6Addr;

    use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};

    use super::*;

    const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

    async fn pair() -> (TokioConn, TokioConn) {
        let listener = TokioNet::default().listen(ANY_PORT).await.unwrap();
        let net = TokioNet::default();
        let (ours, theirs) = tokio::join!(net.connect(listener.local()), listener.accept());
        (ours.unwrap(), theirs.unwrap())
    }

    #[tokio::test]
    async fn bytes_arrive_in_order_and_the_end_is_seen() {
        let (ours, theirs) = pair().await;
        assert_eq!(ours.peer(), theirs.local());
        assert_eq!(ours.local(), theirs.peer());
        let (_reader, mut writer) = ours.split();
        let (mut reader, _writer) = theirs.split();
        assert!(writer.is_write_vectored());
        let sent = writer.write_vectored(&[IoSlice::new(b"one "), IoSlice::new(b"two")]).await;
        assert_eq!(sent.unwrap(), 7);
        drop(writer);
        let mut received = String::new();
        reader.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "one two");
    }

    #[tokio::test]
    async fn connections_do_not_delay_small_writes_and_probe_silent_peers() {
        let (ours, theirs) = pair().await;
        for stream in [ours, theirs].map(|conn| conn.stream.into_plain()) {
            assert!(stream.nodelay().unwrap());
            assert!(SockRef::from(&stream).keepalive().unwrap());
        }
    }

    #[tokio::test]
    async fn both_loopbacks_can_have_one_port() {
        let v4 =
            TokioNet::default().listen(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))).await.unwrap();
        let port = v4.local().port();
        match TokioNet::default().listen(SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))).await {
            Ok(v6) => assert_eq!(v6.local().port(), port),
            // A machine without IPv6.
            Err(error) => assert_ne!(error.kind(), io::ErrorKind::AddrInUse, "{error}"),
        }
    }

    #[tokio::test]
    async fn a_port_in_use_is_an_error() {
        let first = TokioNet::default().listen(ANY_PORT).await.unwrap();
        let second = TokioNet::default().listen(first.local()).await;
        assert_eq!(second.unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    async fn hundreds_of_connections_wait_to_be_accepted() {
        let listener = TokioNet::default().listen(ANY_PORT).await.unwrap();
        let mut waiting = Vec::new();
        for _ in 0..400 {
            let net = TokioNet::default();
            let connected = net.connect(listener.local());
            let in_time = tokio::time::timeout(Duration::from_secs(10), connected).await;
            waiting.push(in_time.expect("the backlog takes it").unwrap());
        }
        for _ in 0..400 {
            listener.accept().await.unwrap();
        }
    }

    #[tokio::test]
    async fn names_have_addresses() {
        let found = TokioNet::default().resolve("localhost", 9092).await.unwrap();
        assert!(found.iter().all(|address| address.ip().is_loopback() && address.port() == 9092));
    }

    #[tokio::test]
    async fn a_bound_port_is_taken_and_refuses_until_it_listens_also_after_a_restart() {
        let net = TokioNet::default();
        let mut listener = net.bind(ANY_PORT).await.unwrap();
        let at = listener.local();
        assert_eq!(net.bind(at).await.unwrap_err().kind(), io::ErrorKind::AddrInUse);
        let mut lingering = Vec::new();
        for _ in 0..2 {
            let refused = net.connect(at).await.unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
            listener.listen().unwrap();
            lingering.push(net.connect(at).await.unwrap());
            drop(listener.accept().await.unwrap());
            drop(listener);
            listener = net.bind(at).await.unwrap();
        }
    }
}
