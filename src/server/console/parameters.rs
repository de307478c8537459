//! The query of a URL. A parameter that the route does not read is reported: with an error if it looks like a
//! mistake, so that a mistyped filter selects nothing, and else with a warning, since clients and proxies add their own.

use serde::de::{self, DeserializeOwned, Deserializer, Visitor};
use strsim::osa_distance;

use super::problem::{Outcome, Problem};

/// Flags of the command line. A request that ignored them would do more than was meant.
const FLAGS: [&str; 2] = ["where", "dry_run"];
/// No known name is longer.
const NAME_CHARS_MAX: usize = 32;

pub(super) struct Parameters<'a> {
    query: &'a str,
    known: Vec<&'static str>,
}

impl<'a> Parameters<'a> {
    pub fn new(query: &'a str) -> Parameters<'a> {
        Parameters { query, known: Vec::new() }
    }

    /// `T` is a struct without flattened fields.
    pub fn read<T: DeserializeOwned>(&mut self) -> Outcome<T> {
        let _ = T::deserialize(FieldNames(&mut self.known));
        self.parse()
    }

    /// Returns a warning, in ASCII, if a parameter is ignored.
    pub fn check_all_known(&self) -> Outcome<Option<String>> {
        let given: Vec<(String, String)> = self.parse()?;
        let known = if self.known.is_empty() { "none".to_owned() } else { self.known.join(", ") };

        let mut warning = None;
        for (name, _) in given.iter().filter(|(name, _)| !self.known.contains(&name.as_str())) {
            let name = String::from_iter(name.chars().take(NAME_CHARS_MAX));
            let line = format!(
                "the parameter \"{}\" is unknown: this path takes {known}",
                name.escape_default()
            );
            if self
                .known
                .iter()
                .chain(&FLAGS)
                .any(|meant| osa_distance(&name.to_lowercase(), meant) <= 1)
            {
                return Err(Problem::invalid(line));
            }
            warning.get_or_insert(line);
        }
        Ok(warning)
    }

    fn parse<T: DeserializeOwned>(&self) -> Outcome<T> {
        serde_urlencoded::from_str(self.query)
            .map_err(|error| Problem::invalid(format!("the query of the URL is invalid: {error}")))
    }
}

/// Notes the fields that a struct asks for. `deny_unknown_fields` does not help where two structs share a query.
struct FieldNames<'a>(&'a mut Vec<&'static str>);

impl<'de> Deserializer<'de> for FieldNames<'_> {
    type Error = de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("it has no values"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.0.extend_from_slice(fields);
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::page::{Named, Paging};

    #[test]
    fn a_parameter_is_known_if_any_struct_of_the_route_has_it() {
        let mut parameters = Parameters::new("name=a&page=2");
        assert_eq!(parameters.read::<Named>().unwrap().name, "a");
        assert!(parameters.check_all_known().unwrap().unwrap().contains("\"page\" is unknown"));

        parameters.read::<Paging>().unwrap();
        assert_eq!(parameters.check_all_known(), Ok(None));
    }

    #[test]
    fn only_what_looks_like_a_mistake_is_refused() {
        let check = |query| {
            let mut parameters = Parameters::new(query);
            parameters.read::<Paging>().unwrap();
            parameters.check_all_known()
        };

        for query in ["fitler=a", "Filters=a", "_=1&where=a", "dry-run=true"] {
            assert!(check(query).is_err(), "{query}");
        }
        for query in ["_=1", "date=1", "%0A%C3%BC=1"] {
            assert!(
                check(query).unwrap().unwrap().bytes().all(|byte| matches!(byte, b' '..=b'~')),
                "{query}"
            );
        }
    }
}
