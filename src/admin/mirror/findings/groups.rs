//! Compares where the groups and queues of both clusters would go on.

use std::collections::BTreeMap;

use super::{Finding, Moment, Survey};
use crate::client::fetch::EARLIEST;
use crate::client::group::share_offsets::{ShareOffsets, describe_request, read_offsets};
use crate::client::offsets::Isolation;
use crate::coordinators::Coordinators;
use crate::groups::Listed;
use crate::mirror::groups::{self, Group, GroupReader, Groups};
use crate::mirror::rounds::Ends;
use crate::mirror::trouble::{Failed, Step};
use crate::mirror::{Clusters, Patterns, requests};
use crate::offsets::Offsets;
use crate::protocol::error::ErrorCode;
use crate::protocol::wire::Text;
use crate::security::acl::{AclFilter, ResourceType};
use crate::types::shell;
use crate::words::examples;
use crate::{Admin, Error, acls, only};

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
    let starts = if there.queues.is_empty() { Offsets::new() } else { read_starts(survey).await };
    let ends = Ends::read(source, &survey.layout).await.offsets;

    let mut by_standing = BTreeMap::<Standing, Vec<&str>>::new();
    let no_group = Group::default();
    for (name, original) in &there.by_name {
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

    for queue in &there.queues {
        match compare_queue(survey.clusters, queue, &here, &starts, &ends).await {
            Ok(Some(finding)) if !copied.selects(&queue.name) => {
                findings.push(Finding::differs(finding.text))
            }
            Ok(finding) => findings.extend(finding),
            Err(failed) if copied.selects(&queue.name) => findings.push(Finding::loses(format!(
                "a share group may have waiting jobs, which it would skip here: {failed}"
            ))),
            Err(failed) => findings.push(Finding::unchecked(format!("queue {failed}"))),
        }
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

/// Of the source's logs.
async fn read_starts(survey: &Survey<'_>) -> Offsets {
    let places = survey.layout.source_places();
    let all = Isolation::ReadUncommitted;
    let starts =
        requests::offsets(&survey.clusters.source, Step::ReadSource, &places, EARLIEST, all).await;

    let known = places.iter().zip(starts).filter_map(|(place, start)| Some((place, start.ok()?)));
    known.map(|(place, start)| (place.id(), start)).collect()
}

/// No round copies the state of a share group.
async fn compare_queue(
    clusters: &Clusters,
    queue: &Listed,
    here: &Groups,
    starts: &Offsets,
    ends: &Offsets,
) -> Result<Option<Finding>, Failed> {
    let name = &queue.name;
    let original = share_offsets(&clusters.source, Step::ReadSourceGroups, queue).await?;
    let own = match here.queues.iter().find(|own| own.name == *name) {
        Some(own) => share_offsets(&clusters.copy, Step::ReadCopyGroups, own).await?,
        None => ShareOffsets::new(),
    };

    let mut has_waiting_jobs = false;
    let mut is_further_here = false;
    let mut seeks = Vec::new();
    for (id @ (topic, index), progress) in &original {
        let partition = (topic.to_string(), *index);
        let Some((start, end)) = progress.start_offset.zip(ends.get(&partition)) else { continue };

        // The jobs that the source has deleted wait no more.
        let log_start = starts.get(&partition).copied().unwrap_or(0);
        let start = start.max(log_start);
        let own_start = own.get(id).and_then(|own| own.start_offset).map(|own| own.max(log_start));
        let is_waiting = start < *end && progress.lag != Some(0);

        // Workers may have moved here already, and a seek would give them their jobs again.
        is_further_here |= is_waiting && own_start > Some(start);
        if own_start.is_none_or(|own| is_waiting && own < start) {
            has_waiting_jobs |= is_waiting;
            let group = shell::word(name);
            let partition = shell::flag("-t", &format!("{topic}:{index}"));
            seeks.push(format!("`ottla group seek {group} --share {partition} --to {start}`"));
        }
    }

    let seeks = examples(seeks);
    Ok(match (has_waiting_jobs, seeks.is_empty()) {
        (true, _) => Some(Finding::loses(format!(
            "the share group {name} has waiting jobs at the source, and would not begin with them \
             here. Let its workers finish them there, or run {seeks}"
        ))),
        (false, false) => Some(Finding::differs(format!(
            "the share group {name} is not copied. By default it skips the jobs that come before \
             its first worker here, so run {seeks}"
        ))),
        (false, true) => is_further_here.then(|| {
            Finding::differs(format!(
                "the share group {name} is further here than at the source, where jobs still wait. \
                 Unless its workers have done them here, set it back with `ottla group seek --share`"
            ))
        }),
    })
}

async fn share_offsets(admin: &Admin, step: Step, queue: &Listed) -> Result<ShareOffsets, Failed> {
    let request = describe_request([Text::new(&queue.name)]);
    let read = async {
        let group = only(admin.ask(Some(queue.coordinator), &request).await?.groups)?;
        Ok::<_, Error>(read_offsets(&group)?)
    };
    read.await.map_err(|error| step.failed(error).of(&queue.name))
}

#[cfg(test)]
mod tests {
    use super::*;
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
            Group { has_members, commits: commit.into_iter().collect() }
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
