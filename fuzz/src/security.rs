//! What a peer sends before it has logged in, and the files that hold secrets.

use ottla_security::sasl::bearer::Offer;
use ottla_security::sasl::jaas::{JaasFile, Module};
use ottla_security::sasl::jwt::{Expected, Jwt, KeySet};
use ottla_security::sasl::plain::Accounts;
use ottla_security::sasl::scram::{self, ClientFirst, Hash, Keys};
use ottla_security::sasl::scram_argument;
use ottla_security::tls::rules::MappingRules;
use ottla_security::tls::store::{Passwords, Store};

const JKS_MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];

/// The messages of one login, a line each. Nobody knows a password, so nobody gets in.
pub fn sasl(data: &[u8]) {
    let mut messages = data.splitn(2, |byte| *byte == b'\n');
    let (first, last) = (messages.next().unwrap_or_default(), messages.next().unwrap_or_default());
    assert!(Accounts::default().check_message(first).is_err());
    if let Ok(offer) = Offer::parse(first) {
        assert!(offer.token.expose().len() < first.len());
    }
    if let Ok(hello) = ClientFirst::parse(first) {
        let challenge = hello.challenge(Hash::Sha256, b"salt", 4096, "server");
        let keys = Keys::of_salted_password(Hash::Sha256, &[7; 32]);
        assert!(challenge.finish(last, Some(&keys)).is_err());
        assert!(challenge.finish(last, None).is_err());
    }
    // A server may be hostile, too.
    let client = scram::Client::new(Hash::Sha256, "alice", false, "client".to_string());
    if client.on_challenge(first).is_ok() {
        assert!(first.windows(8).any(|part| part == b"r=client"), "the nonce was not compared");
    }
}

/// A JAAS line or file. Each error can be shown.
pub fn jaas(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let errors = [Module::parse(&text).err(), JaasFile::parse(&text).err()];
    assert!(errors.iter().flatten().all(|error| !error.to_string().is_empty()));
    if let Err(error) = scram_argument::parse(&text, || 7) {
        assert!(!error.to_string().is_empty());
    }
}

/// A JKS store, or a certificate. The key derivations of PKCS12 and PEM take as long as the file says.
pub fn keystore(data: &[u8]) {
    if data.starts_with(&JKS_MAGIC) {
        for (store, needs_keys) in [(None, false), (None, true), (Some("changeit"), true)] {
            let passwords = Passwords { store, key: Some("changeit"), needs_keys };
            if let Err(error) = Store::read(data, passwords) {
                assert!(!error.to_string().is_empty());
            }
        }
    }
    let rules = MappingRules::parse("DEFAULT").expect("it is the default");
    if let Ok(principal) = rules.principal(data) {
        assert_eq!(principal.kind(), "User");
    }
}

/// A token, and in the next line a key set. No key has signed it for the expected issuer.
pub fn token(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (token, keys) = text.split_once('\n').unwrap_or((&text, ""));
    let (Ok(token), Ok(keys)) = (Jwt::parse(token), KeySet::parse(keys)) else { return };
    let expected = Expected {
        issuer: Some("an issuer that has signed nothing".to_string()),
        audiences: vec![],
        subject_claim: "sub".to_string(),
        skew_ms: 30_000,
    };
    assert!(token.verify(&keys, &expected, 1_000_000).is_err());
}
