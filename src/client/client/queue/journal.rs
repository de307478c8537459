//! Which dead letters have been sent back: a topic with one partition, beside that of the letters (decision 0093).
//!
//! **Invariant.** A letter belongs to the first claim in the journal that names it, until that claim is released.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{PAGE_RECORDS, Scan};
use crate::client::offsets::Position;
use crate::client::{CallError, Client, Topic};
use crate::env::Env;
use crate::env::clock::Clock;
use crate::protocol::error::ErrorCode;
use crate::protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use crate::protocol::records::record::Record;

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
#[derive(Clone, Debug, Serialize, Deserialize)]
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
}

/// The entries for one group.
#[doc(hidden)]
pub struct Journal {
    name: String,
    topic: Option<Topic>,
    /// Begins the keys of the group's records. With the id of the letters' topic, because a new one has other letters at the same offsets.
    key: String,
    read_end: i64,
    claims: Claims,
}

#[derive(Default)]
pub(super) struct Claims {
    /// By the partition and the first offset of a run of letters.
    owners: BTreeMap<(u32, i64), Owner>,
    /// By producer id.
    pub unsent: BTreeMap<i64, Claim>,
}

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
        let name = Journal::topic_name(&letters.name);
        let key = format!("{}:{group}", letters.id);
        Journal { name, topic: None, key, read_end: 0, claims: Claims::default() }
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
    pub fn apply(&mut self, record: &Record) -> Result<(), CallError> {
        if has_key(record, &self.key) {
            // To skip an entry could send its letters twice.
            let entry = serde_json::from_slice(record.value.as_deref().unwrap_or_default());
            self.claims
                .apply(entry.or(Err(CallError::ErrorResponse { code: ErrorCode::InvalidRecord }))?);
        }
        Ok(())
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
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.push(NewRecord {
            timestamp_ms: client.env.clock().wall_ms(),
            // Unique, so that compaction would remove nothing.
            key: Some(format!("{}:{:x}", self.key, client.env.random_u64()).into()),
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
            page.iter().try_for_each(|read| self.apply(&read.record))?;
        }
        self.read_end = end;
        Ok(())
    }
}

fn has_key(record: &Record, key: &str) -> bool {
    let whole = record.key.as_deref().and_then(|whole| str::from_utf8(whole).ok());
    whole.and_then(|whole| whole.rsplit_once(':')).is_some_and(|(own, _)| own == key)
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
        let (_, owner) =
            self.owners.range((partition, i64::MIN)..=(partition, offset)).next_back()?;
        (offset < owner.end).then_some(owner.producer_id)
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
            self.owners.remove(&(claim.letter_partition, run.start));
        }
    }

    fn add(&mut self, mut claim: Claim) {
        let Claim { producer_id, letter_partition, .. } = claim;
        if self.unsent.contains_key(&producer_id) {
            // A repetition must not take letters that were released since: its batch may be stored.
            return;
        }

        let named = claim.letter_offsets.into_iter().flatten().take(PAGE_RECORDS);
        claim.letter_offsets =
            runs(named.filter(|offset| self.owner(letter_partition, *offset).is_none()));

        for run in &claim.letter_offsets {
            self.owners.insert((letter_partition, run.start), Owner { end: run.end, producer_id });
        }
        if !claim.letter_offsets.is_empty() {
            self.unsent.insert(producer_id, claim);
        }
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
    use super::*;

    #[test]
    fn the_first_claim_wins_and_its_repetition_changes_nothing() {
        let claim = |producer_id, offsets: Range<i64>| {
            Entry::Claim(Claim {
                producer_id,
                letter_partition: 0,
                letter_offsets: runs(offsets),
                topic: "jobs".to_owned(),
                partition: 0,
                log_end: 0,
                is_checked: true,
            })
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
}
