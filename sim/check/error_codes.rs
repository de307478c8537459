//! Every response of every node has only error codes that the clients of its version know (`ErrorCodesKnown`).
//! The response is read by the schema, so no field is left out.

use ottla_broker::api::error::versions::is_known;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_world::fields::walk::walk;

use crate::messages::{TABLES, after_tags};

/// Checks a response, from the end of its correlation id on. Returns whether it has an error, and `None` if it
/// is no response of this API and version.
pub fn check(api: ApiKey, version: i16, response: &[u8]) -> Option<Result<bool, Violation>> {
    let message = TABLES.messages.get(&(api.code(), false))?;
    let has_tags = message.flexible(version) && api != ApiKey::ApiVersions;
    let body = if has_tags { after_tags(response)? } else { response };
    let errors_at = |version| {
        let mut errors = Vec::new();
        walk(message, version, body, &mut |value| {
            if value.path.ends_with("error_code")
                && let [high, low] = body[value.at]
                && [high, low] != [0, 0]
            {
                errors.push((value.path.to_string(), i16::from_be_bytes([high, low])));
            }
        })?;
        Some(errors)
    };
    // A version of ApiVersions that the node does not know is refused in version 0.
    let errors =
        errors_at(version).or_else(|| errors_at(0).filter(|_| api == ApiKey::ApiVersions))?;
    for (field, code) in &errors {
        let known = ErrorCode::from_code(*code);
        if !known.is_some_and(|code| is_known(api, version, code)) {
            let code = known.map_or(code.to_string(), |code| code.to_string());
            let evidence = format!("{field} is {code} in version {version}");
            return Some(Err(Violation::new(Invariant::ErrorCodesKnown, evidence)));
        }
    }
    Some(Ok(!errors.is_empty()))
}

#[cfg(test)]
mod tests {
    use ottla_protocol::frame::encode_response;
    use ottla_protocol::messages::response_header::ResponseHeader;
    use ottla_protocol::messages::txn_offset_commit_response::{
        TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
    };
    use ottla_protocol::wire::writer::Writer;

    use super::*;

    fn verdict(version: i16, code: ErrorCode) -> Result<bool, String> {
        let partition =
            TxnOffsetCommitResponsePartition { partition_index: 113, error_code: code.code() };
        let topic =
            TxnOffsetCommitResponseTopic { partitions: vec![partition], ..Default::default() };
        let response = TxnOffsetCommitResponse { topics: vec![topic], ..Default::default() };
        let header = ResponseHeader { correlation_id: 1, metadata_end: 300 };
        let api = ApiKey::TxnOffsetCommit;
        let frame = encode_response(&mut Writer::new(), api, version, header, &response).unwrap();
        check(api, version, &frame.to_bytes()[8..]).unwrap().map_err(|it| it.evidence)
    }

    #[test]
    fn a_code_of_a_later_version_is_found_in_any_field() {
        assert_eq!(verdict(5, ErrorCode::None), Ok(false));
        assert_eq!(verdict(5, ErrorCode::IllegalGeneration), Ok(true));
        assert_eq!(verdict(6, ErrorCode::StaleMemberEpoch), Ok(true));
        assert_eq!(
            verdict(5, ErrorCode::StaleMemberEpoch).unwrap_err(),
            "TxnOffsetCommit.topics.partitions.error_code is STALE_MEMBER_EPOCH (113) in version 5"
        );
    }
}
