//! A proxy between applications and brokers that does what Kafka may do, for `ottla chaos`.
//!
//! `fault` says what can be done, and when. `traffic` reads frames into the events of `history`, the pure `proxy`
//! decides about each frame, and `relay` moves the frames over `Env`.
//!
//! **Invariant.** The proxy says nothing that Kafka could not: a refused request is not forwarded, no success is
//! invented, and responses keep their order. No other layer names this one, so no option of a broker reaches it.

pub mod fault;
pub mod history;
pub mod ids;
pub mod proxy;
pub mod relay;
mod rewrite;
mod traffic;
