//! The options of each kind of resource, and the lists of Kafka's keys that have no effect here.

pub mod broker;
pub mod client_metrics;
pub mod group;
pub mod quota;
pub mod sasl;
pub mod stored;
pub mod tls;
pub mod topic;
pub mod unsupported;
