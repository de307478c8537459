//! Assigns partitions to the members of a group, as Kafka's range assignor does. Also encodes subscriptions
//! and assignments, which are opaque fields of JoinGroup and SyncGroup. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_protocol::messages::consumer_protocol_assignment::{self, ConsumerProtocolAssignment};
use ottla_protocol::messages::consumer_protocol_subscription::ConsumerProtocolSubscription;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{DecodeError, EncodeError, Message, Text};

use super::Assignment;

/// The name of this assignor in JoinGroup.
pub const RANGE: &str = "range";

const VERSION: i16 = 0;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscriber {
    pub member_id: Text,
    pub instance_id: Option<Text>,
    pub topics: BTreeSet<String>,
}

pub fn encode_subscription(topics: &[String]) -> Result<Bytes, EncodeError> {
    let topics = topics.iter().map(|name| Text::new(name)).collect();
    encode(&ConsumerProtocolSubscription { topics, ..ConsumerProtocolSubscription::default() })
}

pub fn decode_subscription(bytes: &Bytes) -> Result<BTreeSet<String>, DecodeError> {
    let subscription: ConsumerProtocolSubscription = decode(bytes)?;
    Ok(subscription.topics.iter().map(|name| name.as_str().to_owned()).cold_collect())
}

pub fn encode_assignment(assignment: &Assignment) -> Result<Bytes, EncodeError> {
    let topic =
        |(name, partitions): (&String, &Vec<u32>)| consumer_protocol_assignment::TopicPartition {
            topic: Text::new(name),
            partitions: partitions.iter().map(|&partition| partition as i32).collect(),
        };
    let assigned_partitions = assignment.iter().map(topic).collect();
    encode(&ConsumerProtocolAssignment { assigned_partitions, user_data: None })
}

/// The assignment of a member without partitions may be empty bytes.
pub fn decode_assignment(bytes: &Bytes) -> Result<Assignment, DecodeError> {
    if bytes.is_empty() {
        return Ok(Assignment::new());
    }
    let assignment: ConsumerProtocolAssignment = decode(bytes)?;
    let topic = |topic: &consumer_protocol_assignment::TopicPartition| {
        let partitions = topic.partitions.iter().map(|&partition| partition as u32);
        (topic.topic.as_str().to_owned(), partitions.collect())
    };
    Ok(assignment.assigned_partitions.iter().map(topic).cold_collect())
}

fn encode<M: Message>(message: &M) -> Result<Bytes, EncodeError> {
    let mut writer = Writer::new();
    writer.put("version", &VERSION)?;
    message.encode(&mut writer, VERSION)?;
    Ok(writer.finish().to_bytes())
}

/// Newer versions add fields at the end, which are ignored.
fn decode<M: Message>(bytes: &Bytes) -> Result<M, DecodeError> {
    let mut reader = Reader::new(bytes.clone());
    let version = reader.get::<i16>("version")?;
    M::decode(&mut reader, version.min(*M::VERSIONS.end()))
}

/// Assigns each topic separately: its subscribers get ranges of equal length, in order, and the first ones
/// may get one partition more.
pub fn assign_ranges(
    members: &[Subscriber],
    partition_counts: &BTreeMap<String, u32>,
) -> BTreeMap<Text, Assignment> {
    let mut all: BTreeMap<Text, Assignment> =
        members.iter().map(|member| (member.member_id.clone(), Assignment::new())).cold_collect();
    for (topic, &count) in partition_counts {
        let mut subscribers: Vec<&Subscriber> =
            members.iter().filter(|member| member.topics.contains(topic)).collect();
        // Static members come first. They are sorted by instance id, so that they keep their partitions
        // after a restart.
        subscribers
            .cold_sort_by_key(|it| (it.instance_id.is_none(), &it.instance_id, &it.member_id));
        let (count_each, mut more) = match subscribers.len() as u32 {
            0 => continue,
            len => (count / len, count % len),
        };
        let mut next = 0;
        for subscriber in subscribers {
            let end = next + count_each + u32::from(more > 0);
            more = more.saturating_sub(1);
            if end > next {
                let assigned = all.get_mut(&subscriber.member_id).expect("every member has one");
                assigned.insert(topic.clone(), (next..end).collect());
            }
            next = end;
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: &'static str, instance: Option<&'static str>, topics: &[&str]) -> Subscriber {
        Subscriber {
            member_id: Text::from(id),
            instance_id: instance.map(Text::from),
            topics: topics.iter().map(|&name| name.to_owned()).collect(),
        }
    }

    #[test]
    fn the_first_members_get_one_more_and_every_partition_has_one_owner() {
        let members = [member("b", None, &["t", "u"]), member("a", None, &["t"])];
        let counts = BTreeMap::from([("t".to_owned(), 5), ("u".to_owned(), 2)]);
        let all = assign_ranges(&members, &counts);
        assert_eq!(all["a"], Assignment::from([("t".to_owned(), vec![0, 1, 2])]));
        let both = Assignment::from([("t".to_owned(), vec![3, 4]), ("u".to_owned(), vec![0, 1])]);
        assert_eq!(all["b"], both);
    }

    #[test]
    fn static_members_come_first_and_late_ones_may_get_nothing() {
        let members = [member("a", None, &["t"]), member("z", Some("i"), &["t"])];
        let all = assign_ranges(&members, &BTreeMap::from([("t".to_owned(), 1)]));
        assert_eq!((all["z"].len(), all["a"].len()), (1, 0));
    }

    #[test]
    fn what_members_write_reads_back() {
        let assignment = Assignment::from([("t".to_owned(), vec![1, 2])]);
        let bytes = encode_assignment(&assignment).unwrap();
        assert_eq!(decode_assignment(&bytes).unwrap(), assignment);
        assert_eq!(decode_assignment(&Bytes::new()).unwrap(), Assignment::new());
        let bytes = encode_subscription(&["t".to_owned()]).unwrap();
        assert_eq!(decode_subscription(&bytes).unwrap(), BTreeSet::from(["t".to_owned()]));
        let newer = [&9i16.to_be_bytes()[..], &bytes[2..], &[0; 20]].concat();
        assert!(decode_subscription(&newer.into()).unwrap().contains("t"));
        assert!(decode_subscription(&Bytes::from_static(&[0])).is_err());
    }
}
