//! The throttle of moves, by the options that Kafka's tool uses: brokers have rates, and topics list the replicas
//! that the rates apply to.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::ColdCollect;
use ottla_protocol::error::ErrorCode;

use super::{Move, Report, running};
use crate::options::{self, Changes};
use crate::words::joined;
use crate::{Admin, Error, cluster};

/// Of leaders, and of followers.
pub const REPLICAS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];
pub(super) const BROKER_RATES: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
const DISK_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

/// The longest value of an option.
const LIST_BYTES_MAX: usize = i16::MAX as usize;

/// In bytes a second, for each broker. `None` leaves a rate as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    pub between_brokers: Option<i64>,
    pub between_disks: Option<i64>,
}

impl Rates {
    /// One rate for each kind of copy that `changes` make.
    pub fn of(changes: &[Move], rate: Option<i64>) -> Rates {
        Rates {
            between_brokers: rate
                .filter(|_| changes.iter().any(|change| !change.added().is_empty())),
            between_disks: rate
                .filter(|_| changes.iter().any(|change| !change.log_dirs.is_empty())),
        }
    }

    pub(super) fn keys(self) -> Vec<&'static str> {
        self.values().map(|(key, _)| key).collect()
    }

    fn options(self) -> Changes {
        self.values().map(|(key, rate)| (key.to_owned(), Some(rate.to_string()))).cold_collect()
    }

    fn values(self) -> impl Iterator<Item = (&'static str, i64)> {
        let of_brokers = BROKER_RATES.map(|key| (key, self.between_brokers));
        let all = of_brokers.into_iter().chain([(DISK_RATE, self.between_disks)]);
        all.filter_map(|(key, rate)| Some((key, rate?)))
    }
}

/// Throttles `planned`, and all moves that are under way.
pub async fn set(
    admin: &Admin,
    planned: &[Move],
    rates: Rates,
    report: &mut Report,
) -> Result<(), Error> {
    if rates.between_brokers.is_some() {
        let mut changes = running::between_brokers(admin).await?;
        changes.extend_from_slice(planned);
        options::alter_topics(admin, &replica_lists(&changes)).await?;
    }

    alter_brokers(admin, &rates.options(), report).await
}

/// The throttled replicas of one topic.
#[derive(Default)]
struct Lists {
    leaders: BTreeSet<String>,
    followers: BTreeSet<String>,
}

fn replica_lists(changes: &[Move]) -> Vec<(String, Changes)> {
    let mut topics: BTreeMap<&str, Lists> = BTreeMap::new();
    for change in changes.iter().filter(|change| !change.added().is_empty()) {
        let entry = |broker: &i32| entry(change, *broker);
        let lists = topics.entry(&change.topic).or_default();
        lists.leaders.extend(change.from.iter().map(entry));
        lists.followers.extend(change.added().iter().map(entry));
    }

    let value = |entries: BTreeSet<String>| {
        let list = joined(entries);
        Some(if list.len() > LIST_BYTES_MAX { "*".to_owned() } else { list })
    };
    let lists = topics.into_iter().map(|(topic, lists)| {
        let values = [value(lists.leaders), value(lists.followers)];
        let options: Changes = REPLICAS.map(str::to_owned).into_iter().zip(values).cold_collect();
        (topic.to_owned(), options)
    });
    lists.collect()
}

/// Whether a list names a replica that `planned` add. `*` is somebody's standing rule, and does not count.
pub(super) async fn is_set_for(admin: &Admin, planned: &[Move]) -> Result<bool, Error> {
    let mut names: Vec<&str> = planned.iter().map(|change| change.topic.as_str()).collect();
    names.dedup();
    let topics = match options::of_topics(admin, &names, Some(&REPLICAS)).await {
        // Such a user could not remove a throttle either.
        Err(error) if error.is(ErrorCode::TopicAuthorizationFailed) => return Ok(false),
        topics => topics?,
    };

    Ok(planned.iter().any(|change| {
        let added: Vec<String> =
            change.added().iter().map(|&broker| entry(change, broker)).collect();
        let mut lists = topics.get(&change.topic).into_iter().flatten();
        lists.any(|(_, list)| {
            list.value.split(',').any(|listed| added.iter().any(|entry| entry == listed))
        })
    }))
}

fn entry(change: &Move, broker: i32) -> String {
    format!("{}:{broker}", change.partition)
}

/// Removes the lists that `set` has made for `planned`, and the rates with these keys.
pub(super) async fn remove(
    admin: &Admin,
    planned: &[Move],
    keys: &[&str],
    report: &mut Report,
) -> Result<(), Error> {
    let topics: Vec<String> = replica_lists(planned).into_iter().map(|(topic, _)| topic).collect();
    remove_lists(admin, &topics).await?;
    alter_brokers(admin, &unset(keys), report).await
}

pub async fn remove_all(admin: &Admin, report: &mut Report) -> Result<(), Error> {
    let metadata = cluster::metadata(admin, None).await?;
    let names: Vec<&str> =
        metadata.topics.iter().filter_map(|topic| topic.name.as_deref()).collect();

    let mut throttled = options::of_topics(admin, &names, Some(&REPLICAS)).await?;
    throttled.retain(|_, lists| lists.values().any(|list| list.is_set));
    remove_from(admin, &Vec::from_iter(throttled.into_keys()), report).await
}

/// Removes the lists of these topics, and all rates.
pub async fn remove_from(
    admin: &Admin,
    topics: &[String],
    report: &mut Report,
) -> Result<(), Error> {
    remove_lists(admin, topics).await?;

    let mut rates = unset(&BROKER_RATES);
    rates.insert(DISK_RATE.to_owned(), None);
    alter_brokers(admin, &rates, report).await
}

fn unset(keys: &[&str]) -> Changes {
    keys.iter().map(|&key| (key.to_owned(), None)).cold_collect()
}

async fn remove_lists(admin: &Admin, topics: &[String]) -> Result<(), Error> {
    let changes: Vec<_> = topics.iter().map(|topic| (topic.clone(), unset(&REPLICAS))).collect();
    options::alter_topics(admin, &changes).await
}

/// Also the stopped brokers, which would otherwise come back with an old rate.
async fn alter_brokers(admin: &Admin, changes: &Changes, report: &mut Report) -> Result<(), Error> {
    if changes.is_empty() {
        return Ok(());
    }

    for broker in cluster::describe(admin).await?.brokers {
        let node = broker.id;
        match admin.retry(|| options::alter_registered_broker(admin, node, changes)).await {
            Err(error) if broker.is_fenced && !error.is_transient() => {
                report
                    .warnings
                    .push(format!("broker {node} is down, and keeps its throttle: {error}"));
            }
            outcome => outcome?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_names_who_sends_and_who_receives_unless_it_is_too_long() {
        let lists = |count: i32| {
            let change =
                |partition| Move { partition, from: vec![1, 2], to: vec![2, 3], ..Move::default() };
            let (_, options) = replica_lists(&Vec::from_iter((0..count).map(change))).remove(0);
            REPLICAS.map(|key| options[key].clone().unwrap())
        };

        assert_eq!(lists(2), ["0:1,0:2,1:1,1:2", "0:3,1:3"]);
        assert_eq!(lists(5000), ["*", "*"]);
    }
}
