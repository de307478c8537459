//! A schema registry behind a URL.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, Uri};
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::Boxed;
use ottla_client::web::Resource;
use ottla_schema::rest::{self, ACCEPTS_UNKNOWN, Call, Error, Reply, code};
use ottla_security::secret::Secret;
use percent_encoding::percent_decode_str;

use super::Registry;

const WAIT_MAX: Duration = Duration::from_secs(30);
const BODY_BYTES_MAX: usize = 64 << 20;

pub struct WebRegistry<E: Env> {
    env: E,
    resource: Resource,
    /// Without the user, the password and a slash at its end.
    url: String,
    base_path: String,
    authorization: Option<Secret>,
}

/// How to get into a registry, beside what its URL says.
#[derive(Default)]
pub struct Access {
    /// The value of the header. A login in the URL ranks above it.
    pub authorization: Option<Secret>,
    /// The `ssl.*` options of a client.
    pub tls: BTreeMap<String, String>,
}

/// The `Authorization` header for `USER:PASSWORD`.
pub fn basic_authorization(login: &[u8]) -> Secret {
    Secret::new(format!("Basic {}", STANDARD.encode(login)))
}

impl<E: Env> WebRegistry<E> {
    /// The URL may have a user and a password.
    pub async fn open(env: &E, url: &str, access: Access) -> Result<WebRegistry<E>, String> {
        let wrong = || "write a URL such as http://localhost:8081".to_owned();
        let (scheme, rest) = url
            .trim()
            .split_once("://")
            .filter(|(scheme, _)| scheme.starts_with("http"))
            .ok_or_else(wrong)?;
        // A password may have any character.
        let (login, address) =
            rest.rsplit_once('@').map_or((None, rest), |(login, address)| (Some(login), address));
        let url = format!("{scheme}://{}", address.trim_end_matches('/'));
        let base_path =
            url.parse::<Uri>().map_err(|_| wrong())?.path().trim_end_matches('/').to_owned();

        let authorization = login
            .map(|login| basic_authorization(&Vec::from_iter(percent_decode_str(login))))
            .or(access.authorization);
        let resource = Resource::open(env, &url, &access.tls).await?;
        Ok(WebRegistry { env: env.clone(), resource, url, base_path, authorization })
    }

    pub async fn send(&self, call: &Call) -> Reply {
        let failed = |why: String| {
            Error::new(code::NOT_FORWARDED, format!("the registry at {} {why}", self.url))
        };
        let mut head = Request::builder()
            .method(call.method.name())
            .uri(format!("{}{}", self.base_path, call.target))
            .header(ACCEPT, rest::CONTENT_TYPE)
            .header(ACCEPTS_UNKNOWN, "true")
            .header(CONTENT_TYPE, rest::CONTENT_TYPE);
        if let Some(authorization) = &self.authorization {
            head = head.header(AUTHORIZATION, authorization.expose());
        }
        let request = head
            .body(call.body.clone().into())
            .map_err(|error| failed(format!("cannot be asked: {error}")))?;

        let sending = self.resource.send(&self.env, request, BODY_BYTES_MAX);
        let response = self
            .env
            .clock()
            .timeout(WAIT_MAX, sending)
            .await
            .map_err(|_| failed("has not answered in time".to_owned()))?;
        let response = response.map_err(|error| failed(format!("does not answer: {error}")))?;

        let status = response.status();
        if status.is_success() {
            return String::from_utf8(response.into_body().into())
                .map_err(|_| failed("has not sent UTF-8".to_owned()));
        }
        let plain = |_| Error {
            error_code: status.as_u16().into(),
            ..failed(format!("has answered {status}"))
        };
        Err(serde_json::from_slice(response.body()).unwrap_or_else(plain))
    }
}

impl<E: Env> Registry for WebRegistry<E> {
    fn call<'a>(&'a self, call: &'a Call) -> Boxed<'a, Reply> {
        Box::pin(self.send(call))
    }
}
