//! What happened in a run, as the proxy and its driver saw it. Pure.

use std::fmt;
use std::sync::Arc;

use ottla_admin::groups::Kind;
use ottla_base::types::Instant;
use ottla_protocol::error::ErrorCode;

use super::fault::{Fault, Point};

/// One start of the application. They count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessNumber(pub u32);

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub topic: String,
    pub partition: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    pub place: Place,
    pub offset: i64,
}

#[derive(Clone, Debug)]
pub struct Step {
    pub at: Instant,
    /// `None` if it is unknown, or if no process is involved.
    pub process: Option<ProcessNumber>,
    pub event: Event,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The first request of a connection that is not ApiVersions.
    Connected,
    /// The proxy has refused a login, for this reason.
    LoginRefused(&'static str),
    /// The client has sent it.
    Sent(Arc<Call>),
    /// The broker has reported its success. A retry that the broker has recognized counts, too.
    Applied(Arc<Call>),
    Replied(Arc<Call>, Reply),
    /// A consumer asks for a partition for the first time on a connection. A share group has no offset.
    Reading {
        place: Place,
        offset: Option<i64>,
        is_read_committed: bool,
    },
    Delivered(Delivery),
    Joined {
        group: String,
        member: String,
        kind: Kind,
    },
    /// All that the member has now. The tasks of a streams group are not listed.
    Assigned {
        group: String,
        places: Vec<Place>,
    },
    InitProducer {
        transaction: Option<String>,
        timeout_ms: i32,
    },
    Fired {
        number: usize,
        fault: Fault,
        call: Option<Arc<Call>>,
    },
    Ended {
        number: usize,
        cause: Cause,
    },
    /// From the driver, like the next two.
    Started {
        instance: u32,
    },
    Exited {
        how: String,
    },
    Note(String),
}

/// The part of a request that changes one partition, or ends a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    Produce(Produce),
    Commit(Commit),
    Acknowledge(Acknowledge),
    EndTransaction { transaction: String, is_commit: bool },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Produce {
    pub place: Place,
    pub ids: Vec<String>,
    /// Of the key and the value of the first record.
    pub checksum: u32,
    pub acks: i16,
    pub is_idempotent: bool,
    pub transaction: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    pub group: String,
    pub place: Place,
    pub offset: i64,
    pub transaction: Option<String>,
    /// Whether it names a member, so that the group can refuse one that it has removed.
    pub has_member: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledge {
    pub group: String,
    pub place: Place,
    /// Those that are accepted or rejected, and so are not delivered again.
    pub finished: Vec<std::ops::RangeInclusive<i64>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    Ok,
    Error(ErrorCode),
    /// The connection has ended.
    Lost,
}

/// The records of one partition in a response to a fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub place: Place,
    pub records: Vec<DeliveredRecord>,
    /// After its last batch, which may be a marker.
    pub offset_end: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliveredRecord {
    pub offset: i64,
    pub id: String,
}

/// Why a fault has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Condition,
    Limit,
}

impl Call {
    pub fn point(&self) -> Point {
        match self {
            Call::Produce(_) => Point::Produce,
            Call::Commit(_) | Call::Acknowledge(_) => Point::Commit,
            Call::EndTransaction { .. } => Point::EndTransaction,
        }
    }

    pub fn place(&self) -> Option<&Place> {
        match self {
            Call::Produce(Produce { place, .. })
            | Call::Commit(Commit { place, .. })
            | Call::Acknowledge(Acknowledge { place, .. }) => Some(place),
            Call::EndTransaction { .. } => None,
        }
    }

    pub fn group(&self) -> Option<&str> {
        match self {
            Call::Commit(Commit { group, .. }) | Call::Acknowledge(Acknowledge { group, .. }) => {
                Some(group)
            }
            Call::Produce(_) | Call::EndTransaction { .. } => None,
        }
    }

    pub fn transaction(&self) -> Option<&str> {
        match self {
            Call::Produce(Produce { transaction, .. })
            | Call::Commit(Commit { transaction, .. }) => transaction.as_deref(),
            Call::EndTransaction { transaction, .. } => Some(transaction),
            Call::Acknowledge(_) => None,
        }
    }

    /// Whether it says that the record at `position` is done.
    pub fn passes(&self, position: &Position) -> bool {
        let is_behind = match self {
            Call::Commit(commit) => commit.offset > position.offset,
            Call::Acknowledge(acknowledge) => {
                acknowledge.finished.iter().any(|offsets| offsets.contains(&position.offset))
            }
            Call::Produce(_) | Call::EndTransaction { .. } => false,
        };
        is_behind && self.place() == Some(&position.place)
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, offset {}", self.place, self.offset)
    }
}
