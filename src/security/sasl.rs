//! The SASL mechanisms, both the server's and the client's half. A step takes a message and gives the next one or a
//! verdict; the time, nonces and accounts are arguments. `server/login` and `client/login` carry the messages.

use std::borrow::Cow;
use std::fmt;

use self::scram::Hash;

pub mod bearer;
pub mod credentials;
pub mod delegation;
pub mod jaas;
pub mod jwt;
pub mod kerberos;
pub(crate) mod kerberos_rules;
pub(crate) mod lookup;
pub mod plain;
pub mod scram;
pub mod scram_argument;
pub mod settings;

pub const NO_KERBEROS: &str =
    "this binary was built without Kerberos; build it with --features gssapi";
/// A user name is cut to so many characters in a log line.
const LOGGED_NAME_CHARS_MAX: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    Plain,
    Scram(Hash),
    Bearer,
    Kerberos,
}

impl Mechanism {
    const ALL: [Mechanism; 5] = [
        Mechanism::Plain,
        Mechanism::Scram(Hash::Sha256),
        Mechanism::Scram(Hash::Sha512),
        Mechanism::Bearer,
        Mechanism::Kerberos,
    ];

    /// Reads a name in a configuration, in any letter case.
    pub fn parse(name: &str) -> Option<Mechanism> {
        Mechanism::ALL.into_iter().find(|it| it.name().eq_ignore_ascii_case(name.trim()))
    }

    /// As `parse`, for the value of the option `key`.
    pub fn named(key: &str, name: &str) -> Result<Mechanism, SettingError> {
        Mechanism::parse(name).ok_or_else(|| {
            let known = Mechanism::ALL.map(Mechanism::name).join(", ");
            SettingError::new(key, format!("{name:?} is none of {known}"))
        })
    }

    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::Scram(Hash::Sha256) => "SCRAM-SHA-256",
            Mechanism::Scram(Hash::Sha512) => "SCRAM-SHA-512",
            Mechanism::Bearer => "OAUTHBEARER",
            Mechanism::Kerberos => "GSSAPI",
        }
    }
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A setting that cannot be used. It never shows a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {problem}")]
pub struct SettingError {
    pub key: String,
    pub problem: String,
}

impl SettingError {
    pub fn new(key: &str, problem: impl fmt::Display) -> SettingError {
        SettingError { key: key.to_owned(), problem: problem.to_string() }
    }
}

/// Why a login was refused. This is for the operator: the peer learns less.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct LoginError {
    /// Who the peer claimed to be, if it got that far.
    pub user: Option<String>,
    pub reason: Cow<'static, str>,
    /// The words for the peer, where Kafka has particular ones.
    message: Option<&'static str>,
}

impl LoginError {
    pub fn new(reason: impl Into<Cow<'static, str>>) -> LoginError {
        LoginError { user: None, reason: reason.into(), message: None }
    }

    pub fn of_user(self, user: &str) -> LoginError {
        LoginError { user: Some(user.chars().take(LOGGED_NAME_CHARS_MAX).collect()), ..self }
    }

    pub fn with_message(self, message: &'static str) -> LoginError {
        LoginError { message: Some(message), ..self }
    }

    /// Nobody may act for another user.
    fn other_authorization_id(user: &str) -> LoginError {
        LoginError::new("the authorization id is not the user").of_user(user).with_message(
            "Authentication failed: Client requested an authorization id that is different from username",
        )
    }

    /// What the peer is told. It is the same for an unknown user and a wrong password.
    pub fn message(&self, mechanism: Mechanism) -> String {
        let general = || {
            format!(
                "Authentication failed during authentication due to invalid credentials with SASL mechanism {mechanism}"
            )
        };
        self.message.map_or_else(general, str::to_owned)
    }
}

/// Why a client does not trust or understand the server's side of a login.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ChallengeError(pub(crate) &'static str);

/// Writes a name into a message that separates its fields by commas (RFC 5801).
fn escape_name(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

fn unescape_name(text: &str) -> Option<String> {
    let mut parts = text.split('=');
    let mut name = parts.next()?.to_owned();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        name.push(match code {
            "2C" => ',',
            "3D" => '=',
            _ => return None,
        });
        name.push_str(rest);
    }
    (!name.is_empty() && !name.contains('\0')).then_some(name)
}

/// Splits `n,[a=NAME],REST` into the authorization id and the rest. There is no channel binding.
fn split_header(text: &str) -> Option<(Option<String>, &str)> {
    let (id, rest) = text.strip_prefix("n,")?.split_once(',')?;
    match id {
        "" => Some((None, rest)),
        _ => Some((Some(unescape_name(id.strip_prefix("a=")?)?), rest)),
    }
}
