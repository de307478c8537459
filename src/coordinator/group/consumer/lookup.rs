//! The job that looks up the topics of regular expressions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::types::{Instant, TopicId};
use ottla_metadata::acls::Acls;
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::map::MapVersion;
use ottla_protocol::messages::consumer_group_regular_expression_value::ConsumerGroupRegularExpressionValue;
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::group::assigned::draft::Draft;
use crate::group::consumer::record::ConsumerRecord;
use crate::group::consumer::{ConsumerGroup, regex};
use crate::group::job::Job;
use crate::group::{GroupContext, Groups};
use crate::runtime::WriteError;

/// Regular expressions are looked up again at most so often.
const REGEX_INTERVAL: Duration = Duration::from_secs(10);
/// New ones are looked up at most so often.
const NEW_REGEX_INTERVAL: Duration = Duration::from_secs(1);

/// What a group knows of its lookups. None of it is in the log.
#[derive(Clone, Debug, Default)]
pub(super) struct Lookups {
    looked_up_at: Option<Instant>,
    /// The topics of the cluster for which the log has the matches of all expressions.
    resolved_names: Option<MapVersion<Arc<str>, TopicId>>,
    /// The digest of the ACLs with which they were found.
    resolved_acls: u64,
    /// Who has last sent a heartbeat with each expression, if there is an authorizer.
    subscribers: BTreeMap<Text, Access>,
}

pub enum Scope {
    AllRegexes,
    NewRegexes,
}

impl Groups {
    /// Notes who has sent the heartbeat of a member. Its expression is looked up with that client's rights.
    pub fn on_subscriber(
        &mut self,
        (group_id, member_id): (&str, &str),
        access: Access,
        ctx: &GroupContext<'_>,
    ) {
        let Some((group, _)) = self.consumer(group_id) else { return };
        group.kind.lookups.subscribers.retain(|regex, _| group.kind.subscriptions.is_used(regex));
        let member = group.members.get(member_id);
        let Some(regex) = member.and_then(|it| it.subscription.regex.clone()) else { return };
        // A lookup has the ACLs of its image. These would only be kept from being freed.
        let access = access.with_acls(&Acls::default());
        if group
            .kind
            .lookups
            .subscribers
            .insert(regex, access.clone())
            .is_none_or(|it| it.key() != access.key())
        {
            group.kind.lookups.resolved_names = None;
        }
        self.check_for_job(group_id, ctx);
    }
}

impl ConsumerGroup {
    /// A lookup reads the names of all topics, so members cannot ask for one as often as they like.
    pub fn due_lookup(&self, image: &MetadataImage, now: Instant) -> Option<Scope> {
        let Lookups { looked_up_at, resolved_names, .. } = &self.kind.lookups;
        let has_new_acls = self.kind.lookups.resolved_acls != image.acls.digest();
        let has_waited = |at: &Option<Instant>, wait| at.is_none_or(|at| now.since(at) >= wait);
        let is_stale = self.kind.subscriptions.regexes().len() > 0
            && resolved_names
                .as_ref()
                .is_none_or(|names| has_new_acls || !image.topic_ids.has_version(names));
        let has_new = !self.kind.subscriptions.unresolved().is_empty();
        if !self.job.is_free(now) {
            None
        } else if is_stale && has_waited(looked_up_at, REGEX_INTERVAL) {
            Some(Scope::AllRegexes)
        } else if has_new && has_waited(looked_up_at, NEW_REGEX_INTERVAL) {
            Some(Scope::NewRegexes)
        } else {
            None
        }
    }

    pub fn lookup_job(
        &mut self,
        number: u64,
        image: &Arc<MetadataImage>,
        ctx: &GroupContext<'_>,
    ) -> Option<Job> {
        let regexes: Vec<Text> = match self.due_lookup(image, ctx.now)? {
            Scope::AllRegexes => self.kind.subscriptions.regexes().cloned().collect(),
            Scope::NewRegexes => self.kind.subscriptions.unresolved().iter().cloned().collect(),
        };
        let with_access = |regex: Text| match ctx.config.consumer.has_authorizer {
            // After a change of the coordinator, the matches stay until a member is heard.
            true => self.kind.lookups.subscribers.get(&regex).map(|access| (regex, access.clone())),
            false => Some((regex, Access::ALL)),
        };
        let regexes: Vec<_> = regexes.into_iter().filter_map(with_access).collect();
        let is_complete = regexes.len() == self.kind.subscriptions.regexes().len();
        let searched = image.clone();
        let compute = move || (look_up(regexes, &searched), searched);
        Some(self.start_job(number, compute, move |group, (matches, searched), image, ctx| {
            group.store_matches(matches, &searched, image, ctx)?;
            let lookups = &mut group.kind.lookups;
            lookups.looked_up_at = Some(ctx.now);
            if is_complete {
                lookups.resolved_names = Some(searched.topic_ids.version());
                lookups.resolved_acls = searched.acls.digest();
            }
            Ok(())
        }))
    }

    fn store_matches(
        &mut self,
        matches: Vec<(Text, Vec<Text>)>,
        searched: &MetadataImage,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), WriteError> {
        // One batch for each, with its epoch: together they might be too large.
        let mut stored = Ok(());
        for (regex, topics) in matches {
            let known = self.kind.subscriptions.resolved().get(&regex).map(|known| &known.topics);
            if !self.kind.subscriptions.is_used(&regex) || known == Some(&topics) {
                continue;
            }
            let is_changed = known.is_some() || !topics.is_empty();
            let (version, timestamp) = (searched.provenance.end.0, ctx.wall_ms);
            let value = ConsumerGroupRegularExpressionValue { topics, version, timestamp };
            let mut draft = Draft::new(self, image, ctx);
            draft.apply(ConsumerRecord::Own(regex, Some(value)));
            draft.update_epoch(is_changed);
            stored = stored.and(draft.commit(Vec::new(), ctx));
        }
        stored
    }
}

fn look_up(regexes: Vec<(Text, Access)>, image: &MetadataImage) -> Vec<(Text, Vec<Text>)> {
    let matches = regexes.into_iter().map(|(regex, access)| {
        let access = access.with_acls(&image.acls);
        let mut topics = regex::matching(&regex, image.topic_ids.keys().map(|name| &**name));
        topics.retain(|topic| access.allows_topic(Operation::Describe, topic));
        (regex, topics)
    });
    matches.collect()
}
