//! Logical types, and the strings that stand for dates, times and UUIDs in JSON.

use ottla_base::text::date::zone_minutes;
use time::{Date, Month};

use super::defaults::integer;
use super::types::Kind;
use crate::decimal::{Decimal, write_digits};
use crate::json::Json;

const UUID_BYTES: usize = 16;
/// The bytes of a UUID that a hyphen stands before.
const UUID_GROUP_STARTS: [usize; 4] = [4, 6, 8, 10];
const DAY_SECONDS: i64 = 86_400;
const EPOCH_JULIAN_DAY: i64 = 2_440_588;
/// The years 0 to 9999, which ISO 8601 writes with four digits, in days since 1970.
const DAYS: std::ops::Range<i64> = -719_528..2_932_897;

const TEMPORALS: [(&str, Temporal); 9] = [
    ("date", Temporal::Date),
    ("time-millis", Temporal::Time(Unit::Millis)),
    ("time-micros", Temporal::Time(Unit::Micros)),
    ("timestamp-millis", Temporal::Timestamp(Unit::Millis)),
    ("timestamp-micros", Temporal::Timestamp(Unit::Micros)),
    ("timestamp-nanos", Temporal::Timestamp(Unit::Nanos)),
    ("local-timestamp-millis", Temporal::LocalTimestamp(Unit::Millis)),
    ("local-timestamp-micros", Temporal::LocalTimestamp(Unit::Micros)),
    ("local-timestamp-nanos", Temporal::LocalTimestamp(Unit::Nanos)),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Logical {
    Decimal(Decimal),
    Temporal(Temporal),
    Uuid,
    /// It is shown as its bytes.
    Duration,
    /// A decimal that has its scale in its bytes. Its values are shown as those bytes.
    BigDecimal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Temporal {
    Date,
    Time(Unit),
    Timestamp(Unit),
    LocalTimestamp(Unit),
}

/// The value is the number of digits of a second's fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Millis = 3,
    Micros = 6,
    Nanos = 9,
}

impl Logical {
    /// The specification ignores a logical type that is unknown, or does not suit its type.
    pub fn of(kind: &Kind, json: &Json) -> Option<Logical> {
        match (json.get("logicalType")?.as_str()?, kind) {
            ("decimal", _) => decimal_of(kind, json).map(Logical::Decimal),
            ("big-decimal", Kind::Bytes) => Some(Logical::BigDecimal),
            ("uuid", Kind::String | Kind::Fixed(UUID_BYTES)) => Some(Logical::Uuid),
            ("duration", Kind::Fixed(12)) => Some(Logical::Duration),
            (name, Kind::Int | Kind::Long) => {
                let (_, temporal) = TEMPORALS.into_iter().find(|(own, _)| *own == name)?;
                let needs_int = matches!(temporal, Temporal::Date | Temporal::Time(Unit::Millis));
                (needs_int == matches!(kind, Kind::Int)).then_some(Logical::Temporal(temporal))
            }
            _ => None,
        }
    }

    pub fn describe(self) -> String {
        match self {
            Logical::Decimal(Decimal { precision, scale }) => {
                format!("a decimal of precision {precision} and scale {scale}")
            }
            Logical::Temporal(temporal) => {
                let entry = TEMPORALS.into_iter().find(|(_, own)| *own == temporal);
                entry.expect("each comes from the table").0.to_owned()
            }
            Logical::Uuid => "uuid".to_owned(),
            Logical::Duration => "duration".to_owned(),
            Logical::BigDecimal => "big-decimal".to_owned(),
        }
    }
}

impl Temporal {
    pub fn has_nanoseconds(self) -> bool {
        matches!(self, Temporal::Timestamp(Unit::Nanos) | Temporal::LocalTimestamp(Unit::Nanos))
    }

    pub fn example(self) -> &'static str {
        match self {
            Temporal::Date => "2024-05-31",
            Temporal::Time(_) => "18:30:00.000",
            Temporal::Timestamp(_) => "2024-05-31T18:30:00.000Z",
            Temporal::LocalTimestamp(_) => "2024-05-31T18:30:00.000",
        }
    }

    pub fn can_write(self, number: i64) -> bool {
        match self {
            Temporal::Date => DAYS.contains(&number),
            Temporal::Time(unit) => (0..unit.per_day()).contains(&number),
            Temporal::Timestamp(unit) | Temporal::LocalTimestamp(unit) => {
                DAYS.contains(&number.div_euclid(unit.per_day()))
            }
        }
    }

    /// All strings of one type have the same length, so they sort as their numbers do.
    pub fn write(self, number: i64, json: &mut Vec<u8>) {
        json.push(b'"');
        match self {
            Temporal::Date => write_date(number, json),
            Temporal::Time(unit) => write_time(number, unit, json),
            Temporal::Timestamp(unit) | Temporal::LocalTimestamp(unit) => {
                write_date(number.div_euclid(unit.per_day()), json);
                json.push(b'T');
                write_time(number.rem_euclid(unit.per_day()), unit, json);
            }
        }
        if matches!(self, Temporal::Timestamp(_)) {
            json.push(b'Z');
        }
        json.push(b'"');
    }

    /// A timestamp needs `Z` or an offset, and a local one has neither. No digit of the fraction may be lost.
    pub fn parse(self, text: &str) -> Option<i64> {
        match self {
            Temporal::Date => parse_date(text),
            Temporal::Time(unit) => parse_time(text, unit),
            Temporal::LocalTimestamp(unit) => parse_timestamp(text, unit, 0),
            Temporal::Timestamp(unit) => {
                let (local, zone) = text.split_at(text.rfind(['Z', 'z', '+', '-'])?);
                parse_timestamp(local, unit, 60 * zone_minutes(zone)?)
            }
        }
    }
}

