//! JSON numbers by value: 1.0 is 1, and 19.99 is a multiple of 0.01.

use std::cmp::Ordering;

use serde_json::Number;

/// `digits` times ten to the power of `exponent`, without sign. `digits` has no trailing zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Decimal {
    pub digits: u128,
    pub exponent: i32,
}

/// Equal values get equal representations. A value beyond the range of a double becomes the largest one.
pub(super) fn parse(digits: &str) -> Number {
    if let Some(integer) = digits.parse().ok().and_then(Number::from_i128) {
        return integer;
    }

    let float =
        digits.parse::<f64>().expect("JSON's numbers are Rust's, too").clamp(f64::MIN, f64::MAX);
    let integer = Number::from_i128(float as i128).filter(|_| float.fract() == 0.0);
    integer.or_else(|| Number::from_f64(float)).expect("the number is finite")
}

pub(super) fn float(number: &Number) -> f64 {
    number.as_f64().expect("each parsed number has a nearest double")
}

pub(super) fn order(a: &Number, b: &Number) -> Ordering {
    match (a.as_i128(), b.as_i128()) {
        (Some(a), Some(b)) => a.cmp(&b),
        _ => float(a).total_cmp(&float(b)),
    }
}

impl Decimal {
    pub const ONE: Decimal = Decimal { digits: 1, exponent: 0 };

    pub fn of(number: &Number) -> Decimal {
        Decimal::of_short(number).unwrap_or_else(|| Decimal::of_any(number))
    }

    /// A quick way for numbers such as prices. `None` if the number has many digits.
    pub fn of_short(number: &Number) -> Option<Decimal> {
        let magnitude = float(number).abs();

        // No two decimals of up to 15 digits have the same nearest double, and the division rounds
        // as the parser does. So digits that lead back to the number are its own.
        let mut digits = (magnitude * 1e6 + 0.5) as u64;
        if digits >= 10_u64.pow(15) || digits as f64 / 1e6 != magnitude {
            return None;
        }

        let mut exponent = if digits == 0 { 0 } else { -6 };
        while digits > 0 && digits.is_multiple_of(10) {
            digits /= 10;
            exponent += 1;
        }
        Some(Decimal { digits: digits.into(), exponent })
    }

    fn of_any(number: &Number) -> Decimal {
        // This notation has the fewest digits that identify the number.
        let text = match number.as_i128() {
            Some(integer) => format!("{:e}", integer.abs()),
            None => format!("{:e}", float(number).abs()),
        };
        let (mantissa, exponent) = text.split_once('e').expect("the notation has an exponent");
        let digits = mantissa.replace('.', "");

        let exponent: i32 = exponent.parse().expect("an exponent is a small integer");
        Decimal {
            digits: digits.parse().expect("a number has at most 20 digits"),
            exponent: exponent + 1 - digits.len() as i32,
        }
    }

    pub fn is_multiple_of(self, step: Decimal) -> bool {
        assert!(step.digits > 0, "a step is positive");
        if self.exponent < step.exponent {
            return self.digits == 0;
        }

        // A step has fewer than 64 factors of 2 or 5, so further zeros change nothing.
        let zeros = (self.exponent - step.exponent).min(64);
        (0..zeros).fold(self.digits % step.digits, |rest, _| rest * 10 % step.digits) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multiples_are_decided_in_decimal() {
        let divides =
            |step, value| Decimal::of(&parse(value)).is_multiple_of(Decimal::of(&parse(step)));
        assert!(divides("0.01", "19.99") && divides("0.3", "-0.9") && divides("100", "0"));
        assert!(
            divides("1000", "1700000000000001000") && divides("8", "1e300") && divides("20", "100")
        );
        assert!(!divides("0.01", "19.999") && !divides("3", "1e300") && !divides("100", "10"));
        assert_eq!(parse("1.0e2"), parse("100"));
        assert_eq!(parse("-0.0"), parse("0"));
    }

    proptest::proptest! {
        #[test]
        fn the_quick_way_gives_the_same_decimal(text in "-?[0-9]{1,11}[.][0-9]{1,8}") {
            let number = parse(&text);
            assert_eq!(Decimal::of(&number), Decimal::of_any(&number));
        }
    }
}
