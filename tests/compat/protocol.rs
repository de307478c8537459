//! Encodes and decodes messages and batches, with `protocol` and `types`.

use bytes::Bytes;
use ottla::protocol::error::ErrorCode;
use ottla::protocol::frame::{RequestFrame, decode_response, encode_request};
use ottla::protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla::protocol::records::batch::Batch;
use ottla::protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla::protocol::wire::writer::Writer;
use ottla::protocol::wire::{Message, Request, Text};
use ottla::types::{LeaderEpoch, NodeId, Offset, ProducerId, TopicId, Uuid};

fn leaders(frame: Bytes) -> Vec<(NodeId, LeaderEpoch)> {
    let (_header, response) = decode_response::<MetadataRequest>(frame, 12).unwrap();
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|it| (NodeId(it.leader_id), LeaderEpoch(it.leader_epoch))).collect()
}

fn newest_version<R: Request>() -> i16 {
    *<R as Message>::VERSIONS.end()
}

#[test]
fn messages_and_batches_are_coded_as_in_release_0_1() {
    let topic = MetadataRequestTopic { topic_id: TopicId::ZERO, name: Some(Text::new("t")) };
    let request = MetadataRequest { topics: Some(vec![topic]), ..MetadataRequest::default() };
    let version = newest_version::<MetadataRequest>();
    let frame = encode_request(&mut Writer::new(), version, 1, None, &request).unwrap().to_bytes();
    let decoded = RequestFrame::decode(frame.slice(4..)).unwrap().body::<MetadataRequest>();
    assert_eq!(decoded.unwrap(), request);

    let producer = Some(Producer { id: ProducerId(5), epoch: 0, base_sequence: 0 });
    let mut builder = BatchBuilder::new(BatchOptions { producer, ..BatchOptions::default() });
    builder.push(NewRecord {
        timestamp_ms: 9,
        key: None,
        value: Some("v".into()),
        headers: vec![],
    });
    let batch = Batch::parse(&builder.build()).unwrap();
    let record = batch.records(1 << 20).next().unwrap().unwrap();
    assert_eq!((batch.offset_of(&record).plus(1), batch.timestamp_ms_of(&record)), (Offset(1), 9));
    assert_eq!(ErrorCode::from_code(0), Some(ErrorCode::None));
    assert_eq!(Uuid::parse(&Uuid([7; 16]).to_string()), Some(Uuid([7; 16])));
}
