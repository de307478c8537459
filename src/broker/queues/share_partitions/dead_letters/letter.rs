//! What a dead letter consists of.

use bytes::Bytes;
use ottla_coordinator::delivery::window::{Cause, DueLetters};
use ottla_coordinator::share::ShareKey;
use ottla_protocol::queue::header;
use ottla_protocol::records::batch::HEADER_BYTES;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::records::compression::Codec;
use ottla_protocol::records::record::{Header, Record};

/// The most that a letter takes beside its copy and the names of its topics and its group.
const CONTEXT_BYTES: usize = 480;

/// For one offset.
#[derive(Clone)]
pub(super) struct Letter {
    pub due: DueLetters,
    pub copy: Result<RecordCopy, Omission>,
}

#[derive(Clone)]
pub(super) struct RecordCopy {
    pub record: Record,
    pub is_transactional: bool,
}

/// Why a letter has no copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Omission {
    #[error("disabled")]
    Disabled,
    #[error("deleted")]
    Deleted,
    #[error("unreadable")]
    Unreadable,
    #[error("too large")]
    TooLarge,
}

/// What the letters of one batch have in common.
#[derive(Clone)]
pub(super) struct Origin {
    pub key: ShareKey,
    pub topic: String,
    pub letter_topic: String,
    pub now_ms: i64,
    pub is_for_compacted_topic: bool,
}

impl Letter {
    pub fn each_of(due: DueLetters) -> impl Iterator<Item = Letter> {
        due.offsets.clone().map(move |offset| Letter {
            due: DueLetters { offsets: offset..offset + 1, ..due },
            copy: Err(Omission::Disabled),
        })
    }

    pub fn offset(&self) -> i64 {
        self.due.offsets.start
    }

    pub fn copy_bytes(&self) -> usize {
        self.copy.as_ref().map_or(0, |copy| copy.record.size_bytes())
    }

    /// Why it lacks the copy that its group wants.
    pub fn missing_copy(&self) -> Option<Omission> {
        self.copy.as_ref().err().copied().filter(|why| *why != Omission::Disabled)
    }
}

impl Origin {
    /// How many of the letters fit into a batch. At least one.
    pub fn fitting(&self, letters: &[Letter], bytes_max: usize) -> usize {
        let name_bytes = 2 * (self.topic.len() + self.key.group.len()) + self.letter_topic.len();
        let context_bytes = CONTEXT_BYTES + name_bytes;
        let mut bytes = HEADER_BYTES;
        let fitting = letters.iter().take_while(|letter| {
            bytes += context_bytes + letter.copy_bytes();
            bytes <= bytes_max
        });
        fitting.count().max(1)
    }

    pub fn batch(&self, letters: &[Letter], codec: Codec) -> Bytes {
        let mut batch = BatchBuilder::new(BatchOptions {
            compression: codec.into(),
            ..BatchOptions::default()
        });
        letters.iter().for_each(|letter| batch.push(self.record(letter)));
        batch.build()
    }

    fn record(&self, letter: &Letter) -> NewRecord {
        let ShareKey { group, partition, .. } = &self.key;
        let mut record = NewRecord { timestamp_ms: self.now_ms, ..NewRecord::default() };
        if let Ok(RecordCopy { record: copy, .. }) = &letter.copy {
            record.key = copy.key.clone();
            record.value = copy.value.clone();
            // The record may be a letter itself, and must not grow with each round.
            record.headers.extend(header::of_producer(copy));
        }

        let message = match letter.due.cause {
            Cause::Rejected => "Offset rejected by client.",
            Cause::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        };
        let mut add = |key: &'static str, value: String| {
            record.headers.push(Header { key: key.into(), value: Some(value.into()) });
        };
        add(header::TOPIC, self.topic.clone());
        add(header::PARTITION, partition.to_string());
        add(header::OFFSET, letter.offset().to_string());
        add(header::GROUP, group.to_string());
        add(header::DELIVERY_COUNT, letter.due.delivery_count.to_string());
        add(header::MESSAGE, message.to_owned());
        add(header::LETTER_TOPIC, self.letter_topic.clone());
        match &letter.copy {
            Ok(copy) => add(header::TRANSACTIONAL, copy.is_transactional.to_string()),
            Err(_) => add(header::TOPIC_ID, self.key.topic.to_string()),
        }

        // A compacted topic refuses a record without a key, and deletes one without a value.
        let mut omission = letter.missing_copy();
        if self.is_for_compacted_topic && record.key.is_none() {
            record.key =
                Some(format!("{group}:{}:{partition}:{}", self.topic, letter.offset()).into());
            add(header::KEY_GENERATED, true.to_string());
            if let Err(why) = letter.copy {
                record.value = Some(Bytes::new());
                omission = Some(why);
            }
        }
        if let Some(why) = omission {
            add(header::COPY_OMITTED, why.to_string());
        }
        record
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::TopicId;
    use ottla_protocol::records::batch::Batch;

    use super::*;

    #[test]
    fn the_letter_of_a_letter_is_no_larger() {
        let key = ShareKey { group: "g".into(), topic: TopicId::ZERO, partition: 0 };
        let origin = Origin {
            key,
            topic: "dlq.t".to_owned(),
            letter_topic: "dlq.u".to_owned(),
            now_ms: 0,
            is_for_compacted_topic: false,
        };
        let letter_of = |record: Record| {
            let due = DueLetters { offsets: 7..8, delivery_count: 1, cause: Cause::Rejected };
            let copy = Ok(RecordCopy { record, is_transactional: false });
            let batch = origin.batch(&[Letter { due, copy }], Codec::None);
            Batch::parse(&batch).unwrap().records(1 << 20).next().unwrap().unwrap()
        };

        let headers = vec![Header { key: "trace".into(), value: None }].into();
        let first = letter_of(Record { headers, ..Record::default() });
        assert_eq!(first.headers.iter().len(), 9);
        assert_eq!(letter_of(first.clone()), first);
    }
}
