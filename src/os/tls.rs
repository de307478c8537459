//! A TLS session over a socket, for a reader and a writer that share it.
//!
//! Each system call carries many records. Between requests a session has no buffer but that of rustls.

use std::future::poll_fn;
use std::io::{self, BufRead, IoSlice, Write};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};

use ottla_base::env::net::{TlsClient, TlsServer};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, Connection, ServerConnection};
use tokio::io::ReadBuf;
use tokio::net::TcpStream;

/// The most bytes that are encrypted at a time. So much waits in memory while the peer does not read.
pub(super) const WRITE_BYTES_MAX: usize = 256 << 10;
/// A read is as large as its caller has room for, within these bounds.
const READ_BYTES_MIN: usize = 4 << 10;
const READ_BYTES_MAX: usize = 256 << 10;
/// What a client may send before its handshake is complete. Java allows as much for one message.
const HANDSHAKE_BYTES_MAX: usize = 32 << 10;

#[derive(Debug)]
pub(super) struct Session {
    pub socket: TcpStream,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    tls: Connection,
    /// Bytes from the socket. rustls has those before `consumed`.
    received: Vec<u8>,
    consumed: usize,
}

impl Session {
    pub async fn accept(socket: TcpStream, server: &TlsServer) -> io::Result<Arc<Session>> {
        // A silent peer costs no session.
        socket.peek(&mut [0]).await?;
        let tls = ServerConnection::new(server.config()).map_err(invalid)?;
        Session::handshake(socket, tls.into(), HANDSHAKE_BYTES_MAX).await
    }

