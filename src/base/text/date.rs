//! Dates and times as text, and as milliseconds since 1970.

use std::ops::RangeInclusive;

use time::{Date, Month, OffsetDateTime};

const YEARS: RangeInclusive<i32> = 1970..=9999;
const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;

/// Reads what RFC 3339 writes, with the seconds, the time and the zone left out if need be.
pub fn timestamp_ms(text: &str) -> Option<i64> {
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, "00:00Z"));
    let day_ms = midnight_ms(date)?;
    let (time, zone_minutes) = split_zone(time)?;
    let (hour_minute, seconds) = match time.match_indices(':').nth(1) {
        Some((at, _)) => (&time[..at], time[at + 1..].parse::<f64>().ok()?),
        None => (time, 0.0),
    };
    let minutes = minutes(hour_minute)?;
    if !(0.0..60.0).contains(&seconds) {
        return None;
    }
    Some(day_ms + (minutes - zone_minutes) * MINUTE_MS + (seconds * 1000.0).round() as i64)
}

/// Writes RFC 3339, in UTC. `None` outside the years 1970 to 9999.
pub fn format(timestamp_ms: i64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp(timestamp_ms.div_euclid(1000)).ok()?;
    if !YEARS.contains(&time.year()) {
        return None;
    }

    let (hour, minute, second) = time.to_hms();
    Some(format!("{}T{hour:02}:{minute:02}:{second:02}.{:03}Z", time.date(), timestamp_ms % 1000))
}

/// Reads a duration as CEL and Go write it, such as `90s` or `1h30m`. Days are `d`.
pub fn duration_ms(text: &str) -> Option<i64> {
    let (mut rest, mut sum) = (text, None);
    while !rest.is_empty() {
        let (count, unit) = rest.split_at(rest.find(|it: char| it.is_ascii_alphabetic())?);
        let (unit, next) = unit.split_at(unit.find(char::is_numeric).unwrap_or(unit.len()));
        let unit_ms = match unit {
            "ms" => 1,
            "s" => 1000,
            "m" | "min" => MINUTE_MS,
            "h" => 60 * MINUTE_MS,
            "d" => DAY_MS,
            _ => return None,
        };
        let count = count.parse::<f64>().ok().filter(|count| *count >= 0.0)?;
        (rest, sum) = (next, Some(sum.unwrap_or(0.0) + count * unit_ms as f64));
    }
    sum.map(|sum| sum.round() as i64)
}

/// The minutes by which a zone is ahead of UTC. ISO 8601 writes `Z`, `+01:30`, `+0130` or `+01`.
pub fn zone_minutes(zone: &str) -> Option<i64> {
    if zone.eq_ignore_ascii_case("z") {
        return Some(0);
    }

    let offset = zone.strip_prefix(['+', '-']).filter(|offset| !offset.contains(['+', '-']))?;
    let ahead = match offset.split_at_checked(2)? {
        _ if offset.contains(':') => minutes(offset)?,
        (hours, "") => minutes(&format!("{hours}:00"))?,
        (hours, rest) if rest.len() == 2 => minutes(&format!("{hours}:{rest}"))?,
        _ => return None,
    };
    Some(if zone.starts_with('-') { -ahead } else { ahead })
}

/// The time, and the minutes by which its zone is ahead of UTC.
fn split_zone(text: &str) -> Option<(&str, i64)> {
    match text.find(['Z', 'z', '+', '-']) {
        None => Some((text, 0)),
        Some(at) => Some((&text[..at], zone_minutes(&text[at..])?)),
    }
}

/// Of `HH:MM`.
fn minutes(text: &str) -> Option<i64> {
    let (hours, minutes) = text.split_once(':')?;
    let (hours, minutes) = (hours.parse::<i64>().ok()?, minutes.parse::<i64>().ok()?);
    ((0..24).contains(&hours) && (0..60).contains(&minutes)).then_some(hours * 60 + minutes)
}

/// The start of the day `YYYY-MM-DD`, in UTC.
fn midnight_ms(text: &str) -> Option<i64> {
    let mut parts = text.splitn(3, '-');
    let year = parts.next()?.parse().ok().filter(|year| YEARS.contains(year))?;
    let month = Month::try_from(parts.next()?.parse::<u8>().ok()?).ok()?;
    let day = parts.next()?.parse().ok()?;

    let date = Date::from_calendar_date(year, month, day).ok()?;
    Some(date.midnight().assume_utc().unix_timestamp() * 1000)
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
            ("2026-01-31T09:30+0130", Some(1_769_846_400_000)),
            ("2026-01-31 03:00:00-05", Some(1_769_846_400_000)),
            ("2026-01-31T08:00+130", None),
            ("2025-02-29", None),
            ("2026-13-01", None),
            ("2026-01-31T25:00", None),
            ("yesterday", None),
        ] {
            assert_eq!(timestamp_ms(text), expected, "{text}");
        }
    }

    #[test]
    fn a_duration_is_a_sum_of_numbers_with_units() {
        assert_eq!(duration_ms("1h30m"), Some(5_400_000));
        assert_eq!(duration_ms("1.5s20ms"), Some(1520));
        for wrong in ["", "5", "h", "5x", "-5s", "1h30"] {
            assert_eq!(duration_ms(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_time_that_was_written_is_read_again() {
        assert_eq!(format(1_769_846_400_250).unwrap(), "2026-01-31T08:00:00.250Z");
        for ms in (0..253_402_300_800_000).step_by(77_777_777_777) {
            assert_eq!(timestamp_ms(&format(ms).unwrap()), Some(ms));
        }
        for ms in [i64::MIN, -1, 253_402_300_800_000, i64::MAX] {
            assert_eq!(format(ms), None);
        }
    }
}
