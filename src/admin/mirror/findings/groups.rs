//! Compares where the groups and queues of both clusters would go on.

use std::collections::BTreeMap;

use ottla_protocol::error::ErrorCode;
use ottla_security::acl::{AclFilter, ResourceType};

use super::{Finding, Moment, Survey};
use crate::coordinators::Coordinators;
use crate::mirror::groups::{self, Commits, Group, GroupReader};
use crate::mirror::rounds::Ends;
use crate::mirror::trouble::{Failed, Step};
use crate::mirror::{Clusters, Patterns};
use crate::offsets::Offsets;
use crate::words::examples;
use crate::{Admin, Error, acls};

/// How a group of the copy stands to its namesake at the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    /// Its members here have begun at older offsets, and no round can correct those.
    StartedEarly,
    /// The last round has passed it by.
    Behind,
    Ahead,
    /// No round has copied it, or none will.
    NotCopied,
}

pub(super) async fn compare(
    survey: &Survey<'_>,
    copied: &Patterns,
    moment: Moment,
) -> Result<Vec<Finding>, Failed> {
    let Clusters { source, copy, .. } = survey.clusters;
    let all = Patterns::all();
    let reader = GroupReader::of_copy(copy, &all);

    // In this order a group that rounds copy never seems to be ahead, or behind the end.
    let here = reader.read(&all).await?;
    let there =
        GroupReader { admin: source, step: Step::ReadSourceGroups, ..reader }.read(&all).await?;
    let ends = Ends::read(source, &survey.layout).await.offsets;

    let mut by_standing = BTreeMap::<Standing, Vec<&str>>::new();
    for (name, original) in &there.by_name {
        let no_group = Group { kind: original.kind, has_members: false, commits: Commits::new() };
        let own = here.by_name.get(name).unwrap_or(&no_group);
        if let Some(standing) = Standing::of(original, own, &ends, copied.selects(name), moment) {
            by_standing.entry(standing).or_default().push(name);
        }
    }

    let groups = by_standing.into_iter();
    let mut findings =
        Vec::from_iter(groups.map(|(standing, names)| standing.finding(&names.join(", "))));
    findings.extend(there.unused_patterns(copied).into_iter().map(Finding::differs));
    // A group without its offsets begins where its `auto.offset.reset` says.
    findings.extend(there.forbidden_groups(copied).map(Finding::loses));
    // Only a promotion asks, because the source logs each request that it denies.
    if moment == Moment::AfterLastRound {
        let hidden = of_hidden_groups(source, copied).await;
        findings.extend(hidden.map_err(|error| Step::ReadSourceGroups.failed(error))?);
    }
    if there.may_lack_some {
        findings.push(Finding::unchecked(
            "the groups of a broker of the source that is down, or retired and still registered. \
             Describe on __consumer_offsets lets the user see whether it has any"
                .to_owned(),
        ));
    }
    Ok(findings)
}

/// To a user without Describe on the cluster, the source does not even list the groups that the
/// user may not describe. So this asks for each pattern as if it were the name of a group: only a
/// rule for all that the pattern stands for allows that.
async fn of_hidden_groups(source: &Admin, copied: &Patterns) -> Result<Option<Finding>, Error> {
    let few = AclFilter { resource_type: ResourceType::Cluster, ..acls::ALL };
    match acls::describe(source, &[few]).await {
        Ok(_) => return Ok(None),
        Err(error) if error.is(ErrorCode::SecurityDisabled) => return Ok(None),
        Err(error) if error.is_transient() => return Err(error),
        Err(_) => {}
    }

    let mut denied = Vec::new();
    for pattern in &copied.0 {
        match Coordinators::Groups.find(source, pattern).await {
            Err(error) if error.is(ErrorCode::GroupAuthorizationFailed) => {
                denied.push(format!("'{pattern}'"));
            }
            // The source checks the right before it looks for the coordinator.
            Ok(_) | Err(Error::Refused { .. }) => {}
            Err(error) => return Err(error),
        }
    }

    Ok((!denied.is_empty()).then(|| {
        Finding::loses(format!(
            "the user lacks Describe on groups that match {}, so the source hides them, and their \
             offsets are not copied. Allow that, or name only the wanted groups with --groups",
            examples(denied)
        ))
    }))
}

