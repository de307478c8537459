//! DescribeUserScramCredentials (key 50), version 0: the mechanisms that users have a credential for.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdCollect;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_user_scram_credentials_request::DescribeUserScramCredentialsRequest;
use ottla_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResponse, DescribeUserScramCredentialsResult,
};
use ottla_protocol::wire::Text;
use ottla_security::sasl::scram::Hash;

use crate::api::RequestContext;

pub async fn handle(
    ctx: RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let image = ctx.broker.image();
    // Whether each is named twice.
    let mut users: BTreeMap<&str, bool> = BTreeMap::new();
    for user in request.users.iter().flatten() {
        users.entry(&user.name).and_modify(|is_repeated| *is_repeated = true).or_default();
    }
    if users.is_empty() {
        users = image.credentials.scram.keys().map(|(user, _)| (&**user, false)).cold_collect();
    }
    let results = users.into_iter().map(|(user, is_repeated)| {
        let records =
            Hash::ALL.into_iter().filter_map(|hash| image.credentials.of_user(user, hash));
        let infos =
            records.map(|it| CredentialInfo { mechanism: it.mechanism, iterations: it.iterations });
        let credential_infos: Vec<_> = infos.collect();
        let named =
            DescribeUserScramCredentialsResult { user: Text::new(user), ..Default::default() };
        let (code, problem) = if is_repeated {
            let problem =
                "Cannot describe SCRAM credentials for the same user twice in a single request";
            (ErrorCode::DuplicateResource, problem)
        } else if credential_infos.is_empty() {
            (
                ErrorCode::ResourceNotFound,
                "Attempt to describe a user credential that does not exist",
            )
        } else {
            return DescribeUserScramCredentialsResult { credential_infos, ..named };
        };
        let message = format!("{problem}: {}", &user[..user.floor_char_boundary(1000)]);
        DescribeUserScramCredentialsResult {
            error_code: code.code(),
            error_message: Some(message.into()),
            ..named
        }
    });
    DescribeUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}
