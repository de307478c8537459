//! The options of consumer groups: the broker's, and those that a group has of its own.

use ottla_metadata::image::MetadataImage;

use crate::group::assigned::settings::{GroupSettings, MembershipConfig};
use crate::group::classic::CONSUMER;
use crate::group::consumer::assignor::Assignor;

/// What the operator chose for all groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerConfig {
    pub membership: MembershipConfig,
    /// Those that members may ask for; the first is the default.
    pub assignors: [Option<Assignor>; 2],
    pub migration: MigrationPolicy,
    /// A regular expression matches only the topics that its member may describe.
    pub has_authorizer: bool,
}

/// Whether a group may change its protocol while it has members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MigrationPolicy {
    /// A member of the newer protocol may join a classic group.
    pub upgrades: bool,
    /// The group becomes classic when its last member of the newer protocol leaves.
    pub downgrades: bool,
}

impl MigrationPolicy {
    /// Whether a classic member may join a consumer group that has members.
    pub(super) fn allows_mixed_groups(self) -> bool {
        self.upgrades || self.downgrades
    }
}

impl ConsumerConfig {
    pub fn default_assignor(&self) -> Assignor {
        self.assignors[0].unwrap_or(Assignor::Uniform)
    }

    pub fn of_group(&self, group_id: &str, image: &MetadataImage) -> GroupSettings {
        self.membership.of_group(CONSUMER, group_id, image)
    }
}
