//! Tells a gap in a producer's sequences from one that this broker has just caused (decision 0035). Pure.
//!
//! The reason for a refusal may pass between two pipelined batches, as when this broker becomes the leader. The second
//! one is then out of order. On that error librdkafka takes a new epoch and sends all open batches under it, also
//! those that a former leader has stored. So the second batch gets an error that only asks for a retry.

use std::collections::BTreeMap;

use ottla_base::types::{ProducerIdAndEpoch, TopicIdPartition};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::batch::{BatchHeader, sequence_plus};

/// With more, all are forgotten: those of partitions that have moved away would otherwise stay for ever.
const PARTITIONS_MAX: usize = 1024;

/// For each partition the last batch of one connection, if it was refused and will be sent again.
#[derive(Debug, Default)]
pub(crate) struct Refusals(BTreeMap<TopicIdPartition, Sequences>);

#[derive(Clone, Copy, Debug)]
pub(super) struct Sequences {
    producer: ProducerIdAndEpoch,
    first: i32,
    end: i32,
}

impl Sequences {
    /// `None` unless the batch is only idempotent. A transaction is aborted with its epoch, so it has no duplicates.
    pub fn of(records: &[u8]) -> Option<Sequences> {
        let header = BatchHeader::parse(records).ok()?;
        let id = header.producer_id()?;
        let first = header.base_sequence();

        (first >= 0 && !header.is_transactional()).then(|| Sequences {
            producer: ProducerIdAndEpoch { id, epoch: header.producer_epoch() },
            first,
            end: sequence_plus(first, header.offset_count()),
        })
    }
}

impl Refusals {
    /// To be called with the result of each append, in the order of the connection. Returns the code for the producer.
    pub(super) fn on_batch(
        &mut self,
        partition: TopicIdPartition,
        batch: Sequences,
        code: ErrorCode,
    ) -> ErrorCode {
        let refused = self.0.remove(&partition);
        let follows_refused = refused.is_some_and(|refused| {
            refused.producer == batch.producer && refused.end == batch.first
        });
        let code = match code {
            ErrorCode::OutOfOrderSequenceNumber if follows_refused => ErrorCode::NotEnoughReplicas,
            code => code,
        };

        // Only partitions that exist take memory.
        if code.is_retriable() && code != ErrorCode::UnknownTopicOrPartition {
            if self.0.len() == PARTITIONS_MAX {
                self.0.clear();
            }
            self.0.insert(partition, batch);
        }
        code
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::TopicId;
    use ottla_protocol::error::ErrorCode::{
        NotEnoughReplicas, NotLeaderOrFollower, OutOfOrderSequenceNumber,
    };

    use super::*;

    fn send(to: &mut Refusals, partition: i32, first: i32, code: ErrorCode) -> ErrorCode {
        let batch = Sequences { producer: ProducerIdAndEpoch::default(), first, end: first + 1 };
        to.on_batch((TopicId::ZERO, partition), batch, code)
    }

    #[test]
    fn batches_behind_a_refused_one_are_retried_until_the_producer_skips_that() {
        let mut refusals = Refusals::default();
        send(&mut refusals, 0, 4, NotLeaderOrFollower);

        let codes =
            [5, 6, 5, 6].map(|first| send(&mut refusals, 0, first, OutOfOrderSequenceNumber));
        assert_eq!(codes[..2], [NotEnoughReplicas; 2]);
        assert_eq!(codes[2..], [OutOfOrderSequenceNumber; 2]);
    }

    #[test]
    fn a_batch_that_is_not_sent_again_excuses_no_gap() {
        for code in [ErrorCode::None, ErrorCode::MessageTooLarge] {
            let mut refusals = Refusals::default();
            send(&mut refusals, 0, 4, NotLeaderOrFollower);
            send(&mut refusals, 0, 4, code);
            assert_eq!(
                send(&mut refusals, 0, 5, OutOfOrderSequenceNumber),
                OutOfOrderSequenceNumber
            );
        }
    }

    #[test]
    fn old_refusals_make_room_for_new_ones() {
        let mut refusals = Refusals::default();
        for partition in (0..3000).rev() {
            send(&mut refusals, partition, 4, NotLeaderOrFollower);
        }
        assert!(refusals.0.len() <= PARTITIONS_MAX);
        assert_eq!(send(&mut refusals, 1, 5, OutOfOrderSequenceNumber), NotEnoughReplicas);
    }
}
