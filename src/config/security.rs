//! Who a peer is, and how it proves that. Bytes, keys and the time come in as arguments.

pub mod acl;
pub mod audit;
#[doc(hidden)]
pub mod budget;
#[doc(hidden)]
pub mod pattern;
pub mod principal;
pub mod sasl;
pub mod secret;
mod signature;
#[cfg(test)]
mod tests;
pub mod tls;
