//! The identity of a peer, as ACLs, quotas and tokens name it: `User:alice`. Pure.

use std::fmt;

use ottla_protocol::messages::default_principal_data::DefaultPrincipalData;
use ottla_protocol::wire::Text;

/// The type of every principal that a login or a certificate gives.
pub const USER: &str = "User";
const ANONYMOUS: &str = "ANONYMOUS";

/// Cheap to clone. `==` compares the way of the login, too; `is` does not.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Principal {
    kind: Text,
    name: Text,
    is_by_token: bool,
}

impl Principal {
    pub fn new(kind: &str, name: &str) -> Principal {
        Principal { kind: Text::new(kind), name: Text::new(name), is_by_token: false }
    }

    pub fn user(name: &str) -> Principal {
        Principal { kind: Text::from(USER), name: Text::new(name), is_by_token: false }
    }

    /// A peer that has shown neither a certificate nor a login.
    pub fn anonymous() -> Principal {
        Principal { kind: Text::from(USER), name: Text::from(ANONYMOUS), is_by_token: false }
    }

    /// Reads `TYPE:NAME`. The name may hold colons.
    pub fn parse(text: &str) -> Option<Principal> {
        text.split_once(':').map(|(kind, name)| Principal::new(kind, name))
    }

    /// The same principal, logged in with a delegation token that it owns.
    pub fn by_token(self) -> Principal {
        Principal { is_by_token: true, ..self }
    }

    pub fn kind(&self) -> &str {
        self.kind.as_str()
    }

    pub fn name(&self) -> &str {
        self.name.as_str()
    }

    pub fn is_by_token(&self) -> bool {
        self.is_by_token
    }

    pub fn is_anonymous(&self) -> bool {
        self.kind() == USER && self.name() == ANONYMOUS
    }

    /// Whether both have the same type and name.
    pub fn is(&self, other: &Principal) -> bool {
        self.kind == other.kind && self.name == other.name
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}

impl From<&DefaultPrincipalData> for Principal {
    fn from(data: &DefaultPrincipalData) -> Principal {
        let (kind, name) = (data.type_.clone(), data.name.clone());
        Principal { kind, name, is_by_token: data.token_authenticated }
    }
}

impl From<&Principal> for DefaultPrincipalData {
    fn from(principal: &Principal) -> DefaultPrincipalData {
        let (type_, name) = (principal.kind.clone(), principal.name.clone());
        DefaultPrincipalData { type_, name, token_authenticated: principal.is_by_token }
    }
}
