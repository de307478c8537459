//! The two directions of a connection, with or without TLS.

use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};

use ottla_base::env::net::Closer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::sys::System;
use super::tls::Session;

#[derive(Debug)]
pub struct TokioReader(pub(super) Half<Arc<Mutex<OwnedReadHalf>>>);

/// Dropping it ends the stream for the peer.
#[derive(Debug)]
pub struct TokioWriter(pub(super) Half<OwnedWriteHalf>);

#[derive(Debug)]
pub(super) enum Half<T> {
    Plain(T),
    Tls(Arc<Session>),
}

impl TokioReader {
    pub(super) fn plain(half: OwnedReadHalf) -> TokioReader {
        TokioReader(Half::Plain(Arc::new(Mutex::new(half))))
    }

    pub(super) fn closer(&self) -> Closer {
        match &self.0 {
            Half::Plain(half) => closer_of(half, |half| shut_down(lock(half).as_ref())),
            Half::Tls(session) => closer_of(session, |session| shut_down(&session.socket)),
        }
    }
}

fn closer_of<T: Send + Sync + 'static>(owner: &Arc<T>, close: fn(&T)) -> Closer {
    let owner = Arc::downgrade(owner);
    Box::new(move || {
        if let Some(owner) = owner.upgrade() {
            close(&owner);
        }
    })
}

fn shut_down(socket: &TcpStream) {
    // This fails only if the connection has ended already.
    let _ = rustix::net::shutdown(socket, rustix::net::Shutdown::Both);
}

fn lock(half: &Mutex<OwnedReadHalf>) -> MutexGuard<'_, OwnedReadHalf> {
    half.lock().expect("a read does not panic")
}

impl TokioWriter {
    /// The socket, if bytes may be written to it directly. Under TLS that would send them in the clear.
    pub(super) fn plain_socket(&self) -> Option<&TcpStream> {
        match &self.0 {
            Half::Plain(half) => Some(half.as_ref()),
            Half::Tls(_) => None,
        }
    }

    pub(super) fn set_cork(&self, system: &dyn System, more: bool) {
        let socket = match &self.0 {
            Half::Plain(half) => half.as_ref(),
            Half::Tls(session) => &session.socket,
        };
        system.set_cork(socket.as_fd(), more);
    }
}

impl Drop for TokioWriter {
    fn drop(&mut self) {
        if let Half::Tls(session) = &self.0 {
            session.close();
        }
    }
}

impl AsyncRead for TokioReader {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &self.0 {
            Half::Plain(half) => Pin::new(&mut *lock(half)).poll_read(cx, into),
            Half::Tls(session) => cooperate(cx, |cx| session.poll_read(cx, into)),
        }
    }
}

impl AsyncWrite for TokioWriter {
    #[inline]
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Half::Plain(half) => Pin::new(half).poll_write(cx, bytes),
            Half::Tls(session) => {
                cooperate(cx, |cx| session.poll_write(cx, &[IoSlice::new(bytes)]))
            }
        }
    }

    #[inline]
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Half::Plain(half) => Pin::new(half).poll_write_vectored(cx, parts),
            Half::Tls(session) => cooperate(cx, |cx| session.poll_write(cx, parts)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    #[inline]
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.0 {
            Half::Plain(_) => Poll::Ready(Ok(())),
            Half::Tls(session) => session.poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Half::Plain(half) => Pin::new(half).poll_shutdown(cx),
            Half::Tls(session) => session.poll_flush(cx).map_ok(|()| session.close()),
        }
    }
}

/// Counts against the task's budget, so that a busy connection lets other tasks run.
fn cooperate<T>(cx: &mut Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
    let budget = ready!(tokio::task::coop::poll_proceed(cx));
    let result = ready!(poll(cx));
    budget.made_progress();
    Poll::Ready(result)
}
