//! Java's ways of printing and reading values, where the tools show them.

use std::fmt::{Display, LowerExp};

use ottla_base::text::date::iso_duration;
use regex::Regex;

use super::error::Error;
use crate::escape::quoted;

/// Sorts as a hash map of Java does that was filled in this order. Lists within one line have that order.
pub fn sort_by_hash<T>(items: &mut [T], key: impl Fn(&T) -> &str) {
    sort_by_hash_with_capacity(items, 16, key);
}

/// The same for a map that was made with this initial capacity.
pub fn sort_by_hash_with_capacity<T>(items: &mut [T], capacity: usize, key: impl Fn(&T) -> &str) {
    let buckets = (items.len() * 4).div_ceil(3).max(capacity).next_power_of_two();
    items.sort_by_cached_key(|item| {
        let units = key(item).encode_utf16();
        let hash = units.fold(0u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()));
        (hash ^ (hash >> 16)) as usize % buckets
    });
}

/// `1024.0`, and `1.048576E7` from ten million on.
pub fn float<T: Copy + Display + LowerExp + Into<f64>>(value: T) -> String {
    let with_point = |digits: &str| match digits.contains('.') {
        true => digits.to_owned(),
        false => format!("{digits}.0"),
    };
    let size = value.into().abs();
    match format!("{value:e}").split_once('e') {
        None => value.to_string().replace("inf", "Infinity"),
        Some(_) if size == 0.0 || (1e-3..1e7).contains(&size) => with_point(&value.to_string()),
        Some((digits, exponent)) => format!("{}E{exponent}", with_point(digits)),
    }
}

/// A pattern that must match a whole name.
pub fn pattern(text: &str) -> Result<Regex, Error> {
    Regex::new(text).and_then(|_| Regex::new(&format!("^(?:{text})$"))).map_err(|error| {
        Error::Other(format!("{} is an invalid regex: {}", quoted(text), regex_problem(&error)))
    })
}

/// A list with commas is a pattern, too.
pub fn topic_list(text: &str) -> Result<Regex, Error> {
    pattern(text.replace(',', "|").replace(' ', "").trim_matches(['"', '\'']))
}

/// The names in a `topic_list`, if it can match no others. A dot matches any character.
pub fn plain_names(text: &str) -> Option<Vec<String>> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let is_name = |name: &str| !name.is_empty() && name.chars().all(is_plain);

    text.split(',').map(|name| is_name(name).then(|| name.to_owned())).collect()
}

/// The last line of the error. The others draw the pattern.
pub fn regex_problem(error: &regex::Error) -> String {
    let text = error.to_string();
    text.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

/// The milliseconds of an ISO 8601 duration, such as `P1DT2H30M0.5S`.
pub fn duration_ms(text: &str) -> Result<i64, String> {
    match iso_duration(text) {
        Some(duration) => Ok(duration.as_millis() as i64),
        None => Err(format!("{} is not a duration such as PT15M or P1DT12H", quoted(text))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_and_small_numbers_have_an_exponent() {
        let printed = [0.0, 1024.0, 12.5, 9_999_999.0, 1e7, 10_485_760.0, 0.0001].map(float);
        let expected = ["0.0", "1024.0", "12.5", "9999999.0", "1.0E7", "1.048576E7", "1.0E-4"];
        assert_eq!(printed, expected);
        assert_eq!(float(0.1f32), "0.1");
        assert_eq!([f64::NAN, f64::NEG_INFINITY].map(float), ["NaN", "-Infinity"]);
    }

    #[test]
    fn durations_have_days_and_a_time() {
        assert_eq!(duration_ms("P1DT2H3M4.5S"), Ok(93_784_500));
        assert_eq!(duration_ms("pt15m"), Ok(900_000));
        for wrong in ["", "P", "PT", "15M", "P1M", "PT1S2M", "P1DT", "PT-1S", "PTS"] {
            assert!(duration_ms(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_pattern_matches_whole_names() {
        let either = pattern("a|b.").unwrap();
        assert!(either.is_match("bc") && !either.is_match("ab"));
        assert!(pattern("a)|(b").is_err());
    }
}
