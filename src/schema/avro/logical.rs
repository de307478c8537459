//! Logical types, and the strings that stand for dates, times and UUIDs in JSON.

use jiff::SignedDuration;
use jiff::civil::Time;
use ottla_base::text::date::{EPOCH, Moment};
use uuid::Uuid;
use uuid::fmt::Hyphenated;

use super::defaults::integer;
use super::types::Kind;
use crate::decimal::{Decimal, write_digits};
use crate::json::Json;

const UUID_BYTES: usize = 16;
const DAY_SECONDS: i64 = 86_400;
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
            Temporal::Date => {
                let moment = Moment::parse(text).filter(|moment| !moment.has_time)?;
                Some(moment.since_epoch.as_secs() / DAY_SECONDS)
            }
            Temporal::Time(unit) => {
                // The library would take a leap second for the second before it.
                let time =
                    Time::strptime("%H:%M:%S%.f", text).ok().filter(|_| !text.contains(":60"))?;
                unit.count(time.duration_since(Time::midnight()))
            }
            Temporal::Timestamp(unit) | Temporal::LocalTimestamp(unit) => {
                let moment = Moment::parse(text).filter(|moment| moment.has_time)?;
                let needs_offset = matches!(self, Temporal::Timestamp(_));
                unit.count(moment.since_epoch).filter(|_| moment.has_offset == needs_offset)
            }
        }
    }
}

impl Unit {
    fn per_second(self) -> i64 {
        10_i64.pow(self as u32)
    }

    /// `None` if the time is no whole number of this unit, or too large.
    fn count(self, time: SignedDuration) -> Option<i64> {
        let unit_nanos = i128::from(Unit::Nanos.per_second() / self.per_second());
        i64::try_from(time.as_nanos() / unit_nanos)
            .ok()
            .filter(|_| time.as_nanos() % unit_nanos == 0)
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
    let uuid = Uuid::from_slice(bytes).expect("only a fixed of this size is a UUID");

    json.push(b'"');
    json.extend(uuid.hyphenated().encode_lower(&mut Uuid::encode_buffer()).bytes());
    json.push(b'"');
}

pub(super) fn parse_uuid(text: &str) -> Option<Vec<u8>> {
    Some(text.parse::<Hyphenated>().ok()?.as_uuid().as_bytes().to_vec())
}

fn write_date(days: i64, json: &mut Vec<u8>) {
    let date = EPOCH.date().checked_add(SignedDuration::from_secs(days * DAY_SECONDS));
    let date = date.expect("`can_write` was true");

    write_digits(date.year().unsigned_abs().into(), 4, json);
    json.push(b'-');
    write_digits(date.month().unsigned_abs().into(), 2, json);
    json.push(b'-');
    write_digits(date.day().unsigned_abs().into(), 2, json);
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
