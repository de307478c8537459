//! Places in a partition, as people name them: `start`, `end`, `42`, `-10`, `+10`, `@2026-01-31T08:00`, `@-1h`.

use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ottla_admin::offsets::Target;
use ottla_base::text::date::timestamp_ms;
use ottla_base::types::Offset;
use ottla_client::consumer::Consumer;
use ottla_client::offsets::{Isolation, PartitionOffsets, Partitions, Position};
use ottla_client::{CallError, Client, Topic};
use ottla_config::values::unit::duration;
use ottla_os::TokioEnv;
use ottla_protocol::api::ApiKey;

use super::escape::quoted;
use super::failure::Failure;

pub const HELP: &str = "\
Positions:
  start, end                the first record, or after the last; also earliest, latest
  42                        the offset 42
  -10                       ten offsets before the end
  +10                       ten records further: than the committed offset for `group seek`,
                            than --offset for --until, and otherwise than the first record
  @2026-01-31T08:00         the first record since then, in UTC unless it ends like +02:00
  @-1h                      the first record of the last hour
  @1769846400000            a time in milliseconds since 1970";

/// Numbers of 8 to 10 digits, such as 20270101 or the output of `date +%s`. As milliseconds they are in 1970.
const SECONDS_OR_DATES: Range<i64> = 10_000_000..10_000_000_000;

/// A skip fails if it gets no further for so long.
const SKIP_WAIT_MAX: Duration = Duration::from_secs(30);
/// A skip holds so many records at a time.
const SKIP_RECORDS_MAX: u64 = 1000;

/// As `position`, and also `+N`.
pub fn target(text: &str) -> Result<Target, String> {
    match text.strip_prefix('+') {
        Some(count) => digits(count).map(Target::Skip).ok_or_else(|| not_a_position(text)),
        None => position(text).map(Target::Position),
    }
}

