//! The types of `google/protobuf/*` that have a JSON of their own: <https://protobuf.dev/programming-guides/json/>.
//! Confluent's decimal has one, too.

use std::ops::RangeInclusive;

use jiff::SignedDuration;
use ottla_base::text::date::{EPOCH, Moment};
use prost_reflect::prost_types::DescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};

use super::names::lower_camel;
use super::wire::Raw;
use crate::decimal::{self, Decimal};

pub(super) const NULL_VALUE: &str = "google.protobuf.NullValue";
/// The member of an `Any` that names its type.
pub(super) const ANY_TYPE: &str = "@type";
/// The member of an `Any` with its bytes in base64, if the schema cannot read them.
pub(super) const ANY_BYTES: &str = "@value";

/// The years 1 to 9999.
const TIMESTAMP_SECONDS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
const DURATION_SECONDS_MAX: u64 = 315_576_000_000;
const NANOS_END: u32 = 1_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WellKnown {
    Any,
    Timestamp,
    Duration,
    FieldMask,
    Value,
    /// It is written as its only field: the wrappers, `Struct` and `ListValue`.
    Transparent,
    /// `confluent.type.Decimal`, in which Kafka Connect writes its decimals. It is a number.
    Decimal,
}

/// A timestamp or a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Time {
    pub seconds: i64,
    pub nanos: i32,
}

impl WellKnown {
    pub fn of(name: &str) -> Option<WellKnown> {
        Some(match name.strip_prefix("google.protobuf.")? {
            "Any" => WellKnown::Any,
            "Timestamp" => WellKnown::Timestamp,
            "Duration" => WellKnown::Duration,
            "FieldMask" => WellKnown::FieldMask,
            "Value" => WellKnown::Value,
            "Struct" | "ListValue" | "DoubleValue" | "FloatValue" | "Int64Value"
            | "UInt64Value" | "Int32Value" | "UInt32Value" | "BoolValue" | "StringValue"
            | "BytesValue" => WellKnown::Transparent,
            _ => return None,
        })
    }
}

/// Whether the message is Confluent's decimal. A reference may bring a file of its own for it.
pub(super) fn is_decimal(name: &str, message: &DescriptorProto) -> bool {
    let fields = message.field.iter().map(|field| (field.number(), field.r#type(), field.label()));
    let expected = [(1, Type::Bytes), (2, Type::Uint32), (3, Type::Int32)];
    name == "confluent.type.Decimal"
        && fields.eq(expected.map(|(number, kind)| (number, kind, Label::Optional)))
}

/// The number of a decimal. `None` if it has none, or if readers would round it to its precision.
pub(super) fn decimal_number(unscaled: &[u8], precision: u32, scale: i32) -> Option<Vec<u8>> {
    if !decimal::is_number(unscaled) {
        return None;
    }

    let mut number = Vec::new();
    Decimal { precision, scale: 0 }.write(unscaled, &mut number);
    let digit_count = number.iter().filter(|byte| byte.is_ascii_digit()).count();
    if digit_count > decimal::DIGITS_MAX || (1..digit_count).contains(&(precision as usize)) {
        return None;
    }

    match u32::try_from(scale) {
        Ok(scale) => {
            number.clear();
            Decimal { precision, scale }.write(unscaled, &mut number);
        }
        Err(_) => number.extend(format!("e{}", scale.unsigned_abs()).bytes()),
    }
    Some(number)
}

/// The fields of the decimal with the digits and the scale of this number. It sets no limit on the precision.
pub(super) fn decimal_message(number: &str) -> Option<Vec<u8>> {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let places = mantissa.split_once('.').map_or(0, |(_, fraction)| fraction.len());
    let places = u32::try_from(places).ok()?;
    let unscaled = Decimal { precision: u32::MAX, scale: places }.parse(mantissa)?;
    let scale = i128::from(places).checked_sub(exponent.parse().ok()?)?;

    let mut body = Vec::new();
    Raw::Bytes(&unscaled).write(1, &mut body);
    if scale != 0 {
        Raw::from_integer(Type::Int32, scale)?.write(3, &mut body);
    }
    Some(body)
}

impl Time {
    /// RFC 3339 in UTC. `None` if it is out of range.
    pub fn timestamp(self) -> Option<String> {
        let nanos =
            u32::try_from(self.nanos).ok().filter(|_| TIMESTAMP_SECONDS.contains(&self.seconds))?;
        let moment = EPOCH.checked_add(SignedDuration::from_secs(self.seconds)).ok()?;
        Some(format!("{moment}{}Z", fraction(nanos)?))
    }

    /// Such as `-1.500s`. `None` if it is out of range.
    pub fn duration(self) -> Option<String> {
        let signs_differ = self.seconds.signum() * i64::from(self.nanos.signum()) < 0;
        if signs_differ || self.seconds.unsigned_abs() > DURATION_SECONDS_MAX {
            return None;
        }

        let sign = if self.seconds < 0 || self.nanos < 0 { "-" } else { "" };
        Some(format!(
            "{sign}{}{}s",
            self.seconds.unsigned_abs(),
            fraction(self.nanos.unsigned_abs())?
        ))
    }

    pub fn from_timestamp(text: &str) -> Option<Time> {
        let moment = Moment::parse(text).filter(|moment| moment.has_offset)?;

        // Also before 1970, the nanoseconds count forward from a whole second.
        let all_nanos = moment.since_epoch.as_nanos();
        let seconds = all_nanos.div_euclid(NANOS_END.into()) as i64;
        let nanos = all_nanos.rem_euclid(NANOS_END.into()) as i32;
        TIMESTAMP_SECONDS.contains(&seconds).then_some(Time { seconds, nanos })
    }

    pub fn from_duration(text: &str) -> Option<Time> {
        let unsigned = text.strip_prefix('-');
        let sign = if unsigned.is_some() { -1 } else { 1 };
        let (whole, nanos) = split_fraction(unsigned.unwrap_or(text).strip_suffix('s')?)?;

        let seconds =
            whole.parse::<u64>().ok().filter(|seconds| *seconds <= DURATION_SECONDS_MAX)?;
        Some(Time { seconds: i64::from(sign) * seconds as i64, nanos: sign * nanos })
    }
}

/// A path of a `FieldMask` in JSON. `None` if it could not be read back.
pub(super) fn mask_path(path: &str) -> Option<String> {
    Some(lower_camel(path))
        .filter(|camel| !camel.is_empty() && !camel.contains(',') && snake(camel) == path)
}

pub(super) fn snake(camel: &str) -> String {
    let mut snake = String::new();
    for character in camel.chars() {
        if character.is_ascii_uppercase() {
            snake.push('_');
        }
        snake.push(character.to_ascii_lowercase());
    }
    snake
}

/// No digits, or 3, 6 or 9.
fn fraction(nanos: u32) -> Option<String> {
    (nanos < NANOS_END)
        .then(|| format!(".{nanos:09}").trim_end_matches("000").trim_end_matches('.').to_owned())
}

/// What is before the point, and the nanoseconds after it.
fn split_fraction(text: &str) -> Option<(&str, i32)> {
    let (whole, digits) = text.split_once('.').unwrap_or((text, "0"));
    let is_valid =
        (1..=9).contains(&digits.len()) && digits.bytes().all(|digit| digit.is_ascii_digit());
    let nanos = format!("{digits:0<9}").parse().ok().filter(|_| is_valid)?;
    Some((whole, nanos))
}
