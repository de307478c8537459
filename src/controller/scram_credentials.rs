//! AlterUserScramCredentials (key 51), version 0: sets and deletes the SCRAM credentials of users (KIP-554). Pure.
//!
//! Each user succeeds or fails by itself. The client has salted the password, so that never comes here.
//! The delegation tokens of a user end with the credential that may have been used to get them.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdCollect;
use ottla_metadata::credentials::Credentials;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use ottla_protocol::messages::alter_user_scram_credentials_response::{
    AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
};
use ottla_protocol::messages::remove_user_scram_credential_record::RemoveUserScramCredentialRecord;
use ottla_protocol::wire::Text;
use ottla_security::sasl::scram::{self, Hash, ITERATIONS};

use crate::api_error::ApiError;
use crate::context::Context;
use crate::request::{ControllerError, ControllerRequest, ControllerResult};
use crate::tokens;
use crate::topics::BATCH_RECORDS_MAX;

/// Of a name, and of a salt. Both are in a message that a client gets before it has logged in.
const FIELD_BYTES_MAX: usize = 4 << 10;

type Outcome = Result<MetadataRecord, ApiError>;

impl ControllerRequest for AlterUserScramCredentialsRequest {
    fn decide(
        &self,
        context: &mut Context<'_>,
    ) -> ControllerResult<AlterUserScramCredentialsResponse> {
        if self.deletions.len() + self.upsertions.len() > BATCH_RECORDS_MAX {
            let message = "Unable to perform excessively large batch operation.";
            let error = ApiError::new(ErrorCode::PolicyViolation, message);
            return ControllerResult::new(vec![], same_error_for_all(self, &error));
        }
        let deletions =
            self.deletions.iter().map(|it| (&it.name, delete(&context.image.credentials, it)));
        let upsertions = self.upsertions.iter().map(|it| (&it.name, upsert(it)));
        let mut outcomes: BTreeMap<&Text, Outcome> = BTreeMap::new();
        for (user, outcome) in deletions.chain(upsertions) {
            let twice = "A user credential cannot be altered twice in the same request";
            let outcome = match outcomes.remove(user) {
                None => outcome,
                Some(Ok(_)) => Err(ApiError::new(ErrorCode::DuplicateResource, twice)),
                Some(failed) => failed,
            };
            outcomes.insert(user, outcome);
        }
        let results =
            outcomes.iter().map(|(user, outcome)| result(user, outcome.as_ref().err())).collect();
        let response = AlterUserScramCredentialsResponse { throttle_time_ms: 0, results };

        let changes = Vec::from_iter(outcomes.into_values().flatten());
        let credentials = &context.image.credentials;
        let users =
            changes.iter().filter_map(|change| user_who_loses_password(credentials, change));

        // A long list of records takes several batches. If the controller changes between them, the
        // request fails with its old password, and is repeated.
        let mut records = tokens::remove_of_users(context, &users.collect());
        records.extend(changes);
        ControllerResult::new(records, response)
    }

    fn error_response(&self, error: &ControllerError) -> AlterUserScramCredentialsResponse {
        same_error_for_all(self, &ApiError::from_controller(error))
    }
}

/// The user of `change`, if that deletes or replaces a credential.
fn user_who_loses_password<'a>(
    credentials: &Credentials,
    change: &'a MetadataRecord,
) -> Option<&'a str> {
    match change {
        MetadataRecord::RemoveUserScramCredential(removal) => Some(&removal.name),
        MetadataRecord::UserScramCredential(new) => {
            let old = credentials.of_user(&new.name, Hash::from_code(new.mechanism)?)?;
            (**old != *new).then_some(&new.name)
        }
        _ => None,
    }
}

fn delete(credentials: &Credentials, deletion: &ScramCredentialDeletion) -> Outcome {
    let ScramCredentialDeletion { name, mechanism } = deletion.clone();
    if credentials.of_user(&name, check_user(&name, mechanism)?).is_none() {
        let message = "Attempt to delete a user credential that does not exist";
        return Err(ApiError::new(ErrorCode::ResourceNotFound, message));
    }
    Ok(RemoveUserScramCredentialRecord { name, mechanism }.into())
}

fn upsert(upsertion: &ScramCredentialUpsertion) -> Outcome {
    let ScramCredentialUpsertion { name, mechanism, iterations, salt, salted_password } = upsertion;
    let hash = check_user(name, *mechanism)?;
    let problem = match u32::try_from(*iterations).unwrap_or(0) {
        count if count < *ITERATIONS.start() => "Too few iterations",
        count if count > *ITERATIONS.end() => "Too many iterations",
        _ if name.len().max(salt.len()) > FIELD_BYTES_MAX => "The name or the salt is too long",
        count => return Ok(scram::record(name, hash, (salt, count), salted_password).into()),
    };
    Err(ApiError::new(ErrorCode::UnacceptableCredential, problem))
}

fn check_user(name: &str, mechanism: i8) -> Result<Hash, ApiError> {
    if name.is_empty() {
        return Err(ApiError::new(ErrorCode::UnacceptableCredential, "Username must not be empty"));
    }
    Hash::from_code(mechanism).ok_or_else(|| {
        ApiError::new(ErrorCode::UnsupportedSaslMechanism, "Unknown SCRAM mechanism")
    })
}

fn result(user: &Text, error: Option<&ApiError>) -> AlterUserScramCredentialsResult {
    AlterUserScramCredentialsResult {
        user: user.clone(),
        error_code: error.map_or(ErrorCode::None, |error| error.code).code(),
        error_message: error.and_then(ApiError::wire_message),
    }
}

fn same_error_for_all(
    request: &AlterUserScramCredentialsRequest,
    error: &ApiError,
) -> AlterUserScramCredentialsResponse {
    let users = request
        .deletions
        .iter()
        .map(|it| &it.name)
        .chain(request.upsertions.iter().map(|it| &it.name));
    let users: std::collections::BTreeSet<&Text> = users.cold_collect();
    let results = users.into_iter().map(|user| result(user, Some(error))).collect();
    AlterUserScramCredentialsResponse { throttle_time_ms: 0, results }
}
