//! Requests and responses, as handlers see them.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use serde::Serialize;
use tokio::sync::mpsc;

/// So many chunks of a stream wait for a peer that reads slowly. Then the sender waits.
const CHUNKS_QUEUED_MAX: usize = 1;

/// A request that was read whole.
#[derive(Debug)]
pub struct Request {
    pub head: Parts,
    pub body: Bytes,
    pub peer: SocketAddr,
    pub local: SocketAddr,
    pub is_tls: bool,
    /// The verified certificate of the client, in DER.
    pub peer_certificate: Option<Vec<u8>>,
}

/// The other end of a connection.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub address: SocketAddr,
    pub local: SocketAddr,
    pub is_tls: bool,
    pub certificate: Option<Vec<u8>>,
}

pub type Response = hyper::Response<Body>;

#[derive(Debug)]
pub struct Body(Content);

#[derive(Debug)]
enum Content {
    Full(Bytes),
    Stream(mpsc::Receiver<io::Result<Bytes>>),
}

impl Request {
    pub fn path(&self) -> &str {
        self.head.uri.path()
    }

    /// As `refuse_unless_get`, for a health check. HAProxy sends OPTIONS by default.
    pub fn refuse_unless_probe(&self) -> Option<Response> {
        self.refuse_unless_get().filter(|_| self.head.method != Method::OPTIONS)
    }

    /// The refusal for a path that can only be read, if this request does something else.
    pub fn refuse_unless_get(&self) -> Option<Response> {
        if matches!(self.head.method, Method::GET | Method::HEAD) {
            return None;
        }
        let mut refusal = text(StatusCode::METHOD_NOT_ALLOWED, "use GET");
        refusal.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        Some(refusal)
    }
}

impl Body {
    pub fn full(bytes: impl Into<Bytes>) -> Body {
        Body(Content::Full(bytes.into()))
    }

    /// A body whose chunks are sent as they come. It ends when the sender is dropped. The sender is closed when
    /// the peer has left. An error breaks the connection.
    pub fn channel() -> (mpsc::Sender<io::Result<Bytes>>, Body) {
        let (sender, receiver) = mpsc::channel(CHUNKS_QUEUED_MAX);
        (sender, Body(Content::Stream(receiver)))
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let chunk = match &mut self.0 {
            Content::Full(bytes) => {
                Poll::Ready((!bytes.is_empty()).then(|| Ok(std::mem::take(bytes))))
            }
            Content::Stream(receiver) => receiver.poll_recv(cx),
        };
        chunk.map(|chunk| chunk.map(|bytes| bytes.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        matches!(&self.0, Content::Full(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Content::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Content::Stream(_) => SizeHint::default(),
        }
    }
}

pub fn response(status: StatusCode, content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// A response of one line.
pub fn text(status: StatusCode, line: &str) -> Response {
    response(status, "text/plain; charset=utf-8", Body::full(format!("{line}\n")))
}

pub fn json(status: StatusCode, value: &impl Serialize) -> Response {
    match serde_json::to_vec(value) {
        Ok(mut bytes) => {
            bytes.push(b'\n');
            response(status, "application/json", Body::full(bytes))
        }
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string()),
    }
}
