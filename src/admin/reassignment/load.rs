//! What each broker carries before and after a plan. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::Plan;
use super::layout::Layout;
use crate::cluster::Partition;

#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    pub replicas: u64,
    pub bytes: u64,
    pub leaders: u64,
    pub led_bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub struct BrokerLoad {
    pub rack: Option<String>,
    pub before: Load,
    pub after: Load,
}

impl Load {
    fn add(&mut self, broker: i32, leader: Option<i32>, bytes: u64) {
        self.replicas += 1;
        self.bytes += bytes;

        if leader == Some(broker) {
            self.leaders += 1;
            self.led_bytes += bytes;
        }
    }
}

/// By broker. Each replica counts with the size of the largest one.
pub fn of_brokers(layout: &Layout, plan: &Plan) -> BTreeMap<i32, BrokerLoad> {
    let mut loads: BTreeMap<i32, BrokerLoad> = BTreeMap::new();
    for broker in &layout.survey.brokers {
        loads.insert(broker.id, BrokerLoad { rack: broker.rack.clone(), ..BrokerLoad::default() });
    }

    for partition in &layout.partitions {
        let bytes = layout.size(partition);
        for &broker in &partition.replicas {
            loads.entry(broker).or_default().before.add(broker, partition.leader, bytes);
        }

        let replicas = plan.replicas_of(partition);
        let is_elected = replicas != partition.replicas || plan.elected.contains(&partition.id());
        let leader = if is_elected { replicas.first().copied() } else { partition.leader };
        for &broker in replicas {
            loads.entry(broker).or_default().after.add(broker, leader, bytes);
        }
    }
    loads
}

/// The balanced topics of which one of `brokers` will still lead two partitions more than another.
pub(super) fn uneven_topics(layout: &Layout, plan: &Plan, brokers: &BTreeSet<i32>) -> Vec<String> {
    let mut uneven = Vec::new();
    for topic in layout.partitions.chunk_by(|one, other| one.topic == other.topic) {
        let leaders = topic.iter().filter_map(|partition| plan.replicas_of(partition).first());
        let mut counts: BTreeMap<i32, usize> = BTreeMap::new();
        for &leader in leaders.filter(|leader| brokers.contains(leader)) {
            *counts.entry(leader).or_default() += 1;
        }

        let most = counts.values().copied().max().unwrap_or(0);
        let least = counts.values().copied().min().filter(|_| counts.len() == brokers.len());
        let spread = most - least.unwrap_or(0);

        if spread > 1 && topic.iter().all(|partition| plan.elected.contains(&partition.id())) {
            uneven.push(topic[0].topic.clone());
        }
    }
    uneven
}

impl Plan {
    /// When the plan has been carried out.
    pub fn replicas_of<'a>(&'a self, partition: &'a Partition) -> &'a [i32] {
        let wanted = (&partition.topic, partition.index);
        match self.changes.binary_search_by(|change| (&change.topic, change.partition).cmp(&wanted))
        {
            Ok(position) => &self.changes[position].to,
            Err(_) => &partition.replicas,
        }
    }
}
