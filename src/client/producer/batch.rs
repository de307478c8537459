//! One batch of a producer, and its outcome.

use bytes::Bytes;
use ottla_base::types::{Offset, TopicId};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::produce_response::PartitionProduceResponse;
use ottla_protocol::records::build::Producer as Origin;
use ottla_protocol::wire::Text;

/// The outcome of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Stored. The offset is unknown when the broker only says that the batch is a duplicate.
    Acknowledged { base: Option<Offset>, append_ms: Option<i64> },
    /// No attempt has stored the batch.
    Failed { code: Option<ErrorCode> },
    /// An attempt may have stored the batch. `code` is the last error, if there was one.
    Unknown { code: Option<ErrorCode> },
}

#[derive(Debug)]
pub struct ProducerBatch {
    pub topic_id: TopicId,
    pub partition: u32,
    batch: Bytes,
    origin: Option<Origin>,
    pub(super) attempts: u32,
    /// An attempt before the current one may have stored the batch.
    was_in_doubt: bool,
    /// Any attempt may have stored the batch.
    in_doubt: bool,
    /// The last error code.
    code: Option<ErrorCode>,
    /// The broker's explanation of it.
    message: Option<Text>,
    outcome: Option<Outcome>,
}

impl ProducerBatch {
    pub(super) fn new(
        topic_id: TopicId,
        partition: u32,
        batch: Bytes,
        origin: Option<Origin>,
    ) -> ProducerBatch {
        ProducerBatch {
            topic_id,
            partition,
            batch,
            origin,
            attempts: 0,
            was_in_doubt: false,
            in_doubt: false,
            code: None,
            message: None,
            outcome: None,
        }
    }

    /// The encoded batch.
    pub fn bytes(&self) -> &Bytes {
        &self.batch
    }

    /// The producer id, epoch and sequence of an idempotent producer.
    pub fn producer(&self) -> Option<Origin> {
        self.origin
    }

    /// The number of attempts.
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    pub fn outcome(&self) -> Option<Outcome> {
        self.outcome
    }

    /// What the broker said about the last error: about the first invalid record, or about the batch.
    pub fn error_message(&self) -> Option<&Text> {
        self.message.as_ref()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.outcome.is_some()
    }

    pub(super) fn on_send(&mut self) {
        self.attempts += 1;
        self.was_in_doubt = self.in_doubt;
        self.in_doubt = true;
    }

    /// Handles a response. `behind_open`: an earlier batch is not stored yet, so this one cannot be in
    /// order.
    pub(super) fn on_response(&mut self, answer: &PartitionProduceResponse, behind_open: bool) {
        let code = ErrorCode::from_code(answer.error_code).unwrap_or(ErrorCode::UnknownServerError);
        match code {
            ErrorCode::None => {
                let base = (answer.base_offset >= 0).then_some(Offset(answer.base_offset));
                let append_ms =
                    (answer.log_append_time_ms >= 0).then_some(answer.log_append_time_ms);
                self.outcome = Some(Outcome::Acknowledged { base, append_ms });
            }
            ErrorCode::DuplicateSequenceNumber => {
                self.outcome = Some(Outcome::Acknowledged { base: None, append_ms: None });
            }
            code => {
                self.code = Some(code);
                let first = answer.record_errors.first();
                let of_record = first.and_then(|error| error.batch_index_error_message.as_ref());
                self.message = of_record.or(answer.error_message.as_ref()).map(Text::detach);
                self.in_doubt = self.was_in_doubt || !is_definite(code);
                let again = code.is_retriable()
                    || (code == ErrorCode::OutOfOrderSequenceNumber && behind_open);
                if !again {
                    self.give_up();
                }
            }
        }
    }

    /// Ends the attempts because of `code`.
    pub(super) fn fail(&mut self, code: ErrorCode) {
        (self.code, self.message) = (Some(code), None);
        self.give_up();
    }

    /// Completes a batch that gets no response.
    pub(super) fn complete_unknown(&mut self) {
        self.outcome = Some(Outcome::Unknown { code: None });
    }

