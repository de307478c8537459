//! Logs a user of the console in: the client's half of each mechanism runs here, against that of a listener.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_broker::Broker;
use ottla_metadata::credentials::{CredentialId, Credentials};
use ottla_protocol::messages::user_scram_credential_record::UserScramCredentialRecord;
use ottla_security::audit::Refusal;
use ottla_security::principal::Principal;
use ottla_security::sasl::scram::Hash;
use ottla_security::sasl::{LoginError, Mechanism, bearer, plain, scram};

use crate::console::sessions::{Proof, User};
use crate::login::logins::{Exchange, ListenerLogins, LoggedIn, Logins, Step};

/// The credentials that a user of SCRAM had at its login.
struct ScramAccount {
    user: Arc<str>,
    /// One for each of `Hash::ALL`. A new password for any mechanism ends the login.
    credentials: [Option<Arc<UserScramCredentialRecord>>; 2],
}

impl ScramAccount {
    fn of(credential: CredentialId, all: &Credentials) -> ScramAccount {
        let CredentialId::Scram(user, _) = credential else {
            unreachable!("no login over HTTP has a delegation token");
        };
        let credentials = Hash::ALL.map(|hash| all.of_user(&user, hash).cloned());
        ScramAccount { user, credentials }
    }

    /// A credential that the user has got since, for a further mechanism, is no change.
    fn has_changed(&self, all: &Credentials) -> bool {
        let mut held =
            Hash::ALL.iter().zip(&self.credentials).filter(|(_, old)| old.is_some()).peekable();
        held.peek().is_none()
            || held.any(|(hash, old)| all.of_user(&self.user, *hash) != old.as_ref())
    }
}

pub(super) async fn run(
    broker: &Arc<Broker>,
    logins: &Logins,
    listener: Option<&ListenerLogins>,
    proof: Proof,
    host: IpAddr,
) -> Option<User> {
    let clock = broker.env().clock();
    let (mut reason, mut delay) =
        ("http.client.listener takes no such login".into(), Duration::ZERO);
    if let Some(listener) = listener {
        delay = listener.settings.failure_delay;
        for &mechanism in &listener.settings.mechanisms {
            // Read before the attempt, so that a change during the attempt ends the login, too.
            let accounts = broker.controller().credentials().clone();
            let before = accounts.borrow().clone();
            match attempt((broker, logins, listener), mechanism, &proof, host).await {
                Ok(Some(LoggedIn { principal, end_ms, credential })) => {
                    let lifetime_ms = listener.settings.lifetimes_ms_max.get(&mechanism);
                    let ends = end_ms
                        .into_iter()
                        .chain(lifetime_ms.map(|ms| clock.wall_ms().saturating_add(*ms)));
                    let account =
                        credential.map(|credential| ScramAccount::of(credential, &before));
                    let is_revoked = Box::new(move || {
                        account
                            .as_ref()
                            .is_some_and(|account| account.has_changed(&accounts.borrow()))
                    });
                    return Some(User {
                        principal,
                        end_ms: ends.min().unwrap_or(i64::MAX),
                        is_revoked,
                    });
                }
                Ok(None) => {}
                // Another mechanism may not know a user whose password is merely wrong.
                Err(_) if reason == "wrong password" => {}
                Err(error) => reason = error.reason,
            }
        }
    }
    let principal = match &proof {
        Proof::Password { user, .. } => {
            Principal::user(&LoginError::new("").of_user(user).user.unwrap_or_default())
        }
        Proof::Token(_) => Principal::anonymous(),
    };
    let (principal, resource) = (&principal.to_string(), "Listener:http");
    let refusal =
        Refusal { principal, host, api: "Console", operation: "Login", resource, reason: &reason };
    broker.audit().refused(clock.now(), &refusal);
    clock.sleep(delay).await;
    None
}

/// `None` if the mechanism takes another kind of proof.
async fn attempt(
    (broker, logins, listener): (&Broker, &Logins, &ListenerLogins),
    mechanism: Mechanism,
    proof: &Proof,
    host: IpAddr,
) -> Result<Option<LoggedIn>, LoginError> {
    let (at, begun) = ((broker, listener), Exchange::Begun(mechanism));
    let step = match (mechanism, proof) {
        (Mechanism::Plain, Proof::Password { user, password }) => {
            logins.step(at, host, begun, plain::message(user, password).expose()).await?
        }
        (Mechanism::Bearer, Proof::Token(token)) => {
            logins.step(at, host, begun, bearer::message(token, &BTreeMap::new()).expose()).await?
        }
        (Mechanism::Scram(hash), Proof::Password { user, password }) => {
            let client = scram::Client::new(
                hash,
                user,
                false,
                scram::random_text(|| broker.env().random_u64()),
            );
            let Step::Challenge(challenge, next) =
                logins.step(at, host, begun, &client.message()).await?
            else {
                unreachable!("SCRAM begins with a challenge");
            };
            let first = client
                .on_challenge(&challenge)
                .map_err(|error| LoginError::new(error.to_string()))?;
            let password = password.clone();
            let salt = first.salt.clone();
            let iterations = first.iterations;
            let salted = broker
                .login_turns(host)
                .run(move || hash.stretch(password.expose(), &salt, iterations))
                .await;
            logins.step(at, host, next, &client.prove(&first, &salted).0).await?
        }
        _ => return Ok(None),
    };
    match step {
        Step::Done(_, logged_in) => Ok(Some(logged_in)),
        Step::Challenge(_, Exchange::BearerRefused(error)) => Err(error),
        Step::Challenge(..) => unreachable!("the client has sent its last message"),
    }
}
