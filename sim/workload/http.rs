//! One HTTP request on a connection of its own.

use std::net::SocketAddr;
use std::time::Duration;

use httparse::Status;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::net::{Conn, Net};
use ottla_sim_plan::monitor::HTTP_PORT;
use ottla_sim_world::net::address_of;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const TIME_LIMIT: Duration = Duration::from_secs(3);
const HEADERS_MAX: usize = 32;

#[derive(Debug, PartialEq)]
pub struct Response {
    pub status: u16,
    pub body: String,
}

pub struct Request<'a> {
    pub port: u16,
    pub method: &'a str,
    pub path: &'a str,
    pub body: &'a str,
}

/// No whole response came in time.
pub enum Unanswered {
    NotSent,
    Sent,
}

/// To the console's listener. A POST if it has a body.
pub async fn call<E: Env>(
    env: &E,
    node: usize,
    path: &str,
    body: Option<&str>,
) -> Option<Response> {
    let method = if body.is_some() { "POST" } else { "GET" };
    send(env, node, Request { port: HTTP_PORT, method, path, body: body.unwrap_or_default() })
        .await
        .ok()
}

pub async fn send<E: Env>(
    env: &E,
    node: usize,
    Request { port, method, path, body }: Request<'_>,
) -> Result<Response, Unanswered> {
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let connecting = env.net().connect(SocketAddr::new(address_of(node), port));
    let Ok(Ok(conn)) = env.clock().timeout(TIME_LIMIT, connecting).await else {
        return Err(Unanswered::NotSent);
    };

    let exchange = async {
        let (mut reader, mut writer) = conn.split();
        writer.write_all(request.as_bytes()).await.ok()?;
        writer.flush().await.ok()?;

        let mut text = String::new();
        reader.read_to_string(&mut text).await.ok()?;
        parse(&text)
    };
    env.clock().timeout(TIME_LIMIT, exchange).await.ok().flatten().ok_or(Unanswered::Sent)
}

fn parse(text: &str) -> Option<Response> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let Status::Complete(head_bytes) = head.parse(text.as_bytes()).ok()? else { return None };
    let rest = &text[head_bytes..];

    let body = match head.headers.iter().find(|header| header.name == "content-length") {
        Some(length) => rest.get(..str::from_utf8(length.value).ok()?.parse().ok()?)?.to_string(),
        None => join_chunks(rest)?,
    };
    Some(Response { status: head.code?, body })
}

fn join_chunks(mut rest: &str) -> Option<String> {
    let mut body = String::new();
    loop {
        let Ok(Status::Complete((start, length))) = httparse::parse_chunk_size(rest.as_bytes())
        else {
            return None;
        };
        if length == 0 {
            return Some(body);
        }

        let end = start + length as usize;
        body.push_str(rest.get(start..end)?);
        rest = rest[end..].strip_prefix("\r\n")?;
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
