//! One HTTP/1.1 connection: reads each request whole, within its limits, and passes it to the router.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::StatusCode;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::activity::Activity;
use super::message::{Body, Peer, Request, Response, text};
use super::router::Router;

/// The request line and the headers. Browsers send the cookies of all ports of a host.
const HEAD_BYTES_MAX: usize = 32 << 10;
const BODY_BYTES_MAX: usize = 2 << 20;
/// Few connections at a time may have a larger body, or one of unknown length.
const SMALL_BODY_BYTES_MAX: u64 = 64 << 10;

type Reader = Box<dyn AsyncRead + Unpin + Send>;
type Writer = Box<dyn AsyncWrite + Unpin + Send>;

/// Returns when the connection has ended. The caller enforces the time limits of `activity`.
pub(super) fn serve(
    reader: Reader,
    writer: Writer,
    peer: Peer,
    router: Router,
    activity: Arc<Activity>,
) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send>> {
    let stream = TokioIo::new(Stream { reader, writer, activity: activity.clone() });
    let service =
        service_fn(move |request| respond(request, peer.clone(), router.clone(), activity.clone()));
    let mut builder = http1::Builder::new();
    builder.max_buf_size(HEAD_BYTES_MAX).header_read_timeout(None).auto_date_header(false);
    // Without this a large body would be copied into the buffer of the connection.
    builder.writev(true);
    let connection = builder.serve_connection(stream, service);
    Box::pin(async move { connection.await.map_err(io::Error::other) })
}

async fn respond(
    request: hyper::Request<Incoming>,
    peer: Peer,
    router: Router,
    activity: Arc<Activity>,
) -> Result<hyper::Response<WatchedBody>, Infallible> {
    let (head, body) = request.into_parts();
    // A request that came together with the last one was read before the connection became idle.
    activity.on_bytes_read();
    let is_small = body.size_hint().upper().is_some_and(|len| len <= SMALL_BODY_BYTES_MAX);
    let _turn = if is_small { None } else { Some(activity.reserve_large_body().await) };
    let body = read_body(body).await;
    activity.on_request_read();
    let response = match body {
        Ok(body) => {
            let Peer { address, local, is_tls, certificate: peer_certificate } = peer;
            let request = Request { head, body, peer: address, local, is_tls, peer_certificate };
            router.handle(request).await
        }
        Err(status) => refusal(status),
    };
    Ok(response.map(|body| WatchedBody { body, activity }))
}

async fn read_body(body: Incoming) -> Result<Bytes, StatusCode> {
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }
    // Chunks are copied: each may be a few bytes that hold a whole buffer of the connection.
    let (mut body, mut bytes) = (Limited::new(body, BODY_BYTES_MAX), Vec::new());
    while let Some(frame) = body.frame().await {
        match frame {
            Ok(frame) => bytes.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Err(error) if error.is::<LengthLimitError>() => {
                return Err(StatusCode::PAYLOAD_TOO_LARGE);
            }
            Err(_) => return Err(StatusCode::BAD_REQUEST),
        }
    }
    Ok(bytes.into())
}

fn refusal(status: StatusCode) -> Response {
    let line = match status {
        StatusCode::PAYLOAD_TOO_LARGE => {
            format!("the body of a request may have at most {} MiB", BODY_BYTES_MAX >> 20)
        }
        _ => "the body of the request is malformed or incomplete".to_owned(),
    };
    let mut refusal = text(status, &line);
    refusal.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    refusal
}

/// A body that reports its end.
struct WatchedBody {
    body: Body,
    activity: Arc<Activity>,
}

impl hyper::body::Body for WatchedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for WatchedBody {
    fn drop(&mut self) {
        self.activity.on_body_ended();
    }
}

/// A connection that reports its progress.
struct Stream {
    reader: Reader,
    writer: Writer,
    activity: Arc<Activity>,
}

impl Stream {
    fn report<T>(&self, written: Poll<T>) -> Poll<T> {
        self.activity.on_write(written.is_pending());
        written
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.reader).poll_read(cx, into);
        if read.is_ready() {
            self.activity.on_bytes_read();
        }
        read
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.writer).poll_write(cx, bytes);
        self.report(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.writer).poll_write_vectored(cx, parts);
        self.report(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.writer.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.writer).poll_flush(cx);
        self.report(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.writer).poll_shutdown(cx);
        self.report(closed)
    }
}
