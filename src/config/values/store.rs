//! The values of the options of the object store, and the rules between the options of tiers.

use std::collections::BTreeMap;
use std::fmt;

use crate::layers::Layers;
use crate::option::{Kind, OptionValue};
use crate::tables::broker::BrokerConfig;
use crate::tables::topic::TopicConfig;

/// The option in which a cluster keeps the id of its store.
pub const STORE_ID: &str = "object.store.id";
pub const TIERED: &str = "remote.storage.enable";
pub const RETENTION_PAUSED: &str = "log.retention.time.paused";
pub const EXCLUDED_TOPICS: &str = "backup.exclude.topics";
pub const COMPARE_RECORDS: &str = "object.store.compare.records";
pub const RESTORE_ID: &str = "restore.id";
pub const RESTORE_PRODUCER_ID_MIN: &str = "restore.producer.id.min";
pub const RESTORE_SOURCES: &str = "restore.source.urls";
/// A local retention with this value is the total one.
const AS_TOTAL: i64 = -2;
const NO_REGION: &str = "write a name such as eu-west-1";
const NO_KEY_ID: &str = "it is no id of a key";

/// What a cluster notes about itself. It is no choice of a user.
pub const CLUSTER_FACTS: [&str; 6] = [
    super::replicas::MIN_ISR_OF_FILES,
    STORE_ID,
    COMPARE_RECORDS,
    RESTORE_ID,
    RESTORE_PRODUCER_ID_MIN,
    RESTORE_SOURCES,
];

/// Without a slash at the end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreUrl(pub String);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreEndpoint(pub String);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialSource {
    Options,
    Environment,
    Role,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region(pub String);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessKeyId(pub String);

/// Names of topics with commas between them. Each name may have one `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPatterns(pub String);

#[derive(Clone, PartialEq, Eq)]
pub struct SecretKey(pub String);

impl StoreUrl {
    pub fn parse(text: &str) -> Result<StoreUrl, String> {
        let text = text.trim().trim_end_matches('/');
        let is_plain = |path: &str| path.split('/').all(|part| !["", ".", ".."].contains(&part));
        let is_valid = match text.split_once("://") {
            Some(("file", path)) => path.strip_prefix('/').is_some_and(is_plain),
            Some(("s3" | "az" | "gs", path)) => is_plain(path) && has_only(path, "/-_.="),
            _ => false,
        };
        is_valid
            .then(|| StoreUrl(text.to_owned()))
            .ok_or_else(|| "write s3://BUCKET/PREFIX, az://CONTAINER/PREFIX, gs://BUCKET/PREFIX or file:///PATH".to_owned())
    }
}

fn check_patterns(list: &str) -> Result<(), String> {
    let is_valid = |pattern: &str| has_only(pattern, "._-*") && pattern.matches('*').count() <= 1;
    match list.split(',').map(str::trim).all(is_valid) {
        true => Ok(()),
        false => Err("write names of topics, each with at most one *: scratch,debug-*".to_owned()),
    }
}

fn check_region(name: &str) -> Result<(), String> {
    has_only(name, "-_").then_some(()).ok_or_else(|| NO_REGION.to_owned())
}

fn check_key_id(id: &str) -> Result<(), String> {
    has_only(id, "-_.@+=:").then_some(()).ok_or_else(|| NO_KEY_ID.to_owned())
}

fn has_only(text: &str, signs: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c))
}

impl OptionValue for StoreUrl {
    const KIND: Kind = Kind::String;

    fn check_text(text: &str) -> Result<(), String> {
        StoreUrl::parse(text).map(drop)
    }

    fn from_text(text: Option<&str>) -> Option<StoreUrl> {
        StoreUrl::parse(text?).ok()
    }
}

impl OptionValue for StoreEndpoint {
    const KIND: Kind = Kind::String;

    fn check_text(text: &str) -> Result<(), String> {
        let is_port = |port: &str| port.ends_with(']') || port.parse::<u16>().is_ok();
        let has_port = |place: &str| {
            place
                .split('/')
                .next()
                .and_then(|it| it.rsplit_once(':'))
                .is_none_or(|it| is_port(it.1))
        };
        match text.split_once("://") {
            Some(("http" | "https", place)) if has_only(place, "/-_.:[]") && has_port(place) => {
                Ok(())
            }
            _ => Err("write https://HOST:PORT or http://HOST:PORT".to_owned()),
        }
    }

