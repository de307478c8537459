//! The conformance test of a store against the S3 server of `ci/store/run`.

use ottla::env::Env;
use ottla::env::store::{StoreCredentials, StoreOptions, conformance};
use ottla::env::tokio::TokioEnv;

fn main() {
    let port: u16 =
        std::env::args().nth(1).and_then(|it| it.parse().ok()).expect("the port of the server");
    let options = StoreOptions {
        url: "s3://bucket/conformance".into(),
        endpoint: Some(format!("http://127.0.0.1:{port}")),
        region: "us-east-1".into(),
        credentials: Some(StoreCredentials::Keys {
            id: "test".into(),
            secret: "testtest".to_owned().into(),
        }),
    };
    let runtime = TokioEnv::runtime().unwrap();
    let store = TokioEnv::new(runtime.handle().clone()).store(&options).unwrap();
    runtime.block_on(conformance::check(&*store, 1001)).unwrap();
}
