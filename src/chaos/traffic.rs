//! Reads requests and responses into calls and events. What it cannot read has none, and passes. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::types::TopicId;
use ottla_protocol::api::ApiKey;
use ottla_protocol::frame::RequestFrame;
use ottla_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::join_group_request::JoinGroupRequest;
use ottla_protocol::messages::offset_commit_request::OffsetCommitRequest;
use ottla_protocol::messages::produce_request::ProduceRequest;
use ottla_protocol::messages::share_acknowledge_request::ShareAcknowledgeRequest;
use ottla_protocol::messages::share_fetch_request::ShareFetchRequest;
use ottla_protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use ottla_protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest;
use ottla_protocol::messages::sync_group_request::SyncGroupRequest;
use ottla_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequest;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::crc;
use ottla_protocol::records::record::Record;
use ottla_protocol::wire::{DecodeError, Records, Text};
use ottla_schema::content::SchemaKey;
use ottla_schema::decoder::Decoder;

use super::decoding::{add_missing, decoded};
use super::history::{Acknowledge, Call, Commit, Event, Place, Produce};
use super::ids::Ids;

pub(super) mod responses;

const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;
/// Further topics are named by their ids.
const TOPICS_MAX: usize = 100_000;
/// A share acknowledgement of these types does not finish a record: release and renew.
const UNFINISHED_TYPES: [i8; 2] = [2, 4];

/// What all connections share.
pub(super) struct Traffic {
    ids: Ids,
    pub decoder: Decoder,
    topic_names: BTreeMap<TopicId, String>,
}

/// What a connection has said earlier. Sessions leave out what has not changed.
#[derive(Default)]
pub(super) struct Memory {
    has_requests: bool,
    fetch_offsets: BTreeMap<Place, i64>,
    shared_places: BTreeSet<Place>,
    /// Group and member.
    members: BTreeSet<(String, String)>,
}

pub(super) struct Request {
    /// `None` if its header cannot be read.
    pub header: Option<Header>,
    pub calls: Vec<Arc<Call>>,
    pub events: Vec<Event>,
    pub has_response: bool,
    /// Of a request that joins a group or asks for an assignment.
    group: String,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub api: ApiKey,
    pub version: i16,
}

impl Traffic {
    pub fn new(ids: Ids) -> Traffic {
        Traffic { ids, decoder: Decoder::default(), topic_names: BTreeMap::new() }
    }

    pub fn name_topic(&mut self, id: TopicId, name: &str) {
        if self.topic_names.len() < TOPICS_MAX {
            self.topic_names.insert(id, name.to_owned());
        }
    }

    pub fn missing_schemas(&self, request: &Bytes) -> BTreeSet<SchemaKey> {
        let frame = RequestFrame::decode(request.clone()).ok();
        let frame = frame.filter(|frame| frame.api == ApiKey::Produce);
        let body = frame.and_then(|frame| frame.body::<ProduceRequest>().ok()).unwrap_or_default();
        let partitions = body.topic_data.into_iter().flat_map(|topic| topic.partition_data);

        let mut missing = BTreeSet::new();
        for batch in partitions.flat_map(|partition| batches(partition.records)) {
            for record in batch.records(DECOMPRESSED_BYTES_MAX).flatten() {
                add_missing(&self.decoder, &record, &mut missing);
            }
        }
        missing
    }

    fn id_of(&mut self, topic: &str, record: &Record) -> String {
        self.ids.of(topic, &decoded(&self.decoder, record))
    }

    pub fn read_request(&mut self, memory: &mut Memory, frame: &Bytes) -> Request {
        let mut request = Request::unread();
        let Ok(frame) = RequestFrame::decode(frame.clone()) else { return request };
        request.header = Some(Header { api: frame.api, version: frame.version });

        // Nodes probe each other's advertised ports with ApiVersions.
        if frame.api != ApiKey::ApiVersions && !memory.has_requests {
            memory.has_requests = true;
            request.events.push(Event::Connected);
        }

        // The broker cannot read it either, and closes the connection.
        let _ = self.read_body(memory, frame, &mut request);
        request
    }

