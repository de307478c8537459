//! Types for numbers and ids. Pure, with its submodules.
//!
//! Ranges are half-open everywhere: an `..._end` is the first offset that is not included.

use std::fmt;
use std::time::Duration;

use base64::Engine;
use base64::display::Base64Display;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

pub mod client_key;
pub mod cold;
pub mod partition_map;

/// A position in a partition's log. Offsets start at 0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Offset(pub i64);

impl Offset {
    pub fn plus(self, count: u64) -> Offset {
        Offset(self.0.checked_add_unsigned(count).expect("offsets stay far below 2^63"))
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Counts the leaders of one partition, or of the metadata quorum. -1 on the wire means unknown.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct LeaderEpoch(pub i32);

/// `node.id`: a broker, a controller, or both.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct NodeId(pub i32);

/// The offset of the record that registered a broker. Each incarnation of a broker has another one.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct BrokerEpoch(pub i64);

/// Identifies an idempotent producer.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ProducerId(pub i64);

/// A producer in one of its epochs. A later epoch fences the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerIdAndEpoch {
    pub id: ProducerId,
    pub epoch: i16,
}

/// Allows one producer to begin a transaction in a partition, until that transaction ends (KIP-890).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct VerificationGuard(pub u64);

/// Monotonic time since the start of this process. It is not `std::time::Instant`, because a simulated node
/// needs its own clock.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Instant(pub Duration);

impl Instant {
    pub fn after(self, wait: Duration) -> Instant {
        Instant(self.0.saturating_add(wait))
    }

    /// The time since `earlier`. Zero if `earlier` is later.
    pub fn since(self, earlier: Instant) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// 128 bits that name something for ever. Kafka writes them in URL-safe base64.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Uuid(pub [u8; 16]);

impl Uuid {
    pub const ZERO: Uuid = Uuid([0; 16]);

    /// A random (version 4) id that Kafka would accept: none of its reserved first hundred, and
    /// no leading `-`, which command lines take for an option.
    pub fn random(mut draw: impl FnMut() -> u64) -> Uuid {
        loop {
            let (high, low) = (draw(), draw());
            let mut id = [0; 16];
            id[..8].copy_from_slice(&((high & !0xf000) | 0x4000).to_be_bytes());
            id[8..].copy_from_slice(&((low & !(3 << 62)) | (2 << 62)).to_be_bytes());
            let id = Uuid(id);
            if !id.is_reserved() && !id.to_string().starts_with('-') {
                return id;
            }
        }
    }

    /// Whether the id is one of the first hundred, which Kafka reserves.
    pub fn is_reserved(self) -> bool {
        u128::from_be_bytes(self.0) < 100
    }

    /// Reads the 22 characters that `Display` writes.
    pub fn parse(text: &str) -> Option<Uuid> {
        let mut id = [0; 16];
        let length = URL_SAFE_NO_PAD.decode_slice(text, &mut id).ok()?;
        (length == id.len()).then_some(Uuid(id))
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Base64Display::new(&self.0, &URL_SAFE_NO_PAD))
    }
}

impl fmt::Debug for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Declares types of ids. Each has the format of [`Uuid`], and cannot be confused with the others.
macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident)*) => { $(
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub [u8; 16]);

        impl $name {
            /// On the wire and in files: none, or unknown.
            pub const ZERO: $name = $name([0; 16]);

            /// As [`Uuid::random`].
            pub fn random(draw: impl FnMut() -> u64) -> $name {
                $name(Uuid::random(draw).0)
            }

            pub fn parse(text: &str) -> Option<$name> {
                Uuid::parse(text).map(|id| $name(id.0))
            }

            /// Whether the id is one of the first hundred, which Kafka reserves.
            pub fn is_reserved(self) -> bool {
                Uuid(self.0).is_reserved()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                Uuid(self.0).fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    )* };
}

ids! {
    /// The id of a topic. A topic that is deleted and created again gets a new one.
    TopicId
    /// The id of a log directory. A replaced disk gets a new one.
    DirectoryId
    /// The id of one start of a broker or controller.
    IncarnationId
}

impl TopicId {
    /// The id of the topic `__cluster_metadata`.
    pub const METADATA: TopicId = TopicId([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
}

/// Identifies a partition, also after its topic was deleted and created again.
pub type TopicIdPartition = (TopicId, i32);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metadata_topic_has_the_id_that_kafka_gives_it() {
        assert_eq!(TopicId::METADATA.to_string(), "AAAAAAAAAAAAAAAAAAAAAQ");
        assert_eq!(TopicId::parse("AAAAAAAAAAAAAAAAAAAAAQ"), Some(TopicId::METADATA));
    }

    #[test]
    fn ids_read_back_as_written() {
        let mut seed = 1u64;
        for _ in 0..1000 {
            let id = Uuid::random(|| {
                seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
                seed
            });
            assert_eq!(Uuid::parse(&id.to_string()), Some(id));
            assert!(!id.to_string().starts_with('-'));
        }
        assert_eq!(Uuid::parse("too short"), None);
        assert_eq!(Uuid::parse("AAAAAAAAAAAAAAAAAAAAA*"), None);
        assert_eq!(Uuid::parse("AAAAAAAAAAAAAAAAAAAAAB"), None, "spare bits must be zero");
    }
}
