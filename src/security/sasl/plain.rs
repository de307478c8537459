//! PLAIN (RFC 4616): one message, `AUTHZID NUL USER NUL PASSWORD`. Pure.

use std::collections::BTreeMap;

use super::LoginError;
use crate::principal::Principal;
use crate::secret::Secret;

const WRONG: &str = "Authentication failed: Invalid username or password";

/// The passwords of one listener, by user.
#[derive(Clone, Debug, Default)]
pub struct Accounts(pub(crate) BTreeMap<String, Secret>);

impl Accounts {
    pub fn check_message(&self, message: &[u8]) -> Result<Principal, LoginError> {
        let text = std::str::from_utf8(message).unwrap_or_default();
        let [id, user, password] = text.splitn(4, '\0').collect::<Vec<_>>()[..] else {
            return Err(LoginError::new("the message is not that of PLAIN"));
        };
        if user.is_empty() {
            let message = "Authentication failed: username not specified";
            return Err(LoginError::new("no user name").with_message(message));
        }
        if password.is_empty() {
            let message = "Authentication failed: password not specified";
            return Err(LoginError::new("no password").of_user(user).with_message(message));
        }
        let principal = self.check(user, password)?;
        if !id.is_empty() && id != user {
            return Err(LoginError::other_authorization_id(user));
        }
        Ok(principal)
    }

    pub fn check(&self, user: &str, password: &str) -> Result<Principal, LoginError> {
        let (known, decoy) = (self.0.get(user), Secret::default());
        // An unknown user takes as long as a known one.
        let is_right = known.unwrap_or(&decoy).matches(password.as_bytes());
        let reason = match known {
            Some(_) if is_right && !password.is_empty() => return Ok(Principal::user(user)),
            Some(_) => "wrong password",
            None => "unknown user",
        };
        Err(LoginError::new(reason).of_user(user).with_message(WRONG))
    }
}

pub fn message(user: &str, password: &Secret) -> Secret {
    Secret::new([b"\0", user.as_bytes(), b"\0", password.expose()].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sasl::Mechanism;

    fn check(message: &str) -> Result<Principal, LoginError> {
        let users = [("alice", "pä ss"), ("bob", "other"), ("blank", "")];
        let users = users.map(|(user, password)| (user.to_owned(), Secret::new(password)));
        Accounts(users.into()).check_message(message.as_bytes())
    }

    #[test]
    fn only_the_right_password_for_oneself_logs_in() {
        assert_eq!(check("\0alice\0pä ss"), Ok(Principal::user("alice")));
        assert_eq!(check("alice\0alice\0pä ss"), Ok(Principal::user("alice")));
        for bad in
            ["bob\0alice\0pä ss", "\0alice\0other", "\0alice\0pä ss\0", "\0blank\0", "\0\0", ""]
        {
            assert!(check(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn an_unknown_user_is_told_the_same_as_one_with_a_wrong_password() {
        let said = |message| check(message).unwrap_err().message(Mechanism::Plain);
        assert_eq!(said("\0alice\0x"), said("\0nobody\0x"));
    }
}
