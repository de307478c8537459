//! The SCRAM credentials of users.

use ottla_admin::Admin;
use ottla_admin::safeguards::AccessChange;
use ottla_admin::users::{self, Password};
use ottla_security::sasl::scram::{Hash, ITERATIONS, random_text};
use ottla_security::secret::Secret;

use super::{Changes, Entity, Kind, Name};
use crate::kafka::connection::wait_until_shown;
use crate::kafka::error::{Error, fail};
use crate::kafka::{join, plain, print_line};
use crate::safeguards::Lockout;

/// Far more than brokers accept. It bounds the time that hashing takes before they refuse.
const ITERATIONS_MAX: u32 = 1_000_000;

pub fn is_mechanism(key: &str) -> bool {
    Hash::ALL.iter().any(|hash| hash.name() == key)
}

/// Prints nothing unless `entities` are users alone.
pub async fn describe(admin: &Admin, entities: &[Entity]) -> Result<(), Error> {
    let name = match entities {
        [Entity { kind: Kind::Users, name: Name::Is(user) }] => Some(user.as_str()),
        [Entity { kind: Kind::Users, name: Name::Any }] => None,
        _ => return Ok(()),
    };

    for (user, credentials) in users::describe(admin, name).await? {
        let shown =
            credentials.iter().map(|(hash, count)| format!("{}=iterations={count}", hash.name()));
        print_line(&format!(
            "SCRAM credential configs for user-principal '{}' are {}",
            plain(&user),
            join(shown, ", ")
        ))?;
    }
    Ok(())
}

pub async fn alter(
    admin: &Admin,
    user: &str,
    changes: &Changes,
    lockout: Lockout,
) -> Result<(), Error> {
    let mut passwords = Vec::new();
    for hash in Hash::ALL {
        if let Some(text) = changes.get(hash.name()) {
            passwords
                .push((hash, text.as_ref().map(|text| parse_password(hash, text)).transpose()?));
        }
    }

    if passwords.iter().any(|(_, password)| password.is_none()) {
        let mut kept = Vec::from_iter(users::credentials(admin, user).await?.into_keys());
        for (hash, password) in &passwords {
            kept.retain(|held| held != hash);
            kept.extend(password.is_some().then_some(hash));
        }
        lockout.check(admin, AccessChange::SetMechanisms(user, &kept)).await?;
    }

    for (hash, password) in passwords {
        match &password {
            Some(password) => users::set_credential(admin, user, hash, password).await?,
            None => users::delete_credential(admin, user, hash).await?,
        }

        let iterations = password.map(|password| password.iterations as i32);
        wait_until_shown(admin, async |broker| {
            Ok(users::credentials(broker, user).await?.remove(&hash) == iterations)
        })
        .await;
    }
    Ok(())
}

/// `text` is `[iterations=N,]password=SECRET`. No error quotes it.
fn parse_password(hash: Hash, text: &str) -> Result<Password, Error> {
    let with_iterations = text.strip_prefix("iterations=").and_then(|rest| rest.split_once(','));
    let (iterations, rest) = with_iterations.unwrap_or(("-1", text));
    let Some(secret) = rest.strip_prefix("password=").filter(|secret| !secret.is_empty()) else {
        return fail(format!("{} takes [iterations=N,password=SECRET]", hash.name()));
    };

    let least = *ITERATIONS.start();
    let iterations = if iterations == "-1" { Ok(least) } else { iterations.parse() };
    let Some(iterations) = iterations.ok().filter(|count| (least..=ITERATIONS_MAX).contains(count))
    else {
        return fail(format!("the iterations of {} must be from 4096 to 16384", hash.name()));
    };
    Ok(Password { secret: Secret::new(secret), salt: random_text(rand::random), iterations })
}
