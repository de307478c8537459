//! One HTTP request on a connection of its own.

use std::net::SocketAddr;
use std::time::Duration;

use ottla::env::Env;
use ottla::env::clock::Clock;
use ottla::env::net::{Conn, Net};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::net::address_of;
use crate::plan::monitor::HTTP_PORT;

const TIME_LIMIT: Duration = Duration::from_secs(3);

#[derive(Debug, PartialEq)]
pub struct Response {
    pub status: u16,
    pub body: String,
}

/// A POST if it has a body. `None`: no whole response came in time.
pub async fn call<E: Env>(
    env: &E,
    node: usize,
    path: &str,
    body: Option<&str>,
) -> Option<Response> {
    let method = if body.is_some() { "POST" } else { "GET" };
    let body = body.unwrap_or_default();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );

    let exchange = async {
        let address = SocketAddr::new(address_of(node), HTTP_PORT);
        let (mut reader, mut writer) = env.net().connect(address).await.ok()?.split();
        writer.write_all(request.as_bytes()).await.ok()?;
        writer.flush().await.ok()?;

        let mut text = String::new();
        reader.read_to_string(&mut text).await.ok()?;
        parse(&text)
    };
    env.clock().timeout(TIME_LIMIT, exchange).await.ok()?
}

fn parse(text: &str) -> Option<Response> {
    let (head, rest) = text.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;

    let body = match head.lines().find_map(|line| line.strip_prefix("content-length: ")) {
        Some(length) => rest.get(..length.parse().ok()?)?.to_string(),
        None => join_chunks(rest)?,
    };
    Some(Response { status, body })
}

fn join_chunks(mut rest: &str) -> Option<String> {
    let mut body = String::new();
    loop {
        let (length, chunk) = rest.split_once("\r\n")?;
        let length = usize::from_str_radix(length, 16).ok()?;
        if length == 0 {
            return Some(body);
        }

        body.push_str(chunk.get(..length)?);
        rest = chunk[length..].strip_prefix("\r\n")?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_response_counts() {
        let sized = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nready";
        let chunked =
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nre\r\n3\r\nady\r\n0\r\n";
        for text in [sized, chunked] {
            assert_eq!(parse(text), Some(Response { status: 200, body: "ready".to_string() }));
            assert!((0..text.len()).all(|cut| parse(&text[..cut]).is_none()));
        }
    }
}
