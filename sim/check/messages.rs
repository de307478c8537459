//! Reads the fields of any request or response by its schema, for rules that hold for all APIs.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use ottla_protocol::api::ApiKey;
use ottla_sim_world::fields::Tables;
use ottla_sim_world::fields::schema::{Message, Type};
use ottla_sim_world::fields::walk::{Kind, walk};

pub(crate) static TABLES: LazyLock<Tables> = LazyLock::new(Tables::read);

/// The length, the API, the version and the correlation id.
pub const CLIENT_ID_AT: usize = 12;

/// The values of a message by their paths, such as `topics.partitions.error_code`. Booleans, and
/// null or empty values, are left out.
pub struct Fields<'a>(BTreeMap<String, Vec<&'a [u8]>>);

impl<'a> Fields<'a> {
    /// `frame` begins with its length. The field `client_id` is that of the header.
    pub fn of_request(api: ApiKey, version: i16, frame: &'a [u8]) -> Option<Fields<'a>> {
        let (length, rest) = frame.get(CLIENT_ID_AT..)?.split_first_chunk()?;
        let (client_id, rest) =
            rest.split_at_checked(i16::from_be_bytes(*length).max(0) as usize)?;

        let mut fields = Fields::read(TABLES.messages.get(&(api.code(), true))?, version, rest)?;
        fields.0.insert("client_id".to_owned(), vec![client_id]);
        Some(fields)
    }

    /// `response` begins after its correlation id.
    pub fn of_response(api: ApiKey, version: i16, response: &'a [u8]) -> Option<Fields<'a>> {
        Fields::read(TABLES.messages.get(&(api.code(), false))?, version, response)
    }

    fn read(message: &Message, version: i16, bytes: &'a [u8]) -> Option<Fields<'a>> {
        let body = if message.flexible(version) { after_tags(bytes)? } else { bytes };

        let mut values = BTreeMap::<String, Vec<&[u8]>>::new();
        walk(message, version, body, &mut |value| {
            if let Kind::Plain(ty) = value.ty
                && *ty != Type::Bool
                && !value.at.is_empty()
                && let Some((_, path)) = value.path.split_once('.')
            {
                values.entry(path.to_owned()).or_default().push(&body[value.at]);
            }
        })?;
        Some(Fields(values))
    }

    /// Whether a field that has `word` in its path has a value.
    pub fn mentions(&self, word: &str) -> bool {
        self.0.keys().any(|path| path.contains(word))
    }

    /// The value at `path`, if all of them are the same.
    pub fn bytes(&self, path: &str) -> Option<&'a [u8]> {
        let (first, others) = self.0.get(path)?.split_first()?;
        others.iter().all(|other| other == first).then_some(first)
    }

    /// As `bytes`, for a signed integer of any width.
    pub fn number(&self, path: &str) -> Option<i64> {
        let (first, rest) = self.bytes(path)?.split_first()?;
        Some(rest.iter().fold(i64::from(*first as i8), |sum, byte| sum << 8 | i64::from(*byte)))
    }

    /// Whether a response reports success for a part of its request. A refusal has an error for
    /// the whole request, or for each of its items.
    pub fn has_success(&self) -> bool {
        let mut levels = self.0.iter().filter(|(path, _)| path.ends_with("error_code")).peekable();
        levels.peek().is_some() && levels.all(|(_, codes)| codes.contains(&&[0, 0][..]))
    }
}

/// Skips the tagged fields of a header.
pub(crate) fn after_tags(mut bytes: &[u8]) -> Option<&[u8]> {
    for _ in 0..varint(&mut bytes)? {
        let (_tag, size) = (varint(&mut bytes)?, varint(&mut bytes)?);
        bytes = bytes.get(size..)?;
    }
    Some(bytes)
}

fn varint(bytes: &mut &[u8]) -> Option<usize> {
    let (number, rest) = bytes.split_at(bytes.iter().take(5).position(|byte| *byte < 0x80)? + 1);
    *bytes = rest;
    Some(number.iter().rev().fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(whole: &'static [u8], items: &[&'static [u8]]) -> Fields<'static> {
        let levels = [("error_code", vec![whole]), ("topics.error_code", items.to_vec())];
        Fields(levels.map(|(path, codes)| (path.to_owned(), codes)).into())
    }

    #[test]
    fn one_served_item_is_no_refusal() {
        assert!(response(&[0, 0], &[&[0, 29], &[0, 0]]).has_success());
        assert!(!response(&[0, 0], &[&[0, 29], &[0, 3]]).has_success());
        assert!(!response(&[0, 30], &[&[0, 0]]).has_success());
    }

    #[test]
    fn a_number_keeps_its_sign() {
        assert_eq!(response(&[0xff, 0xfe], &[]).number("error_code"), Some(-2));
    }
}
