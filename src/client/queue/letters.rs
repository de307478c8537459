//! Reads the dead letters of a share group that have not been sent back.

use std::collections::VecDeque;

use ottla_base::env::Env;
use ottla_base::types::TopicId;
use ottla_protocol::queue::header;
use ottla_protocol::records::record::Record;

use super::history::Earlier;
use super::journal::Journal;
use super::{Outcome, Scan, ScannedRecord};
use crate::consumer::ConsumedRecord;
use crate::offsets::{Isolation, Position};
use crate::{CallError, Client, Topic};

#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DeadLetter {
    /// In the dead-letter topic.
    pub consumed: ConsumedRecord,
    pub origin: Origin,
    /// Whether it has the key, the value and the headers of the record.
    pub has_copy: bool,
    /// Whether it was written to another dead-letter topic, whose journal may have it.
    pub(super) is_moved: bool,
    lookup: Lookup,
}

/// What is known of the record of a letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lookup {
    Pending,
    Known(Outcome),
    /// Its topic no longer has it.
    Deleted,
}

/// Why a letter with a copy is not sent back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Obstacle {
    #[error("its transaction was aborted")]
    Aborted,
    #[error("its transaction, or an earlier one of its partition, is still open")]
    Undecided,
    #[error("the record was deleted, so it is unknown whether it was committed")]
    MaybeAborted,
    #[error(
        "its letter was restored or copied, and the journal does not tell whether it was sent before that"
    )]
    MaybeSent,
}

/// Where the record was.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Origin {
    pub topic: String,
    pub partition: u32,
    pub offset: i64,
    /// Kafka and earlier releases do not name it.
    topic_id: Option<TopicId>,
}

/// The letters of one group, as far as they were written when this was opened.
pub struct DeadLetters<E: Env> {
    pub(super) client: Client<E>,
    pub(super) group: String,
    pub(super) topic: Topic,
    pub(super) journal: Journal,
    /// One for each partition that remains.
    scans: VecDeque<Scan>,
    /// The last page that `restore` has read. The next letters are often of its records.
    originals: Vec<ScannedRecord>,
    /// The last start of a log that `restore` has found above a record.
    log_start: Option<Origin>,
    assumes_committed: bool,
    assumes_unsent: bool,
}

impl DeadLetter {
    /// `None` also if it was sent back.
    pub fn unsent(read: ConsumedRecord, group: &str, journal: &Journal) -> Option<DeadLetter> {
        if journal.claims().is_sent(read.partition, read.offset.0) {
            return None;
        }
        DeadLetter::parse(read, group).filter(|letter| journal.earlier(letter) != Earlier::Sent)
    }

    /// `None` if the record is no letter of this group.
    pub(super) fn parse(mut consumed: ConsumedRecord, group: &str) -> Option<DeadLetter> {
        let headers = consumed.record.headers.clone();
        let text = |name: &str| {
            let last = headers.iter().filter(|header| header.key == name).last()?;
            String::from_utf8(last.value?.into()).ok()
        };
        if text(header::GROUP)? != group {
            return None;
        }
        let origin = Origin {
            topic: text(header::TOPIC)?,
            partition: text(header::PARTITION)?.parse().ok()?,
            offset: text(header::OFFSET)?.parse().ok()?,
            topic_id: text(header::TOPIC_ID).and_then(|id| TopicId::parse(&id)),
        };

        let record = &mut consumed.record;
        record.key.take_if(|_| text(header::KEY_GENERATED).is_some());
        let has_content = record.key.is_some()
            || record.value.is_some()
            || header::of_producer(record).next().is_some();
        let has_copy = has_content && text(header::COPY_OMITTED).is_none();

        // The letters of Kafka and of earlier releases lack this header.
        let is_plain = text(header::TRANSACTIONAL).as_deref() == Some("false");
        let lookup =
            if has_copy && is_plain { Lookup::Known(Outcome::Committed) } else { Lookup::Pending };
        let is_moved = text(header::LETTER_TOPIC).is_some_and(|first| first != *consumed.topic);
        Some(DeadLetter { consumed, origin, has_copy, is_moved, lookup })
    }

    /// `found` is at its offset, but the topic may have been created again.
    fn may_be_of(&self, found: &ConsumedRecord) -> bool {
        let own = &self.consumed.record;
        match self.origin.topic_id {
            _ if self.has_copy => own.key == found.record.key && own.value == found.record.value,
            Some(id) => id == found.topic_id,
            None => found.timestamp_ms <= self.consumed.timestamp_ms,
        }
    }

    fn set_copy(&mut self, original: &Record) {
        let record = &mut self.consumed.record;
        record.key = original.key.clone();
        record.value = original.value.clone();
        record.headers =
            Vec::from_iter(header::of_producer(original).chain(record.headers.iter())).into();
        self.has_copy = true;
    }
}