    fn from_text(text: Option<&str>) -> Option<StoreEndpoint> {
        Some(StoreEndpoint(text?.trim_end_matches('/').to_owned()))
    }
}

impl OptionValue for CredentialSource {
    const KIND: Kind = Kind::String;
    const WORDS: &'static [&'static str] = &["options", "environment", "role"];

    fn from_text(text: Option<&str>) -> Option<CredentialSource> {
        let at = Self::WORDS.iter().position(|word| Some(*word) == text)?;
        Some([CredentialSource::Options, CredentialSource::Environment, CredentialSource::Role][at])
    }
}

impl OptionValue for Region {
    const KIND: Kind = Kind::String;

    fn check_text(text: &str) -> Result<(), String> {
        check_region(text)
    }

    fn from_text(text: Option<&str>) -> Option<Region> {
        Some(Region(text?.to_owned()))
    }
}

impl OptionValue for AccessKeyId {
    const KIND: Kind = Kind::String;

    fn check_text(text: &str) -> Result<(), String> {
        check_key_id(text)
    }

    fn from_text(text: Option<&str>) -> Option<AccessKeyId> {
        Some(AccessKeyId(text?.to_owned()))
    }
}

impl OptionValue for TopicPatterns {
    const KIND: Kind = Kind::String;

    fn check_text(text: &str) -> Result<(), String> {
        check_patterns(text)
    }

    fn from_text(text: Option<&str>) -> Option<TopicPatterns> {
        Some(TopicPatterns(text?.to_owned()))
    }
}

impl OptionValue for SecretKey {
    const KIND: Kind = Kind::Password;

