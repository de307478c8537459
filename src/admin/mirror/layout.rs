//! Pairs the topics of the source with their copies, by their names and their ids.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ottla_base::types::TopicId;
use ottla_client::read_topic;
use ottla_config::values::mirror::{MirrorSource, SOURCE};
use ottla_config::values::schemas;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::wire::Text;

use super::trouble::{Failed, Step, Stop};
use super::{Clusters, Patterns, matches};
use crate::cluster::PartitionId;
use crate::{Admin, Error, cluster, options};

/// The options of a copy that the mirror decides by.
const READ_OPTIONS: [&str; 4] =
    [SOURCE, "cleanup.policy", "delete.retention.ms", "retention.bytes"];

/// Kafka Streams names its repartition topics so, also those of joins by a foreign key.
const REPARTITION_TOPICS: [&str; 4] = [
    "*-repartition",
    "*-subscription-registration-topic",
    "*-subscription-response-topic",
    "*-KTABLE-FK-JOIN-SUBSCRIPTION-*-topic",
];

/// The values of a topic's options, by their names.
pub(super) type Options = BTreeMap<String, String>;

/// A partition in one of the two clusters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub topic: Text,
    /// The id for Fetch. For a topic without one, the client has made it up.
    pub topic_id: TopicId,
    pub index: i32,
    pub leader: Option<i32>,
    pub leader_epoch: i32,
}

/// A partition of the source, and its copy.
#[derive(Clone, Debug)]
pub(super) struct Link {
    pub source: Place,
    pub copy: Place,
    /// The value of the copy's `mirror.source`.
    pub option: Text,
}

/// The selected topics of one cluster.
pub(super) struct Topics {
    pub cluster_id: String,
    pub by_name: BTreeMap<String, Topic>,
}

pub(super) struct Topic {
    /// Zero if the cluster has no ids.
    pub id: TopicId,
    /// Empty while a topic of a cluster with ZooKeeper is being created.
    pub places: Vec<Place>,
    /// Read only for the topics of the copy.
    pub options: Options,
}

/// The selected topics of both clusters.
pub(super) struct Layout {
    pub source: Topics,
    pub copy: Topics,
    /// The partitions that are being copied.
    pub links: Vec<Link>,
    /// The mirrors whose source topic is not there.
    pub stopped: BTreeMap<String, Stop>,
    /// The topics of the source that have no copy yet, or more partitions than their copy.
    pub incomplete: Vec<String>,
    /// The topics of the source whose namesake is no mirror. The mirror never touches those.
    pub skipped: Vec<String>,
}

impl Place {
    pub(super) fn id(&self) -> PartitionId {
        (self.topic.to_string(), self.index)
    }

    /// Whether Kafka Streams deletes the records of this partition as soon as it has processed them.
    /// That may overtake a mirror that has caught up, and loses nothing that anybody will read.
    pub(super) fn is_purged_by_streams(&self) -> bool {
        REPARTITION_TOPICS.iter().any(|pattern| matches(pattern, &self.topic))
    }

    pub(super) fn known_leader(&self) -> Result<i32, Error> {
        self.leader.ok_or_else(|| Error::refused(ErrorCode::LeaderNotAvailable))
    }
}

impl fmt::Display for Place {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.topic, self.index)
    }
}

impl Topic {
    fn read(described: &MetadataResponseTopic) -> Topic {
        let mut places = Vec::new();
        if let Ok(topic) = read_topic(described) {
            let name = Text::new(&topic.name);
            places.extend((0..).zip(&topic.leaders).map(|(index, leader)| Place {
                topic: name.clone(),
                topic_id: topic.id,
                index,
                leader: leader.map(|node| node.0),
                leader_epoch: topic.leader_epoch(index as u32).0,
            }));
        }
        Topic { id: described.topic_id, places, options: Options::new() }
    }

    /// The value of `mirror.source`.
    pub(super) fn mirrors(&self) -> Option<&str> {
        self.options.get(SOURCE).map(String::as_str)
    }
}

impl Topics {
    /// `step` says which cluster `admin` leads to.
    pub(super) async fn read(
        admin: &Admin,
        step: Step,
        names: &Patterns,
    ) -> Result<Topics, Failed> {
        let are_plain = names.0.iter().all(|pattern| !pattern.contains('*'));
        let metadata = cluster::metadata(admin, are_plain.then_some(&names.0)).await;
        let metadata = metadata.map_err(|error| step.failed(error))?;

        let mut by_name = BTreeMap::new();
        for topic in &metadata.topics {
            let name = topic.name.as_deref().unwrap_or_default();
            let is_own = topic.is_internal || is_of_cluster(name);
            if !is_own && names.selects(name) && cluster::is_listed(topic) {
                by_name.insert(name.to_owned(), Topic::read(topic));
            }
        }

        let cluster_id = metadata.cluster_id.as_deref().unwrap_or_default().to_owned();
        Ok(Topics { cluster_id, by_name })
    }

