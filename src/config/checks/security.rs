//! Settings that ask for encryption, authentication or authorization, and are not options. They stop the
//! start: whoever sets one believes that the broker is protected.
//!
//! A key is recognized by its words, so that it cannot slip through by its prefix, its letter case or a typing
//! error. Values that ask for nothing are accepted, and so are Kafka's defaults.

use std::collections::BTreeMap;

use strsim::osa_distance;

use crate::layers::{Layers, Setting};
use crate::sources::spelling::{trimmed, words};
use crate::tables::broker::BrokerConfig;
use crate::tables::sasl::OF_JAVA_LOGINS;
use crate::tables::tls::OF_JAVA;
use crate::tables::unsupported::{NO_ACL, NO_SASL, NO_TLS};
use crate::values::listener::{Listeners, SecurityProtocol};

const NO_PROTOCOL: &str = "a listener gets its protocol from listener.security.protocol.map";

const WORDS: [(&str, &str); 4] = [
    ("acl acls authorization authorisation principal rbac users", NO_ACL),
    ("certificate keystore mtls ssl tls truststore", NO_TLS),
    (
        "auth authentication delegation jaas kerberos oauth oauthbearer password passwords reauth \
         sasl scram",
        NO_SASL,
    ),
    ("security", NO_PROTOCOL),
];

/// Kafka's defaults that are not empty, false or none. A key is repeated for those of older versions.
const DEFAULTS: &[(&str, &str)] = &[
    (
        "principal.builder.class",
        "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder",
    ),
    ("sasl.oauthbearer.assertion.algorithm", "RS256"),
    ("sasl.oauthbearer.assertion.claim.exp.seconds", "300"),
    ("sasl.oauthbearer.assertion.claim.nbf.seconds", "60"),
    (
        "sasl.oauthbearer.jwt.retriever.class",
        "org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever",
    ),
    (
        "sasl.oauthbearer.jwt.retriever.class",
        "org.apache.kafka.common.security.oauthbearer.ClientCredentialsJwtRetriever",
    ),
    (
        "sasl.oauthbearer.jwt.validator.class",
        "org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator",
    ),
    (
        "sasl.oauthbearer.jwt.validator.class",
        "org.apache.kafka.common.security.oauthbearer.BrokerJwtValidator",
    ),
    ("ssl.engine.factory.class", "org.apache.kafka.common.security.ssl.DefaultSslEngineFactory"),
];

/// Why a key that is not an option stops the start with this value. `None` if it does not.
pub(crate) fn refusal(key: &str, value: &str) -> Option<&'static str> {
    let words = words(key);
    // Nothing is sent to ZooKeeper, and only there did Kafka encode passwords.
    if words.first().is_some_and(|first| first == "zookeeper")
        || words.join(".").starts_with("password.encoder.")
    {
        return None;
    }
    let is_of_listener = words.len() > 3 && words[0] == "listener" && words[1] == "name";
    let words = if is_of_listener { &words[3..] } else { &words[..] };
    let why = reason(words).or_else(|| reason_of_value(value))?;
    (!asks_for_nothing(&words.join("."), trimmed(value))).then_some(why)
}

/// `security.protocol` is a key of clients, which Kafka's own examples give to brokers. It asks for nothing more if
/// all listeners for clients have that protocol.
pub(crate) fn remove_fulfilled_protocol(settings: &mut BTreeMap<String, Setting>, machine: &str) {
    const KEY: &str = "security.protocol";
    let wanted = settings.get(KEY).and_then(|setting| SecurityProtocol::parse(&setting.value));
    let Some(wanted) = wanted.filter(|wanted| *wanted != SecurityProtocol::Plaintext) else {
        return;
    };
    let Ok(config) = BrokerConfig::resolve(&Layers::new(settings.clone())) else { return };
    let Ok(listeners) = Listeners::of(&config, machine) else { return };

    let clients = &listeners.clients;
    if !clients.is_empty() && clients.iter().all(|at| listeners.protocol(&at.listener) == wanted) {
        settings.remove(KEY);
    }
}

