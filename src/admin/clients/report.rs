//! What one broker says of its clients. Pure.
//!
//! The call is an Envelope with `CLIENTS_MARK` and a `Query`, and the response is a `Report`, both
//! in postcard's encoding. Releases call each other, so a change of these types needs a new mark.
//! Times are ages by the broker's own clock, because the clocks of machines may differ.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

/// No request of Kafka begins so.
pub const CLIENTS_MARK: &[u8] = b"\xff\xffclients1";

/// What a broker keeps of each text that a client has chosen.
const TEXT_BYTES_MAX: usize = 256;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Query {
    /// The topics that the caller will look for. The broker refuses the call if the caller may not
    /// describe one, because a hidden topic would seem to have no clients.
    pub topics: BTreeSet<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// A topic of the query exists.
    pub has_queried_topic: bool,
    /// For so long the broker has forgotten no client.
    pub remembered_ms: u64,
    /// The table of closed clients has overflowed. If not, the memory is as old as the broker.
    pub has_forgotten: bool,
    /// The number of entries that did not fit into the response.
    pub omitted: u64,
    pub listeners: Vec<String>,
    /// The names of the topics that the entries refer to.
    pub topics: Vec<String>,
    pub entries: Vec<Entry>,
}

/// An open connection, or all closed connections of one client on one listener.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Entry {
    pub client_id: String,
    pub user: String,
    pub host: String,
    pub listener: String,
    /// The client's port. `None` for closed connections.
    pub port: Option<u16>,
    /// The peer is a node of this cluster.
    pub is_node: bool,
    pub software: Option<Software>,
    /// Positions in `Report::topics`.
    pub writes: Vec<u32>,
    pub reads: Vec<u32>,
    pub groups: Vec<String>,
    /// The client uses topics that the caller may not describe.
    pub has_hidden_topics: bool,
    /// The client uses more topics or groups than the broker keeps.
    pub is_truncated: bool,
    pub received: Traffic,
    pub sent: Traffic,
    /// The time since the last request or response.
    pub idle_ms: u64,
    /// A quota has paused the client in the last seconds.
    pub is_throttled: bool,
    pub refusal: Option<Refusal>,
}

/// As the client has named it in ApiVersions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Software {
    pub name: String,
    pub version: String,
}

/// The bytes of whole frames in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    pub bytes: u64,
    pub bytes_per_second: u64,
}

/// The commands and the console print these fields as JSON, too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub age_ms: u64,
    /// The API of the request, and the name of Kafka's error code. Both are `None` if the broker
    /// has closed the connection instead of responding.
    pub request: Option<String>,
    pub error: Option<String>,
    /// As ACLs name it, such as `Topic`.
    pub resource_type: Option<String>,
    /// `None` also if the caller may not describe the resource.
    pub resource: Option<String>,
    pub partition: Option<i32>,
    pub message: Option<String>,
}

/// The beginning of a client's text that a broker keeps.
pub fn clipped(text: &str) -> &str {
    let mut ends = (0..=text.len().min(TEXT_BYTES_MAX)).rev();
    &text[..ends.find(|end| text.is_char_boundary(*end)).unwrap_or(0)]
}

/// As `clipped`, with an ellipsis in the place of the rest.
pub fn abbreviated(text: &str) -> String {
    let kept = clipped(text);
    if kept.len() == text.len() { kept.to_owned() } else { format!("{kept}…") }
}

impl fmt::Display for Software {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.name.as_str() {
            "apache-kafka-java" => "Java",
            "kgo" => "franz-go",
            name => name,
        };
        write!(f, "{name} {}", self.version)
    }
}

/// `Produce on Topic orders-3: MESSAGE_TOO_LARGE`
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.request.as_deref().unwrap_or("disconnected"))?;

        match (&self.resource_type, &self.resource, self.partition) {
            (Some(kind), Some(name), Some(index)) => write!(f, " on {kind} {name}-{index}")?,
            (Some(kind), Some(name), None) => write!(f, " on {kind} {name}")?,
            (Some(kind), None, _) => write!(f, " on a hidden {kind}")?,
            (None, ..) => {}
        }

        self.error.iter().chain(&self.message).try_for_each(|part| write!(f, ": {part}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_is_cut_between_its_characters() {
        assert_eq!(abbreviated("checkout"), "checkout");
        assert_eq!(abbreviated(&"€".repeat(10_000)), "€".repeat(85) + "…");
    }
}
