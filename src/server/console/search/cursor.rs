//! The state of a search, which the client keeps. Pure.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ottla_broker::api::console::scan::Range;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::newest::{Newest, Pass};

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Cursor {
    pub now_ms: i64,
    /// Those that were read last are at the end.
    pub ranges: Vec<Range>,
    /// As JSON it would not fit into a request, with thousands of partitions.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        serialize_with = "pack",
        deserialize_with = "unpack"
    )]
    pub backward: Option<Backward>,
}

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Backward {
    pub newest: Newest,
    pub then: Then,
}

/// What comes after the page.
#[derive(Clone, Deserialize, Serialize)]
pub(super) enum Then {
    OfferOlder,
    /// For a file: the places of the whole page are gathered first, so that it has each partition in order.
    ReadInOrder(BTreeMap<i32, Range>),
    Follow(Vec<Range>),
    /// A live tail that is behind passes over the older records.
    JumpTo(Vec<Range>),
}

impl Backward {
    /// Empty when `then` is due.
    pub fn next_ranges(&mut self) -> Vec<Range> {
        loop {
            let ranges = self.newest.next_ranges();
            let Then::ReadInOrder(page) = &mut self.then else { return ranges };
            if self.newest.pass != Pass::Deliver || ranges.is_empty() {
                return ranges;
            }

            for range in ranges {
                page.entry(range.partition).or_insert(range).offset = range.offset;
            }
        }
    }
}

impl Cursor {
    /// `None` while it reads forward.
    pub fn pass(&self) -> Option<Pass> {
        self.backward.as_ref().map(|backward| backward.newest.pass)
    }

    pub fn remaining(&self) -> i64 {
        let before = self.backward.as_ref().map_or(0, |backward| backward.newest.remaining());
        before.saturating_add(offsets_in(&self.ranges))
    }
}

pub(super) fn offsets_in(ranges: &[Range]) -> i64 {
    ranges
        .iter()
        .filter_map(|range| range.end?.checked_sub(range.offset))
        .fold(0, i64::saturating_add)
}

fn pack<S: Serializer>(backward: &Option<Backward>, out: S) -> Result<S::Ok, S::Error> {
    let bytes = postcard::to_vec(backward).expect("a vector takes all");
    out.serialize_str(&STANDARD.encode(bytes))
}

fn unpack<'de, D: Deserializer<'de>>(json: D) -> Result<Option<Backward>, D::Error> {
    let bytes = STANDARD.decode(String::deserialize(json)?).unwrap_or_default();
    postcard::from_bytes(&bytes)
        .map_err(|_| D::Error::custom("the cursor was changed: search again"))
}
