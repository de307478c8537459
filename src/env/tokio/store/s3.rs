//! S3 and the servers that speak its protocol, through `object_store` on hyper and rustls.

use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper_rustls::{ConfigBuilderExt, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{
    ClientOptions, Error, GetOptions, ObjectStore, ObjectStoreExt, PutMode, RetryConfig,
    UpdateVersion,
};
use rustls::{ClientConfig, RootCertStore};

use crate::env::store::{
    ListedPage, OBJECT_BYTES_MAX, ObjectVersion, PutCondition, Store, StoreCall, StoreCredentials,
    StoreError, StoreOptions,
};

/// Amazon closes a connection that is idle for 20 s.
const IDLE_MAX: Duration = Duration::from_secs(15);
const CONNECT_MAX: Duration = Duration::from_secs(5);
const MESSAGE_CHARS_MAX: usize = 300;

/// The variables that platforms set for a role.
const ROLE_VARIABLES: [&str; 6] = [
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
];

pub(super) struct S3Store {
    s3: AmazonS3,
    prefix: String,
}

impl S3Store {
    /// `place` is `bucket/prefix`.
    pub fn new(place: &str, options: &StoreOptions) -> Result<S3Store, StoreError> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let mut builder = with_credentials(options.credentials.as_ref())?
            .with_bucket_name(bucket)
            .with_region(&options.region)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            // SHA-256 would cost more than all else that the broker does with a record.
            .with_unsigned_payload(true)
            .with_checksum_algorithm(Checksum::CRC64NVME)
            .with_disable_bulk_delete(true)
            .with_http_connector(Connections::new());
        if let Some(endpoint) = &options.endpoint {
            builder = builder.with_endpoint(endpoint).with_allow_http(true);
        }
        Ok(S3Store { s3: builder.build().map_err(failed)?, prefix: prefix.to_owned() })
    }

    fn path(&self, key: &str) -> Result<Path, StoreError> {
        Path::parse(format!("{}/{key}", self.prefix)).map_err(|error| failed(error.into()))
    }
}

/// Without keys the library asks the cloud's metadata service, so only `Role` may leave them out.
fn with_credentials(credentials: Option<&StoreCredentials>) -> Result<AmazonS3Builder, StoreError> {
    let variable = |name: &str| std::env::var(name).ok().filter(|it| !it.is_empty());
    let names: &[&str] = match credentials {
        Some(StoreCredentials::Keys { id, secret }) => {
            return Ok(AmazonS3Builder::new()
                .with_access_key_id(id)
                .with_secret_access_key(secret.as_str()));
        }
        Some(StoreCredentials::Environment) if variable("AWS_ACCESS_KEY_ID").is_none() => {
            return Err(StoreError::Unknown(
                "object.store.credentials is environment: set AWS_ACCESS_KEY_ID".to_owned(),
            ));
        }
        Some(StoreCredentials::Environment) => {
            &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"]
        }
        Some(StoreCredentials::Role) => &ROLE_VARIABLES,
        None => {
            let advice = "no credentials: set object.store.access.key.id and object.store.secret.access.key, or \
                          object.store.credentials to environment or role";
            return Err(StoreError::Unknown(advice.to_owned()));
        }
    };
    names.iter().try_fold(AmazonS3Builder::new(), |builder, name| {
        let key: AmazonS3ConfigKey = name.to_ascii_lowercase().parse().map_err(failed)?;
        Ok(variable(name)
            .into_iter()
            .fold(builder, |builder, value| builder.with_config(key, value)))
    })
}

impl Store for S3Store {
    fn put<'a>(
        &'a self,
        key: &'a str,
        parts: Vec<Bytes>,
        condition: PutCondition,
    ) -> StoreCall<'a, ObjectVersion> {
        let mode = match condition {
            PutCondition::Always => PutMode::Overwrite,
            PutCondition::IfAbsent => PutMode::Create,
            PutCondition::IfVersion(version) => {
                PutMode::Update(UpdateVersion { e_tag: Some(version.0), version: None })
            }
        };
        Box::pin(async move {
            match self.s3.put_opts(&self.path(key)?, parts.into_iter().collect(), mode.into()).await
            {
                Ok(stored) => Ok(ObjectVersion(stored.e_tag.unwrap_or_default())),
                Err(Error::NotFound { .. }) => {
                    Err(StoreError::Unknown("the bucket does not exist".to_owned()))
                }
                Err(error) => Err(failed(error)),
            }
        })
    }

    fn get<'a>(
        &'a self,
        key: &'a str,
        range: Option<Range<u64>>,
    ) -> StoreCall<'a, (Bytes, ObjectVersion)> {
        Box::pin(async move {
            let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
            let found = self.s3.get_opts(&self.path(key)?, options).await.map_err(failed)?;
            if found.range.end - found.range.start > OBJECT_BYTES_MAX {
                return Err(StoreError::Unknown("the object is too large".to_owned()));
            }
            let version = ObjectVersion(found.meta.e_tag.clone().unwrap_or_default());
            Ok((found.bytes().await.map_err(failed)?, version))
        })
    }

    fn list<'a>(&'a self, folder: &'a str, page: Option<String>) -> StoreCall<'a, ListedPage> {
        Box::pin(async move {
            let options = PaginatedListOptions {
                delimiter: Some("/".into()),
                page_token: page,
                ..Default::default()
            };
            let prefix = format!("{}/", self.path(folder)?);
            let page = self.s3.list_paginated(Some(&prefix), options).await.map_err(failed)?;
            let paths = page
                .result
                .objects
                .iter()
                .map(|it| &it.location)
                .chain(&page.result.common_prefixes);
            let names = paths.filter_map(Path::filename).map(str::to_owned).collect();
            Ok(ListedPage { names, next: page.page_token })
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> StoreCall<'a, ()> {
        Box::pin(async move {
            match self.s3.delete(&self.path(key)?).await {
                Err(Error::NotFound { .. }) => Ok(()),
                deleted => deleted.map_err(failed),
            }
        })
    }
}

fn failed(error: Error) -> StoreError {
    // The innermost cause says the most. It may quote the server.
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
    let text = causes.last().map(ToString::to_string).unwrap_or_default();
    let text = text.chars().filter(|c| !c.is_control()).take(MESSAGE_CHARS_MAX).collect();
    match error {
        Error::NotFound { .. } => StoreError::NotFound,
        // Otherwise it is a 409: two writers have met, and neither may have won.
        Error::AlreadyExists { source, .. } if source.is::<Error>() => {
            StoreError::PreconditionFailed
        }
        Error::Precondition { .. } => StoreError::PreconditionFailed,
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => StoreError::Denied(text),
        _ => StoreError::Unknown(text),
    }
}

#[derive(Clone, Debug)]
struct Connections(Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>);

impl Connections {
    #[allow(deprecated, reason = "as in `security/tls`: ring has no post-quantum key exchange")]
    fn new() -> Connections {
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
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'b>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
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