    fn read_body(
        &mut self,
        memory: &mut Memory,
        frame: RequestFrame,
        request: &mut Request,
    ) -> Result<(), DecodeError> {
        let group = &mut request.group;
        match frame.api {
            ApiKey::Produce => self.read_produce(frame.body()?, request),
            ApiKey::Fetch => self.read_fetch(memory, frame.body()?, request),
            ApiKey::OffsetCommit => self.read_commit(frame.body()?, request),
            ApiKey::TxnOffsetCommit => self.read_transactional_commit(frame.body()?, request),
            ApiKey::ShareFetch => self.read_share_fetch(memory, frame.body()?, request),
            ApiKey::ShareAcknowledge => self.read_acknowledge(frame.body()?, request),
            ApiKey::EndTxn => {
                let body: EndTxnRequest = frame.body()?;
                let transaction = body.transactional_id.to_string();
                request.add(Call::EndTransaction { transaction, is_commit: body.committed });
            }
            ApiKey::InitProducerId => {
                let body: InitProducerIdRequest = frame.body()?;
                let transaction = body.transactional_id.as_ref().map(Text::to_string);
                let timeout_ms = body.transaction_timeout_ms;
                request.events.push(Event::InitProducer { transaction, timeout_ms });
            }
            ApiKey::JoinGroup => *group = frame.body::<JoinGroupRequest>()?.group_id.to_string(),
            ApiKey::SyncGroup => *group = frame.body::<SyncGroupRequest>()?.group_id.to_string(),
            ApiKey::ConsumerGroupHeartbeat => {
                *group = frame.body::<ConsumerGroupHeartbeatRequest>()?.group_id.to_string();
            }
            ApiKey::ShareGroupHeartbeat => {
                *group = frame.body::<ShareGroupHeartbeatRequest>()?.group_id.to_string();
            }
            ApiKey::StreamsGroupHeartbeat => {
                *group = frame.body::<StreamsGroupHeartbeatRequest>()?.group_id.to_string();
            }
            _ => {}
        }
        Ok(())
    }

    fn read_produce(&mut self, body: ProduceRequest, request: &mut Request) {
        request.has_response = body.acks != 0;

        for topic in body.topic_data {
            for partition in topic.partition_data {
                let mut produce = Produce {
                    place: self.place(&topic.name, topic.topic_id, partition.index),
                    ids: Vec::new(),
                    checksum: 0,
                    acks: body.acks,
                    is_idempotent: false,
                    transaction: None,
                };
                for batch in batches(partition.records) {
                    produce.is_idempotent = batch.producer_id().is_some();
                    let transaction = body.transactional_id.as_ref();
                    produce.transaction =
                        transaction.filter(|_| batch.is_transactional()).map(Text::to_string);
                    self.read_records(&batch, &mut produce);
                }
                request.add(Call::Produce(produce));
            }
        }
    }

    fn read_records(&mut self, batch: &Batch, produce: &mut Produce) {
        for record in batch.records(DECOMPRESSED_BYTES_MAX).flatten() {
            if produce.ids.is_empty() {
                let of_key = crc(0, record.key.as_deref().unwrap_or_default());
                produce.checksum = crc(of_key, record.value.as_deref().unwrap_or_default());
            }
            produce.ids.push(self.id_of(&produce.place.topic, &record));
        }
    }

    fn read_fetch(&self, memory: &mut Memory, body: FetchRequest, request: &mut Request) {
        let is_read_committed = body.isolation_level != 0;

        for topic in body.topics {
            for partition in topic.partitions {
                let place = self.place(&topic.topic, topic.topic_id, partition.partition);
                let offset = partition.fetch_offset;
                if memory.fetch_offsets.insert(place.clone(), offset).is_none() {
                    let offset = Some(offset);
                    request.events.push(Event::Reading { place, offset, is_read_committed });
                }
            }
        }
    }

