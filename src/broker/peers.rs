//! What the parts of a broker share: the view of the cluster, the calls to other brokers and to the controller,
//! and the counters of the traffic.

pub(crate) mod batched_calls;
pub(crate) mod cluster;
pub(crate) mod contacts;
pub(crate) mod meters;
pub(crate) mod on_demand;
pub(crate) mod peer_call;
pub mod turns;
