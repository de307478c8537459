//! The SCRAM credentials of users. The password is salted and hashed here, and never sent.

use std::num::NonZeroU32;

use bytes::Bytes;
use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use ottla::protocol::messages::describe_user_scram_credentials_request::{
    DescribeUserScramCredentialsRequest, UserName,
};
use ottla::protocol::wire::Text;
use ottla::types::cold::ColdSort;
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256, PBKDF2_HMAC_SHA512};
use ring::rand::{SecureRandom, SystemRandom};

use super::{Changes, Entity, Kind, Name};
use crate::cli::kafka::connection::{Brokers, change, read, wait_for_brokers};
use crate::cli::kafka::error::{Error, check, fail};
use crate::cli::kafka::{join, plain, print_line};

const ITERATIONS_MIN: u32 = 4096;
/// Far more than brokers accept. It bounds the time that hashing takes before they refuse.
const ITERATIONS_MAX: u32 = 1_000_000;
const SALT_BYTES: usize = 24;

struct Mechanism {
    name: &'static str,
    code: i8,
    algorithm: &'static pbkdf2::Algorithm,
    hash_bytes: usize,
}

static MECHANISMS: [Mechanism; 2] = [
    Mechanism { name: "SCRAM-SHA-256", code: 1, algorithm: &PBKDF2_HMAC_SHA256, hash_bytes: 32 },
    Mechanism { name: "SCRAM-SHA-512", code: 2, algorithm: &PBKDF2_HMAC_SHA512, hash_bytes: 64 },
];

pub fn is_mechanism(key: &str) -> bool {
    MECHANISMS.iter().any(|mechanism| mechanism.name == key)
}

fn of_user(user: &str) -> DescribeUserScramCredentialsRequest {
    DescribeUserScramCredentialsRequest { users: Some(vec![UserName { name: Text::new(user) }]) }
}

/// Prints nothing unless `entities` are users alone.
pub async fn describe(client: &mut Brokers, entities: &[Entity]) -> Result<(), Error> {
    let request = match entities {
        [Entity { kind: Kind::Users, name: Name::Is(user) }] => of_user(user),
        [Entity { kind: Kind::Users, name: Name::Any }] => {
            DescribeUserScramCredentialsRequest { users: None }
        }
        _ => return Ok(()),
    };
    let mut response = read(client, None, &request).await?;
    check(response.error_code, response.error_message.as_ref())?;
    response.results.retain(|user| user.error_code != ErrorCode::ResourceNotFound.code());
    response.results.cold_sort_by(|a, b| a.user.cmp(&b.user));
    for result in response.results {
        check(result.error_code, result.error_message.as_ref())?;
        let credentials = result.credential_infos.iter().map(|info| {
            let mechanism = MECHANISMS.iter().find(|mechanism| mechanism.code == info.mechanism);
            format!("{}=iterations={}", mechanism.map_or("UNKNOWN", |it| it.name), info.iterations)
        });
        let (user, credentials) = (plain(&result.user), join(credentials, ", "));
        print_line(&format!(
            "SCRAM credential configs for user-principal '{user}' are {credentials}"
        ))?;
    }
    Ok(())
}

/// Brokers refuse a request that names a user twice, so each mechanism has its own.
pub async fn alter(client: &mut Brokers, user: &str, changes: &Changes) -> Result<(), Error> {
    let mut requests = Vec::new();
    for mechanism in &MECHANISMS {
        let mut request = AlterUserScramCredentialsRequest::default();
        match changes.get(mechanism.name) {
            None => continue,
            Some(Some(text)) => request.upsertions.push(mechanism.upsertion(user, text)?),
            Some(None) => request
                .deletions
                .push(ScramCredentialDeletion { name: Text::new(user), mechanism: mechanism.code }),
        }
        requests.push((mechanism.code, request));
    }
    for (code, request) in requests {
        let altered = change(client, None, &request, |response| {
            response.results.into_iter().map(|it| (it.error_code, it.error_message)).collect()
        });
        altered.await?;
        let iterations = request.upsertions.first().map(|upsertion| upsertion.iterations);
        wait_for_brokers(client, &of_user(user), |response| {
            let mut infos = response.results.iter().flat_map(|result| &result.credential_infos);
            let shown = infos.find(|info| info.mechanism == code).map(|info| info.iterations);
            response.error_code != 0 || shown == iterations
        })
        .await;
    }
    Ok(())
}

impl Mechanism {
    /// `text` is `[iterations=N,]password=SECRET`. No error quotes it.
    fn upsertion(&self, user: &str, text: &str) -> Result<ScramCredentialUpsertion, Error> {
        let with_iterations = text.strip_prefix("iterations=").and_then(|it| it.split_once(','));
        let (iterations, rest) = with_iterations.unwrap_or(("-1", text));
        let Some(password) = rest.strip_prefix("password=").filter(|it| !it.is_empty()) else {
            return fail(format!("{} takes [iterations=N,password=SECRET]", self.name));
        };
        let iterations = if iterations == "-1" { Ok(ITERATIONS_MIN) } else { iterations.parse() };
        let iterations = iterations.ok().filter(|n| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(n));
        let Some(iterations) = iterations.and_then(NonZeroU32::new) else {
            return fail(format!("the iterations of {} must be from 4096 to 16384", self.name));
        };
        let (mut salt, mut hash) = (vec![0; SALT_BYTES], vec![0; self.hash_bytes]);
        SystemRandom::new()
            .fill(&mut salt)
            .or_else(|_| fail("the system has no random numbers"))?;
        pbkdf2::derive(*self.algorithm, iterations, &salt, password.as_bytes(), &mut hash);
        Ok(ScramCredentialUpsertion {
            name: Text::new(user),
            mechanism: self.code,
            iterations: iterations.get() as i32,
            salt: Bytes::from(salt),
            salted_password: Bytes::from(hash),
        })
    }
}