    fn read_commit(&self, body: OffsetCommitRequest, request: &mut Request) {
        for topic in body.topics {
            for partition in topic.partitions {
                request.add(Call::Commit(Commit {
                    group: body.group_id.to_string(),
                    place: self.place(&topic.name, topic.topic_id, partition.partition_index),
                    offset: partition.committed_offset,
                    transaction: None,
                    has_member: !body.member_id.is_empty(),
                }));
            }
        }
    }

    fn read_transactional_commit(&self, body: TxnOffsetCommitRequest, request: &mut Request) {
        for topic in body.topics {
            for partition in topic.partitions {
                request.add(Call::Commit(Commit {
                    group: body.group_id.to_string(),
                    place: self.place(&topic.name, topic.topic_id, partition.partition_index),
                    offset: partition.committed_offset,
                    transaction: Some(body.transactional_id.to_string()),
                    has_member: !body.member_id.is_empty(),
                }));
            }
        }
    }

    fn read_share_fetch(
        &self,
        memory: &mut Memory,
        body: ShareFetchRequest,
        request: &mut Request,
    ) {
        for topic in body.topics {
            for partition in topic.partitions {
                let place = self.place("", topic.topic_id, partition.partition_index);
                if memory.shared_places.insert(place.clone()) {
                    let place = place.clone();
                    let reading = Event::Reading { place, offset: None, is_read_committed: false };
                    request.events.push(reading);
                }

                let mut acknowledge = Acknowledge::new(body.group_id.as_ref(), place);
                for batch in partition.acknowledgement_batches {
                    acknowledge.add(
                        batch.first_offset,
                        batch.last_offset,
                        &batch.acknowledge_types,
                    );
                }
                request.add_acknowledge(acknowledge);
            }
        }
    }

    fn read_acknowledge(&self, body: ShareAcknowledgeRequest, request: &mut Request) {
        for topic in body.topics {
            for partition in topic.partitions {
                let place = self.place("", topic.topic_id, partition.partition_index);
                let mut acknowledge = Acknowledge::new(body.group_id.as_ref(), place);
                for batch in partition.acknowledgement_batches {
                    acknowledge.add(
                        batch.first_offset,
                        batch.last_offset,
                        &batch.acknowledge_types,
                    );
                }
                request.add_acknowledge(acknowledge);
            }
        }
    }

    /// A message has the name of a topic or its id, by its version.
    pub fn topic_name(&self, name: &str, id: TopicId) -> String {
        match name {
            "" => self.topic_names.get(&id).cloned().unwrap_or_else(|| id.to_string()),
            name => name.to_owned(),
        }
    }

    fn place(&self, name: &str, id: TopicId, partition: i32) -> Place {
        Place { topic: self.topic_name(name, id), partition }
    }
}

impl Request {
    /// A request of which nothing is known.
    pub fn unread() -> Request {
        Request {
            header: None,
            calls: Vec::new(),
            events: Vec::new(),
            has_response: true,
            group: String::new(),
        }
    }

    fn add(&mut self, call: Call) {
        self.calls.push(Arc::new(call));
    }

    fn add_acknowledge(&mut self, acknowledge: Acknowledge) {
        if !acknowledge.finished.is_empty() {
            self.add(Call::Acknowledge(acknowledge));
        }
    }
}

impl Acknowledge {
    fn new(group: Option<&Text>, place: Place) -> Acknowledge {
        let group = group.map(Text::to_string).unwrap_or_default();
        Acknowledge { group, place, finished: Vec::new() }
    }

    /// `types` has one type for all offsets, or one for each.
    fn add(&mut self, first: i64, last: i64, types: &[i8]) {
        if let [kind] = types {
            self.finished.extend((!UNFINISHED_TYPES.contains(kind)).then_some(first..=last));
            return;
        }

        let finished =
            (first..=last).zip(types).filter(|(_, kind)| !UNFINISHED_TYPES.contains(kind));
        self.finished.extend(finished.map(|(offset, _)| offset..=offset));
    }
}

fn batches(records: Option<Records>) -> Vec<Batch> {
    match records {
        Some(Records::Bytes(bytes)) => Batch::split_all(bytes).unwrap_or_default(),
        Some(Records::Placeholder(_)) | None => Vec::new(),
    }
}
