//! The options. One table makes the parser, the typed structs, the response to DescribeConfigs, and the
//! documentation. Pure, with its submodules.
//!
//! The keys are Kafka's. The input is text, the output typed values and errors: nothing here reads a file,
//! the environment or a clock. A key without effect is rejected or causes a warning; it is never ignored
//! silently.

pub mod alter;
pub mod authorizer;
mod bitnami_users;
pub mod broker;
pub mod builder;
pub mod client_metrics;
pub mod cordon;
pub mod describe;
pub mod docs;
mod doubt;
pub mod durability;
pub mod encoding;
pub mod environment;
mod exposure;
mod format;
pub mod group;
pub mod http;
mod images;
pub mod layers;
pub mod lifetimes;
pub mod listener;
pub mod mirror;
pub mod option;
pub mod per_listener;
pub mod properties;
pub mod quorum;
pub mod quota;
mod redact;
pub mod replicas;
pub mod safeguards;
pub mod sasl;
pub mod schemas;
pub mod second_cluster;
mod security;
pub mod settings;
pub mod share;
mod single_node;
mod spelling;
pub mod store;
pub mod stored;
pub mod substitute;
pub mod suggest;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod toml_text;
pub mod topic;
pub mod unit;
pub mod unsupported;
pub mod value;
pub mod variable;