    /// The topics of the copy's cluster, with their options.
    pub(super) async fn of_copy(copy: &Admin, names: &Patterns) -> Result<Topics, Failed> {
        let mut topics = Topics::read(copy, Step::ReadCopy, names).await?;

        let names = Vec::from_iter(topics.by_name.keys().map(String::as_str));
        let described = options::of_topics(copy, &names, Some(&READ_OPTIONS)).await;
        let mut described = described.map_err(|error| Step::ReadCopyOptions.failed(error))?;

        // A topic without options was deleted between the two requests.
        topics.by_name.retain(|name, topic| {
            let Some(options) = described.remove(name) else { return false };
            topic.options.extend(options.into_iter().map(|(key, option)| (key, option.value)));
            true
        });
        Ok(topics)
    }

    pub(super) fn mirror_names(&self) -> impl Iterator<Item = &str> {
        let mirrors = self.by_name.iter().filter(|(_, topic)| topic.mirrors().is_some());
        mirrors.map(|(name, _)| name.as_str())
    }

    pub(super) fn places(&self) -> Vec<&Place> {
        self.by_name.values().flat_map(|topic| &topic.places).collect()
    }
}

impl Layout {
    pub(super) async fn read(clusters: &Clusters, names: &Patterns) -> Result<Layout, Failed> {
        // In this order, a copy that another mirror has just created does not seem to lack its source.
        let copy = Topics::of_copy(&clusters.copy, names).await?;
        let source = Topics::read(&clusters.source, Step::ReadSource, names).await?;

        if source.cluster_id == copy.cluster_id {
            let why = format!(
                "the source and the copy are the same cluster, {}. Check --from and -b",
                source.cluster_id
            );
            return Err(Step::ReadSource.failed(Error::Conflict(why)));
        }

        let mut layout = Layout::pair(source, copy);
        let missing = layout.stopped.iter().filter(|(_, stop)| **stop == Stop::NoTopic);
        let missing = Vec::from_iter(missing.map(|(name, _)| name.clone()));
        for name in deleted_among(&clusters.source, &missing).await? {
            layout.stopped.insert(name, Stop::Deleted);
        }
        Ok(layout)
    }

    /// The mirrors whose source has been deleted. They keep their records, and hold nothing up.
    pub(super) fn deleted(&self) -> impl Iterator<Item = &String> {
        self.stopped.iter().filter(|(_, stop)| **stop == Stop::Deleted).map(|(name, _)| name)
    }

    fn pair(source: Topics, copy: Topics) -> Layout {
        let mut links = Vec::new();
        let mut stopped = BTreeMap::new();
        let mut incomplete = Vec::new();
        let mut skipped = Vec::new();

        for (name, original) in &source.by_name {
            let Some(topic) = copy.by_name.get(name) else {
                incomplete.push(name.clone());
                continue;
            };
            let Some(option) = topic.mirrors() else {
                skipped.push(name.clone());
                continue;
            };
            if let Err(stop) = check_identity(&source.cluster_id, original, option, topic) {
                stopped.insert(name.clone(), stop);
                continue;
            }

            if original.places.len() != topic.places.len() {
                incomplete.push(name.clone());
            }
            let option = Text::new(option);
            links.extend(original.places.iter().zip(&topic.places).map(|(source, copy)| Link {
                source: source.clone(),
                copy: copy.clone(),
                option: option.clone(),
            }));
        }

        // The mirrors of other clusters belong to other processes.
        for (name, topic) in &copy.by_name {
            let origin = topic.mirrors().and_then(MirrorSource::parse);
            let is_ours = origin.is_some_and(|origin| origin.cluster_id == source.cluster_id);
            if is_ours && !source.by_name.contains_key(name) {
                stopped.insert(name.clone(), Stop::NoTopic);
            }
        }
        Layout { source, copy, links, stopped, incomplete, skipped }
    }

    /// The topics of the source that have no namesake here.
    pub(super) fn absent(&self) -> impl Iterator<Item = &String> {
        self.incomplete.iter().filter(|name| !self.copy.by_name.contains_key(*name))
    }

    /// Whether each partition that the source has in `topics` is being copied, or never will be
    /// because its namesake here is no mirror.
    pub(super) fn covers(&self, topics: &Topics) -> bool {
        let linked = BTreeSet::from_iter(
            self.links.iter().map(|link| (&*link.source.topic, link.source.index)),
        );
        topics.by_name.iter().all(|(name, topic)| {
            let is_same = self.source.by_name.get(name).is_some_and(|known| known.id == topic.id);
            let is_linked = |place: &Place| linked.contains(&(name.as_str(), place.index));
            self.skipped.contains(name) || (is_same && topic.places.iter().all(is_linked))
        })
    }

