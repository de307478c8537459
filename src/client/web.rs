//! A client of HTTP: for the key sets and tokens of an identity provider, and for another schema registry.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, LOCATION};
use hyper::{Method, Request, Response, Uri};
use hyper_util::rt::TokioIo;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::Disk;
use ottla_base::env::net::{Conn, Net, TlsClient};
use ottla_base::env::{ConnOf, Env};
use ottla_security::secret::Secret;
use ottla_security::tls::settings::TlsSettings;
use url::Url;

use super::security::open_stores;

pub mod metrics_page;

const BODY_BYTES_MAX: u32 = 1 << 20;
const WAIT_MAX: Duration = Duration::from_secs(5);
const REDIRECTS_MAX: usize = 5;
/// Kubernetes offers its key set only as the second type (RFC 7517, 8.5).
const ACCEPTED: &str = "application/json, application/jwk-set+json, */*;q=0.1";

enum Answer {
    Body(Bytes),
    Redirect(String),
}

#[derive(Clone, Debug)]
pub enum Resource {
    File(String),
    Http { uri: Uri, tls: Option<TlsClient> },
}

/// The `Authorization` header and the body of a POST.
pub(crate) type Form<'a> = (&'a Secret, String);

impl Resource {
    /// `https` has the `ssl.*` options of a client.
    pub async fn open<E: Env>(
        env: &E,
        url: &str,
        https: &BTreeMap<String, String>,
    ) -> Result<Resource, String> {
        if let Some(path) = url.strip_prefix("file:") {
            return Ok(Resource::File(path.strip_prefix("//").unwrap_or(path).to_owned()));
        }
        let uri = url.parse::<Uri>().ok().filter(|uri| uri.host().is_some());
        match uri.as_ref().map(|uri| (uri.clone(), uri.scheme_str())) {
            Some((uri, Some("http"))) => Ok(Resource::Http { uri, tls: None }),
            Some((uri, Some("https"))) => {
                let settings = TlsSettings::of_client(https).map_err(|it| it.to_string())?;
                let stores = open_stores(env, settings).await.map_err(|it| it.to_string())?;
                Ok(Resource::Http { uri, tls: Some(TlsClient::new(stores.client_config())) })
            }
            _ => Err("it is no https:, http: or file: URL".to_owned()),
        }
    }

    /// No error has any of the content.
    pub async fn read<E: Env>(&self, env: &E, form: Option<Form<'_>>) -> io::Result<Bytes> {
        let reading = async {
            match self {
                Resource::File(path) => {
                    env.disk().read_foreign(Path::new(path), BODY_BYTES_MAX).await
                }
                Resource::Http { uri, tls } => fetch(env, uri.clone(), tls.as_ref(), form).await,
            }
        };
        env.clock().timeout(WAIT_MAX, reading).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
    }

    /// Sends one request to the server of this URL, on a new connection. It follows no redirect.
    pub async fn send<E: Env>(
        &self,
        env: &E,
        mut request: Request<Full<Bytes>>,
        body_bytes_max: usize,
    ) -> io::Result<Response<Bytes>> {
        let Resource::Http { uri, tls } = self else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        request.headers_mut().insert(HOST, host_of(uri).parse().map_err(io::Error::other)?);
        exchange::<E>(connect(env, uri, tls.as_ref()).await?, request, body_bytes_max).await
    }
}

async fn fetch<E: Env>(
    env: &E,
    mut uri: Uri,
    tls: Option<&TlsClient>,
    form: Option<Form<'_>>,
) -> io::Result<Bytes> {
    for _ in 0..=REDIRECTS_MAX {
        let conn = connect(env, &uri, tls).await?;
        match answer_of(
            exchange::<E>(conn, request(&uri, form.clone())?, BODY_BYTES_MAX as usize).await?,
        )? {
            Answer::Body(body) => return Ok(body),
            Answer::Redirect(_) if form.is_some() => {
                return Err(io::Error::other(
                    "the server redirects, and a secret goes only to the configured URL",
                ));
            }
            Answer::Redirect(location) => {
                uri = redirected(&uri, &location).ok_or_else(|| {
                    io::Error::other("the server redirects to another scheme, or to no URL")
                })?;
            }
        }
    }
    Err(io::Error::other(format!("the server redirects more than {REDIRECTS_MAX} times")))
}

