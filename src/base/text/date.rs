//! Dates and times as text, and as milliseconds since 1970.

use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::civil::{DateTime, Time, date};
use jiff::fmt::{friendly, temporal};
use jiff::{SignedDuration, Span, SpanRelativeTo};

/// Times are counted from here as `DateTime`s in UTC. A `jiff::Timestamp` ends before the last day
/// of the year 9999, which databases use for "never".
pub const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

const YEARS: RangeInclusive<i16> = 1970..=9999;

/// A date of ISO 8601 with hyphens, and what its text had beside it.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// A missing time counts as midnight, and a missing offset as UTC.
    pub since_epoch: SignedDuration,
    pub has_time: bool,
    pub has_offset: bool,
}

impl Moment {
    pub fn parse(text: &str) -> Option<Moment> {
        // The library would take a leap second for the second before it, and it cannot look up the
        // name of a zone in brackets.
        if !has_separators(text) || text.contains(":60") || text.contains('[') {
            return None;
        }

        let pieces = temporal::Pieces::parse(text).ok()?;
        let local = pieces.date().to_datetime(pieces.time().unwrap_or(Time::midnight()));
        let offset = pieces.to_numeric_offset();
        let ahead = SignedDuration::from_secs(offset.map_or(0, |offset| offset.seconds().into()));

        Some(Moment {
            since_epoch: local.duration_since(EPOCH) - ahead,
            has_time: pieces.time().is_some(),
            has_offset: offset.is_some(),
        })
    }
}

/// Whether a hyphen follows the year, and a colon the hour. Without them, ISO 8601 takes a bare number
/// for a date, and `08-10` for eight o'clock in the zone -10.
fn has_separators(text: &str) -> bool {
    let has_after = |start: &str, sign: u8| text.as_bytes().get(start.len()) == Some(&sign);
    has_after("YYYY", b'-')
        && (text.len() == "YYYY-MM-DD".len() || has_after("YYYY-MM-DDTHH", b':'))
}

/// Reads what RFC 3339 writes, with the seconds, the time and the zone left out if need be.
pub fn timestamp_ms(text: &str) -> Option<i64> {
    let since_epoch = Moment::parse(text)?.since_epoch;
    (text.get(..4)? >= "1970").then(|| since_epoch.as_millis_f64().round() as i64)
}

/// Writes RFC 3339, in UTC. `None` outside the years 1970 to 9999.
pub fn format(timestamp_ms: i64) -> Option<String> {
    let time = EPOCH.checked_add(SignedDuration::from_millis(timestamp_ms)).ok()?;
    YEARS.contains(&time.year()).then(|| format!("{time:.3}Z"))
}

/// Reads a duration as CEL and Go write it, such as `90s` or `1h30m`. Days are `d`.
pub fn duration_ms(text: &str) -> Option<i64> {
    // The library would take `1,500s` for one and a half seconds.
    let span = friendly::SpanParser::new().parse_span(text).ok().filter(|_| !text.contains(','))?;
    let duration = length_of(span)?;
    i64::try_from(duration.as_millis()).ok()
}

/// Reads a duration of ISO 8601 as Java does, such as `P1DT2H30M0.5S`: from days to seconds, and
/// only those with a fraction. Kafka must be able to read the options that are stored.
pub fn iso_duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    let date_part = text.strip_prefix('P')?.split('T').next()?;
    let has_other_unit = date_part.contains(['Y', 'M', 'W']);
    let has_other_fraction = text.contains(',') || (text.contains('.') && !text.ends_with('S'));
    if has_other_unit || has_other_fraction {
        return None;
    }

    length_of(temporal::SpanParser::new().parse_span(&text).ok()?)
}

/// `None` if the span is negative, or has months or years, whose lengths vary.
fn length_of(span: Span) -> Option<Duration> {
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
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
            ("20260131", None),
            ("2026-01-31 08-10", None),
            ("2026-01-31T08:00[Europe/Berlin]", None),
            ("9999-12-31T23:59:59.999Z", Some(253_402_300_799_999)),
        ] {
            assert_eq!(timestamp_ms(text), expected, "{text}");
        }
    }

    #[test]
    fn a_duration_is_a_sum_of_numbers_with_units() {
        assert_eq!(duration_ms("1h30m"), Some(5_400_000));
        assert_eq!(duration_ms("2d1.5s"), Some(172_801_500));
        for wrong in ["", "5", "h", "5x", "-5s", "1h30", "1,500s"] {
            assert_eq!(duration_ms(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn an_iso_duration_has_only_what_java_reads() {
        assert_eq!(iso_duration("P1DT1.5S"), Some(Duration::from_millis(86_401_500)));
        for wrong in ["PT1.5M", "P1W", "P0M", "-PT0S", "+PT1H", "PT1,5S", "1s"] {
            assert_eq!(iso_duration(wrong), None, "{wrong}");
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
