//! The records of Kafka's internal topics as tables, for tools that show any of them.

use std::ops::RangeInclusive;

include!(concat!(env!("OUT_DIR"), "/layouts.rs"));

pub struct Layout {
    pub is_key: bool,
    pub key: i16,
    pub name: &'static str,
    pub versions: RangeInclusive<i16>,
    pub flexible_from: i16,
    pub fields: &'static [Field],
}

pub struct Field {
    pub name: &'static str,
    pub kind: Kind,
    pub is_array: bool,
    pub versions: RangeInclusive<i16>,
    pub tag: Option<u32>,
}

pub enum Kind {
    I8,
    I16,
    I32,
    I64,
    U16,
    Uuid,
    Text,
    Bytes,
    Struct { fields: &'static [Field], is_nullable: bool },
}

pub fn layouts_of(topic: &str) -> Option<&'static [Layout]> {
    match topic {
        "__consumer_offsets" => Some(GROUP_RECORDS),
        "__transaction_state" => Some(TRANSACTION_RECORDS),
        "__share_group_state" => Some(SHARE_RECORDS),
        _ => None,
    }
}
