//! The messages of OAUTHBEARER (RFC 7628): `n,,^Aauth=Bearer TOKEN^A[key=value^A]^A`. Pure.
//!
//! A server answers a bad token with a challenge that holds the error. The client acknowledges that, and only then
//! does the login fail.

use std::collections::BTreeMap;

use super::{LoginError, split_header};
use crate::principal::Principal;
use crate::secret::Secret;

pub const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;
/// The client's answer to an error.
pub const ACKNOWLEDGEMENT: &[u8] = b"\x01";

/// The client's message. Its extensions are ignored.
#[derive(Debug)]
pub struct Offer {
    pub token: Secret,
    authorization_id: Option<String>,
}

impl Offer {
    pub fn parse(message: &[u8]) -> Result<Offer, LoginError> {
        let read = || {
            let (authorization_id, rest) = split_header(std::str::from_utf8(message).ok()?)?;
            let pairs = rest.strip_prefix('\x01')?.strip_suffix("\x01\x01")?;
            let auth = pairs.split('\x01').find_map(|pair| pair.strip_prefix("auth="))?;
            let (_, token) =
                auth.split_once(' ').filter(|it| it.0.eq_ignore_ascii_case("bearer"))?;
            Some(Offer { token: Secret::new(token.trim()), authorization_id })
        };
        read().ok_or_else(|| LoginError::new("the message is not that of OAUTHBEARER"))
    }

    /// `principal` is that of the verified token.
    pub fn check_authorization_id(&self, principal: &Principal) -> Result<(), LoginError> {
        match &self.authorization_id {
            Some(id) if id != principal.name() => {
                Err(LoginError::other_authorization_id(principal.name()))
            }
            _ => Ok(()),
        }
    }
}

pub fn message(token: &Secret, extensions: &BTreeMap<String, String>) -> Secret {
    let pairs: Vec<String> =
        extensions.iter().map(|(key, value)| format!("{key}={value}\x01")).collect();
    Secret::new(format!("n,,\x01auth=Bearer {}\x01{}\x01", token.expose_text(), pairs.concat()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_gives_its_token_and_no_part_of_it_does() {
        let whole = message(&Secret::new("a.b.c"), &[("k".to_owned(), "v".to_owned())].into());
        let whole = whole.expose();
        assert_eq!(Offer::parse(whole).unwrap().token.expose(), b"a.b.c");
        assert!((0..whole.len()).all(|len| Offer::parse(&whole[..len]).is_err()));
    }

    #[test]
    fn nobody_acts_for_another_user() {
        let offer = Offer::parse(b"n,a=bob,\x01auth=bearer t\x01\x01").unwrap();
        assert!(offer.check_authorization_id(&Principal::user("bob")).is_ok());
        assert!(offer.check_authorization_id(&Principal::user("alice")).is_err());
    }
}
