//! What the journal says of earlier dead-letter topics with the same name. Pure.
//!
//! `ottla restore --topic` brings letters back with another topic id, and at other offsets. Such a
//! letter is known by what stays: the place of its record, and the time at which it was given up.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::PAGE_RECORDS;
use super::journal::{Claim, Entry, Owners};
use super::letters::DeadLetter;

/// Records that follow each other in the partition of a claim, and were given up at once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OriginRun {
    /// That of their letters.
    time_ms: i64,
    offsets: Range<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Earlier {
    Unsent,
    Sent,
    /// Its run was interrupted, its claim may be one that does not name its records, or it comes
    /// from a topic with another journal.
    Unknown,
}

#[derive(Default)]
pub(super) struct History {
    /// By the topic and the partition of the records.
    partitions: BTreeMap<Place, PartitionHistory>,
    /// By producer id.
    unsent: BTreeMap<i64, UnsentClaim>,
}

type Place = (String, u32);

#[derive(Default)]
struct PartitionHistory {
    /// By the time of a letter, and the offset of its record.
    owners: Owners<i64>,
    /// The time of the last claim of an earlier release, which names only the offsets of letters.
    unnamed_until_ms: Option<i64>,
}

struct UnsentClaim {
    place: Place,
    origins: Vec<OriginRun>,
}

impl OriginRun {
    pub fn of(letters: &[DeadLetter]) -> Vec<OriginRun> {
        let mut runs = Vec::<OriginRun>::new();
        for letter in letters {
            let time_ms = letter.consumed.timestamp_ms;
            let offset = letter.origin.offset;
            let end = offset.saturating_add(1);
            match runs.last_mut().filter(|run| run.time_ms == time_ms && run.offsets.end == offset)
            {
                Some(run) => run.offsets.end = end,
                None => runs.push(OriginRun { time_ms, offsets: offset..end }),
            }
        }
        runs
    }
}

impl History {
    pub fn of(&self, letter: &DeadLetter) -> Earlier {
        let place = (letter.origin.topic.clone(), letter.origin.partition);
        match self.find(&place, letter.consumed.timestamp_ms, letter.origin.offset) {
            Earlier::Unsent if letter.is_moved => Earlier::Unknown,
            found => found,
        }
    }

    /// `time_ms` is that of the entry.
    pub fn apply(&mut self, entry: Entry, time_ms: i64) {
        match entry {
            Entry::Claim(claim) => self.add(claim, time_ms),
            Entry::Sent { producer_id } => drop(self.unsent.remove(&producer_id)),
            Entry::Released { producer_id } => self.release(producer_id),
        }
    }

    fn find(&self, place: &Place, time_ms: i64, offset: i64) -> Earlier {
        let Some(history) = self.partitions.get(place) else { return Earlier::Unsent };
        match history.owners.get(time_ms, offset) {
            Some(owner) if self.unsent.contains_key(&owner) => Earlier::Unknown,
            Some(_) => Earlier::Sent,
            None if Some(time_ms) <= history.unnamed_until_ms => Earlier::Unknown,
            None => Earlier::Unsent,
        }
    }

    fn add(&mut self, claim: Claim, claimed_ms: i64) {
        let Claim { producer_id, topic, partition, origins, .. } = claim;
        let place = (topic, partition);
        let history = self.partitions.entry(place.clone()).or_default();
        if origins.is_empty() {
            history.unnamed_until_ms = history.unnamed_until_ms.max(Some(claimed_ms));
        }

        let mut won = Vec::new();
        let mut count_max = PAGE_RECORDS;
        for OriginRun { time_ms, offsets } in origins {
            let named = Vec::from_iter(offsets.take(count_max));
            count_max -= named.len();

            let runs = history.owners.add(time_ms, named.into_iter(), producer_id);
            won.extend(runs.into_iter().map(|offsets| OriginRun { time_ms, offsets }));
        }
        if !won.is_empty() {
            self.unsent.insert(producer_id, UnsentClaim { place, origins: won });
        }
    }

    fn release(&mut self, producer_id: i64) {
        let Some(claim) = self.unsent.remove(&producer_id) else { return };
        let history = self.partitions.get_mut(&claim.place).expect("its claim has added it");
        for run in claim.origins {
            history.owners.remove(run.time_ms, &run.offsets);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Earlier::{Sent, Unknown, Unsent};
    use super::*;

    fn claim(producer_id: i64, origins: Option<OriginRun>) -> Entry {
        let origins = Vec::from_iter(origins);
        Entry::Claim(Claim { producer_id, topic: "jobs".to_owned(), origins, ..Claim::default() })
    }

    fn find(history: &History, time_ms: i64, offset: i64) -> Earlier {
        history.find(&("jobs".to_owned(), 0), time_ms, offset)
    }

    #[test]
    fn a_letter_is_sent_if_the_first_claim_of_its_record_and_its_time_was() {
        let at_noon = |offsets| Some(OriginRun { time_ms: 12, offsets });
        let mut history = History::default();
        for entry in [
            claim(1, at_noon(0..1)),
            claim(2, at_noon(1..2)),
            claim(3, at_noon(0..3)),
            Entry::Released { producer_id: 2 },
            Entry::Sent { producer_id: 3 },
        ] {
            history.apply(entry, 20);
        }

        let at_offsets = [0, 1, 2, 3].map(|offset| find(&history, 12, offset));
        assert_eq!(at_offsets, [Unknown, Unsent, Sent, Unsent]);
        assert_eq!(find(&history, 13, 2), Unsent, "the record was given up a second time");
    }

    #[test]
    fn a_claim_that_names_no_records_may_have_any_letter_that_is_not_newer() {
        let mut history = History::default();
        history.apply(claim(1, None), 20);

        assert_eq!([20, 21].map(|time_ms| find(&history, time_ms, 5)), [Unknown, Unsent]);
    }
}
