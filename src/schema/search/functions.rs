//! The functions that a filter has beside those of the library, and arithmetic that mixes integers and fractions.

use cel::ExecutionError;
use cel::common::ast::operators::{ADD, DIVIDE, MODULO, MULTIPLY, SUBSTRACT};
use cel::common::types::{CelBool, CelDouble, CelInt, CelString, CelUInt, DYN_TYPE, STRING_TYPE};
use cel::common::value::{CowVal, Val};
use ottla_base::text::date::{duration_ms, timestamp_ms};

use super::Work;
use super::fields::size_of;
use super::text::in_any_spelling;

pub(super) const CHARGE: &str = "@charge";
/// Each of these has a replacement, whose name has `@` before it.
pub(super) const ARITHMETIC: [&str; 5] = [ADD, SUBSTRACT, MULTIPLY, DIVIDE, MODULO];
pub(super) const TEXT_TESTS: [&str; 3] = ["contains", "startsWith", "endsWith"];
pub(super) const TIMES: [&str; 2] = ["timestamp", "duration"];

/// As seconds this is in the year 5138, and as milliseconds in 1973.
const SECONDS_END: f64 = 1e11;

pub(super) fn library(work: Work) -> cel::Env {
    let mut all = cel::Env::stdlib();
    let mut declared = vec![
        all.add_overload_with(CHARGE, CHARGE, vec![DYN_TYPE], move |mut arguments| {
            let value = arguments.remove(0);
            let is_within = work.charge(size_of(value.as_ref()));
            if is_within { Ok(value) } else { Err(ExecutionError::Interrupted) }
        }),
        all.add_member_overload("lowerAscii", "lower", STRING_TYPE, vec![], |arguments| {
            Ok(CowVal::owned(CelString::from(text_of(&arguments).to_ascii_lowercase())))
        }),
        all.add_member_overload("upperAscii", "upper", STRING_TYPE, vec![], |arguments| {
            Ok(CowVal::owned(CelString::from(text_of(&arguments).to_ascii_uppercase())))
        }),
        all.add_overload("@timestamp", "@timestamp", vec![DYN_TYPE], |arguments| {
            let ms = number_of(arguments[0].as_ref())
                .map_or_else(|| timestamp_ms(text_of(&arguments)), epoch_ms);
            let wrong = || {
                ExecutionError::function_error(
                    "timestamp",
                    "the value is no time since 1970, such as 2026-01-31T08:00:00Z",
                )
            };
            Ok(CowVal::owned(CelInt::from(ms.ok_or_else(wrong)?)))
        }),
        all.add_overload("@duration", "@duration", vec![STRING_TYPE], |arguments| {
            let wrong =
                || ExecutionError::function_error("duration", "the value is none such as 1h30m");
            Ok(CowVal::owned(CelInt::from(duration_ms(text_of(&arguments)).ok_or_else(wrong)?)))
        }),
    ];

    for operator in ARITHMETIC {
        let name = format!("@{operator}");
        declared.push(all.add_overload_with(
            &name,
            &name,
            vec![DYN_TYPE, DYN_TYPE],
            move |arguments| {
                calculate(operator, arguments[0].as_ref(), arguments[1].as_ref()).map(CowVal::Owned)
            },
        ));
    }
    for test in TEXT_TESTS {
        let name = format!("@{test}");
        declared.push(all.add_overload_with(
            &name,
            &name,
            vec![STRING_TYPE, STRING_TYPE],
            move |arguments| {
                let part = text_of(&arguments[1..]);
                let holds = in_any_spelling(text_of(&arguments), &|text| match test {
                    "startsWith" => text.starts_with(part),
                    "endsWith" => text.ends_with(part),
                    _ => text.contains(part),
                });
                Ok(CowVal::owned(CelBool::from(holds)))
            },
        ));
    }

    assert!(declared.iter().all(Result::is_ok), "the standard library lacks these names");
    all
}

/// The first argument, if it is a string.
pub(super) fn text_of<'a>(arguments: &'a [CowVal<'_, '_>]) -> &'a str {
    arguments[0].downcast_ref::<CelString>().map_or("", CelString::inner)
}

pub(super) fn wrong_types(operator: &str, lhs: &dyn Val, rhs: &dyn Val) -> ExecutionError {
    let types = vec![lhs.get_type().name().to_owned(), rhs.get_type().name().to_owned()];
    ExecutionError::no_such_overload(operator, types)
}

fn number_of(value: &dyn Val) -> Option<f64> {
    let fraction = value.downcast_ref::<CelDouble>().map(|number| *number.inner());
    fraction
        .or_else(|| value.downcast_ref::<CelInt>().map(|number| *number.inner() as f64))
        .or_else(|| value.downcast_ref::<CelUInt>().map(|number| *number.inner() as f64))
}

/// Of seconds or milliseconds since 1970.
fn epoch_ms(number: f64) -> Option<i64> {
    let ms = if number < SECONDS_END { number * 1000.0 } else { number };
    (0.0..SECONDS_END * 1000.0).contains(&ms).then_some(ms.round() as i64)
}

/// JSON has one type of number, so a field is 19 in one record and 19.5 in the next.
fn calculate<'v>(
    operator: &str,
    lhs: &(dyn Val + 'v),
    rhs: &(dyn Val + 'v),
) -> Result<Box<dyn Val + 'v>, ExecutionError> {
    if let (Some(one), Some(other)) = (number_of(lhs), number_of(rhs))
        && (lhs.get_type().name() != rhs.get_type().name()
            || lhs.downcast_ref::<CelDouble>().is_some())
    {
        return Ok(Box::new(CelDouble::from(match operator {
            ADD => one + other,
            SUBSTRACT => one - other,
            MULTIPLY => one * other,
            DIVIDE => one / other,
            _ => one % other,
        })));
    }

    let wrong = || wrong_types(operator, lhs, rhs);
    let result = match operator {
        ADD => lhs.as_adder().ok_or_else(wrong)?.add(rhs),
        SUBSTRACT => lhs.as_subtractor().ok_or_else(wrong)?.sub(rhs),
        MULTIPLY => lhs.as_multiplier().ok_or_else(wrong)?.mul(rhs),
        DIVIDE => lhs.as_divider().ok_or_else(wrong)?.div(rhs),
        _ => lhs.as_modder().ok_or_else(wrong)?.modulo(rhs),
    };
    Ok(result?.into_owned())
}
