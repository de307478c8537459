//! What a member says about records that it holds, and why that may be refused.

use std::ops::Range;

use ottla_protocol::acknowledge::AcknowledgeType;

/// Offsets of one partition, as a request has them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    pub first: i64,
    pub last: i64,
    /// One for all offsets, or one for each.
    pub types: Vec<i8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AcknowledgeError {
    #[error("the ranges must ascend, and have one known type or one for each offset")]
    Malformed,
    #[error("offset {0} was not delivered yet")]
    BeyondWindow(i64),
    #[error("the member does not hold the record at offset {0}")]
    NotHeld(i64),
    #[error("the group has share.renew.acknowledge.enable=false")]
    RenewalDisabled,
}

impl Acknowledgement {
    pub fn new(offsets: Range<i64>, kind: AcknowledgeType) -> Acknowledgement {
        Acknowledgement { first: offsets.start, last: offsets.end - 1, types: vec![kind as i8] }
    }

    /// Checks what needs no state. `may_renew`: the request has announced renewals.
    pub fn check_all(all: &[Acknowledgement], may_renew: bool) -> Result<(), AcknowledgeError> {
        let is_known = |code: &i8| {
            AcknowledgeType::from_code(*code)
                .is_some_and(|it| may_renew || it != AcknowledgeType::Renew)
        };
        let mut last_before = -1;
        for Acknowledgement { first, last, types } in all {
            let fits = [1, last.abs_diff(*first).saturating_add(1)].contains(&(types.len() as u64));
            // As in Kafka, a range that begins with the end of the one before fails only in the window.
            if first > last || *first < last_before || !fits || !types.iter().all(is_known) {
                return Err(AcknowledgeError::Malformed);
            }
            last_before = *last;
        }
        Ok(())
    }

    /// The runs of one type. The acknowledgement has passed `check_all`.
    pub fn runs(&self) -> impl Iterator<Item = (Range<i64>, AcknowledgeType)> {
        let mut at = self.first;
        self.types.chunk_by(|a, b| a == b).map(move |run| {
            let end = match self.types.len() {
                1 => self.last.saturating_add(1),
                _ => at.saturating_add(run.len() as i64),
            };
            let kind = AcknowledgeType::from_code(run[0]).expect("the types were checked");
            (std::mem::replace(&mut at, end)..end, kind)
        })
    }
}
