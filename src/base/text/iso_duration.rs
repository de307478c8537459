//! Durations of ISO 8601, from days to seconds, such as `P1DT2H30M0.5S`.

/// Which numbers may have a fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fractions {
    /// As in Java. Kafka must be able to read the options that are stored.
    OfSeconds,
    OfAllUnits,
}

struct Unit {
    letter: char,
    seconds: f64,
}

const DATE_UNITS: &[Unit] = &[Unit { letter: 'D', seconds: 86_400.0 }];
const TIME_UNITS: &[Unit] = &[
    Unit { letter: 'H', seconds: 3600.0 },
    Unit { letter: 'M', seconds: 60.0 },
    Unit { letter: 'S', seconds: 1.0 },
];

/// The result is never negative, and has no upper bound.
pub fn seconds(text: &str, fractions: Fractions) -> Option<f64> {
    let text = text.to_ascii_uppercase();
    let body = text.strip_prefix('P').filter(|body| !body.is_empty() && !body.ends_with('T'))?;
    let (date, time) = body.split_once('T').unwrap_or((body, ""));

    Some(sum(date, DATE_UNITS, fractions)? + sum(time, TIME_UNITS, fractions)?)
}

/// Of numbers that each have a unit, with the units in order.
fn sum(mut text: &str, units: &[Unit], fractions: Fractions) -> Option<f64> {
    let mut seconds = 0.0;
    for unit in units {
        let Some((number, rest)) = text.split_once(unit.letter) else { continue };

        let allows_point = unit.letter == 'S' || fractions == Fractions::OfAllUnits;
        if !number.bytes().all(|byte| byte.is_ascii_digit() || (allows_point && byte == b'.')) {
            return None;
        }

        seconds += number.parse::<f64>().ok()? * unit.seconds;
        text = rest;
    }
    text.is_empty().then_some(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_caller_says_which_units_have_fractions() {
        assert_eq!(seconds("PT1.5S", Fractions::OfSeconds), Some(1.5));
        assert_eq!(seconds("PT1.5M", Fractions::OfSeconds), None);
        assert_eq!(seconds("P0.5DT1.5M", Fractions::OfAllUnits), Some(43_290.0));
        assert_eq!(seconds("PT1E3S", Fractions::OfAllUnits), None);
    }
}