    pub(super) fn linked_topics(&self) -> BTreeSet<&str> {
        self.links.iter().map(|link| link.copy.topic.as_str()).collect()
    }

    pub(super) fn source_places(&self) -> Vec<&Place> {
        self.links.iter().map(|link| &link.source).collect()
    }

    pub(super) fn copy_places(&self) -> Vec<&Place> {
        self.links.iter().map(|link| &link.copy).collect()
    }
}

/// Each cluster has its own topics with these names, so they are never copied.
pub(super) fn is_of_cluster(name: &str) -> bool {
    name.starts_with("__") || name == schemas::TOPIC
}

/// The topics among `names` that the source does not have. A list of all topics also lacks those that
/// the user may not describe, but a request by name is refused for them.
pub(super) async fn deleted_among(source: &Admin, names: &[String]) -> Result<Vec<String>, Failed> {
    if names.is_empty() {
        return Ok(Vec::new());
    }

    let metadata = cluster::metadata(source, Some(names)).await;
    let topics = metadata.map_err(|error| Step::ReadSource.failed(error))?.topics;
    let unknown = ErrorCode::UnknownTopicOrPartition.code();
    let deleted = topics.iter().filter(|topic| topic.error_code == unknown);
    Ok(deleted.filter_map(|topic| Some(topic.name.as_ref()?.to_string())).collect())
}

fn check_identity(
    cluster_id: &str,
    original: &Topic,
    option: &str,
    copy: &Topic,
) -> Result<(), Stop> {
    let origin = MirrorSource::parse(option).ok_or(Stop::OtherTopic)?;
    if origin.cluster_id != cluster_id {
        return Err(Stop::OtherCluster(origin.cluster_id));
    }

    // An upgrade of the source gives ids to topics that had none.
    let has_ids = origin.topic_id != TopicId::ZERO && original.id != TopicId::ZERO;
    if has_ids && origin.topic_id != original.id {
        return Err(Stop::OtherTopic);
    }

    let at_source = original.places.len();
    let here = copy.places.len();
    if (1..here).contains(&at_source) {
        Err(Stop::MorePartitions { at_source, here })
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: &str, id: u8, partitions: i32, mirrors: Option<(&str, u8)>) -> (String, Topic) {
        let topic_id = TopicId([id; 16]);
        let place = |index| Place {
            topic: Text::new(name),
            topic_id,
            index,
            leader: None,
            leader_epoch: 0,
        };
        let option = mirrors.map(|(cluster, id)| format!("{cluster}/{}", TopicId([id; 16])));
        let options = option.map(|option| (SOURCE.to_owned(), option)).into_iter().collect();
        (
            name.to_owned(),
            Topic { id: topic_id, places: (0..partitions).map(place).collect(), options },
        )
    }

    #[test]
    fn a_copy_is_continued_only_from_the_topic_that_it_was_made_of() {
        let originals = ["again", "foreign", "grown", "idless", "new", "plain", "upgraded"];
        let by_name = originals.map(|name| topic(name, u8::from(name != "idless"), 2, None)).into();
        let source = Topics { cluster_id: "old".to_owned(), by_name };
        let by_name = BTreeMap::from([
            topic("again", 9, 2, Some(("old", 2))),
            topic("deleted", 9, 2, Some(("old", 1))),
            topic("elsewhere", 9, 2, Some(("third", 1))),
            topic("foreign", 9, 2, Some(("third", 1))),
            topic("grown", 9, 1, Some(("old", 1))),
            topic("idless", 9, 3, Some(("old", 0))),
            topic("plain", 9, 2, None),
            topic("upgraded", 9, 2, Some(("old", 0))),
        ]);

        let layout = Layout::pair(source, Topics { cluster_id: "new".to_owned(), by_name });
        let links = Vec::from_iter(layout.links.iter().map(|link| link.copy.to_string()));
        assert_eq!(links, ["grown-0", "upgraded-0", "upgraded-1"]);
        assert_eq!(layout.incomplete, ["grown", "new"]);
        assert_eq!(layout.skipped, ["plain"]);

        let stops = [
            ("again", Stop::OtherTopic),
            ("deleted", Stop::NoTopic),
            ("foreign", Stop::OtherCluster("third".to_owned())),
            ("idless", Stop::MorePartitions { at_source: 2, here: 3 }),
        ];
        assert_eq!(layout.stopped, stops.map(|(name, stop)| (name.to_owned(), stop)).into());
    }
}
