//! The options of TLS. `security/tls/settings` reads them, for each listener that has TLS.

use crate::option::Kind::{self, Boolean, List, Password, String as Text};
use crate::option::{Dynamic, Opt};

const fn fixed(name: &'static str, kind: Kind, default: &'static str, doc: &'static str) -> Opt {
    Opt::new(name, kind, default).doc(doc)
}

/// It can be changed for one listener of one running broker.
const fn store(name: &'static str, kind: Kind, default: &'static str, doc: &'static str) -> Opt {
    fixed(name, kind, default, doc).dynamic(Dynamic::ClusterWide)
}

pub(crate) const TLS_OPTIONS: &[Opt] = &[
    store(
        "ssl.keystore.location",
        Text,
        "null",
        "The file with the key and the certificates of this node: PEM, PKCS12 or JKS.",
    ),
    store("ssl.keystore.password", Password, "null", "The password of a PKCS12 or JKS keystore."),
    store(
        "ssl.keystore.type",
        Text,
        "JKS",
        "JKS, PKCS12 or PEM. Ottla finds the format of a keystore or truststore from its content, whatever this option says.",
    ),
    store("ssl.keystore.key", Password, "null", "The private key as PEM text, instead of a file."),
    store(
        "ssl.keystore.certificate.chain",
        Password,
        "null",
        "The certificates of ssl.keystore.key as PEM text.",
    ),
    store(
        "ssl.key.location",
        Text,
        "null",
        "A PEM file with the private key, if the keystore has only certificates. Kafka has no such option.",
    ),
    store(
        "ssl.key.password",
        Password,
        "null",
        "The password of the private key. Default: that of the keystore.",
    ),
    store(
        "ssl.truststore.location",
        Text,
        "null",
        "The file with the trusted certificates: PEM, PKCS12 or JKS. Default: those of the system.",
    ),
    store("ssl.truststore.password", Password, "null", "The password of the truststore."),
    store(
        "ssl.truststore.type",
        Text,
        "JKS",
        "JKS, PKCS12 or PEM. Ottla finds the format of a keystore or truststore from its content, whatever this option says.",
    ),
    store(
        "ssl.truststore.certificates",
        Password,
        "null",
        "The trusted certificates as PEM text, instead of a file.",
    ),
    store(
        "ssl.crl.location",
        Text,
        "null",
        "A file with revocation lists, PEM or DER. Kafka has no such option.",
    ),
    fixed(
        "ssl.client.auth",
        Text,
        "none",
        "Whether clients show a certificate: required, requested or none. A SASL_SSL listener obeys only listener.name.NAME.ssl.client.auth.",
    ),
    fixed(
        "ssl.principal.mapping.rules",
        Text,
        "DEFAULT",
        "How the subject of a client's certificate becomes a user name: RULE:regex/replacement/ with an optional L or U, or DEFAULT.",
    ),
    fixed(
        "ssl.enabled.protocols",
        List,
        "TLSv1.2,TLSv1.3",
        "The versions of TLS that are allowed.",
    ),
    fixed(
        "ssl.protocol",
        Text,
        "TLSv1.3",
        "With TLSv1.2 this node connects to others with that version only.",
    ),
    fixed(
        "ssl.cipher.suites",
        List,
        "",
        "The TLS cipher suites that are allowed, by their IANA names. Default: all.",
    ),
    fixed(
        "ssl.endpoint.identification.algorithm",
        Text,
        "https",
        "With https the certificate of another node must have its host name. Empty: any name will do.",
    ),
    fixed(
        "ssl.allow.dn.changes",
        Boolean,
        "false",
        "Whether a keystore that is set while the broker runs may have another subject.",
    ),
    fixed(
        "ssl.allow.san.changes",
        Boolean,
        "false",
        "Whether a keystore that is set while the broker runs may lack some of the alternative names.",
    ),
];

/// Whether `key` sets one of these options, for all listeners or for one.
pub fn is_tls_key(key: &str) -> bool {
    crate::per_listener::option(key).is_some_and(|option| option.name.starts_with("ssl."))
}

/// Settings of Java's implementation. None of them asks for protection.
pub(crate) const OF_JAVA: [&str; 4] = [
    "ssl.keymanager.algorithm",
    "ssl.provider",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
];