    pub async fn connect(
        socket: TcpStream,
        client: &TlsClient,
        host: &str,
    ) -> io::Result<Arc<Session>> {
        let name = ServerName::try_from(host.to_owned()).map_err(|_| {
            let why = format!("{host} is not a name that a certificate can have");
            io::Error::new(io::ErrorKind::InvalidInput, why)
        })?;
        let tls = ClientConnection::new(client.config(), name).map_err(invalid)?;
        Session::handshake(socket, tls.into(), usize::MAX).await.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => io::Error::new(
                error.kind(),
                "the peer closed the connection in the TLS handshake; does this listener have TLS?",
            ),
            _ => error,
        })
    }

    async fn handshake(
        socket: TcpStream,
        mut tls: Connection,
        mut allowed: usize,
    ) -> io::Result<Arc<Session>> {
        tls.set_buffer_limit(None);
        let state = Mutex::new(State { tls, received: Vec::new(), consumed: 0 });
        let session = Arc::new(Session { socket, state });
        poll_fn(|cx| session.poll_handshake(cx, &mut allowed)).await?;
        Ok(session)
    }

    fn poll_handshake(&self, cx: &mut Context<'_>, allowed: &mut usize) -> Poll<io::Result<()>> {
        let mut state = self.state();
        loop {
            ready!(state.poll_send(&self.socket, cx))?;
            if !state.tls.is_handshaking() {
                return Poll::Ready(Ok(()));
            }
            match ready!(state.poll_receive(&self.socket, cx, READ_BYTES_MIN))? {
                0 => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                count if count > *allowed => {
                    let why = format!("a TLS handshake of more than {HANDSHAKE_BYTES_MAX} bytes");
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, why)));
                }
                count => *allowed -= count,
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds a session")
    }

    pub fn peer_certificate(&self) -> Option<Vec<u8>> {
        self.state().tls.peer_certificates()?.first().map(|der| der.to_vec())
    }

    pub fn peer_intermediates(&self) -> Vec<Vec<u8>> {
        let state = self.state();
        state
            .tls
            .peer_certificates()
            .into_iter()
            .flatten()
            .skip(1)
            .map(|der| der.to_vec())
            .collect()
    }

    /// An end without TLS's closing message is an ordinary end: frames have lengths, and many clients send none.
    pub fn poll_read(&self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        let before = into.remaining();
        while into.remaining() > 0 {
            let mut reader = state.tls.reader();
            match reader.fill_buf() {
                Ok([]) => break,
                Ok(plain) => {
                    let count = plain.len().min(into.remaining());
                    into.put_slice(&plain[..count]);
                    reader.consume(count);
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
            if into.remaining() < before && state.received.is_empty() {
                break;
            }
            // The rest of a record may be needed before any byte of it can be read.
            let wanted = (2 * into.remaining()).clamp(READ_BYTES_MIN, READ_BYTES_MAX);
            if ready!(state.poll_receive(&self.socket, cx, wanted))? == 0 {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Takes new bytes only when all earlier ones are in the socket.
    pub fn poll_write(
        &self,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.state();
        ready!(state.poll_send(&self.socket, cx))?;
        state.tls.set_buffer_limit(Some(WRITE_BYTES_MAX));
        let taken = state.tls.writer().write_vectored(parts)?;
        match state.poll_send(&self.socket, cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(taken)),
        }
    }

    pub fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.state().poll_send(&self.socket, cx)
    }

    /// Says that nothing more follows, as far as the socket takes it now.
    pub fn close(&self) {
        let mut state = self.state();
        state.tls.send_close_notify();
        let _ = state.tls.write_tls(&mut Sending(&self.socket));
        let _ = rustix::net::shutdown(&self.socket, rustix::net::Shutdown::Write);
    }
}

impl State {
    /// Gives rustls some more bytes, and returns how many: 0 at the end of the stream.
    fn poll_receive(
        &mut self,
        socket: &TcpStream,
        cx: &mut Context<'_>,
        wanted: usize,
    ) -> Poll<io::Result<usize>> {
        while self.received.is_empty() {
            ready!(socket.poll_read_ready(cx))?;
            let mut buffer = Vec::with_capacity(wanted);
            match socket.try_read_buf(&mut buffer) {
                Ok(0) => return Poll::Ready(Ok(0)),
                Ok(_) => self.received = buffer,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        let count = self.tls.read_tls(&mut &self.received[self.consumed..])?;
        self.consumed += count;
        if self.consumed == self.received.len() {
            (self.received, self.consumed) = (Vec::new(), 0);
        }
        if let Err(error) = self.tls.process_new_packets() {
            // The alert that tells the peer why.
            let _ = self.tls.write_tls(&mut Sending(socket));
            return Poll::Ready(Err(invalid(error)));
        }
        Poll::Ready(Ok(count))
    }

    fn poll_send(&mut self, socket: &TcpStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.tls.wants_write() {
            ready!(socket.poll_write_ready(cx))?;
            match self.tls.write_tls(&mut Sending(socket)) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                    return Poll::Ready(Err(error));
                }
                _ => {}
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Writes what the socket takes without waiting.
struct Sending<'a>(&'a TcpStream);

impl Write for Sending<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The error in the words of an operator.
fn invalid(error: rustls::Error) -> io::Error {
    use rustls::AlertDescription as Alert;
    use rustls::CertificateError as Certificate;
    use rustls::Error;
    let why = match &error {
        Error::InvalidCertificate(problem) => match problem {
            Certificate::UnknownIssuer | Certificate::BadSignature => {
                "the peer's certificate is not signed by an authority of the truststore"
            }
            Certificate::Expired => "the peer's certificate has expired",
            Certificate::NotValidYet => "the peer's certificate is not valid yet",
            Certificate::Revoked => "the peer's certificate is revoked",
            Certificate::InvalidPurpose => "the peer's certificate is not meant for this use",
            Certificate::BadEncoding => "the peer's certificate is malformed",
            Certificate::Other(other) => &format!("the peer's certificate is refused: {other}"),
            other => &format!("the peer's certificate is refused: {other}"),
        },
        Error::NoCertificatesPresented => "the peer has no certificate, and one is required",
        Error::InvalidMessage(_) => "the peer does not speak TLS; check security.protocol",
        Error::PeerIncompatible(_) | Error::AlertReceived(Alert::ProtocolVersion) => {
            "the peer has no version, cipher suite or signature scheme in common with this side"
        }
        Error::AlertReceived(Alert::CertificateRequired) => {
            "the peer requires a certificate: set ssl.keystore.location"
        }
        Error::AlertReceived(
            Alert::BadCertificate
            | Alert::CertificateExpired
            | Alert::CertificateRevoked
            | Alert::CertificateUnknown
            | Alert::UnknownCA
            | Alert::UnsupportedCertificate,
        ) => "the peer refused the certificate of this side",
        Error::AlertReceived(alert) => &format!("the peer sent alert {}", u8::from(*alert)),
        other => &other.to_string(),
    };
    io::Error::new(io::ErrorKind::InvalidData, format!("TLS: {why}"))
}
