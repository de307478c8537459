//! The errors that end a real transactional producer, and what may cause them (`FatalErrorsHaveCause`). The
//! simulated one starts again after any error, so without this check it would hide them.

use std::time::Duration;

use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_sim_plan::Plan;
use ottla_sim_plan::fault::Fault;

/// What a producer that gets an error knows of its past.
#[derive(Clone, Copy, Debug, Default)]
pub struct Circumstances {
    /// Another producer has its transactional id, or an InitProducerId of its own may arrive late.
    pub may_be_fenced: bool,
    pub may_have_timed_out: bool,
    /// Its transactional id has expired since its last InitProducerId.
    pub has_expired: bool,
    /// A former coordinator may have decided, from what it knew.
    pub may_be_outdated: bool,
}

/// Whether a client goes on after this final error, or has deserved its end. The lists are those of Java's
/// producer.
pub fn is_acceptable(api: ApiKey, code: ErrorCode, circumstances: Circumstances) -> bool {
    let Circumstances { may_be_fenced, may_have_timed_out, has_expired, may_be_outdated } =
        circumstances;
    let has_cause = may_be_fenced || may_have_timed_out || has_expired || may_be_outdated;
    let is_fencing = matches!(
        code,
        ErrorCode::ProducerFenced
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidProducerIdMapping
    );
    let is_of_group = matches!(
        code,
        ErrorCode::UnknownMemberId
            | ErrorCode::IllegalGeneration
            | ErrorCode::FencedInstanceId
            | ErrorCode::StaleMemberEpoch
            | ErrorCode::GroupIdNotFound
    );
    match api {
        // A new producer has no past.
        ApiKey::InitProducerId => false,
        // After other errors it aborts the transaction.
        ApiKey::Produce => !is_fencing || has_cause,
        ApiKey::TxnOffsetCommit if is_of_group => true,
        ApiKey::AddPartitionsToTxn
        | ApiKey::AddOffsetsToTxn
        | ApiKey::TxnOffsetCommit
        | ApiKey::EndTxn => {
            code == ErrorCode::TransactionAbortable
                || (has_cause && (is_fencing || code == ErrorCode::InvalidTxnState))
        }
        _ => true,
    }
}

/// The longest time that a coordinator may measure for a transaction that is `open_for` at `now`. One that
/// `has_moved` compares its wall clock with that of another node.
pub fn age_max(plan: &Plan, open_for: Duration, now: Duration, has_moved: bool) -> Duration {
    let is_of_clock = |fault: &Fault| matches!(fault, Fault::WallJump { .. } | Fault::Drift { .. });
    if plan.faults.iter().any(|planned| is_of_clock(&planned.fault)) {
        return Duration::MAX;
    }
    let clocks = plan.nodes.iter().map(|node| &node.hardware);
    let drift_ppm = clocks.clone().map(|it| it.drift_ppm.unsigned_abs()).max().unwrap_or(0);
    let drift = |time: Duration| time.mul_f64(drift_ppm as f64 / 1e6);
    let offsets = clocks.map(|it| it.wall_offset_ms);
    let spread_ms = offsets.clone().max().unwrap_or(0) - offsets.min().unwrap_or(0);
    let between_nodes = Duration::from_millis(spread_ms as u64) + 2 * drift(now);
    // Wall clocks count whole milliseconds.
    let own = open_for + drift(open_for) + Duration::from_millis(2);
    if has_moved { own + between_nodes } else { own }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_is_fenced_only_for_a_cause_and_never_ended_by_another_error() {
        let late = Circumstances { may_have_timed_out: true, ..Circumstances::default() };
        let verdicts =
            |api, code| [Circumstances::default(), late].map(|it| is_acceptable(api, code, it));
        assert_eq!(verdicts(ApiKey::EndTxn, ErrorCode::InvalidTxnState), [false, true]);
        assert_eq!(verdicts(ApiKey::Produce, ErrorCode::InvalidProducerEpoch), [false, true]);
        assert_eq!(verdicts(ApiKey::EndTxn, ErrorCode::UnknownServerError), [false, false]);
        assert_eq!(verdicts(ApiKey::InitProducerId, ErrorCode::ProducerFenced), [false, false]);
        assert_eq!(verdicts(ApiKey::TxnOffsetCommit, ErrorCode::IllegalGeneration), [true, true]);
    }
}
