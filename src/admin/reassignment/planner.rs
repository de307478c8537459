//! Decides where replicas go. Pure, with its submodules.
//!
//! A plan first does what is required: it empties the drained brokers, and sets replication factors. A balance then
//! spreads each partition over the racks, and `balance` evens out the load. The same cluster gives the same plan.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ottla_base::types::cold::ColdSort;

use self::model::{Duty, Model, Scope};

mod balance;
mod model;
#[cfg(test)]
mod tests;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Placement {
    /// Topics are numbered from 0.
    pub topic: usize,
    /// The first is the preferred leader.
    pub replicas: Vec<i32>,
    pub bytes: u64,
    /// A partition that may not change still counts for the load of its brokers.
    pub may_change: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Broker {
    pub rack: Option<String>,
    pub role: Role,
}

/// In the order in which brokers keep their replica when a replication factor is lowered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    /// It may get replicas.
    Target,
    /// It keeps what it has, and gets nothing.
    LeftOut,
    /// It must end without replicas.
    Drained,
}

/// What a plan does beside emptying the drained brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aim {
    Drain,
    ReplicationFactor(usize),
    Balance,
    BalanceLeaders,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct TooFewBrokers {
    /// The position of the partition that needs more.
    pub partition: usize,
}

/// The replicas of each partition, in the order of `partitions`. `brokers` has every broker that they name.
pub(super) fn plan(
    partitions: &[Placement],
    brokers: &BTreeMap<i32, Broker>,
    aim: Aim,
) -> Result<Vec<Vec<i32>>, TooFewBrokers> {
    let mut model = Model::new(partitions, brokers);

    // The small ones come last, and fill the gaps.
    let mut order: Vec<usize> = (0..partitions.len()).collect();
    order.retain(|&partition| partitions[partition].may_change);
    order.cold_sort_by_key(|&partition| Reverse(partitions[partition].bytes));

    for &partition in &order {
        if let Aim::ReplicationFactor(count) = aim {
            resize(&mut model, partition, count)?;
        }
        replace_drained(&mut model, partition)?;
        if aim == Aim::Balance {
            spread_over_racks(&mut model, partition);
        }
    }

    match aim {
        Aim::Balance => balance::run(&mut model, &[Duty::Replica, Duty::Leader]),
        Aim::BalanceLeaders => balance::run(&mut model, &[Duty::Leader]),
        Aim::Drain | Aim::ReplicationFactor(_) => {
            // Only partitions that have lost their leader choose a new one.
            for &partition in &order {
                if model.ids(partition).first() == partitions[partition].replicas.first() {
                    model.pin(partition);
                }
            }
            balance::run(&mut model, &[Duty::Leader]);
        }
    }

    let planned = partitions.iter().enumerate().map(|(partition, before)| {
        let after = model.ids(partition);
        if differs(&before.replicas, &after) { after } else { before.replicas.clone() }
    });
    Ok(planned.collect())
}

/// Another order of the followers is not worth a move.
fn differs(before: &[i32], after: &[i32]) -> bool {
    before.first() != after.first()
        || before.len() != after.len()
        || before.iter().any(|broker| !after.contains(broker))
}

fn resize(model: &mut Model<'_>, partition: usize, count: usize) -> Result<(), TooFewBrokers> {
    let topic = model.topic_of(partition);

    while model.replicas(partition).len() > count {
        let mut replicas = model.replicas(partition).to_vec();
        let worst = (0..replicas.len()).max_by_key(|&position| {
            let broker = replicas[position];
            let crowd = model.in_rack_of(partition, broker, None);
            let is_follower = position > 0;
            let of_topic = model.load(Duty::Replica, topic, broker).count;
            (model.role(broker), crowd, is_follower, of_topic, weight(model, partition, broker))
        });
        replicas.remove(worst.expect("there are more replicas than wanted"));
        model.assign(partition, replicas);
    }

    while model.replicas(partition).len() < count {
        let added = best_target(model, partition, None).ok_or(TooFewBrokers { partition })?;
        model.assign(partition, [model.replicas(partition), &[added]].concat());
    }
    Ok(())
}

fn replace_drained(model: &mut Model<'_>, partition: usize) -> Result<(), TooFewBrokers> {
    for position in 0..model.replicas(partition).len() {
        let from = model.replicas(partition)[position];
        if model.role(from) == Role::Drained {
            let to =
                best_target(model, partition, Some(from)).ok_or(TooFewBrokers { partition })?;
            model.hand_over(Duty::Replica, partition, from, to);
        }
    }
    Ok(())
}

fn spread_over_racks(model: &mut Model<'_>, partition: usize) {
    // The preferred leader stays: if its rack is crowded, a follower is there, too.
    let better_place = |model: &Model<'_>| {
        model.replicas(partition).iter().skip(1).rev().find_map(|&from| {
            let crowd = |broker| model.in_rack_of(partition, broker, Some(from));
            if crowd(from) == 0 {
                return None;
            }

            let to = best_target(model, partition, Some(from))?;
            (crowd(to) < crowd(from)).then_some((from, to))
        })
    };

    while let Some((from, to)) = better_place(model) {
        model.hand_over(Duty::Replica, partition, from, to);
    }
}

/// The broker for one more replica, or for the one on `from`.
fn best_target(model: &Model<'_>, partition: usize, from: Option<usize>) -> Option<usize> {
    let replicas = model.replicas(partition);
    let free = model.targets().iter().copied().filter(|broker| !replicas.contains(broker));

    free.min_by_key(|&broker| {
        let of_topic = model.load(Duty::Replica, model.topic_of(partition), broker).count;
        (model.in_rack_of(partition, broker, from), of_topic, weight(model, partition, broker))
    })
}

/// How full a broker is. Bytes matter only for a partition that has some.
fn weight(model: &Model<'_>, partition: usize, broker: usize) -> u64 {
    let load = model.load(Duty::Replica, Scope::ALL, broker);
    if model.bytes(partition) < balance::BYTES_NEGLIGIBLE { load.count } else { load.bytes }
}
