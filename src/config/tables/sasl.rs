//! The options of logins. `security/sasl` reads them, for each listener that has SASL.

use crate::option::Kind::{self, Boolean, Class, Int, List, Long, Password, String as Text};
use crate::option::{Opt, at_least};

/// The system property by which a JVM is told of its JAAS file.
pub const JAAS_FILE: &str = "java.security.auth.login.config";

pub const FIRST_USERS: &str = "initial.scram.users";
pub(crate) const HTTP_CLIENT_LISTENER: &str = "http.client.listener";

const fn option(name: &'static str, kind: Kind, default: &'static str, doc: &'static str) -> Opt {
    Opt::new(name, kind, default).doc(doc)
}

/// A listener may have values of its own, and so may each of its mechanisms.
pub(crate) const SASL_OPTIONS: &[Opt] = &[
    option(
        "sasl.enabled.mechanisms",
        List,
        "GSSAPI",
        "What clients may log in with: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER, GSSAPI.",
    ),
    option(
        "sasl.jaas.config",
        Password,
        "null",
        "A JAAS line: the accounts of PLAIN, the keytab of GSSAPI, and what this node logs in to others with. Write it as listener.name.NAME.MECHANISM.sasl.jaas.config.",
    ),
    option(
        "connections.max.reauth.ms",
        Long,
        "0",
        "After this time a connection must log in again. 0: only when its token expires.",
    ),
    option(
        "sasl.server.max.receive.size",
        Int,
        "524288",
        "The largest message of a SASL login, in bytes.",
    )
    .range(at_least(1)),
    option(
        "sasl.server.callback.handler.class",
        Class,
        "null",
        "The Java class that checks the logins of a SASL mechanism. Only Kafka's own handlers are accepted, whose functions are built in.",
    ),
    option(
        "sasl.login.callback.handler.class",
        Class,
        "null",
        "The Java class that gets an OAuth token for this node's logins. Only Kafka's OAuthBearerLoginCallbackHandler is accepted, whose function is built in.",
    ),
    option(
        "sasl.oauthbearer.jwks.endpoint.url",
        Text,
        "null",
        "The JSON Web Key Set that verifies OAuth tokens: an https:, http: or file: URL.",
    ),
    option(
        "sasl.oauthbearer.jwks.endpoint.refresh.ms",
        Long,
        "3600000",
        "How often the key set at sasl.oauthbearer.jwks.endpoint.url is read again. A token with an unknown key causes that sooner.",
    ),
    option(
        "sasl.oauthbearer.expected.issuer",
        Text,
        "null",
        "The issuer that an OAuth token must name.",
    ),
    option(
        "sasl.oauthbearer.expected.audience",
        List,
        "",
        "An OAuth token must name one of these audiences.",
    ),
    option(
        "sasl.oauthbearer.allow.unverified.issuer",
        Boolean,
        "false",
        "Whether a node with OAUTHBEARER starts without sasl.oauthbearer.expected.issuer.",
    ),
    option(
        "sasl.oauthbearer.allow.unverified.audience",
        Boolean,
        "false",
        "Whether a node with OAUTHBEARER starts without sasl.oauthbearer.expected.audience.",
    ),
    option(
        "sasl.oauthbearer.sub.claim.name",
        Text,
        "sub",
        "The claim of an OAuth token that names the user.",
    ),
    option(
        "sasl.oauthbearer.clock.skew.seconds",
        Int,
        "30",
        "How far the clock of an OAuth token's issuer may differ from this node's.",
    ),
    option(
        "sasl.oauthbearer.token.endpoint.url",
        Text,
        "null",
        "Where this node gets an OAuth token to log in to other nodes: an https:, http: or file: URL.",
    ),
    option(
        "sasl.oauthbearer.client.credentials.client.id",
        Text,
        "null",
        "The client id with which this node asks for an OAuth token. Default: clientId of the JAAS line.",
    ),
    option(
        "sasl.oauthbearer.client.credentials.client.secret",
        Password,
        "null",
        "The client secret with which this node asks for an OAuth token. Default: clientSecret of the JAAS line.",
    ),
    option(
        "sasl.oauthbearer.scope",
        Text,
        "null",
        "The scope that this node asks for in an OAuth token. Default: scope of the JAAS line.",
    ),
    option(
        "sasl.kerberos.service.name",
        Text,
        "null",
        "The first part of the Kerberos principal of the other nodes.",
    ),
    option(
        "sasl.kerberos.principal.to.local.rules",
        List,
        "DEFAULT",
        "How a Kerberos principal becomes a user name.",
    ),
];

/// These hold for the whole node.
pub(crate) const LOGIN_OPTIONS: &[Opt] = &[
    option(
        "sasl.mechanism.inter.broker.protocol",
        Text,
        "GSSAPI",
        "The mechanism with which this node logs in to brokers.",
    ),
    option(
        "sasl.mechanism.controller.protocol",
        Text,
        "GSSAPI",
        "The mechanism with which this node logs in to controllers.",
    ),
    option(
        JAAS_FILE,
        Text,
        "null",
        "A JAAS file with the section KafkaServer or NAME.KafkaServer. KAFKA_OPTS may name it, as for Kafka.",
    ),
    option(
        HTTP_CLIENT_LISTENER,
        Text,
        "null",
        "The Kafka listener whose accounts and TLS requirements also apply to the web console. Default: a listener for clients, and one with a login if there is any. Kafka has no such option.",
    ),
    option(
        FIRST_USERS,
        Password,
        "null",
        "The users that a new cluster begins with, each written as for `ottla storage format --add-scram`, with semicolons between them. Kafka has no such option.",
    ),
    option(
        "connection.failed.authentication.delay.ms",
        Int,
        "100",
        "How long a peer waits to be told that its login has failed.",
    )
    .range(at_least(0)),
    option(
        "delegation.token.secret.key",
        Password,
        "null",
        "The secret from which delegation tokens are derived; the same on all nodes. Without it, delegation tokens are turned off.",
    ),
    option(
        "delegation.token.max.lifetime.ms",
        Long,
        "604800000",
        "How long after its creation a delegation token can be renewed.",
    )
    .range(at_least(1)),
    option(
        "delegation.token.expiry.time.ms",
        Long,
        "86400000",
        "How long a delegation token is valid without a renewal.",
    )
    .range(at_least(1)),
    option(
        "delegation.token.expiry.check.interval.ms",
        Long,
        "3600000",
        "How often expired delegation tokens are removed.",
    )
    .range(at_least(1)),
];

/// How Java times its logins and renewals. None of them asks for protection.
pub(crate) const OF_JAVA_LOGINS: [&str; 8] = [
    "sasl.kerberos.kinit.cmd",
    "sasl.kerberos.min.time.before.relogin",
    "sasl.kerberos.ticket.renew.",
    "sasl.login.connect.timeout.ms",
    "sasl.login.read.timeout.ms",
    "sasl.login.refresh.",
    "sasl.login.retry.",
    "sasl.oauthbearer.jwks.endpoint.retry.",
];