    fn from_text(text: Option<&str>) -> Option<SecretKey> {
        Some(SecretKey(text?.trim().to_owned()))
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// The first option of a node that cannot work, and why.
pub(crate) fn unusable_option(
    config: &BrokerConfig,
    layers: &Layers,
) -> Option<(&'static str, &'static str)> {
    if let Some(name) = CLUSTER_FACTS.into_iter().find(|name| layers.startup(name).is_some()) {
        return Some((name, "the cluster sets it in its metadata: remove it here"));
    }

    let (has_none, no_store) =
        (config.object_store_url.is_none(), "it needs a store: set object.store.url");
    let key_id = config.object_store_access_key_id.as_deref();
    let has_other_source = config.object_store_credentials != CredentialSource::Options;
    let problems = [
        (has_none && config.backup_enable, "backup.enable", no_store),
        (
            has_none && config.remote_log_storage_system_enable,
            "remote.log.storage.system.enable",
            no_store,
        ),
        (
            layers.startup(EXCLUDED_TOPICS).is_some(),
            EXCLUDED_TOPICS,
            "all brokers must agree on it: set it with `ottla config set --all-brokers`",
        ),
        (check_region(&config.object_store_region).is_err(), "object.store.region", NO_REGION),
        (
            key_id.is_some_and(|id| check_key_id(id).is_err()),
            "object.store.access.key.id",
            NO_KEY_ID,
        ),
        (
            key_id.is_some() && has_other_source,
            "object.store.access.key.id",
            "object.store.credentials names another source: remove one",
        ),
    ];
    problems.into_iter().find(|it| it.0).map(|(_, name, problem)| (name, problem))
}

impl TopicConfig {
    /// Whether records leave the disk when the store has them. A compacted log stays whole.
    pub fn is_tiered(&self) -> bool {
        self.remote_storage_enable && !self.cleanup_policy.compact
    }

    /// The milliseconds and bytes that are kept at all. `None` means no limit.
    pub fn total_retention(&self) -> (Option<u64>, Option<u64>) {
        let limit = |value: i64| u64::try_from(value).ok().filter(|_| self.cleanup_policy.delete);
        (limit(self.retention_ms), limit(self.retention_bytes))
    }

    /// The same for the disk of a tiered topic.
    pub fn local_retention(&self) -> (Option<u64>, Option<u64>) {
        let (ms, bytes) = self.total_retention();
        let lower =
            |local: i64, total: Option<u64>| u64::try_from(local).into_iter().chain(total).min();
        (lower(self.local_retention_ms, ms), lower(self.local_retention_bytes, bytes))
    }
}

/// Checks a change of the overrides of a topic.
pub(crate) fn check_tiers(
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
    layers: &Layers,
) -> Result<(), String> {
    let resolve = |overrides| TopicConfig::resolve(overrides, layers).unwrap_or_default();
    let (old, new) = (resolve(before), resolve(after));
    if old.remote_storage_enable && !new.remote_storage_enable && !new.remote_log_delete_on_disable
    {
        return Err(format!(
            "{TIERED}=false deletes the records that only the store has: confirm that with \
             remote.log.delete.on.disable=true, or only stop the uploads with remote.log.copy.disable=true"
        ));
    }
    if !new.remote_storage_enable {
        return Ok(());
    }
    if old.is_tiered() && !new.is_tiered() {
        return Err(
            "a tiered topic cannot become compacted, because its old records are not on the disks"
                .to_owned(),
        );
    }
    if !after.contains_key("cleanup.policy") && resolve(&BTreeMap::new()).cleanup_policy.compact {
        return Err(format!(
            "with {TIERED}=true a topic does not inherit compaction: set its cleanup.policy"
        ));
    }
    let (local_ms, local_bytes) = new.local_retention();
    for (unit, local, total, lag, kept) in [
        ("ms", new.local_retention_ms, new.retention_ms, new.remote_copy_lag_ms, local_ms),
        (
            "bytes",
            new.local_retention_bytes,
            new.retention_bytes,
            new.remote_copy_lag_bytes,
            local_bytes,
        ),
    ] {
        if total >= 0 && (local == -1 || local > total) {
            return Err(format!(
                "local.retention.{unit} ({local}) must not keep more than retention.{unit} ({total})"
            ));
        }
        if new.remote_log_copy_disable && ![AS_TOTAL, total].contains(&local) {
            return Err(format!(
                "with remote.log.copy.disable=true, set local.retention.{unit} to -2 or to retention.{unit}"
            ));
        }
        if kept.is_some_and(|kept| lag > kept as i64) {
            return Err(format!(
                "remote.copy.lag.{unit} ({lag}) must not be above local.retention.{unit}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_a_bucket_or_an_absolute_path() {
        assert_eq!(StoreUrl::parse(" s3://b/p/ "), Ok(StoreUrl("s3://b/p".into())));
        assert!(StoreUrl::parse("s3://b").is_ok() && StoreUrl::parse("file:///my backup").is_ok());
        for text in [
            "",
            "/x",
            "s3://",
            "file://x",
            "file:///",
            "s3://k:s@b",
            "s3://b//p",
            "s3://b/../p",
            "ftp://b",
        ] {
            assert!(StoreUrl::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn changes_that_would_lose_records_or_contradict_each_other_are_refused() {
        let options = |text: &str| {
            let pairs = text.split(' ').filter_map(|it| it.split_once('='));
            [(TIERED, "true")]
                .into_iter()
                .chain(pairs)
                .map(|it| (it.0.into(), it.1.into()))
                .collect()
        };
        for (after, is_taken) in [
            ("local.retention.ms=1", true),
            ("remote.storage.enable=false", false),
            ("remote.storage.enable=false remote.log.delete.on.disable=true", true),
            ("cleanup.policy=compact", false),
            ("retention.bytes=5 local.retention.bytes=6", false),
            ("local.retention.ms=-1", false),
            ("remote.log.copy.disable=true", true),
            ("remote.log.copy.disable=true local.retention.ms=1", false),
            ("local.retention.ms=1 remote.copy.lag.ms=2", false),
        ] {
            assert_eq!(
                check_tiers(&options(""), &options(after), &Layers::default()).is_ok(),
                is_taken,
                "{after}"
            );
        }
        assert_eq!(
            check_tiers(&BTreeMap::new(), &options("cleanup.policy=compact"), &Layers::default()),
            Ok(())
        );
    }
}
