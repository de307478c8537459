//! The one list of what a cut-over would lose, double or change, beside records that are still to be
//! copied. `status`, `verify`, `promote` and `failover` print it, and `promote` refuses by it.
//!
//! **Invariant.** A check that fails is an entry of the list, so silence means that it has passed.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_security::acl::{Acl, ResourceType};

use self::schemas::SchemaUse;
use super::following::{self, Differences, SourceOptions};
use super::groups::{Commits, Note, own_commits};
use super::layout::{Layout, Topics};
use super::rounds::TROUBLE_PATIENCE;
use super::trouble::{Failed, Step};
use super::{Clusters, Patterns, commit_notes, retry};
use crate::words::{examples, plural};
use crate::{Admin, acls};

mod groups;
pub(super) mod records;
pub(super) mod schemas;

/// A check that fails for a reason that may pass is repeated for so long.
const CHECK_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub kind: Kind,
    /// What is wrong, and how to fix it.
    pub text: String,
}

/// The gravest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Clients would miss data, or get it twice.
    LosesOrDoubles,
    /// Something would be different, which the operator may well want.
    Differs,
    Unchecked,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
    /// The copy may be some seconds behind its source.
    Running,
    /// The copy should have all that its source has.
    AfterLastRound,
}

/// What the checks know of both clusters.
pub(super) struct Survey<'a> {
    clusters: &'a Clusters,
    pub layout: Layout,
    /// The offsets of the mirror's own group.
    pub own: Commits,
    /// Of the source's topics that have a namesake here.
    pub options: SourceOptions,
}

impl Finding {
    fn loses(text: String) -> Finding {
        Finding { kind: Kind::LosesOrDoubles, text }
    }

    pub(super) fn differs(text: String) -> Finding {
        Finding { kind: Kind::Differs, text }
    }

    pub(super) fn unchecked(text: String) -> Finding {
        Finding { kind: Kind::Unchecked, text }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Kind::LosesOrDoubles => write!(out, "data would be lost or doubled: {}", self.text),
            Kind::Differs => write!(out, "{}", self.text),
            Kind::Unchecked => write!(out, "not checked: {}", self.text),
        }
    }
}

/// What the copy's cluster knows by itself.
pub(super) async fn of_copy(copy: &Admin, topics: &Topics, own: &Commits) -> Vec<Finding> {
    let mut findings = of_rounds(topics.mirror_names(), own);
    findings.extend(check(copy, "transactions", || of_commits(copy, topics)).await);
    findings.extend(check(copy, "schemas", || schemas::of_newest(copy, topics)).await);
    findings.push(Finding::unchecked(
        "the source was not asked. Since the last round it may have got records and options, and \
         its groups may have been reset. A queue that is newer than that round begins at the end, until \
         `ottla group seek --share` moves it. The source's ACLs are never copied"
            .to_owned(),
    ));

    findings.sort_unstable();
    findings
}

impl<'a> Survey<'a> {
    pub(super) async fn read(clusters: &'a Clusters, names: &Patterns) -> Result<Self, Failed> {
        let Clusters { source, copy, .. } = clusters;
        let layout = retry(copy, || Layout::read(clusters, names)).await?;

        // Reading that group would create the topic of all groups.
        let has_topics = !layout.copy.by_name.is_empty();
        let own = if has_topics { own_commits(copy).await? } else { Commits::new() };

        let both =
            layout.copy.by_name.keys().filter(|name| layout.source.by_name.contains_key(*name));
        let options =
            following::read_options(source, &Vec::from_iter(both.map(String::as_str))).await?;
        Ok(Survey { clusters, layout, own, options })
    }

    /// `copied_groups` are those that a promotion would copy. Without `all_records`, only the newest
    /// records are searched for their schemas.
    pub(super) async fn findings(
        &self,
        copied_groups: &Patterns,
        moment: Moment,
        all_records: Option<&SchemaUse>,
    ) -> Vec<Finding> {
        let copy = &self.clusters.copy;
        let schemas = || async {
            match all_records {
                Some(used) => used.missing_in(copy).await,
                None => schemas::of_newest(copy, &self.layout.copy).await,
            }
        };

        let mut findings = records::of_topics(self);
        if moment == Moment::Running {
            findings.extend(of_rounds(self.layout.linked_topics().into_iter(), &self.own));
            findings
                .extend(check(copy, "transactions", || of_commits(copy, &self.layout.copy)).await);
        }
        findings.extend(
            check(copy, "the starts of the logs", || records::of_starts(self, moment)).await,
        );
        findings.extend(check(copy, "schemas", schemas).await);
        findings.extend(check(copy, "options", || self.of_options()).await);
        findings.extend(check(copy, "ACLs", || self.of_acls()).await);
        // Last, so that it also sees a consumer that was started during the other checks.
        findings
            .extend(check(copy, "groups", || groups::compare(self, copied_groups, moment)).await);

        findings.sort_unstable();
        findings
    }

