//! Names a client by its host and its client id, which both a leader and a coordinator see.

use serde::{Deserialize, Serialize};

/// A checksum, so that a long client id takes no memory. Brokers send it to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientKey(u32);

impl ClientKey {
    /// `host` is an IP address, which a group writes as `/10.0.0.7`.
    pub fn new(host: &str, client_id: &str) -> ClientKey {
        let host = crc32c::crc32c(host.trim_start_matches('/').as_bytes());
        ClientKey(crc32c::crc32c_append(crc32c::crc32c_append(host, b" "), client_id.as_bytes()))
    }
}
