//! Reads the dead letters of a share group that have not been sent back.

use std::collections::VecDeque;

use super::Scan;
use super::journal::Journal;
use crate::client::consumer::ConsumedRecord;
use crate::client::offsets::Position;
use crate::client::{CallError, Client, Topic};
use crate::env::Env;
use crate::protocol::queue::header;
use crate::protocol::records::record::Record;
use crate::types::TopicId;

#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DeadLetter {
    /// In the dead-letter topic.
    pub consumed: ConsumedRecord,
    pub origin: Origin,
    /// Whether it has the key, the value and the headers of the record.
    pub has_copy: bool,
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
    originals: Vec<ConsumedRecord>,
}

impl DeadLetter {
    /// `None` also if it was sent back.
    #[doc(hidden)]
    pub fn unsent(read: ConsumedRecord, group: &str, journal: &Journal) -> Option<DeadLetter> {
        if journal.claims().is_sent(read.partition, read.offset.0) {
            return None;
        }
        DeadLetter::parse(read, group)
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
        Some(DeadLetter { consumed, origin, has_copy })
    }

    /// `found` is at its offset, but the topic may have been created again.
    fn may_be_of(&self, found: &ConsumedRecord) -> bool {
        match self.origin.topic_id {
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

    /// Gives a letter without a copy one, if its record is still in its topic.
    pub async fn restore(&mut self, letter: &mut DeadLetter) -> Result<(), CallError> {
        if letter.has_copy {
            return Ok(());
        }

        if self.original(&letter.origin).is_none() {
            let Origin { ref topic, partition, offset, .. } = letter.origin;
            let topic = self.client.find_topic(topic).await?;
            let Some(topic) = topic.filter(|topic| (partition as usize) < topic.leaders.len())
            else {
                return Ok(());
            };

            let start = self.client.offset_at(&topic, partition, Position::Start).await?;
            if offset < start {
                return Ok(());
            }
            let end = self.client.offset_at(&topic, partition, Position::End).await?;
            let mut scan = Scan::new(&topic, partition, offset..end);
            self.originals = scan.next_records(&mut self.client).await?.unwrap_or_default();
        }

        if let Some(original) = self.original(&letter.origin)
            && letter.may_be_of(original)
        {
            letter.set_copy(&original.record);
        }
        Ok(())
    }

    fn original(&self, origin: &Origin) -> Option<&ConsumedRecord> {
        let index =
            self.originals.binary_search_by_key(&origin.offset, |read| read.offset.0).ok()?;
        let found = &self.originals[index];
        (*found.topic == origin.topic && found.partition == origin.partition).then_some(found)
    }
}