impl Unit {
    fn per_second(self) -> i64 {
        10_i64.pow(self as u32)
    }

    fn per_day(self) -> i64 {
        DAY_SECONDS * self.per_second()
    }
}

/// `None` if the properties are invalid. The specification then ignores the logical type.
fn decimal_of(kind: &Kind, json: &Json) -> Option<Decimal> {
    let natural = |json| u32::try_from(integer::<i32>(json)?).ok();
    let precision = natural(json.get("precision")?)?;
    let scale = json.get("scale").map_or(Some(0), natural)?;

    let precision_max = match kind {
        Kind::Bytes => f64::INFINITY,
        Kind::Fixed(size) => std::f64::consts::LOG10_2 * (8.0 * *size as f64 - 1.0),
        _ => return None,
    };
    let is_valid = precision > 0 && f64::from(precision) <= precision_max && scale <= precision;
    is_valid.then_some(Decimal { precision, scale })
}

pub(super) fn write_uuid(bytes: &[u8], json: &mut Vec<u8>) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    assert_eq!(bytes.len(), UUID_BYTES, "only a fixed of this size is a UUID");

    json.push(b'"');
    for (place, byte) in bytes.iter().enumerate() {
        if UUID_GROUP_STARTS.contains(&place) {
            json.push(b'-');
        }
        json.extend([HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 0xf)]]);
    }
    json.push(b'"');
}

pub(super) fn parse_uuid(text: &str) -> Option<Vec<u8>> {
    let mut characters = text.chars();
    let mut bytes = Vec::with_capacity(UUID_BYTES);
    for place in 0..UUID_BYTES {
        if UUID_GROUP_STARTS.contains(&place) && characters.next() != Some('-') {
            return None;
        }
        let high = characters.next()?.to_digit(16)?;
        let low = characters.next()?.to_digit(16)?;
        bytes.push((high * 16 + low) as u8);
    }
    characters.next().is_none().then_some(bytes)
}

fn write_date(days: i64, json: &mut Vec<u8>) {
    let julian_day = i32::try_from(days + EPOCH_JULIAN_DAY).ok();
    let date = julian_day.and_then(|day| Date::from_julian_day(day).ok());
    let (year, month, day) = date.expect("`can_write` was true").to_calendar_date();

    write_digits(year.unsigned_abs().into(), 4, json);
    json.push(b'-');
    write_digits(u8::from(month).into(), 2, json);
    json.push(b'-');
    write_digits(day.into(), 2, json);
}

fn write_time(since_midnight: i64, unit: Unit, json: &mut Vec<u8>) {
    let seconds = (since_midnight / unit.per_second()).unsigned_abs();
    let fraction = (since_midnight % unit.per_second()).unsigned_abs();

    write_digits(seconds / 3600, 2, json);
    json.push(b':');
    write_digits(seconds / 60 % 60, 2, json);
    json.push(b':');
    write_digits(seconds % 60, 2, json);
    json.push(b'.');
    write_digits(fraction, unit as usize, json);
}

fn parse_timestamp(text: &str, unit: Unit, offset_seconds: i64) -> Option<i64> {
    let (date, time) = text.split_once(['T', 't', ' '])?;
    let midnight_seconds = parse_date(date)? * DAY_SECONDS - offset_seconds;
    let midnight = i128::from(midnight_seconds) * i128::from(unit.per_second());
    i64::try_from(midnight + i128::from(parse_time(time, unit)?)).ok()
}

fn parse_date(text: &str) -> Option<i64> {
    let (year, rest) = text.split_once('-')?;
    let (month, day) = rest.split_once('-')?;
    let month = Month::try_from(parse_digits::<u8>(month, 2)?).ok()?;
    let date =
        Date::from_calendar_date(parse_digits(year, 4)?, month, parse_digits(day, 2)?).ok()?;
    Some(i64::from(date.to_julian_day()) - EPOCH_JULIAN_DAY)
}

fn parse_time(text: &str, unit: Unit) -> Option<i64> {
    let (clock, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let (minute, second) = clock.rsplit_once(':')?;
    let second = parse_digits::<i64>(second, 2).filter(|second| *second < 60)?;
    let seconds = parse_minutes(minute)? * 60 + second;

    let width = unit as usize;
    let fraction = format!("{:0<width$}", fraction.trim_end_matches('0'));
    Some(seconds * unit.per_second() + parse_digits::<i64>(&fraction, width)?)
}

/// Of `18:30`.
fn parse_minutes(text: &str) -> Option<i64> {
    let (hour, minute) = text.split_once(':')?;
    let hour = parse_digits::<i64>(hour, 2).filter(|hour| *hour < 24)?;
    let minute = parse_digits::<i64>(minute, 2).filter(|minute| *minute < 60)?;
    Some(hour * 60 + minute)
}

fn parse_digits<T: std::str::FromStr>(text: &str, width: usize) -> Option<T> {
    let is_digits = text.len() == width && text.bytes().all(|digit| digit.is_ascii_digit());
    text.parse().ok().filter(|_| is_digits)
}