/// The offset at `target` in each partition, never outside of its log. A skip counts from `origins`,
/// or else from the start of the log.
pub async fn resolve(
    client: &mut Client<TokioEnv>,
    (topic, wanted): (&Topic, Partitions<'_>),
    target: Target,
    origins: Option<&PartitionOffsets>,
    isolation: Isolation,
) -> Result<PartitionOffsets, CallError> {
    let count = match target {
        Target::Position(position) => {
            return client.resolve_with(topic, wanted, position, isolation).await;
        }
        Target::Skip(count) => count,
    };

    let mut offsets = match origins {
        Some(origins) => origins.clone(),
        None => client.resolve_with(topic, wanted, Position::Start, isolation).await?,
    };
    let ends = client.resolve_with(topic, wanted, Position::End, isolation).await?;
    for (&partition, offset) in &mut offsets {
        let end = *ends.get(&partition).ok_or(CallError::IncompleteResponse)?;
        *offset = skip(client, (topic, partition), *offset..end, count, isolation).await?;
    }
    Ok(offsets)
}

/// The offset behind the first `count` records of `range`, or its end. The records are read, because
/// the markers of transactions and the gaps of a compaction take offsets, too.
async fn skip(
    client: &Client<TokioEnv>,
    (topic, partition): (&Topic, u32),
    range: Range<Offset>,
    count: u64,
    isolation: Isolation,
) -> Result<Offset, CallError> {
    if count >= range.end.0.saturating_sub(range.start.0).max(0).unsigned_abs() {
        return Ok(range.end);
    }

    let mut consumer = Consumer::new(client.duplicate());
    consumer.assign(vec![(topic.clone(), [(partition, range.start)].into())]);
    consumer.stop_at([((topic.id, partition), range.end)].into());
    if isolation == Isolation::ReadUncommitted {
        consumer.read_uncommitted();
    }

    let mut next = range.start;
    let mut remaining = count;
    while remaining > 0 {
        let positions = consumer.positions();
        let records =
            consumer.poll(SKIP_WAIT_MAX, remaining.min(SKIP_RECORDS_MAX) as usize).await?;
        match records.last() {
            Some(last) => next = last.offset.plus(1),
            None if consumer.is_at_end() => return Ok(range.end),
            None if consumer.positions() != positions => {}
            None => return Err(CallError::TimedOut { api: ApiKey::Fetch, limit: SKIP_WAIT_MAX }),
        }
        remaining -= records.len() as u64;
    }
    Ok(next)
}

/// Refuses a timestamp that lacks its `@`. `ends` are those of the partitions.
pub fn check_is_no_time(target: Target, ends: impl Iterator<Item = i64>) -> Result<(), Failure> {
    let mistake = target.mistaken_time(ends.max().unwrap_or(0), now_ms());
    mistake.map_or(Ok(()), |line| Err(Failure::Usage(line)))
}

/// Rust's parser would also take a plus sign.
fn digits(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

fn not_a_position(text: &str) -> String {
    format!(
        "{} is not a position: use start, end, 42, -10, +10, @2026-01-31T08:00 or @-1h",
        quoted(text)
    )
}

pub fn position(text: &str) -> Result<Position, String> {
    let wrong = || not_a_position(text);
    if let Some(time) = text.strip_prefix('@') {
        let timestamp_ms = match time.strip_prefix('-') {
            Some(ago) => now_ms() - duration(ago)?.as_millis() as i64,
            None => match time.parse::<i64>() {
                Ok(number) if SECONDS_OR_DATES.contains(&number) => {
                    return Err(not_milliseconds(text));
                }
                Ok(number) => number,
                Err(_) => timestamp_ms(time).ok_or_else(wrong)?,
            },
        };
        // Negative timestamps have special meanings in ListOffsets.
        return Ok(Position::Time { timestamp_ms: timestamp_ms.max(0) });
    }
    match text {
        "start" | "beginning" | "earliest" | "oldest" => Ok(Position::Start),
        "end" | "latest" | "newest" => Ok(Position::End),
        _ => match text.strip_prefix('-') {
            Some(count) => digits(count).map(Position::BeforeEnd).ok_or_else(wrong),
            None => {
                let offset = digits(text).and_then(|offset| i64::try_from(offset).ok());
                offset.map(|offset| Position::At(Offset(offset))).ok_or_else(wrong)
            }
        },
    }
}

fn not_milliseconds(text: &str) -> String {
    format!(
        "{} is in 1970, because the unit is milliseconds: append 000 to seconds, or write a date as @2026-01-31T08:00",
        quoted(text)
    )
}

pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_millis() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_and_compact_dates_are_not_taken_for_milliseconds() {
        for mistake in ["@1769846400", "@20270101"] {
            assert!(position(mistake).unwrap_err().contains("1970"), "{mistake}");
        }
        for timestamp_ms in [0, 1_769_846_400_000] {
            assert_eq!(position(&format!("@{timestamp_ms}")), Ok(Position::Time { timestamp_ms }));
        }
    }

    #[test]
    fn positions_are_read() {
        assert_eq!(position("start"), Ok(Position::Start));
        assert_eq!(position("earliest"), Ok(Position::Start));
        assert_eq!(position("latest"), Ok(Position::End));
        assert_eq!(position("42"), Ok(Position::At(Offset(42))));
        assert_eq!(position("-10"), Ok(Position::BeforeEnd(10)));
        assert_eq!(position("@5"), Ok(Position::Time { timestamp_ms: 5 }));
        let Ok(Position::Time { timestamp_ms }) = position("@-1h") else { panic!("a time") };
        assert!((now_ms() - timestamp_ms - 3_600_000).abs() < 60_000);
        for wrong in ["", "now", "--1", "1.5", "@", "@then", "@-5"] {
            assert!(position(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_plus_sign_never_makes_an_offset() {
        assert_eq!(target("+1"), Ok(Target::Skip(1)));
        assert_eq!(target("1"), Ok(Target::Position(Position::At(Offset(1)))));
        for wrong in ["+", "++1", "+-1", "-+1", "+1h"] {
            assert!(target(wrong).is_err(), "{wrong}");
        }
    }
}