/// Whether a key that is no option was meant as one of TLS or SASL, and not for a plug-in.
pub(crate) fn is_mistyped_option(key: &str, value: &str) -> bool {
    let is_ours = words(key)
        .first()
        .is_some_and(|first| ["listener", "sasl", "ssl"].contains(&first.as_str()));
    is_ours && refusal(key, value).is_some()
}

/// Whether `key` is about security, whatever its value.
pub(crate) fn is_security_key(key: &str) -> bool {
    reason(&words(key)).is_some()
}

/// Whether a message may show the value of `key`: it names a class or a protocol, and cannot be a secret.
pub(crate) fn is_public(key: &str) -> bool {
    let last = words(key).pop().unwrap_or_default();
    ["auth", "class", "found", "location", "mechanisms", "name", "protocol", "type"]
        .contains(&&*last)
}

fn reason(words: &[String]) -> Option<&'static str> {
    if words.iter().any(|word| word.len() < 16 && osa_distance(word, "authorizer") <= 2) {
        return Some(NO_ACL);
    }
    let has = |list: &str| list.split(' ').any(|known| words.iter().any(|word| word == known));
    WORDS.iter().find(|(list, _)| has(list)).map(|(_, why)| *why)
}

/// A mistyped key is still known by its value.
fn reason_of_value(value: &str) -> Option<&'static str> {
    let mut tokens = value.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    tokens.find_map(|token| match token {
        "SSL" | "SASL_SSL" | "SASL_PLAINTEXT" => Some(NO_PROTOCOL),
        _ => token.ends_with("Authorizer").then_some(NO_ACL),
    })
}

fn asks_for_nothing(name: &str, value: &str) -> bool {
    let value = value.replace(' ', "");
    let is = |other: &str| value.eq_ignore_ascii_case(other);
    if name.ends_with("allow.everyone.if.no.acl.found") {
        return is("") || is("true");
    }
    ["", "null", "none", "false", "PLAINTEXT"].into_iter().any(is)
        || OF_JAVA.iter().any(|key| name.ends_with(key))
        || OF_JAVA_LOGINS.iter().any(|key| name.contains(key))
        // Scopes decide nothing in Kafka either.
        || name.ends_with("sasl.oauthbearer.scope.claim.name")
        || DEFAULTS.iter().any(|(key, default)| name.ends_with(key) && is(default))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_asks_for_protection_is_refused_in_any_spelling() {
        for (key, value) in [
            ("security.inter.broker.protocol", "SASL_SSL"),
            ("security.protocol", "ssl"),
            ("Authorizer.Class.Name", "a.B"),
            ("authoriser_class_name", "a.B"),
            ("kafka.authorizerClassName", "a.B"),
            ("export KAFKA_SSL_CLIENT_AUTH", "required"),
            ("ssl.keystore.location", "/a.jks"),
            ("sasl.enabled.mechanisms", "PLAIN"),
            ("listener.name.internal.ssl.client.auth", "required"),
            ("listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config", "Module required;"),
            ("listener.name.a.principal.builder.class", "a.B"),
            ("super.users", "User:admin"),
            ("allow.everyone.if.no.acl.found", "false"),
            ("delegation.token.secret.key", "a"),
            ("client.passwords", "a"),
            ("tls.client.auth", "required"),
            ("listners", "SASL_SSL://:9093"),
        ] {
            assert!(refusal(key, value).is_some(), "{key}={value}");
        }
    }

    #[test]
    fn what_asks_for_nothing_is_not() {
        for (key, value) in [
            ("security.inter.broker.protocol", "PLAINTEXT"),
            ("authorizer.class.name", " "),
            ("ssl.client.auth", "none"),
            ("ssl.endpoint.identification.algorithm", ""),
            ("listener.name.replication-9091.ssl.secure.random.implementation", "SHA1PRNG"),
            ("listener.name.ssl.max.connections", "5"),
            ("allow.everyone.if.no.acl.found", "true"),
            ("zookeeper.ssl.client.enable", "true"),
            ("plugin.path", "/etc/ssl"),
        ] {
            assert_eq!(refusal(key, value), None, "{key}={value}");
        }
    }
}
