//! Which dead letters have been sent back: a topic with one partition, beside that of the letters (decision 0093).
//!
//! **Invariant.** A letter belongs to the first claim in the journal that names it, until that
//! claim is released.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::records::record::Record;
use serde::{Deserialize, Serialize};

use super::history::{Earlier, History, OriginRun};
use super::letters::DeadLetter;
use super::{PAGE_RECORDS, Scan};
use crate::consumer::ConsumedRecord;
use crate::offsets::Position;
use crate::{CallError, Client, Topic};

/// An entry must outlast its letters.
const OPTIONS: &[(&str, &str)] =
    &[("cleanup.policy", "delete"), ("retention.ms", "-1"), ("retention.bytes", "-1")];

/// The value of a record, as JSON.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Entry {
    Claim(Claim),
    Sent {
        producer_id: i64,
    },
    /// The partition has not stored the batch, and never will. Its letters may be claimed again.
    Released {
        producer_id: i64,
    },
}

/// Letters that go back as the only batch of a producer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Claim {
    pub producer_id: i64,
    pub letter_partition: u32,
    /// Ascending.
    pub letter_offsets: Vec<Range<i64>>,
    pub topic: String,
    pub partition: u32,
    /// The end of that partition before the claim.
    pub log_end: i64,
    /// Whether its run has made sure that the records were committed.
    #[serde(default)]
    pub is_checked: bool,
    /// The records of the letters. Earlier releases have not named them.
    #[serde(default)]
    pub origins: Vec<OriginRun>,
}

/// The entries for one group.
pub struct Journal {
    name: String,
    topic: Option<Topic>,
    /// The key of an entry begins with the id of the letters' topic, because a new one has other
    /// letters at the same offsets.
    letters_id: String,
    group: String,
    read_end: i64,
    claims: Claims,
    /// The entries with other ids.
    history: History,
    /// The producer id of each claim, and the unique end of its key.
    seen_claims: BTreeSet<(i64, String)>,
}

#[derive(Default)]
pub(super) struct Claims {
    /// By the partition and the offset of a letter.
    owners: Owners<u32>,
    /// By producer id.
    pub unsent: BTreeMap<i64, Claim>,
}

/// The claims that offsets belong to, by a key and the first offset of each run.
#[derive(Default)]
pub(super) struct Owners<K>(BTreeMap<(K, i64), Owner>);

struct Owner {
    end: i64,
    producer_id: i64,
}

impl Claim {
    pub fn has(&self, letter_offset: i64) -> bool {
        let index = self.letter_offsets.partition_point(|run| run.end <= letter_offset);
        self.letter_offsets.get(index).is_some_and(|run| run.contains(&letter_offset))
    }
}

impl Journal {
    pub fn topic_name(letters: &str) -> String {
        format!("{letters}.redriven")
    }

    /// Before any entry is read.
    pub fn new(letters: &Topic, group: &str) -> Journal {
        Journal {
            name: Journal::topic_name(&letters.name),
            topic: None,
            letters_id: letters.id.to_string(),
            group: group.to_owned(),
            read_end: 0,
            claims: Claims::default(),
            history: History::default(),
            seen_claims: BTreeSet::new(),
        }
    }

    pub fn check_start(&self, log_start: i64) -> Result<(), CallError> {
        if log_start == 0 {
            return Ok(());
        }
        let why = format!(
            "topic '{}' has lost records, so it is unknown which letters were sent back. \
             Delete it to count all of them as not sent",
            self.name
        );
        Err(io::Error::other(why).into())
    }

    /// Takes the next record of its topic.
    pub fn apply(&mut self, read: &ConsumedRecord) -> Result<(), CallError> {
        let Some(key) = EntryKey::of(&read.record).filter(|key| key.group == self.group) else {
            return Ok(());
        };

        // To skip an entry could send its letters twice.
        let entry = serde_json::from_slice(read.record.value.as_deref().unwrap_or_default());
        let entry = entry.or(Err(CallError::ErrorResponse { code: ErrorCode::InvalidRecord }))?;

        // The retry of an append must not take letters that were released in between.
        if let Entry::Claim(claim) = &entry
            && !self.seen_claims.insert((claim.producer_id, key.unique.to_owned()))
        {
            return Ok(());
        }

        if key.letters_id == self.letters_id {
            self.claims.apply(entry);
        } else {
            self.history.apply(entry, read.timestamp_ms);
        }
        Ok(())
    }

