//! What users log in with: SCRAM credentials and delegation tokens. Pure.

use std::sync::Arc;

use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::delegation_token_record::DelegationTokenRecord;
use ottla_protocol::messages::user_scram_credential_record::UserScramCredentialRecord;
use ottla_security::sasl::scram::Hash;

use crate::map::CowMap;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Credentials {
    /// By user and mechanism (1 SHA-256, 2 SHA-512).
    pub scram: CowMap<(Arc<str>, i8), Arc<UserScramCredentialRecord>>,
    /// By their ids.
    pub tokens: CowMap<Arc<str>, Arc<DelegationTokenRecord>>,
}

/// Names what a connection has logged in with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CredentialId {
    Scram(Arc<str>, Hash),
    Token(Arc<str>),
}

impl Credentials {
    /// The users that a cluster was formatted with.
    pub fn of_bootstrap(records: &[MetadataRecord]) -> Credentials {
        let mut credentials = Credentials::default();
        for record in records {
            if let MetadataRecord::UserScramCredential(it) = record {
                credentials.scram.insert(((*it.name).into(), it.mechanism), Arc::new(it.clone()));
            }
        }
        credentials
    }

    pub fn of_user(&self, user: &str, hash: Hash) -> Option<&Arc<UserScramCredentialRecord>> {
        self.scram.get(&(user.into(), hash.code()))
    }

    pub fn contains(&self, id: &CredentialId) -> bool {
        match id {
            CredentialId::Scram(user, hash) => self.of_user(user, *hash).is_some(),
            CredentialId::Token(id) => self.tokens.contains_key(id),
        }
    }

    /// Whether neither has changed since one was cloned from the other.
    pub fn is_same(&self, other: &Credentials) -> bool {
        self.scram.is_same(&other.scram) && self.tokens.is_same(&other.tokens)
    }
}
