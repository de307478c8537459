//! The counters that a simulation may start high, so that a run of seconds crosses the limits
//! which a real cluster meets after years. In production each one starts where Kafka's does.

/// The argument of `Env::first_value`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counter<'a> {
    /// The offsets in each partition of the topic with this name.
    Offset(&'a str),
    LeaderEpoch,
    PartitionEpoch,
    /// The epoch of the metadata quorum, which leaps to its first value in the first election.
    QuorumEpoch,
    /// The generation of a classic group, and the epoch of any other group.
    GroupEpoch,
    /// The epoch that the second request of a fetch or share session may have in place of 1.
    SessionEpoch,
    ProducerId,
}
