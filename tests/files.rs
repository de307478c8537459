//! Opens the files that a real Kafka has written.

pub mod log;
mod metadata;
