//! Keys of Kafka that have no effect here, and what happens when one is set.
//!
//! Most only write a line to the log. A key that would be dangerous to ignore, such as access control that is
//! not enforced, stops the start; `security.rs` knows more of these.

#[derive(Debug)]
pub struct UnsupportedKey {
    /// A name, or a prefix that ends in `*`.
    pub pattern: &'static str,
    pub reason: &'static str,
    pub when_set: WhenSet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenSet {
    /// Write a line to the log.
    Warn,
    /// Refuse to start, unless it has this value, which is harmless.
    RejectUnless(&'static str),
}

use WhenSet::{RejectUnless, Warn};

const fn key(pattern: &'static str, why: &'static str) -> UnsupportedKey {
    UnsupportedKey { pattern, reason: why, when_set: Warn }
}

const fn rejected(pattern: &'static str, verdict: WhenSet, why: &'static str) -> UnsupportedKey {
    UnsupportedKey { pattern, reason: why, when_set: verdict }
}

pub(crate) const NO_ACL: &str =
    "the options of ACLs are authorizer.class.name, super.users and allow.everyone.if.no.acl.found";
pub(crate) const NO_JVM: &str = "thread pools and buffers are sized automatically";
const NO_PLUGINS: &str = "Java plug-ins cannot be loaded";
pub(crate) const NO_SASL: &str = "no SASL option has this name";
pub(crate) const NO_TLS: &str = "no TLS option has this name";
const OF_JAVA_LOGINS: &str = "the times of logins and their retries are fixed";
const NO_SAMPLES: &str = "metrics are counters, and Prometheus computes their rates";
const NO_TWO_PHASE_COMMIT: &str = "there is no two-phase commit yet";
const FIXED_TIMEOUTS: &str = "the timeouts of requests between nodes are fixed";
const OF_JAVA: &str = "it chooses a part of Java's TLS";
const REMOVED: &str = "newer Kafka versions have removed it, too";

/// Names stand before the prefixes that cover them.
pub const UNSUPPORTED_KEYS: &[UnsupportedKey] = &[
    rejected("alter.config.policy.class.name", RejectUnless(""), NO_PLUGINS),
    rejected("client.quota.callback.class", RejectUnless(""), NO_PLUGINS),
    rejected("create.topic.policy.class.name", RejectUnless(""), NO_PLUGINS),
    rejected("transaction.two.phase.commit.enable", RejectUnless("false"), NO_TWO_PHASE_COMMIT),
    key(
        "add.partitions.to.txn.retry.backoff.ms",
        "the pause begins at 1 ms, and grows with the wait",
    ),
    key(
        "alter.log.dirs.replication.quota.*",
        "replication is throttled over windows of one second",
    ),
    key("auto.include.jmx.reporter", "there is no JMX; the metrics are at /metrics"),
    key("background.threads", NO_JVM),
    key("broker.id.generation.enable", REMOVED),
    key("compression.lz4.level", "lz4 has one level here"),
    key("config.providers*", "config providers are read only at the start"),
    key("controlled.shutdown.*", "a clean stop always moves leadership to other brokers first"),
    key("controller.performance.*", "the controller does not log the duration of its events"),
    key("controller.quorum.append.*", "metadata records are appended without a delay"),
    key("controller.socket.timeout.ms", FIXED_TIMEOUTS),
    key("delegation.token.master.key", "its name is delegation.token.secret.key"),
    key("delete.records.purgatory.purge.interval.requests", NO_JVM),
    key("fetch.purgatory.purge.interval.requests", NO_JVM),
    key(
        "follower.fetch.last.tiered.offset.enable",
        "a new replica always begins after the last uploaded record",
    ),
    key("group.share.assignors", "share groups have one assignor, simple"),
    key("group.share.assignor.offload.enable", NO_JVM),
    key("group.share.enable", "the feature level share.version decides it"),
    key("group.share.initialize.retry.interval.ms", "it is always one second"),
    key("group.share.max.groups", REMOVED),
    key("group.share.persister.class.name", NO_PLUGINS),
    key(
        "group.coordinator.append.linger.ms",
        "records are appended without a delay, and share an fsync",
    ),
    key(
        "group.coordinator.rebalance.protocols",
        "the feature levels decide which kinds of groups are served",
    ),
    key("group.coordinator.*", NO_JVM),
    key("group.streams.assignors", "streams groups have one assignor, sticky"),
    key(
        "group.streams.topology.description.plugin.class",
        "descriptions of topologies are kept in memory",
    ),
    key("group.streams.assignor.offload.enable", NO_JVM),
    key(
        "initial.broker.registration.timeout.ms",
        "a broker waits for its controllers without a time limit",
    ),
    key("inter.broker.protocol.version", REMOVED),
    key("kafka.metrics.*", NO_PLUGINS),
    key("leader.imbalance.per.broker.percentage", REMOVED),
    key("listener.name.*", "a listener has no such option of its own"),
    key(
        "log.dir.failure.timeout.ms",
        "a broker with a failed log directory keeps serving its other ones",
    ),
    key(
        "log.flush.start.offset.checkpoint.interval.ms",
        "start offsets are written with the recovery points",
    ),
    key("log.initial.task.delay.ms", "background work starts at once"),
    key("log.message.downconversion.enable", REMOVED),
    key("log.message.format.version", REMOVED),
    key("log.message.timestamp.difference.max.ms", REMOVED),
    key("log.preallocate", "files grow as they are written"),
    key("metric.reporters", NO_PLUGINS),
    key("metrics.jmx.*", NO_PLUGINS),
    key("metrics.num.samples", NO_SAMPLES),
    key("metrics.recording.level", NO_SAMPLES),
    key("metrics.sample.window.ms", NO_SAMPLES),
    key("num.io.threads", NO_JVM),
    key("num.network.threads", NO_JVM),
    key("num.replica.alter.log.dirs.threads", NO_JVM),
    key("principal.builder.class", NO_PLUGINS),
    key(
        "producer.id.expiration.check.interval.ms",
        "expired producers are looked for every 10 minutes",
    ),
    key("producer.purgatory.purge.interval.requests", NO_JVM),
    key("queued.max.requests", "requests are bounded by their bytes: queued.max.request.bytes"),
    key("remote.log.index.*", "object.store.cache.bytes bounds the cache, which is in memory"),
    key("remote.log.manager.copy.quota.*", "uploads are throttled over windows of one second"),
    key("remote.log.manager.fetch.quota.*", "reads are throttled over windows of one second"),
    key("remote.log.metadata.*", NO_PLUGINS),
    key("remote.log.storage.manager.*", NO_PLUGINS),
    key("remote.log.manager.copier.*", NO_JVM),
    key("remote.log.manager.expiration.*", NO_JVM),
    key("remote.log.manager.follower.*", NO_JVM),
    key("remote.log.manager.thread.pool.size", NO_JVM),
    key("remote.log.reader.*", NO_JVM),
    key("remote.log.manager.task.retry.*", "the pauses between retries are fixed"),
    key("replica.socket.receive.*", NO_JVM),
    key("replication.quota.*", "replication is throttled over windows of one second"),
    key("request.timeout.ms", FIXED_TIMEOUTS),
    key("reserved.broker.max.id", REMOVED),
    key("rlmm.config.*", NO_PLUGINS),
    key("rsm.config.*", NO_PLUGINS),
    key("sasl.kerberos.kinit.cmd", OF_JAVA_LOGINS),
    key("sasl.kerberos.min.time.before.relogin", OF_JAVA_LOGINS),
    key("sasl.kerberos.ticket.renew.*", OF_JAVA_LOGINS),
    key("sasl.login.connect.timeout.ms", OF_JAVA_LOGINS),
    key("sasl.login.read.timeout.ms", OF_JAVA_LOGINS),
    key("sasl.login.refresh.*", OF_JAVA_LOGINS),
    key("sasl.login.retry.*", OF_JAVA_LOGINS),
    key("sasl.oauthbearer.jwks.endpoint.retry.*", OF_JAVA_LOGINS),
    key("sasl.oauthbearer.scope.claim.name", "scopes decide nothing; ACLs do"),
    key("sasl.*", NO_SASL),
    key("security.providers", NO_PLUGINS),
    key("server.max.startup.time.ms", "a start takes as long as its recovery"),
    key(
        "share.coordinator.append.linger.ms",
        "records are appended without a delay, and share an fsync",
    ),
    key("share.coordinator.cached.buffer.max.bytes", NO_JVM),
    key("share.coordinator.cold.*", "snapshots are written when the topic is pruned"),
    key("share.coordinator.threads", NO_JVM),
    key("share.fetch.*", NO_JVM),
    key("socket.connection.setup.timeout.*", FIXED_TIMEOUTS),
    key("socket.listen.backlog.size", "it is always at least 1024"),
    key("socket.receive.buffer.bytes", "the system sizes the buffers of connections"),
    key("socket.send.buffer.bytes", "the system sizes the buffers of connections"),
    key("ssl.engine.factory.class", NO_PLUGINS),
    key("ssl.keymanager.algorithm", OF_JAVA),
    key("ssl.provider", OF_JAVA),
    key("ssl.secure.random.implementation", OF_JAVA),
    key("ssl.trustmanager.algorithm", OF_JAVA),
    key("ssl.*", NO_TLS),
    key("unclean.leader.election.interval.ms", "it is always 5 minutes"),
    key("unstable.*", "unstable APIs and feature levels are never offered"),
    key("zookeeper.*", "there is no ZooKeeper"),
];

/// The row for `name`, if it is a key of Kafka that has no effect here.
pub fn find(name: &str) -> Option<&'static UnsupportedKey> {
    UNSUPPORTED_KEYS.iter().find(|key| key.covers(name))
}

impl UnsupportedKey {
    fn covers(&self, name: &str) -> bool {
        match self.pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == self.pattern,
        }
    }

