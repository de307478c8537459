//! What the fuzz targets do with their bytes, each a function that panics when it finds a bug.
//!
//! `tests/fuzz_corpus.rs` of the crate includes this file and replays `corpus/NAME` through every
//! target of the list below.

pub mod codec;
pub mod config;
pub mod mirror;
pub mod proxy;
pub mod records;
pub mod recovery;
pub mod schemas;
pub mod security;

pub type Target = (&'static str, fn(&[u8]));

pub const TARGETS: &[Target] = &[
    ("request", codec::request),
    ("response", codec::response),
    ("metadata", codec::metadata),
    ("config", config::config),
    ("records", records::records),
    ("recovery", recovery::recovery),
    ("sasl", security::sasl),
    ("jaas", security::jaas),
    ("keystore", security::keystore),
    ("token", security::token),
    ("avro", schemas::avro),
    ("protobuf", schemas::protobuf),
    ("json_schema", schemas::json_schema),
    ("registry", schemas::registry),
    ("proxy", proxy::proxy),
    ("mirror", mirror::mirror),
];