    /// What became of a letter before its topic was restored. A claim since then has settled that.
    pub(super) fn earlier(&self, letter: &DeadLetter) -> Earlier {
        match self.claims.owner(letter.consumed.partition, letter.consumed.offset.0) {
            Some(_) => Earlier::Unsent,
            None => self.history.of(letter),
        }
    }

    pub async fn open<E: Env>(
        client: &mut Client<E>,
        letters: &Topic,
        group: &str,
    ) -> Result<Journal, CallError> {
        let mut journal = Journal::new(letters, group);
        let topic = client.find_topic(&journal.name).await?;
        journal.topic.clone_from(&topic);

        if let Some(topic) = &topic {
            journal.check_start(client.offset_at(topic, 0, Position::Start).await?)?;

            let end = client.offset_at(topic, 0, Position::End).await?;
            journal.read_until(client, topic, end).await?;
        }
        Ok(journal)
    }

    pub(super) fn claims(&self) -> &Claims {
        &self.claims
    }

    /// Also reads what others have appended before it. A repeated entry changes nothing.
    pub(super) async fn append<E: Env>(
        &mut self,
        client: &mut Client<E>,
        entry: &Entry,
    ) -> Result<(), CallError> {
        let prefix = format!("{}:{}", self.letters_id, self.group);
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.push(NewRecord {
            timestamp_ms: client.env.clock().wall_ms(),
            // Unique, so that compaction would remove nothing.
            key: Some(format!("{prefix}:{:x}", client.env.random_u64()).into()),
            value: Some(serde_json::to_vec(entry).expect("it has only names and numbers").into()),
            headers: Vec::new(),
        });
        let batch = batch.build();

        let topic = match self.topic.clone() {
            Some(topic) => topic,
            None => client.retry(async |client| create(client, &self.name).await).await?,
        };
        self.topic = Some(topic.clone());

        let appended = client.retry(async |client| {
            client.append(&topic, 0, batch.clone()).await.map_err(not_known_yet)
        });
        let end = appended.await? + 1;
        self.read_until(client, &topic, end).await
    }

    async fn read_until<E: Env>(
        &mut self,
        client: &mut Client<E>,
        topic: &Topic,
        end: i64,
    ) -> Result<(), CallError> {
        let mut scan = Scan::new(topic, 0, self.read_end..end);
        while let Some(page) = scan.next_records(client).await? {
            page.iter().try_for_each(|read| self.apply(read))?;
        }
        self.read_end = end;
        Ok(())
    }
}

struct EntryKey<'a> {
    letters_id: &'a str,
    group: &'a str,
    unique: &'a str,
}

impl EntryKey<'_> {
    fn of(record: &Record) -> Option<EntryKey<'_>> {
        let key = str::from_utf8(record.key.as_deref()?).ok()?;
        let (letters_id, rest) = key.split_once(':')?;
        let (group, unique) = rest.rsplit_once(':')?;
        Some(EntryKey { letters_id, group, unique })
    }
}

async fn create<E: Env>(client: &mut Client<E>, name: &str) -> Result<Topic, CallError> {
    match client.create_topic(name, 1, OPTIONS).await {
        Ok(_) | Err(CallError::ErrorResponse { code: ErrorCode::TopicAlreadyExists }) => {
            client.topic(name).await.map_err(not_known_yet)
        }
        Err(error) => Err(error),
    }
}

/// Makes it a passing error that a broker has not heard of the new journal.
fn not_known_yet(error: CallError) -> CallError {
    match error {
        CallError::ErrorResponse {
            code: ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId,
        } => CallError::ErrorResponse { code: ErrorCode::LeaderNotAvailable },
        other => other,
    }
}

impl Claims {
    /// The producer id of the claim that a letter belongs to.
    pub fn owner(&self, partition: u32, offset: i64) -> Option<i64> {
        self.owners.get(partition, offset)
    }

    pub fn is_sent(&self, partition: u32, offset: i64) -> bool {
        self.owner(partition, offset).is_some_and(|owner| !self.unsent.contains_key(&owner))
    }

    fn apply(&mut self, entry: Entry) {
        match entry {
            Entry::Claim(claim) => self.add(claim),
            Entry::Sent { producer_id } => drop(self.unsent.remove(&producer_id)),
            Entry::Released { producer_id } => self.release(producer_id),
        }
    }

