//! Serves the metrics of a command that runs for long. A node has a listener of its own for that.

use std::convert::Infallible;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use ottla_base::env::clock::Clock;
use ottla_base::env::net::{Conn, Listener};

/// Connections are served one after another, so a peer that sends nothing must not keep its turn.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(2);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// `render` gives the text of `/metrics`, in Prometheus' format.
pub async fn serve(
    clock: &impl Clock,
    listener: impl Listener,
    render: &(dyn Fn() -> Vec<u8> + Sync),
) -> Infallible {
    loop {
        let Ok(conn) = listener.accept().await else {
            clock.sleep(ACCEPT_RETRY).await;
            continue;
        };

        let (reader, writer) = conn.split();
        let stream = TokioIo::new(tokio::io::join(reader, writer));
        let service =
            service_fn(|request| ready(Ok::<_, Infallible>(page(request.uri().path(), render))));

        let mut builder = http1::Builder::new();
        builder.keep_alive(false).header_read_timeout(None).auto_date_header(false);
        // The peer sees a scrape that fails, and reports it.
        let _ = clock.timeout(CONNECTION_TIME_MAX, builder.serve_connection(stream, service)).await;
    }
}

fn page(path: &str, render: &(dyn Fn() -> Vec<u8> + Sync)) -> Response<Full<Bytes>> {
    let (status, text) = match path {
        "/metrics" => (StatusCode::OK, render()),
        _ => (StatusCode::NOT_FOUND, b"there is only /metrics\n".to_vec()),
    };

    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    let format = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, format);
    response
}
