//! Logs what happens to groups.

use tracing::info;

use crate::notice::Notice;

/// Clients choose the names, up to 32 KB long.
const NAME_CHARS_MAX: usize = 255;

pub(super) fn log(notice: Notice<'_>) {
    match notice {
        Notice::Rebalance { group, generation, member, why } => {
            let (group, member) = (cut(group), member.map(cut));
            info!(group, generation, member, why, "group rebalances");
        }
        Notice::Stable { group, generation, members } => {
            info!(group = cut(group), generation, members, "group is stable");
        }
        Notice::MemberRemoved { group, member, why } => {
            info!(group = cut(group), member = cut(member), why, "member removed from its group");
        }
        Notice::GroupDeleted { group, why } => info!(group = cut(group), why, "group deleted"),
    }
}

fn cut(name: &str) -> &str {
    name.char_indices().nth(NAME_CHARS_MAX).map_or(name, |(end, _)| &name[..end])
}
