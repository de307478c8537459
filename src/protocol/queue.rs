//! What brokers and tools agree on about queues, beside Kafka's messages.

use serde::{Deserialize, Serialize};

/// Begins an Envelope that asks a broker for its `InFlight`s. The name of the group follows, and the response is a
/// JSON array. No request of Kafka begins so.
pub const IN_FLIGHT_MARK: &[u8] = b"\xff\xffqueue1";

/// The records of a share group that only the leader of their partition knows of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InFlight {
    pub topic: String,
    pub partition: i32,
    /// Members hold them.
    pub locked: u64,
    /// They wait for their retry.
    pub delayed: u64,
    /// They were given up, and their dead letters are not written yet.
    pub awaiting_letter: u64,
}

/// The headers of a dead letter. All but the last five are those of KIP-1191.
pub mod header {
    use crate::records::record::{Header, Record};

    /// Begins the name of each.
    pub const PREFIX: &str = "__dlq.errors.";
    pub const TOPIC: &str = "__dlq.errors.topic";
    pub const PARTITION: &str = "__dlq.errors.partition";
    pub const OFFSET: &str = "__dlq.errors.offset";
    pub const GROUP: &str = "__dlq.errors.group";
    pub const DELIVERY_COUNT: &str = "__dlq.errors.delivery.count";
    pub const MESSAGE: &str = "__dlq.errors.message";
    /// The dead-letter topic that the letter was written to. Only its journal knows the letter.
    pub const LETTER_TOPIC: &str = "__dlq.errors.letter.topic";
    /// Of a letter without a copy. A later topic of the same name has other records at its offsets.
    pub const TOPIC_ID: &str = "__dlq.errors.topic.id";
    /// Of a letter with a copy: `true` or `false`. A transaction may have been aborted.
    pub const TRANSACTIONAL: &str = "__dlq.errors.transactional";
    /// Why the letter has no copy of its record.
    pub const COPY_OMITTED: &str = "__dlq.errors.copy.omitted";
    /// The key is not that of the record.
    pub const KEY_GENERATED: &str = "__dlq.errors.key.generated";

    /// The headers that no broker has added.
    pub fn of_producer(record: &Record) -> impl Iterator<Item = Header> + use<> {
        record.headers.iter().filter(|header| !header.key.starts_with(PREFIX.as_bytes()))
    }
}
