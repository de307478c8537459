//! Turns what a broker knows of its clients into the report that one user may see.

use std::collections::BTreeMap;

use ottla_admin::clients::report::{self, Entry, Report};
use ottla_base::types::{Instant, TopicId};
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_security::acl::{Operation, ResourceType};

use super::activity::{Refusal, Resource};
use super::closed::Client;

/// More than 100,000 usual connections fit.
const REPORT_BYTES_MAX: usize = 16 << 20;

pub(super) struct ReportBuilder<'a> {
    image: &'a MetadataImage,
    access: &'a Access,
    now: Instant,
    /// Each topic is looked up and authorized once.
    topics: BTreeMap<TopicId, Visibility>,
    /// The size of the entries and the names in `report`, when encoded.
    bytes: usize,
    report: Report,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Visibility {
    /// At this position in `Report::topics`.
    Shown(u32),
    Hidden,
    Deleted,
}

impl<'a> ReportBuilder<'a> {
    pub fn new(image: &'a MetadataImage, access: &'a Access, now: Instant) -> ReportBuilder<'a> {
        let report = Report::default();
        ReportBuilder { image, access, now, topics: BTreeMap::new(), bytes: 0, report }
    }

    /// `port` is that of an open connection.
    pub fn add(&mut self, client: &Client, port: Option<u16>) {
        if self.bytes >= REPORT_BYTES_MAX {
            self.report.omitted += 1;
            return;
        }

        let Client { identity, activity, .. } = client;
        let writes = self.look_up(activity.writes.items());
        let reads = self.look_up(activity.reads.items());
        let entry = Entry {
            client_id: identity.client_id.to_string(),
            user: identity.user.to_string(),
            host: identity.host.to_string(),
            listener: identity.listener.to_string(),
            port,
            is_node: client.is_node,
            software: client.software.clone(),
            writes: positions(&writes),
            reads: positions(&reads),
            groups: activity.groups.items().to_vec(),
            has_hidden_topics: writes
                .iter()
                .chain(&reads)
                .any(|topic| *topic == Visibility::Hidden),
            is_truncated: activity.is_truncated(),
            received: activity.received.traffic(self.now),
            sent: activity.sent.traffic(self.now),
            idle_ms: self.age_ms(activity.last_seen),
            is_throttled: activity.is_throttled(self.now),
            refusal: activity.refusal.as_deref().map(|refusal| self.describe(refusal)),
        };

        let size = postcard::serialized_size(&entry);
        self.bytes += size.expect("counting cannot fail");
        self.report.entries.push(entry);
    }

    pub fn age_ms(&self, at: Instant) -> u64 {
        self.now.0.saturating_sub(at.0).as_millis() as u64
    }

    pub fn finish(self) -> Report {
        self.report
    }

    fn look_up(&mut self, ids: &[TopicId]) -> Vec<Visibility> {
        ids.iter().map(|id| self.visibility(*id)).collect()
    }

    fn visibility(&mut self, id: TopicId) -> Visibility {
        if let Some(known) = self.topics.get(&id) {
            return *known;
        }

        let visibility = match self.image.topic_by_id(id) {
            None => Visibility::Deleted,
            Some(topic) if self.access.allows_topic(Operation::Describe, &topic.name) => {
                let position = self.report.topics.len() as u32;
                self.bytes += topic.name.len();
                self.report.topics.push(topic.name.to_string());
                Visibility::Shown(position)
            }
            Some(_) => Visibility::Hidden,
        };
        self.topics.insert(id, visibility);
        visibility
    }

    /// The message about a hidden resource is hidden with it, because it may have the name.
    fn describe(&self, refusal: &Refusal) -> report::Refusal {
        let resource = refusal.resource.as_ref();
        let is_shown = resource.is_none_or(|resource| self.may_see(resource));
        let shown = resource.filter(|_| is_shown);

        report::Refusal {
            age_ms: self.age_ms(refusal.at),
            request: refusal.response.map(|response| response.api.to_owned()),
            error: refusal.response.map(|response| response.code.name().to_owned()),
            resource_type: resource.map(|resource| resource.kind.name().to_owned()),
            resource: shown.map(|resource| resource.name.clone()),
            partition: shown.and_then(|resource| resource.partition),
            message: refusal.message.clone().filter(|_| is_shown),
        }
    }

    /// Describe on the cluster, which the caller has, also lets ListGroups name all groups.
    fn may_see(&self, Resource { kind, name, .. }: &Resource) -> bool {
        *kind == ResourceType::Group || self.access.allows(Operation::Describe, *kind, name)
    }
}

fn positions(topics: &[Visibility]) -> Vec<u32> {
    let position = |topic: &Visibility| match topic {
        Visibility::Shown(position) => Some(*position),
        Visibility::Hidden | Visibility::Deleted => None,
    };
    topics.iter().filter_map(position).collect()
}
