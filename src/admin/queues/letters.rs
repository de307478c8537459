//! Counts the dead letters of a queue that have not been sent back, and keeps the newest.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use ottla_base::types::Instant;
use ottla_base::types::cold::ColdCollect;
use ottla_client::queue::journal::Journal;
use ottla_client::queue::letters::DeadLetter;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::queue::header;
use ottla_protocol::records::record::{Header, Record};
use ottla_security::acl::{AclFilter, ResourceType};
use serde::Serialize;

use super::Queue;
use crate::cluster::{self, PartitionId};
use crate::logs::Logs;
use crate::options::{self, Resource, Setting};
use crate::{Admin, Error, acls, only};

pub const TOPIC_OPTION: &str = "errors.deadletterqueue.topic.name";
const ENABLING_OPTION: &str = "errors.deadletterqueue.group.enable";
const PREFIX_OPTION: &str = "errors.deadletterqueue.topic.name.prefix";
const CREATING_OPTION: &str = "errors.deadletterqueue.auto.create.topics.enable";
const NEWEST_MAX: usize = 50;
const REASON_BYTES_MAX: usize = 512;
/// The memory that the journal keeps for each byte of an entry.
const JOURNAL_GROWTH: usize = 8;

#[derive(Serialize)]
pub struct Letters {
    /// `None` if the queue writes none.
    topic: Option<String>,
    pub(super) is_complete: bool,
    newest: Vec<Letter>,
    /// For each partition of the queue.
    #[serde(skip)]
    counts: BTreeMap<PartitionId, u64>,
    /// Those of partitions in which the group has no offsets, or none that the user may see.
    #[serde(skip)]
    others: u64,
}

#[derive(Serialize)]
struct Letter {
    partition: u32,
    offset: i64,
    timestamp_ms: i64,
    origin_topic: String,
    origin_partition: u32,
    origin_offset: i64,
    attempts: Option<u32>,
    reason: Option<String>,
}

/// The name of the group's dead-letter topic, if it has one.
pub async fn topic_of(admin: &Admin, group: &str) -> Result<Option<String>, Error> {
    let settings =
        options::describe(admin, &Resource::Group(group.to_owned()), Some(&[TOPIC_OPTION])).await?;
    let name = settings.into_iter().find_map(|setting| setting.value);
    Ok(name.map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()))
}

/// Why brokers write no dead letters of `group` to `topic`, as far as the user may see.
pub async fn obstacle(admin: &Admin, group: &str, topic: &str) -> Option<String> {
    let of_broker = broker_options(admin).await.unwrap_or_default();
    let value_of = |settings: &[Setting], name: &str| {
        settings.iter().find(|setting| setting.name == name)?.value.clone()
    };

    let prefix = value_of(&of_broker, PREFIX_OPTION).unwrap_or_default();
    let creates_topic = value_of(&of_broker, CREATING_OPTION).is_some_and(|value| value == "true");
    let resource = Resource::Topic(topic.to_owned());

    let cause = match options::describe(admin, &resource, Some(&[ENABLING_OPTION])).await {
        _ if !topic.starts_with(&prefix) => {
            format!("must begin with '{prefix}' ({PREFIX_OPTION})")
        }
        Err(error) if error.is(ErrorCode::UnknownTopicOrPartition) && !creates_topic => {
            format!("does not exist. Create it with {ENABLING_OPTION}=true")
        }
        Ok(settings)
            if value_of(&settings, ENABLING_OPTION).is_some_and(|value| value != "true") =>
        {
            format!("needs {ENABLING_OPTION}=true")
        }
        _ => return None,
    };
    Some(format!(
        "queue '{group:.255}' stands still at a record that it gives up, because its dead-letter \
         topic '{topic}' {cause}"
    ))
}

async fn broker_options(admin: &Admin) -> Result<Vec<Setting>, Error> {
    let broker = Resource::Broker(only(cluster::active_ids(admin).await?)?);
    options::describe(admin, &broker, Some(&[PREFIX_OPTION, CREATING_OPTION])).await
}

