//! The SCRAM credentials of users. A password is salted and hashed here, and never sent.
//!
//! A request may change only one credential of a user, so a change of several can be interrupted. Each is safe to
//! run again, and a user whose password changes has a credential at all times.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdCollect;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use ottla_protocol::messages::describe_user_scram_credentials_request::{
    DescribeUserScramCredentialsRequest, UserName,
};
use ottla_protocol::wire::Text;
use ottla_security::sasl::scram::Hash;
use ottla_security::secret::Secret;

use super::{Admin, Error, check, only};

/// The iterations of each mechanism that a user has.
pub type Credentials = BTreeMap<Hash, i32>;

pub struct Password {
    pub secret: Secret,
    /// Random, and new for each password.
    pub salt: String,
    pub iterations: u32,
}

/// The named user, if it exists, or all.
pub async fn describe(
    admin: &Admin,
    name: Option<&str>,
) -> Result<BTreeMap<String, Credentials>, Error> {
    let users = name.map(|name| vec![UserName { name: Text::new(name) }]);
    let response = admin.ask(None, &DescribeUserScramCredentialsRequest { users }).await?;
    check(response.error_code, response.error_message.as_ref())?;

    let mut found = BTreeMap::new();
    for user in response.results {
        if user.error_code != ErrorCode::ResourceNotFound.code() {
            check(user.error_code, user.error_message.as_ref())?;
            let infos = user.credential_infos.iter();
            let known =
                infos.filter_map(|info| Some((Hash::from_code(info.mechanism)?, info.iterations)));
            found.insert(user.user.to_string(), known.cold_collect());
        }
    }
    Ok(found)
}

/// Empty if there is no such user.
pub async fn credentials(admin: &Admin, name: &str) -> Result<Credentials, Error> {
    Ok(describe(admin, Some(name)).await?.remove(name).unwrap_or_default())
}

/// The old password must not stay valid under another mechanism, so the other credentials are deleted.
pub async fn set_password(
    admin: &Admin,
    name: &str,
    hashes: &[Hash],
    password: &Password,
) -> Result<(), Error> {
    assert!(!hashes.is_empty(), "a password has a mechanism");

    for &hash in hashes {
        set_credential(admin, name, hash, password).await?;
    }
    delete_except(admin, name, hashes).await
}

pub async fn delete(admin: &Admin, name: &str) -> Result<(), Error> {
    delete_except(admin, name, &[]).await
}

/// This does not ask which credentials exist: a broker's answer may be out of date.
async fn delete_except(admin: &Admin, name: &str, kept: &[Hash]) -> Result<(), Error> {
    for hash in Hash::ALL {
        if !kept.contains(&hash)
            && let Err(error) = delete_credential(admin, name, hash).await
            && !error.is(ErrorCode::ResourceNotFound)
        {
            return Err(error);
        }
    }
    Ok(())
}

pub async fn set_credential(
    admin: &Admin,
    name: &str,
    hash: Hash,
    password: &Password,
) -> Result<(), Error> {
    let salted =
        hash.stretch(password.secret.expose(), password.salt.as_bytes(), password.iterations);
    let upsertions = vec![ScramCredentialUpsertion {
        name: Text::new(name),
        mechanism: hash.code(),
        iterations: password.iterations as i32,
        salted_password: salted.expose().to_vec().into(),
        salt: password.salt.clone().into(),
    }];
    alter(admin, &AlterUserScramCredentialsRequest { upsertions, deletions: vec![] }).await
}

pub async fn delete_credential(admin: &Admin, name: &str, hash: Hash) -> Result<(), Error> {
    let deletions = vec![ScramCredentialDeletion { name: Text::new(name), mechanism: hash.code() }];
    alter(admin, &AlterUserScramCredentialsRequest { deletions, upsertions: vec![] }).await
}

async fn alter(admin: &Admin, request: &AlterUserScramCredentialsRequest) -> Result<(), Error> {
    let altered = admin.submit(None, request, |response| {
        let result = only(response.results)?;
        check(result.error_code, result.error_message.as_ref())
    });
    altered.await
}
