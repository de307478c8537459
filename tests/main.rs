//! All integration tests in one binary: one link, and they share what they need.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod allocation;
mod binary;
mod codec;
mod files;
mod fuzz_corpus;
mod node;
mod repository;

#[path = "../fuzz/src/lib.rs"]
mod fuzz;
#[allow(dead_code)]
#[path = "../src/protocol/schema.rs"]
mod schema;
