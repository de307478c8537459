//! Tells before a request runs whether its response will be large.
//!
//! `table` has a class for the APIs whose responses are usually large. Metadata and OffsetFetch
//! are different: each client needs them to start, and most responses are small and must not wait
//! for a turn. But a request of a few bytes can also ask for a whole cluster or a whole group.

use bytes::Bytes;
use ottla_base::types::TopicId;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::api::ApiKey;
use ottla_protocol::frame::RequestFrame;
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::messages::offset_fetch_request::OffsetFetchRequest;

use crate::Broker;

/// What a partition with three replicas takes in a Metadata response, and a topic with a usual name.
const PARTITION_BYTES: usize = 48;
const TOPIC_BYTES: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseSize {
    /// The size of the request and the class of its API tell what it costs.
    Ordinary,
    /// The response may be large, and only the handler can find out.
    Unknown,
    /// The response will have about so many bytes.
    Large(usize),
}

impl ResponseSize {
    /// `frame` is a request of `api`, without its length. Requests and responses up to
    /// `small_bytes_max` are cheap enough for the calling thread.
    pub fn of(broker: &Broker, api: i16, frame: &Bytes, small_bytes_max: usize) -> ResponseSize {
        let decode = || {
            let is_small = frame.len() <= small_bytes_max;
            is_small.then(|| RequestFrame::decode(frame.clone()).ok()).flatten()
        };

        if api == ApiKey::OffsetFetch.code() && decode().is_some_and(asks_for_all_offsets) {
            return ResponseSize::Unknown;
        }
        if api != ApiKey::Metadata.code() {
            return ResponseSize::Ordinary;
        }

        let image = broker.image();
        let of_all =
            image.topics.len() * TOPIC_BYTES + image.partition_count as usize * PARTITION_BYTES;
        if of_all <= small_bytes_max {
            return ResponseSize::Ordinary;
        }

        let of_named = decode().and_then(|frame| bytes_of_named_topics(frame, &image));
        match of_named.unwrap_or(of_all).min(of_all) {
            bytes if bytes <= small_bytes_max => ResponseSize::Ordinary,
            bytes => ResponseSize::Large(bytes),
        }
    }
}

fn asks_for_all_offsets(frame: RequestFrame) -> bool {
    frame.body::<OffsetFetchRequest>().is_ok_and(|request| {
        request.topics.is_none() || request.groups.iter().any(|group| group.topics.is_none())
    })
}

/// `None` if the Metadata request asks for all topics.
fn bytes_of_named_topics(frame: RequestFrame, image: &MetadataImage) -> Option<usize> {
    let version = frame.version;
    // A request that cannot be decoded gets no response.
    let Ok(request) = frame.body::<MetadataRequest>() else { return Some(0) };
    let named = request.topics.filter(|topics| version > 0 || !topics.is_empty())?;

    let find = |requested: &MetadataRequestTopic| match requested.topic_id {
        TopicId::ZERO => image.topic(requested.name.as_deref()?),
        id => image.topic_by_id(id),
    };
    let topics = named.iter().filter_map(find);
    Some(topics.map(|topic| TOPIC_BYTES + topic.partitions.len() * PARTITION_BYTES).sum())
}
