//! Gives the groups of the copy the options that they have at the source.
//!
//! A share group that no worker has joined yet is only its options. Without its
//! `share.auto.offset.reset`, it would skip all waiting jobs after a cut-over.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::Instant;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_configs_request::DescribeConfigsRequest;

use super::groups::{Group, GroupReader};
use super::layout::Layout;
use super::rounds::Round;
use super::trouble::{Failed, Step};
use super::{Clusters, Patterns, Settings};
use crate::groups::Kind;
use crate::options::{self, Changes, Resource, Source};
use crate::words::examples;
use crate::{Admin, Error, check};

const GROUPS_PER_REQUEST: usize = 500;
/// Each refused request leaves a line in the log of the source, so it is repeated rarely.
const REFUSED_INTERVAL: Duration = Duration::from_secs(300);

/// The options that are set on a group itself, by their names.
type Options = BTreeMap<String, String>;

/// What the source has refused lately.
#[derive(Default)]
pub(super) struct GroupOptions {
    refusals_end: Instant,
    /// Why the source does not list the groups that have options. Kafka does so since 4.1, for a
    /// user with DescribeConfigs on the cluster.
    list_refusal: Option<Error>,
    refused_groups: BTreeSet<String>,
}

impl GroupOptions {
    /// Returns sentences on what was not copied.
    pub(super) async fn follow(
        &mut self,
        clusters: &Clusters,
        settings: &Settings,
        round: &Round,
    ) -> Result<Vec<String>, Failed> {
        let Clusters { source, copy, .. } = clusters;
        if source.now() >= self.refusals_end {
            *self = GroupOptions {
                refusals_end: source.now().after(REFUSED_INTERVAL),
                ..Self::default()
            };
        }

        let wanted = self.read_source(source, &settings.groups, &round.groups).await?;
        let mut warnings = Vec::new();
        if self
            .list_refusal
            .as_ref()
            .is_some_and(|why| why.is(ErrorCode::ClusterAuthorizationFailed))
        {
            warnings.push(
                "the options of groups without offsets are not copied, because the user lacks \
                 DescribeConfigs on the cluster at the source"
                    .to_owned(),
            );
        }
        if !self.refused_groups.is_empty() {
            warnings.push(format!(
                "the options of these groups are not copied, because the user lacks DescribeConfigs \
                 on them at the source: {}",
                examples(self.refused_groups.iter().cloned())
            ));
        }

        let names = Vec::from_iter(wanted.keys().cloned());
        let current = describe(copy, &names).await;
        for (name, current) in current.map_err(|error| Step::FollowGroupOptions.failed(error))? {
            let Some(wanted) = wanted.get(&name) else { continue };
            let failures = match current {
                Ok(current) => set_differing(copy, &round.layout, &name, wanted, &current).await?,
                Err(error) => vec![Step::FollowGroupOptions.failed(error)],
            };
            let of_group = |failed: Failed| failed.of(format!("group {name}")).to_string();
            warnings.extend(failures.into_iter().map(of_group));
        }
        Ok(warnings)
    }

    /// The selected groups that have options.
    async fn read_source(
        &mut self,
        source: &Admin,
        selected: &Patterns,
        groups: &BTreeMap<String, Group>,
    ) -> Result<BTreeMap<String, Options>, Failed> {
        let failed = |error| Step::ReadSourceGroups.failed(error);
        let mut listed = None;
        if self.list_refusal.is_none() {
            match options::names(source, &Resource::Group(String::new())).await {
                Ok(names) => listed = Some(names),
                Err(error) if error.is_transient() => return Err(failed(error)),
                Err(error) => self.list_refusal = Some(error),
            }
        }

        // No option applies to a group of the classic protocol.
        let with_options = groups.iter().filter(|(_, group)| group.kind != Kind::Classic);
        let mut names = Vec::from_iter(with_options.map(|(name, _)| name.clone()));
        names.extend(listed.into_iter().flatten());
        names.sort_unstable();
        names.dedup();
        names.retain(|name| selected.selects(name) && !self.refused_groups.contains(name));

        let mut found = BTreeMap::new();
        for (name, options) in describe(source, &names).await.map_err(failed)? {
            match options {
                Ok(options) if options.is_empty() => {}
                Ok(options) => _ = found.insert(name, options),
                Err(error) if error.is(ErrorCode::GroupAuthorizationFailed) => {
                    self.refused_groups.insert(name);
                }
                Err(error) if error.is_transient() => return Err(failed(error)),
                // Kafka before 4.0 has no options of groups.
                Err(_) => {}
            }
        }
        Ok(found)
    }
}

/// Returns the refusals. An option that the copy refuses does not keep the others back.
async fn set_differing(
    copy: &Admin,
    layout: &Layout,
    name: &str,
    wanted: &Options,
    current: &Options,
) -> Result<Vec<Failed>, Failed> {
    let differing =
        Vec::from_iter(wanted.iter().filter(|(key, value)| current.get(*key) != Some(value)));
    if differing.is_empty() {
        return Ok(Vec::new());
    }

    // A group that has moved here has its own options.
    let all_topics = Patterns::all();
    let here =
        GroupReader::of_copy(copy, &all_topics).read(&Patterns(vec![name.to_owned()])).await?;
    let mirrors: BTreeSet<_> = layout.links.iter().map(|link| link.copy.topic.as_str()).collect();
    let has_moved = |group: &Group| {
        group.has_members
            || group.commits.keys().any(|(topic, _)| !mirrors.contains(topic.as_str()))
    };
    if here.by_name.get(name).is_some_and(has_moved) {
        return Ok(Vec::new());
    }

    let mut refusals = Vec::new();
    for (key, value) in differing {
        let change = Changes::from([(key.clone(), Some(value.clone()))]);
        match options::alter(copy, &Resource::Group(name.to_owned()), &change).await {
            Ok(()) => {}
            Err(error) if error.is_transient() => {
                return Err(Step::FollowGroupOptions.failed(error));
            }
            Err(error) => refusals.push(Step::FollowGroupOptions.failed(error)),
        }
    }
    Ok(refusals)
}

async fn describe(
    admin: &Admin,
    names: &[String],
) -> Result<BTreeMap<String, Result<Options, Error>>, Error> {
    let mut found = BTreeMap::new();
    for names in names.chunks(GROUPS_PER_REQUEST) {
        let resource = |name: &String| Resource::Group(name.clone()).to_describe(None);
        let resources = names.iter().map(resource).collect();
        let request = DescribeConfigsRequest { resources, ..Default::default() };

        for group in admin.ask(None, &request).await?.results {
            let settings = group.configs.iter().map(options::read_setting);
            let own = settings.filter(|setting| setting.source == Source::Group);
            let own = own.filter_map(|setting| Some((setting.name, setting.value?)));
            let options = check(group.error_code, None).map(|()| own.collect());
            found.insert(group.resource_name.to_string(), options);
        }
    }
    Ok(found)
}
