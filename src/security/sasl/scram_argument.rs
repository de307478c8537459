//! The argument of `storage format --add-scram`: `SCRAM-SHA-512=[name=alice,password=secret]`.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ottla_config::layers::Layers;
use ottla_config::tables::sasl::FIRST_USERS;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::user_scram_credential_record::UserScramCredentialRecord;

use super::SettingError;
use super::scram::{self, Hash, ITERATIONS};
use crate::secret::Secret;

const KEYS: [&str; 5] = ["name", "password", "iterations", "salt", "saltedpassword"];
const FORM: &str =
    "write SCRAM-SHA-256=[name=NAME,password=PASSWORD], or the same with SCRAM-SHA-512";

/// `draw` gives unpredictable numbers for the salt.
pub fn parse(
    text: &str,
    draw: impl FnMut() -> u64,
) -> Result<UserScramCredentialRecord, SettingError> {
    let refused = |problem: &str| SettingError::new("--add-scram", problem);
    let read = || {
        let (mechanism, list) = text.trim().split_once('=')?;
        Some((Hash::parse(mechanism)?, list.strip_prefix('[')?.strip_suffix(']')?))
    };
    let (hash, list) = read().ok_or_else(|| refused(FORM))?;
    let fields = fields(list).ok_or_else(|| {
        refused("its keys are name, password, iterations, salt and saltedpassword, each at most once; put a value with a comma in double quotes")
    })?;
    let given = |key| fields.get(key).copied().filter(|value| !value.is_empty());
    let name = given("name").ok_or_else(|| refused("name is missing"))?;
    let iterations = match given("iterations") {
        None => *ITERATIONS.start(),
        Some(text) => (text.parse().ok().filter(|it| ITERATIONS.contains(it)))
            .ok_or_else(|| refused("iterations must be between 4096 and 16384"))?,
    };
    let decoded = |key| {
        let bytes = given(key).map(|text| STANDARD.decode(text)).transpose();
        bytes.map_err(|_| refused(&format!("{key} is not base64")))
    };
    let (salt, salted) = match (given("password"), decoded("salt")?, decoded("saltedpassword")?) {
        (Some(password), salt, None) => {
            let salt = salt.unwrap_or_else(|| scram::random_text(draw).into_bytes());
            let salted = hash.stretch(password.as_bytes(), &salt, iterations);
            (salt, salted)
        }
        (None, Some(salt), Some(salted)) => (salt, Secret::new(salted)),
        _ => return Err(refused("give either password, or salt and saltedpassword")),
    };
    Ok(scram::record(name, hash, (&salt, iterations), salted.expose()))
}

/// The records of `initial.scram.users`.
pub fn first_users(
    layers: &Layers,
    mut draw: impl FnMut() -> u64,
) -> Result<Vec<MetadataRecord>, SettingError> {
    let list = layers.startup(FIRST_USERS).map_or("", |setting| setting.value.as_str());
    let arguments = list.split_inclusive("];").map(|text| text.trim().trim_end_matches(';'));
    let record = |text| match parse(text, &mut draw) {
        Ok(record) => Ok(record.into()),
        Err(error) => Err(SettingError::new(FIRST_USERS, error.problem)),
    };
    arguments.filter(|text| !text.is_empty()).map(record).collect()
}

fn fields(mut list: &str) -> Option<BTreeMap<&str, &str>> {
    let mut fields = BTreeMap::new();
    while !list.is_empty() {
        let (key, rest) = list.split_once('=')?;
        let (value, rest) = match rest.strip_prefix('"') {
            Some(rest) => rest.split_once("\",").or_else(|| Some((rest.strip_suffix('"')?, "")))?,
            None => rest.split_once(',').unwrap_or((rest, "")),
        };
        if !KEYS.contains(&key.trim()) || fields.insert(key.trim(), value).is_some() {
            return None;
        }
        list = rest;
    }
    Some(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_and_its_salted_form_give_the_same_record() {
        let plain = parse(
            r#"SCRAM-SHA-512=[name="a",password="p,=]",salt=c2FsdA==,iterations=4097]"#,
            || 0,
        );
        let salted = STANDARD.encode(Hash::Sha512.stretch(b"p,=]", b"salt", 4097).expose());
        let text = format!(
            "SCRAM-SHA-512=[name=a,iterations=4097,salt=\"c2FsdA==\",saltedpassword={salted}]"
        );
        assert_eq!(plain.unwrap(), parse(&text, || 0).unwrap());
    }

    #[test]
    fn a_mistake_is_reported_without_the_password() {
        for bad in [
            "PLAIN=[name=a,password=hunter2]",
            "SCRAM-SHA-256=[name=a,password=hunter2",
            "SCRAM-SHA-256=[name=a,password=x,hunter2=y]",
            "SCRAM-SHA-256=[password=hunter2]",
            "SCRAM-SHA-256=[name=a,password=hunter2,iterations=1]",
            "SCRAM-SHA-256=[name=a,saltedpassword=hunter2=]",
        ] {
            assert!(!parse(bad, || 0).unwrap_err().to_string().contains("hunter2"), "{bad}");
        }
    }
}
