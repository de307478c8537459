//! The options that every kind of group has: the broker's, and those that a group has of its own.

use ottla_base::types::NodeId;
use ottla_metadata::image::{ConfigResource, MetadataImage};

/// What the operator chose for all groups of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MembershipConfig {
    /// This broker: its own options may change while it runs.
    pub node: NodeId,
    pub session_timeout_ms: i32,
    pub heartbeat_interval_ms: i32,
    pub assignment_interval_ms: i32,
    /// Members of one group.
    pub size_max: usize,
}

/// The same for one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    pub session_timeout_ms: u64,
    pub heartbeat_interval_ms: i32,
    pub assignment_interval_ms: i64,
    pub size_max: usize,
}

impl MembershipConfig {
    /// `kind` is the prefix of the options' names.
    pub fn of_group(&self, kind: &str, group_id: &str, image: &MetadataImage) -> GroupSettings {
        let own = image.config(&ConfigResource::new(ConfigResource::GROUP, group_id));
        let setting = |name: &str, default: i32| {
            let found = own.iter().find(|(key, _)| key.split_once('.') == Some((kind, name)));
            number(found.map(|(_, value)| &**value), default)
        };
        let dynamic =
            image.broker_config(self.node, &format!("group.{kind}.assignment.interval.ms"));
        let assignment_ms = number(dynamic, self.assignment_interval_ms);
        GroupSettings {
            session_timeout_ms: setting("session.timeout.ms", self.session_timeout_ms) as u64,
            heartbeat_interval_ms: setting("heartbeat.interval.ms", self.heartbeat_interval_ms),
            assignment_interval_ms: setting("assignment.interval.ms", assignment_ms).into(),
            size_max: self.size_max,
        }
    }
}

/// The value of an option that cannot be negative.
pub fn number(value: Option<&str>, default: i32) -> i32 {
    value.and_then(|value| value.trim().parse().ok()).unwrap_or(default).max(0)
}