/// As in Java, a redirect must keep the scheme.
fn redirected(from: &Uri, location: &str) -> Option<Uri> {
    let to = Url::parse(&from.to_string()).ok()?.join(location).ok()?;
    to.as_str().parse::<Uri>().ok().filter(|to| to.scheme() == from.scheme())
}

async fn connect<E: Env>(env: &E, uri: &Uri, tls: Option<&TlsClient>) -> io::Result<ConnOf<E>> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = uri.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
    let mut failure = io::ErrorKind::NotFound.into();
    for address in env.net().resolve(host, port).await? {
        match (env.net().connect(address).await, tls) {
            (Ok(conn), Some(tls)) => return conn.connect_tls(tls, host).await,
            (Ok(conn), None) => return Ok(conn),
            (Err(error), _) => failure = error,
        }
    }
    Err(failure)
}

fn host_of(uri: &Uri) -> &str {
    uri.authority().and_then(|authority| authority.as_str().rsplit('@').next()).unwrap_or_default()
}

fn request(uri: &Uri, form: Option<Form<'_>>) -> io::Result<Request<Full<Bytes>>> {
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let head = Request::builder().uri(path).header(HOST, host_of(uri)).header(ACCEPT, ACCEPTED);
    let request = match form {
        None => head.body(Full::default()),
        Some((authorization, body)) => head
            .method(Method::POST)
            .header(AUTHORIZATION, authorization.expose())
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(body.into()),
    };
    request.map_err(io::Error::other)
}

fn answer_of(response: Response<Bytes>) -> io::Result<Answer> {
    let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
    if let Some(location) = location.filter(|_| response.status().is_redirection()) {
        return Ok(Answer::Redirect(location.to_owned()));
    }
    if !response.status().is_success() {
        return Err(io::Error::other(format!("the server answered {}", response.status())));
    }
    Ok(Answer::Body(response.into_body()))
}

async fn exchange<E: Env>(
    conn: ConnOf<E>,
    request: Request<Full<Bytes>>,
    body_bytes_max: usize,
) -> io::Result<Response<Bytes>> {
    let (reader, writer) = conn.split();
    let stream = TokioIo::new(tokio::io::join(reader, writer));
    let (mut sender, driver) =
        hyper::client::conn::http1::handshake(stream).await.map_err(io::Error::other)?;
    let response = async {
        let (head, body) =
            sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
        let body = Limited::new(body, body_bytes_max).collect().await.map_err(io::Error::other)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    // The response has its own error if the connection ends early.
    let driving = async {
        let _ = driver.await;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        body = response => body,
        never = driving => never,
    }
}

/// A value in a form (RFC 6749, appendix B).
pub(crate) fn form_encoded(text: &str) -> String {
    // A space is `%20` and not `+`, which only some identity providers decode in a header.
    String::from_iter(form_urlencoded::byte_serialize(text.as_bytes())).replace('+', "%20")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_keeps_the_scheme() {
        let to = |location| {
            redirected(&Uri::from_static("https://a.test/b/c"), location).map(|uri| uri.to_string())
        };
        assert_eq!(to("d").unwrap(), "https://a.test/b/d");
        assert_eq!(to("/d?e=f:g").unwrap(), "https://a.test/d?e=f:g");
        assert_eq!(to("//b.test/d").unwrap(), "https://b.test/d");
        assert_eq!([to("http://a.test/b/c"), to("file:/keys")], [None, None]);
    }
}