    async fn of_options(&self) -> Result<Vec<Finding>, Failed> {
        let Differences { changes, remarks } =
            Differences::read(&self.clusters.copy, &self.layout, &self.options).await?;

        let mut findings = Vec::from_iter(remarks.into_iter().map(Finding::differs));
        for (topic, changes) in &changes {
            findings.push(Finding::differs(format!(
                "the copy of {topic} does not yet have these options of its source: {}",
                following::listed(changes)
            )));
        }

        let mut hidden = self.layout.linked_topics();
        hidden.retain(|name| matches!(self.options.get(*name), Some(None)));
        if !hidden.is_empty() {
            let topics = examples(hidden.into_iter().map(str::to_owned));
            findings.push(Finding::unchecked(following::unreadable(&topics)));
        }
        Ok(findings)
    }

    async fn of_acls(&self) -> Result<Vec<Finding>, Failed> {
        let topics = self.layout.linked_topics();
        let concerns_clients = |acl: &Acl| match acl.resource_type() {
            ResourceType::Topic => topics.iter().any(|topic| acl.covers_name(topic)),
            kind => matches!(kind, ResourceType::Group | ResourceType::TransactionalId),
        };

        let mut missing = all_acls(&self.clusters.source, Step::ReadSourceAcls).await?;
        missing.retain(concerns_clients);
        if !missing.is_empty() {
            let here = all_acls(&self.clusters.copy, Step::ReadCopyAcls).await?;
            missing.retain(|acl| !here.contains(acl));
        }
        if missing.is_empty() {
            return Ok(Vec::new());
        }

        let principals = BTreeSet::from_iter(missing.iter().map(|acl| acl.principal().to_owned()));
        Ok(vec![Finding::differs(format!(
            "this cluster lacks {} that the source has for these topics, for groups or for \
             transactional ids: those of {}. Create them with `ottla acl`",
            plural(missing.len(), "ACL"),
            examples(principals)
        ))])
    }
}

async fn all_acls(admin: &Admin, step: Step) -> Result<BTreeSet<Acl>, Failed> {
    match acls::describe(admin, &[acls::ALL]).await {
        Ok(acls) => Ok(acls.into_iter().collect()),
        Err(error) if error.is(ErrorCode::SecurityDisabled) => Ok(BTreeSet::new()),
        Err(error) => Err(step.failed(error)),
    }
}

/// The findings of one check, or the reason why there are none. `what` names its subject.
async fn check<F>(copy: &Admin, what: &str, attempt: impl FnMut() -> F) -> Vec<Finding>
where
    F: Future<Output = Result<Vec<Finding>, Failed>>,
{
    let found = retry(&copy.within(CHECK_PATIENCE), attempt).await;
    found.unwrap_or_else(|failed| vec![Finding::unchecked(format!("{what}: {failed}"))])
}

async fn of_commits(copy: &Admin, topics: &Topics) -> Result<Vec<Finding>, Failed> {
    let mirrors = Patterns(topics.mirror_names().map(str::to_owned).collect());
    // Reading the notes would create the topic of all groups.
    if mirrors.0.is_empty() {
        return Ok(Vec::new());
    }

    let forced = commit_notes::forced(&commit_notes::read(copy, &mirrors).await?);
    let finding = |why| Finding::loses(format!("{why}. That ends when the mirror has caught up"));
    Ok(Vec::from_iter(forced.map(finding)))
}

/// `own` are the offsets of the mirror's own group.
fn of_rounds<'a>(topics: impl Iterator<Item = &'a str>, own: &Commits) -> Vec<Finding> {
    let mut without_round = Vec::new();
    let mut times_ms = Vec::new();
    for topic in topics {
        match Note::of_topic(own, topic) {
            Some(Note::Round { began_ms }) => times_ms.push((topic, began_ms)),
            Some(Note::Created { .. }) | None => without_round.push(topic.to_owned()),
        }
    }

    let mut findings = Vec::new();
    if !without_round.is_empty() {
        findings.push(Finding::loses(format!(
            "no round is known for {}, so groups may lack their offsets. Check them with `ottla group lag`",
            examples(without_round)
        )));
    }

    let newest_ms = times_ms.iter().map(|(_, time_ms)| *time_ms).max().unwrap_or(0);
    times_ms.retain(|(_, time_ms)| {
        newest_ms.saturating_sub(*time_ms) > TROUBLE_PATIENCE.as_millis() as i64
    });
    if !times_ms.is_empty() {
        findings.push(Finding::loses(format!(
            "rounds have gone on without {}. A program that writes there, and reads other topics, \
             would skip work. Unless the source has deleted the topic, set that program's group back \
             with `ottla group seek`",
            examples(times_ms.into_iter().map(|(topic, _)| topic.to_owned()))
        )));
    }
    findings
}