impl<E: Env> DeadLetters<E> {
    /// `None` if the dead-letter topic does not exist.
    pub async fn open(
        mut client: Client<E>,
        group: &str,
        topic: &str,
    ) -> Result<Option<DeadLetters<E>>, CallError> {
        let Some(topic) = client.find_topic(topic).await? else { return Ok(None) };
        let journal = Journal::open(&mut client, &topic, group).await?;

        let mut scans = VecDeque::new();
        for partition in 0..topic.leaders.len() as u32 {
            let start = client.offset_at(&topic, partition, Position::Start).await?;
            let end = client.offset_at(&topic, partition, Position::End).await?;
            scans.push_back(Scan::new(&topic, partition, start..end));
        }
        Ok(Some(DeadLetters {
            client,
            group: group.to_owned(),
            topic,
            journal,
            scans,
            originals: Vec::new(),
            log_start: None,
            assumes_committed: false,
            assumes_unsent: false,
        }))
    }

    /// Some more letters, perhaps none. `None` at the end.
    pub async fn next_page(&mut self) -> Result<Option<Vec<DeadLetter>>, CallError> {
        while let Some(scan) = self.scans.front_mut() {
            if let Some(page) = scan.next_records(&mut self.client).await? {
                return Ok(Some(
                    page.into_iter()
                        .filter_map(|read| DeadLetter::unsent(read, &self.group, &self.journal))
                        .collect(),
                ));
            }
            self.scans.pop_front();
        }
        Ok(None)
    }

    /// Lets a letter go back although its record may have been aborted, if its topic no longer has
    /// that record.
    pub fn assume_committed(&mut self) {
        self.assumes_committed = true;
    }

    /// Lets a letter of a restored topic go back although it may have been sent, if the journal
    /// does not tell.
    pub fn assume_unsent(&mut self) {
        self.assumes_unsent = true;
    }

    /// Gives a letter without a copy one, if its record is still in its topic. It also finds out
    /// whether that record was committed.
    pub async fn restore(&mut self, letter: &mut DeadLetter) -> Result<(), CallError> {
        if letter.lookup != Lookup::Pending {
            return Ok(());
        }
        if self.original(&letter.origin).is_none() {
            self.read_originals(&letter.origin).await?;
        }

        let found = self.original(&letter.origin).filter(|found| letter.may_be_of(&found.consumed));
        letter.lookup = found.map_or(Lookup::Deleted, |found| Lookup::Known(found.outcome));
        if let Some(found) = found.filter(|_| !letter.has_copy) {
            letter.set_copy(&found.consumed.record);
        }
        Ok(())
    }

    /// For a letter that has a copy after `restore`.
    pub fn obstacle(&self, letter: &DeadLetter) -> Option<Obstacle> {
        if !self.assumes_unsent && self.journal.earlier(letter) == Earlier::Unknown {
            return Some(Obstacle::MaybeSent);
        }

        match letter.lookup {
            Lookup::Known(Outcome::Committed) => None,
            Lookup::Known(Outcome::Aborted) => Some(Obstacle::Aborted),
            Lookup::Known(Outcome::Undecided) => Some(Obstacle::Undecided),
            Lookup::Deleted if self.assumes_committed => None,
            Lookup::Deleted | Lookup::Pending => Some(Obstacle::MaybeAborted),
        }
    }

    /// Reads a page from `origin` on, if its partition has that offset.
    async fn read_originals(&mut self, origin: &Origin) -> Result<(), CallError> {
        let Origin { ref topic, partition, offset, .. } = *origin;
        let is_deleted = |start: &Origin| {
            start.topic == *topic && start.partition == partition && offset < start.offset
        };
        if self.log_start.as_ref().is_some_and(is_deleted) {
            return Ok(());
        }

        let client = &mut self.client;
        let topic = client.find_topic(topic).await?;
        let Some(topic) = topic.filter(|topic| (partition as usize) < topic.leaders.len()) else {
            return Ok(());
        };
        let start = client.offset_at(&topic, partition, Position::Start).await?;
        if offset < start {
            self.log_start = Some(Origin { offset: start, ..origin.clone() });
            return Ok(());
        }

        // Beyond the last stable offset only the records without a transaction are decided.
        for isolation in [Isolation::ReadCommitted, Isolation::ReadUncommitted] {
            let end = client.offset_with(&topic, partition, Position::End, isolation).await?;
            if offset < end {
                let mut scan = Scan { isolation, ..Scan::new(&topic, partition, offset..end) };
                self.originals = scan.next_scanned(client).await?.unwrap_or_default();
                break;
            }
        }
        Ok(())
    }

    fn original(&self, origin: &Origin) -> Option<&ScannedRecord> {
        let offset_of = |scanned: &ScannedRecord| scanned.consumed.offset.0;
        let index = self.originals.binary_search_by_key(&origin.offset, offset_of).ok()?;
        let found = &self.originals[index];
        let ConsumedRecord { topic, partition, .. } = &found.consumed;
        (**topic == origin.topic && *partition == origin.partition).then_some(found)
    }
}