    /// A claim that was sent stays.
    fn release(&mut self, producer_id: i64) {
        let Some(claim) = self.unsent.remove(&producer_id) else { return };
        for run in claim.letter_offsets {
            self.owners.remove(claim.letter_partition, &run);
        }
    }

    fn add(&mut self, mut claim: Claim) {
        let Claim { producer_id, letter_partition, .. } = claim;
        let named = claim.letter_offsets.into_iter().flatten().take(PAGE_RECORDS);
        claim.letter_offsets = self.owners.add(letter_partition, named, producer_id);
        if !claim.letter_offsets.is_empty() {
            self.unsent.insert(producer_id, claim);
        }
    }
}

impl<K: Copy + Ord> Owners<K> {
    /// The producer id of the claim.
    pub fn get(&self, key: K, offset: i64) -> Option<i64> {
        let (_, owner) = self.0.range((key, i64::MIN)..=(key, offset)).next_back()?;
        (offset < owner.end).then_some(owner.producer_id)
    }

    /// Gives a claim those of the offsets that have no owner, and returns them in order.
    pub fn add(
        &mut self,
        key: K,
        offsets: impl Iterator<Item = i64>,
        producer_id: i64,
    ) -> Vec<Range<i64>> {
        // An entry that no redrive has written may have them in any order.
        let free: BTreeSet<i64> =
            offsets.filter(|offset| self.get(key, *offset).is_none()).collect();

        let won = runs(free.into_iter());
        for run in &won {
            self.0.insert((key, run.start), Owner { end: run.end, producer_id });
        }
        won
    }

    /// `add` has returned this run.
    pub fn remove(&mut self, key: K, run: &Range<i64>) {
        self.0.remove(&(key, run.start));
    }
}

pub(super) fn runs(offsets: impl Iterator<Item = i64>) -> Vec<Range<i64>> {
    let mut runs = Vec::<Range<i64>>::new();
    for offset in offsets {
        match runs.last_mut().filter(|run| run.end == offset) {
            Some(run) => run.end += 1,
            None => runs.push(offset..offset + 1),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use ottla_base::types::{Offset, TopicId};

    use super::*;

    #[test]
    fn the_first_claim_wins_and_its_repetition_changes_nothing() {
        let claim = |producer_id, offsets: Range<i64>| {
            Entry::Claim(Claim { producer_id, letter_offsets: runs(offsets), ..Claim::default() })
        };
        let mut claims = Claims::default();
        for entry in
            [claim(7, 2..4), claim(8, 0..6), Entry::Sent { producer_id: 7 }, claim(7, 2..4)]
        {
            claims.apply(entry);
        }

        assert_eq!(claims.unsent[&8].letter_offsets, [0..2, 4..6]);
        assert_eq!(Vec::from_iter((0..9).filter(|offset| claims.is_sent(0, *offset))), [2, 3]);
        assert_eq!(claims.owner(1, 2), None);
    }

    #[test]
    fn a_repeated_claim_takes_no_letters_that_were_released_after_its_batch() {
        let letters = Topic {
            name: "dlq".to_owned(),
            id: TopicId::ZERO,
            leaders: Vec::new(),
            leader_epochs: Vec::new(),
        };
        let mut journal = Journal::new(&letters, "a:group");
        let claim = |producer_id, offsets: Range<i64>| {
            Entry::Claim(Claim { producer_id, letter_offsets: runs(offsets), ..Claim::default() })
        };

        for (unique, entry) in [
            (1, claim(7, 0..2)),
            (2, claim(8, 0..4)),
            (3, Entry::Sent { producer_id: 8 }),
            (4, Entry::Released { producer_id: 7 }),
            (2, claim(8, 0..4)),
        ] {
            let record = Record {
                key: Some(format!("{}:a:group:{unique}", letters.id).into()),
                value: Some(serde_json::to_vec(&entry).unwrap().into()),
                ..Record::default()
            };
            let read = ConsumedRecord {
                topic: "journal".into(),
                topic_id: TopicId::ZERO,
                partition: 0,
                offset: Offset(0),
                timestamp_ms: 0,
                record,
            };
            journal.apply(&read).unwrap();
        }

        let owners = [0, 1, 2, 3].map(|offset| journal.claims.owner(0, offset));
        assert_eq!(owners, [None, None, Some(8), Some(8)]);
    }
}