/// The topics that a redrive may write to although its operator has named none: those of the
/// queue, in a cluster where every user may write to them anyway.
///
/// `None` in a cluster with ACLs. There a user who may only describe a topic can subscribe the
/// group to it, and write letters that name it.
pub async fn implied_targets(admin: &Admin, queue: &Queue) -> Result<Option<Vec<String>>, Error> {
    let few = AclFilter { resource_type: ResourceType::Cluster, ..acls::ALL };
    match acls::describe(admin, &[few]).await {
        Err(error) if error.is(ErrorCode::SecurityDisabled) => Ok(Some(queue.topics())),
        Err(error) if error.is(ErrorCode::ClusterAuthorizationFailed) => Ok(None),
        described => described.map(|_| None),
    }
}

/// Prepares a record of `topic` for a topic with another name, and so with another journal.
///
/// A letter of Kafka or of an earlier release does not name the topic that it was written to, so a
/// redrive would take its copy for a new letter. Other records stay as they are.
pub fn name_first_topic(record: &mut Record, topic: &str) {
    let has = |name: &str| record.headers.iter().any(|header| header.key == name);
    let is_letter =
        [header::GROUP, header::TOPIC, header::PARTITION, header::OFFSET].into_iter().all(has);
    if !is_letter || has(header::LETTER_TOPIC) {
        return;
    }

    let mut headers = record.headers.to_vec();
    let value = Some(Bytes::copy_from_slice(topic.as_bytes()));
    headers.push(Header { key: header::LETTER_TOPIC.into(), value });
    record.headers = headers.into();
}

impl Letters {
    pub(super) fn new(topic: Option<String>, queue: &Queue) -> Letters {
        let counts = queue.progress.keys().map(|id| (id.clone(), 0)).cold_collect();
        Letters { topic, is_complete: false, newest: Vec::new(), counts, others: 0 }
    }

    pub(super) fn topic(&self) -> Option<&str> {
        self.topic.as_deref()
    }

    pub(super) fn count(&self, id: &PartitionId) -> Option<u64> {
        self.counts.get(id).copied().filter(|_| self.is_complete)
    }

    pub(super) fn count_others(&self) -> Option<u64> {
        self.is_complete.then_some(self.others)
    }

    pub(super) async fn read(
        &mut self,
        admin: &Admin,
        group: &str,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let Some(name) = self.topic.clone() else { return Ok(()) };
        let entries = (Journal::topic_name(&name), 0);
        let mut logs = Logs::open(admin, &[name.clone(), entries.0.clone()], deadline).await?;
        let Some(topic) = logs.topics.get(&name).cloned() else { return Ok(()) };

        let mut journal = Journal::new(&topic, group);
        if logs.topics.contains_key(&entries.0) {
            let all = logs.range(&entries)?;
            journal.check_start(all.start)?;
            logs.read(&entries, all, &mut |entry| {
                admin.charge(JOURNAL_GROWTH * entry.record.size_bytes())?;
                journal.apply(&entry)?;
                Ok(ControlFlow::Continue(()))
            })
            .await?;
        }

        for index in 0..topic.leaders.len() as i32 {
            let id = (name.clone(), index);
            let all = logs.range(&id)?;
            logs.read(&id, all, &mut |read| {
                if let Some(letter) = DeadLetter::unsent(read, group, &journal) {
                    self.include(letter);
                }
                Ok(ControlFlow::Continue(()))
            })
            .await?;
        }
        Ok(())
    }

    fn include(&mut self, DeadLetter { consumed, origin, .. }: DeadLetter) {
        let Some(count) = self.counts.get_mut(&(origin.topic.clone(), origin.partition as i32))
        else {
            self.others += 1;
            return;
        };
        *count += 1;

        let text = |name: &str| {
            let value =
                consumed.record.headers.iter().filter(|header| header.key == name).last()?.value?;
            Some(String::from_utf8_lossy(&value[..value.len().min(REASON_BYTES_MAX)]).into_owned())
        };
        let letter = Letter {
            partition: consumed.partition,
            offset: consumed.offset.0,
            timestamp_ms: consumed.timestamp_ms,
            origin_topic: origin.topic,
            origin_partition: origin.partition,
            origin_offset: origin.offset,
            attempts: text(header::DELIVERY_COUNT).and_then(|count| count.parse().ok()),
            reason: text(header::MESSAGE),
        };

        let place = self.newest.partition_point(|other| other.timestamp_ms > letter.timestamp_ms);
        self.newest.insert(place, letter);
        self.newest.truncate(NEWEST_MAX);
    }
}
