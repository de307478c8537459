//! The conformance test of a store against a server of `ci/tests/store`, on the loopback address.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::store::{
    ListedPage, ObjectVersion, PutCondition, Store, StoreCall, StoreCredentials, StoreError,
    StoreOptions, conformance,
};
use ottla_os::TokioEnv;

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [url, endpoint, id, secret] =
        <[String; 4]>::try_from(arguments).expect("URL ENDPOINT KEY_ID SECRET");
    assert!(endpoint.starts_with("http://127.0.0.1:"), "a test reaches no cloud");

    let options = StoreOptions {
        url,
        endpoint: Some(endpoint),
        region: "us-east-1".into(),
        credentials: Some(StoreCredentials::Keys { id, secret: secret.into() }),
    };
    let runtime = TokioEnv::runtime().unwrap();
    let store = TokioEnv::new(runtime.handle().clone()).store(&options).unwrap();
    runtime.block_on(conformance::check(&Retrying(store), 1001)).unwrap();
}

/// MinIO closes a connection after a failed condition, so the next call may be reset. The broker retries, too.
struct Retrying(Arc<dyn Store>);

fn retry<'a, T: Send + 'a>(call: impl Fn() -> StoreCall<'a, T> + Send + 'a) -> StoreCall<'a, T> {
    Box::pin(async move {
        for _ in 0..5 {
            match call().await {
                Err(StoreError::Unknown(_)) => {}
                done => return done,
            }
        }
        call().await
    })
}

impl Store for Retrying {
    fn put<'a>(
        &'a self,
        key: &'a str,
        parts: Vec<Bytes>,
        condition: PutCondition,
    ) -> StoreCall<'a, ObjectVersion> {
        retry(move || self.0.put(key, parts.clone(), condition.clone()))
    }

    fn get<'a>(
        &'a self,
        key: &'a str,
        range: Option<Range<u64>>,
    ) -> StoreCall<'a, (Bytes, ObjectVersion)> {
        retry(move || self.0.get(key, range.clone()))
    }

    fn list<'a>(&'a self, folder: &'a str, page: Option<String>) -> StoreCall<'a, ListedPage> {
        retry(move || self.0.list(folder, page.clone()))
    }

    fn delete<'a>(&'a self, key: &'a str) -> StoreCall<'a, ()> {
        retry(move || self.0.delete(key))
    }
}
