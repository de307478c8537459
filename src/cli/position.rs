//! Places in a partition, as people name them: `start`, `end`, `42`, `-10`, `@2026-01-31T08:00`, `@-1h`.

use std::time::{SystemTime, UNIX_EPOCH};

use ottla::client::offsets::Position;
use ottla::config::unit::duration;
use ottla::types::Offset;

use super::escape::quoted;

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;

pub const HELP: &str = "\
Positions:
  start, end                the first record, or after the last; also earliest, latest
  42                        the offset 42
  -10                       ten records before the end
  @2026-01-31T08:00         the first record since then, in UTC unless it ends like +02:00
  @-1h                      the first record of the last hour
  @1769846400000            a time in milliseconds since 1970";

pub fn position(text: &str) -> Result<Position, String> {
    let wrong = || {
        format!(
            "{} is not a position: use start, end, 42, -10, @2026-01-31T08:00 or @-1h",
            quoted(text)
        )
    };
    if let Some(time) = text.strip_prefix('@') {
        let timestamp_ms = match time.strip_prefix('-') {
            Some(ago) => now_ms() - duration(ago)?.as_millis() as i64,
            None => time.parse().ok().or_else(|| timestamp_ms(time)).ok_or_else(wrong)?,
        };
        // Negative timestamps have special meanings in ListOffsets.
        return Ok(Position::Time { timestamp_ms: timestamp_ms.max(0) });
    }
    match text {
        "start" | "beginning" | "earliest" | "oldest" => Ok(Position::Start),
        "end" | "latest" | "newest" => Ok(Position::End),
        _ => match text.strip_prefix('-') {
            Some(count) => count.parse().map(Position::BeforeEnd).map_err(|_| wrong()),
            None => {
                let offset = text.parse().ok().filter(|&offset: &i64| offset >= 0);
                offset.map(|offset| Position::At(Offset(offset))).ok_or_else(wrong)
            }
        },
    }
}

pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_millis() as i64
}

/// Reads what RFC 3339 writes, with the seconds, the time and the zone left out if need be.
fn timestamp_ms(text: &str) -> Option<i64> {
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, "00:00Z"));
    let mut date = date.splitn(3, '-').map(|part| part.parse::<i64>().ok());
    let (year, month, day) = (date.next()??, date.next()??, date.next()??);
    if !(1970..=9999).contains(&year) || !(1..=12).contains(&month) {
        return None;
    }
    let month_days =
        days_since_1970(year + month / 12, month % 12 + 1, 1) - days_since_1970(year, month, 1);
    if !(1..=month_days).contains(&day) {
        return None;
    }
    let (time, zone_minutes) = split_zone(time)?;
    let (hour_minute, seconds) = match time.match_indices(':').nth(1) {
        Some((at, _)) => (&time[..at], time[at + 1..].parse::<f64>().ok()?),
        None => (time, 0.0),
    };
    let minutes = minutes(hour_minute)?;
    if !(0.0..60.0).contains(&seconds) {
        return None;
    }
    let day_ms = days_since_1970(year, month, day) * DAY_MS;
    Some(day_ms + (minutes - zone_minutes) * MINUTE_MS + (seconds * 1000.0) as i64)
}

/// The time, and the minutes by which its zone is ahead of UTC.
fn split_zone(text: &str) -> Option<(&str, i64)> {
    if let Some(time) = text.strip_suffix(['Z', 'z']) {
        return Some((time, 0));
    }
    match text.find(['+', '-']) {
        None => Some((text, 0)),
        Some(at) => {
            let sign = if text[at..].starts_with('-') { -1 } else { 1 };
            Some((&text[..at], sign * minutes(&text[at + 1..])?))
        }
    }
}

/// Of `HH:MM`.
fn minutes(text: &str) -> Option<i64> {
    let (hours, minutes) = text.split_once(':')?;
    let (hours, minutes) = (hours.parse::<i64>().ok()?, minutes.parse::<i64>().ok()?);
    ((0..24).contains(&hours) && (0..60).contains(&minutes)).then_some(hours * 60 + minutes)
}

/// In the Gregorian calendar. Years are counted from March, so that a leap day is the last of its year.
fn days_since_1970(year: i64, month: i64, day: i64) -> i64 {
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let leap_days = year / 4 - year / 100 + year / 400;
    year * 365 + leap_days + (153 * month + 2) / 5 + day - 1 - 719_468
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them() {
        for (text, expected) in [
            ("1970-01-01", Some(0)),
            ("2000-02-29T00:00Z", Some(951_782_400_000)),
            ("2026-01-31T08:00", Some(1_769_846_400_000)),
            ("2026-01-31 08:00:00.250", Some(1_769_846_400_250)),
            ("2026-01-31T10:00:00+02:00", Some(1_769_846_400_000)),
            ("2026-01-31T03:00-05:00", Some(1_769_846_400_000)),
            ("2026-12-31T23:59:59Z", Some(1_798_761_599_000)),
            ("2025-02-29", None),
            ("2026-13-01", None),
            ("2026-01-31T25:00", None),
            ("yesterday", None),
        ] {
            assert_eq!(timestamp_ms(text), expected, "{text}");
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
}
