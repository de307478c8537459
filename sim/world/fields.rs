//! Reads the traffic of a run by the schema tables, without the broker's generated code.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdCollect;

use self::schema::{Api, Message};

#[allow(dead_code)]
#[path = "../../src/protocol/schema.rs"]
pub mod schema;
pub mod walk;

const LEN_BYTES: usize = 4;

pub struct Tables {
    pub apis: BTreeMap<i16, Api>,
    /// By API and whether it is the request.
    pub messages: BTreeMap<(i16, bool), Message>,
}

impl Tables {
    pub fn read() -> Tables {
        macro_rules! files {
            ($($name:literal)*) => {
                [$(($name.to_string(), include_str!(concat!(
                    "../../src/protocol/schema/", $name, ".schema"
                )).to_string())),*]
            };
        }
        let files = files!["admin" "client" "controller" "group" "security" "share" "transaction"];
        let (apis, messages) = schema::parse(&files);
        let apis = apis.into_iter().map(|api| (api.key, api)).cold_collect();
        let half = |message: &Message| match message.kind {
            schema::Kind::Request => Some((message.key, true)),
            schema::Kind::Response => Some((message.key, false)),
            _ => None,
        };
        let messages = messages
            .into_iter()
            .filter_map(|message| Some((half(&message)?, message)))
            .cold_collect();
        Tables { apis, messages }
    }
}

/// Takes the first whole frame from `bytes`, with its length.
pub fn next_frame(bytes: &mut Vec<u8>) -> Option<Vec<u8>> {
    let len = u32::from_be_bytes(bytes.get(..LEN_BYTES)?.try_into().ok()?) as usize;
    let rest = (bytes.len() >= LEN_BYTES + len).then(|| bytes.split_off(LEN_BYTES + len))?;
    Some(std::mem::replace(bytes, rest))
}
