//! Sets and removes the replication throttle of moves, by the options that Kafka's tool uses.

use std::collections::BTreeMap;

use super::reassignments::Move;
use crate::cli::config::{self, Changes, Resource, batch};
use crate::cli::failure::Failure;
use crate::cli::partitions;
use crate::cli::refusal::failed;
use crate::cli::session::Session;
use ottla::types::cold::ColdCollect;

/// Of leaders, and of followers.
const RATES: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
pub const REPLICAS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

fn changes(keys: [&str; 2], values: [Option<String>; 2]) -> Changes {
    Changes(keys.map(str::to_owned).into_iter().zip(values).cold_collect())
}

pub async fn set(session: &mut Session, planned: &[Move], rate: i64) -> Result<(), Failure> {
    let mut topics: BTreeMap<&str, [Vec<String>; 2]> = BTreeMap::new();
    for it in planned {
        let [leaders, followers] = topics.entry(&it.topic).or_default();
        leaders.extend(it.from.iter().map(|broker| format!("{}:{broker}", it.partition)));
        followers.extend(it.added().map(|broker| format!("{}:{broker}", it.partition)));
    }
    let topics = topics.into_iter().map(|(topic, lists)| {
        (topic.to_owned(), changes(REPLICAS, lists.map(|list| Some(list.join(",")))))
    });
    batch::alter_topics(&mut session.client, &topics.collect::<Vec<_>>()).await?;
    set_rates(session, Some(rate.to_string())).await
}

pub async fn remove(session: &mut Session, planned: &[Move]) -> Result<(), Failure> {
    let mut topics: Vec<String> = planned.iter().map(|it| it.topic.clone()).collect();
    topics.dedup();
    remove_from(session, topics).await
}

pub async fn remove_all(session: &mut Session) -> Result<(), Failure> {
    let all = partitions::selected(&mut session.client, &[], "the throttle is not removed").await?;
    let topics = all.iter().filter(|it| it.index == 0).map(|it| it.topic.as_str());
    let options = batch::topic_options(&mut session.client, topics, Some(&REPLICAS)).await?;
    let throttled = options.into_iter().filter(|(_, options)| options.values().any(|it| it.is_set));
    remove_from(session, throttled.map(|(topic, _)| topic).collect()).await
}

async fn remove_from(session: &mut Session, topics: Vec<String>) -> Result<(), Failure> {
    let unset = topics.into_iter().map(|topic| (topic, changes(REPLICAS, [None, None])));
    batch::alter_topics(&mut session.client, &unset.collect::<Vec<_>>()).await?;
    set_rates(session, None).await
}

async fn set_rates(session: &mut Session, rate: Option<String>) -> Result<(), Failure> {
    let found = partitions::brokers(&mut session.client).await;
    let (_, brokers) = found.map_err(failed("the throttle is not changed"))?;
    let rates = changes(RATES, [rate.clone(), rate]);
    for node in partitions::active(&brokers) {
        config::alter(session, &Resource::of_broker(node), &rates, false).await?;
    }
    Ok(())
}
