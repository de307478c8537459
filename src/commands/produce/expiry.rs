//! Keeps retention from deleting records that bring their own timestamps, such as those of a dump.

use std::time::Duration;

use ottla_admin::options::{self, Resource};
use ottla_admin::topics::{Creation, NewTopic};
use ottla_admin::{Admin, Error, cluster};
use ottla_base::text::{date, shell};
use ottla_protocol::error::ErrorCode;
use tokio::time::{Instant, sleep};

use super::{CREATION_CHECK_INTERVAL, CREATION_MS_MAX, LIKE_SECONDS};
use crate::failure::Failure;
use crate::refusal::{NOT_ALLOWED, OrFail};

/// The options of a topic that is created for such records.
const KEEPING: [(&str, &str); 2] = [("retention.ms", "-1"), ("retention.bytes", "-1")];
const CREATING_OPTION: &str = "auto.create.topics.enable";
const RETENTION_OPTIONS: [&str; 3] = ["cleanup.policy", "retention.ms", "message.timestamp.type"];
/// A record up to this age counts as a new one, which a user may write without knowing the topic's
/// retention.
const NEW_AGE_MS_MAX: i64 = 3_600_000;

/// For how long a topic keeps a record, counted from the timestamp that its producer gave it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    Unlimited,
    Limited {
        age_ms_max: i64,
    },
    /// The user may not read the options of the topic.
    Hidden,
}

impl Retention {
    /// By the effective options, so also by those that the topic inherits from its brokers.
    pub async fn of(admin: &Admin, topic: &str) -> Result<Retention, Error> {
        let resource = Resource::Topic(topic.to_owned());
        let deadline = Instant::now() + Duration::from_millis(CREATION_MS_MAX);
        let settings = loop {
            match options::describe(admin, &resource, Some(&RETENTION_OPTIONS)).await {
                // The topic may be so new that this broker has not heard of it.
                Err(error)
                    if error.is(ErrorCode::UnknownTopicOrPartition)
                        && Instant::now() < deadline =>
                {
                    sleep(CREATION_CHECK_INTERVAL).await;
                }
                Err(error) if error.is(ErrorCode::TopicAuthorizationFailed) => {
                    return Ok(Retention::Hidden);
                }
                described => break described?,
            }
        };

        let [policy, retention_ms, timestamp_type] = RETENTION_OPTIONS.map(|name| {
            settings.iter().find(|setting| setting.name == name)?.value.as_deref().map(str::trim)
        });
        let is_spared = timestamp_type == Some("LogAppendTime")
            || policy.is_some_and(|policy| !policy.to_lowercase().contains("delete"));
        Ok(match retention_ms.and_then(|text| text.parse().ok()) {
            _ if is_spared => Retention::Unlimited,
            Some(age_ms_max @ 0..) => Retention::Limited { age_ms_max },
            Some(_) => Retention::Unlimited,
            None => Retention::Hidden,
        })
    }

    /// Fails if the next check of the retention may delete a record with this timestamp.
    pub fn check(self, topic: &str, timestamp_ms: i64, now_ms: i64) -> Result<(), Failure> {
        // A negative timestamp stands for none, and retention then goes by the time of the write.
        let age_ms = if timestamp_ms < 0 { 0 } else { now_ms - timestamp_ms };
        let time = || date::format(timestamp_ms).unwrap_or_default();

        match self {
            Retention::Limited { age_ms_max } if age_ms > age_ms_max => {
                let in_seconds = match LIKE_SECONDS.contains(&timestamp_ms) {
                    true => " If the timestamp is in seconds, multiply it by 1000.",
                    false => "",
                };
                Err(Failure::Usage(format!(
                    "the record is of {}, so the topic's retention.ms={age_ms_max} would delete it \
                     at once.{in_seconds} To keep old records, first run `ottla config set {} \
                     retention.ms=-1`. A record without a timestamp gets the present time",
                    time(),
                    shell::flag("--topic", topic)
                )))
            }
            Retention::Hidden if age_ms > NEW_AGE_MS_MAX => {
                let line = format!(
                    "the record is of {}, and the topic's retention may delete it at once. Allow \
                     this user DescribeConfigs on the topic, so that the command can check that. A \
                     record without a timestamp gets the present time",
                    time()
                );
                Err(Failure::Request { code: NOT_ALLOWED, line })
            }
            _ => Ok(()),
        }
    }
}

/// Creates a topic that keeps all records, because a dump does not tell how long its own topic
/// would have kept them. Returns the line that says so, or `None` if nothing was created.
pub async fn create_keeping(
    admin: &Admin,
    name: &str,
    timeout_ms: i32,
    what: &str,
) -> Result<Option<String>, Failure> {
    if forbids_creation_on_demand(admin).await {
        return Ok(None);
    }

    let options = KEEPING.map(|(key, value)| (key.to_owned(), Some(value.to_owned())));
    let topic = NewTopic { name: name.to_owned(), options: options.into(), ..NewTopic::default() };
    match Creation::within_ms(timeout_ms).create(admin, &topic).await {
        Err(error) if error.is(ErrorCode::TopicAlreadyExists) => return Ok(None),
        created => created.or_fail(what)?,
    }

    let listed = KEEPING.map(|(key, value)| format!("{key}={value}")).join(" and ");
    Ok(Some(format!("Created topic {name} with {listed}, because the records keep their times.")))
}

/// For a user who may not read the broker's option, only the right to create the topic decides.
async fn forbids_creation_on_demand(admin: &Admin) -> bool {
    let brokers = cluster::active_ids(admin).await.unwrap_or_default();
    let Some(&node) = brokers.first() else { return false };

    let settings =
        options::describe(admin, &Resource::Broker(node), Some(&[CREATING_OPTION])).await;
    let mut settings = settings.into_iter().flatten();
    settings
        .any(|setting| setting.name == CREATING_OPTION && setting.value.as_deref() == Some("false"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_record_that_may_expire_at_once_is_refused() {
        const NOW_MS: i64 = 1_800_000_000_000;
        let code = |retention: Retention, timestamp_ms| {
            retention.check("t", timestamp_ms, NOW_MS).err().map(|failure| failure.code())
        };
        let second = Retention::Limited { age_ms_max: 1000 };

        assert_eq!(code(second, NOW_MS - 1001), Some(2));
        assert_eq!(code(second, 0), Some(2));
        for kept in [NOW_MS - 1000, i64::MAX, -1, i64::MIN] {
            assert_eq!(code(second, kept), None, "{kept}");
        }
        assert_eq!(code(Retention::Unlimited, 0), None);
        assert_eq!(code(Retention::Hidden, NOW_MS - NEW_AGE_MS_MAX), None);
        assert_eq!(code(Retention::Hidden, NOW_MS - NEW_AGE_MS_MAX - 1), Some(NOT_ALLOWED));
    }
}