    /// Ends the attempts. The outcome follows from the responses so far.
    pub(super) fn give_up(&mut self) {
        let code = self.code;
        self.outcome.get_or_insert(match self.in_doubt {
            true => Outcome::Unknown { code },
            false => Outcome::Failed { code },
        });
    }

    /// Whether this batch leaves a gap in the sequences, so that the next batch would be out of order.
    pub(super) fn leaves_sequence_gap(&self) -> bool {
        !matches!(self.outcome, Some(Outcome::Acknowledged { .. }))
    }
}

/// Whether this error means that the attempt has not stored the batch.
fn is_definite(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotEnoughReplicas
            | ErrorCode::InvalidRecord
            | ErrorCode::InvalidTimestamp
            | ErrorCode::RecordListTooLarge
            | ErrorCode::UnsupportedCompressionType
            | ErrorCode::CorruptMessage
            | ErrorCode::MessageTooLarge
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::OutOfOrderSequenceNumber
            | ErrorCode::InvalidRequiredAcks
            | ErrorCode::InvalidTopicException
            | ErrorCode::TopicAuthorizationFailed
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(was_in_doubt: bool) -> ProducerBatch {
        let mut batch = ProducerBatch::new(TopicId::ZERO, 0, Bytes::new(), None);
        if was_in_doubt {
            batch.on_send();
        }
        batch.on_send();
        batch
    }

    fn settled(code: ErrorCode, was_in_doubt: bool, behind: bool) -> (Option<Outcome>, bool) {
        let mut batch = batch(was_in_doubt);
        let answer = PartitionProduceResponse {
            error_code: code.code(),
            base_offset: 7,
            log_append_time_ms: -1,
            ..PartitionProduceResponse::default()
        };
        batch.on_response(&answer, behind);
        (batch.outcome, batch.in_doubt)
    }

    #[test]
    fn an_answer_settles_a_batch_or_asks_for_another_attempt() {
        let acknowledged = Outcome::Acknowledged { base: Some(Offset(7)), append_ms: None };
        assert_eq!(settled(ErrorCode::None, true, false).0, Some(acknowledged));
        assert_eq!(settled(ErrorCode::NotEnoughReplicas, false, false), (None, false));
        assert_eq!(settled(ErrorCode::NotLeaderOrFollower, false, false), (None, true));
        let code = Some(ErrorCode::MessageTooLarge);
        let failed = Some(Outcome::Failed { code });
        assert_eq!(settled(ErrorCode::MessageTooLarge, false, false).0, failed);
    }

    #[test]
    fn a_topic_that_takes_no_records_leaves_no_doubt() {
        let code = ErrorCode::InvalidTopicException;
        assert_eq!(settled(code, false, false).0, Some(Outcome::Failed { code: Some(code) }));
    }

    #[test]
    fn a_doubt_outlives_a_later_definite_answer() {
        let code = Some(ErrorCode::MessageTooLarge);
        let unknown = Some(Outcome::Unknown { code });
        assert_eq!(settled(ErrorCode::MessageTooLarge, true, false).0, unknown);
        assert_eq!(settled(ErrorCode::NotEnoughReplicas, true, false), (None, true));
    }

    #[test]
    fn out_of_order_is_final_only_when_nothing_before_is_missing() {
        let code = ErrorCode::OutOfOrderSequenceNumber;
        assert_eq!(settled(code, false, true), (None, false));
        assert_eq!(settled(code, false, false).0, Some(Outcome::Failed { code: Some(code) }));
        let unknown = Some(Outcome::Unknown { code: Some(code) });
        assert_eq!(settled(code, true, false).0, unknown);
    }

    #[test]
    fn giving_up_says_what_is_known() {
        let mut fresh = ProducerBatch::new(TopicId::ZERO, 0, Bytes::new(), None);
        fresh.give_up();
        assert_eq!(fresh.outcome(), Some(Outcome::Failed { code: None }));
        let mut sent = batch(false);
        sent.fail(ErrorCode::UnknownTopicId);
        let code = Some(ErrorCode::UnknownTopicId);
        assert_eq!(sent.outcome(), Some(Outcome::Unknown { code }));
    }
}
