//! The conformance test of a store against a real S3 server.

use ottla::env::Env;
use ottla::env::store::{StoreCredentials, StoreOptions, conformance};
use ottla::env::tokio::TokioEnv;

#[test]
#[ignore = "ci/store/run starts the server, and runs this"]
fn s3_keeps_the_promises_of_a_store() {
    let port: u16 = std::env::var("S3_TEST_PORT").unwrap().parse().unwrap();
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
