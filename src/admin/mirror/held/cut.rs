//! Finds the most commits that can be released so that each transaction is in or out as a whole.
//!
//! A marker does not name its transaction. With transaction version 2 each end raises the producer's
//! epoch, so the epoch tells. With the older protocol only the markers' timestamps do. Ottla gives
//! all markers of a transaction the same one. Each leader of Kafka takes its own time, so markers
//! with close timestamps count as one transaction. Joining too many only delays them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::{Instant, ProducerIdAndEpoch};

use super::{Commit, Partition};

/// Two markers of a producer are joined if their timestamps differ by at most the tolerance. A
/// producer that commits all the time leaves no wide gap, so the narrower ones are tried in turn.
const TOLERANCES_MS: [u64; 6] = [100, 30, 10, 3, 1, 0];
/// A commit waits for so long for a wide gap between the later markers of its producer.
const GAP_WAIT: Duration = Duration::from_millis(100);

/// The index of a partition, and that of a commit in it.
#[derive(Clone, Copy)]
struct CommitIndex {
    partition: usize,
    commit: usize,
}

/// For each of `partitions`, how many of its first commits can be released. All that the source had
/// at `read_at` was fetched.
pub(super) fn whole_transactions(
    partitions: &[&Partition],
    read_at: Option<Instant>,
) -> Vec<usize> {
    let complete = complete_counts(partitions, read_at);
    let most = without_split_transactions(partitions, &complete, 0);

    let is_overdue = |commit: &Commit| Some(commit.received_at.after(GAP_WAIT)) <= read_at;
    let delays_too_long = |counts: &[usize]| {
        let mut all = partitions.iter().zip(counts).zip(&most);
        all.any(|((partition, count), most)| count < most && is_overdue(&partition.commits[*count]))
    };

    let mut cuts = TOLERANCES_MS
        .into_iter()
        .map(|tolerance_ms| without_split_transactions(partitions, &complete, tolerance_ms));
    cuts.find(|counts| !delays_too_long(counts)).expect("the last tolerance releases the most")
}

/// For each partition, how many of its first commits are of transactions whose markers have all come.
fn complete_counts(partitions: &[&Partition], read_at: Option<Instant>) -> Vec<usize> {
    let mut open_parts = BTreeMap::<ProducerIdAndEpoch, Vec<(usize, Option<Instant>)>>::new();
    for (index, partition) in partitions.iter().enumerate() {
        for (id, part) in &partition.open {
            let producer = ProducerIdAndEpoch { id: *id, epoch: part.epoch };
            open_parts.entry(producer).or_default().push((index, part.later_than));
        }
    }

    let is_complete = |index: usize, commit: &Commit| {
        let received_at = Some(commit.received_at);
        // An open part in the commit's own partition lies behind it, and is of a later transaction.
        let mut parts = open_parts.get(&commit.producer).into_iter().flatten();
        received_at <= read_at
            && parts.all(|(other, later_than)| *other == index || *later_than >= received_at)
    };
    let count = |(index, partition): (usize, &&Partition)| {
        partition.commits.iter().take_while(|commit| is_complete(index, commit)).count()
    };
    partitions.iter().enumerate().map(count).collect()
}

/// Lowers `counts` until no transaction has commits on both sides.
fn without_split_transactions(
    partitions: &[&Partition],
    counts: &[usize],
    tolerance_ms: u64,
) -> Vec<usize> {
    let mut transactions = transactions(partitions, tolerance_ms);
    let mut numbers =
        Vec::from_iter(partitions.iter().map(|partition| vec![0; partition.commits.len()]));
    for (number, members) in transactions.iter().enumerate() {
        members.iter().for_each(|member| numbers[member.partition][member.commit] = number);
    }

    // A commit that stays holds the rest of its transaction, and each of those all behind it.
    let mut counts = counts.to_vec();
    let staying = numbers.iter().zip(&counts).flat_map(|(numbers, count)| &numbers[*count..]);
    let mut staying = Vec::from_iter(staying.copied());
    while let Some(number) = staying.pop() {
        for CommitIndex { partition, commit } in std::mem::take(&mut transactions[number]) {
            if commit < counts[partition] {
                staying.extend(&numbers[partition][commit..counts[partition]]);
                counts[partition] = commit;
            }
        }
    }
    counts
}

/// Groups the commits that may be of one transaction. Only a group that cannot be a single one is
/// split at narrower gaps, down to `tolerance_ms`.
fn transactions(partitions: &[&Partition], tolerance_ms: u64) -> Vec<Vec<CommitIndex>> {
    let mut all = Vec::new();
    for (partition, held) in partitions.iter().enumerate() {
        all.extend((0..held.commits.len()).map(|commit| CommitIndex { partition, commit }));
    }

    let commit = |index: &CommitIndex| &partitions[index.partition].commits[index.commit];
    all.sort_by_key(|index| (commit(index).producer, commit(index).timestamp_ms));

    let are_joined = |one: &CommitIndex, next: &CommitIndex, tolerance_ms: u64| {
        let timestamps_ms = commit(one).timestamp_ms.zip(commit(next).timestamp_ms);
        commit(one).producer == commit(next).producer
            && timestamps_ms
                .is_none_or(|(one_ms, next_ms)| one_ms.abs_diff(next_ms) <= tolerance_ms)
    };
    // A transaction has one marker in each of its partitions.
    let may_be_one = |members: &[CommitIndex]| {
        let mut seen = BTreeSet::new();
        are_joined(&members[0], &members[members.len() - 1], TOLERANCES_MS[0])
            && members.iter().all(|member| seen.insert(member.partition))
    };

    let mut groups =
        Vec::from_iter(all.chunk_by(|one, next| are_joined(one, next, TOLERANCES_MS[0])));
    for narrower_ms in TOLERANCES_MS[1..].iter().filter(|ms| **ms >= tolerance_ms) {
        for members in std::mem::take(&mut groups) {
            if may_be_one(members) {
                groups.push(members);
            } else {
                groups.extend(members.chunk_by(|one, next| are_joined(one, next, *narrower_ms)));
            }
        }
    }
    groups.into_iter().map(<[CommitIndex]>::to_vec).collect()
}
