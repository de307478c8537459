//! The HTTP client of `object_store`: hyper and rustls. It also adds the checksums that the library lacks.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper_rustls::{ConfigBuilderExt, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::azure::{AzureAuthorizer, AzureCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, Error};
use rustls::{ClientConfig, RootCertStore};

/// Amazon closes a connection that is idle for 20 s.
const IDLE_MAX: Duration = Duration::from_secs(15);
const CONNECT_MAX: Duration = Duration::from_secs(5);

/// An extension of a request.
#[derive(Clone)]
pub(super) struct ChecksumHeader {
    pub name: &'static str,
    pub value: String,
    /// Its signature covers the header, so the request is signed again.
    pub azure_key: Option<Arc<AzureKey>>,
}

pub(super) struct AzureKey {
    pub account: String,
    pub credential: AzureCredential,
}

impl ChecksumHeader {
    fn add_to(self, request: &mut HttpRequest) -> Result<(), Error> {
        let value = HeaderValue::from_str(&self.value).expect("base64 fits into a header");
        request.headers_mut().insert(self.name, value);

        let Some(key) = self.azure_key else { return Ok(()) };
        request.headers_mut().remove(AUTHORIZATION);
        AzureAuthorizer::new(&key.credential, &key.account).try_authorize(request)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Connections(Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>);

impl Connections {
    #[allow(deprecated, reason = "as in `security/tls`: ring has no post-quantum key exchange")]
    pub fn new() -> Connections {
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_MAX));
        let builder = || {
            let builder = ClientConfig::builder_with_provider(
                rustls::crypto::ring::default_provider().into(),
            );
            builder.with_safe_default_protocol_versions().expect("ring has the default versions")
        };
        // A machine without certificate authorities can still use an `http:` endpoint.
        let trusting = builder().with_native_roots();
        let trusting =
            trusting.unwrap_or_else(|_| builder().with_root_certificates(RootCertStore::empty()));
        let tls = HttpsConnectorBuilder::new().with_tls_config(trusting.with_no_client_auth());
        let connector = tls.https_or_http().enable_http1().wrap_connector(tcp);
        let mut pool = Client::builder(TokioExecutor::new());
        Connections(pool.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_MAX).build(connector))
    }
}

impl HttpConnector for Connections {
    fn connect(&self, _: &ClientOptions) -> Result<HttpClient, Error> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Connections {
    fn call<'a, 'b>(
        &'a self,
        mut request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'b>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
            if let Some(checksum) = request.extensions_mut().remove::<ChecksumHeader>() {
                checksum
                    .add_to(&mut request)
                    .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            }

            let response = self
                .0
                .request(request)
                .await
                .map_err(|it| HttpError::new(HttpErrorKind::Unknown, it))?;
            let broken = |error: hyper::Error| HttpError::new(HttpErrorKind::Interrupted, error);
            Ok(response.map(|body| HttpResponseBody::new(body.map_err(broken))))
        })
    }
}