    /// Whether setting it to `value` must stop the start.
    pub fn is_rejected(&self, value: &str) -> bool {
        match self.when_set {
            Warn => false,
            RejectUnless(harmless) => !value.trim().eq_ignore_ascii_case(harmless),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::broker::BROKER_OPTIONS;
    use super::super::quota::QUOTA_OPTIONS;
    use super::*;

    #[test]
    fn no_key_is_both_honoured_and_not() {
        for option in BROKER_OPTIONS.iter().chain(QUOTA_OPTIONS) {
            assert!(find(option.name).is_none(), "{} is in both tables", option.name);
        }
    }

    #[test]
    fn every_name_stands_before_the_prefixes_that_cover_it() {
        for (i, key) in UNSUPPORTED_KEYS.iter().enumerate() {
            let name = key.pattern.trim_end_matches('*');
            let first = UNSUPPORTED_KEYS.iter().position(|other| other.covers(name));
            assert_eq!(first, Some(i), "{} is never reached", key.pattern);
        }
    }

    #[test]
    fn what_would_be_dangerous_to_ignore_is_refused() {
        let refused = |name, value| find(name).unwrap().is_rejected(value);
        assert!(refused("alter.config.policy.class.name", "org.example.Authorizer"));
        assert!(!refused("alter.config.policy.class.name", ""));
        assert!(!refused("num.network.threads", "3"));
    }
}