impl Standing {
    /// `None` if the group goes on here where it has stopped at the source, or will after a round.
    fn of(
        original: &Group,
        own: &Group,
        ends: &Offsets,
        is_copied: bool,
        moment: Moment,
    ) -> Option<Standing> {
        let mut has_offsets = false;
        let mut is_behind = false;
        let mut is_ahead = false;
        for (id, commit) in &original.commits {
            // No round copies an offset behind the end, and an empty partition has no work to repeat.
            if ends.get(id).is_some_and(|end| commit.offset <= *end && *end > 0) {
                let offset = own.commits.get(id).map(|own| own.offset);
                has_offsets |= offset.is_some();
                is_behind |= offset < Some(commit.offset);
                is_ahead |= offset > Some(commit.offset);
            }
        }

        if !is_copied {
            is_behind.then_some(Standing::NotCopied)
        } else if own.has_members {
            is_behind.then_some(Standing::StartedEarly)
        } else if is_ahead {
            Some(Standing::Ahead)
        } else if moment == Moment::AfterLastRound {
            is_behind.then_some(Standing::Behind)
        } else {
            (is_behind && !has_offsets).then_some(Standing::NotCopied)
        }
    }

    fn finding(self, names: &str) -> Finding {
        match self {
            Standing::StartedEarly => Finding::loses(format!(
                "these groups already have members here, and are behind the source, so they repeat \
                 its work: {names}. Stop them here, and start them after the promotion"
            )),
            Standing::Behind => Finding::loses(format!(
                "these groups are behind the source, and would repeat its work: {names}. Stop them \
                 in both clusters, and promote again"
            )),
            Standing::Ahead => Finding::loses(groups::ahead_of_source(names)),
            Standing::NotCopied => Finding::differs(format!(
                "these groups lack their offsets here: {names}. --groups leaves them out, or no \
                 round has copied them yet"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::wire::Text;

    use super::*;
    use crate::groups::Kind;
    use crate::mirror::groups::Commit;

    #[test]
    fn a_group_that_only_waits_for_the_next_round_is_no_finding() {
        use Moment::{AfterLastRound, Running};
        use Standing::{Ahead, Behind, NotCopied, StartedEarly};

        let id = ("orders".to_owned(), 0);
        let ends = Offsets::from([(id.clone(), 10)]);
        let group = |offset: Option<i64>, has_members| {
            let commit =
                offset.map(|offset| (id.clone(), Commit { offset, metadata: Text::default() }));
            Group { kind: Kind::Classic, has_members, commits: commit.into_iter().collect() }
        };

        for (there, here, has_members, is_copied, moment, expected) in [
            (5, Some(4), false, true, Running, None),
            (5, Some(4), false, true, AfterLastRound, Some(Behind)),
            (5, Some(4), true, true, Running, Some(StartedEarly)),
            (5, None, true, true, AfterLastRound, Some(StartedEarly)),
            (5, Some(5), true, true, AfterLastRound, None),
            (5, Some(6), true, true, AfterLastRound, None),
            (5, Some(6), false, true, Running, Some(Ahead)),
            (5, None, false, true, Running, Some(NotCopied)),
            (5, Some(4), true, false, AfterLastRound, Some(NotCopied)),
            (11, None, false, true, AfterLastRound, None),
        ] {
            let original = group(Some(there), false);
            let standing =
                Standing::of(&original, &group(here, has_members), &ends, is_copied, moment);
            assert_eq!(standing, expected, "{there} {here:?} {has_members} {is_copied}");
        }

        let empty = Offsets::from([(id.clone(), 0)]);
        let (original, member) = (group(Some(0), false), group(None, true));
        assert_eq!(Standing::of(&original, &member, &empty, true, AfterLastRound), None);
    }
}
