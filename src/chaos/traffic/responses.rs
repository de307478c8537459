//! Reads a response: the outcome of each call, the records that it delivers, and what it says about a member. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_admin::groups::Kind;
use ottla_base::types::TopicId;
use ottla_client::aborted::AbortedTransactions;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse;
use ottla_protocol::messages::consumer_protocol_assignment::ConsumerProtocolAssignment;
use ottla_protocol::messages::end_txn_response::EndTxnResponse;
use ottla_protocol::messages::fetch_response::FetchResponse;
use ottla_protocol::messages::join_group_response::JoinGroupResponse;
use ottla_protocol::messages::metadata_response::MetadataResponse;
use ottla_protocol::messages::offset_commit_response::OffsetCommitResponse;
use ottla_protocol::messages::produce_response::ProduceResponse;
use ottla_protocol::messages::response_header::ResponseHeader;
use ottla_protocol::messages::share_acknowledge_response::ShareAcknowledgeResponse;
use ottla_protocol::messages::share_fetch_response::ShareFetchResponse;
use ottla_protocol::messages::share_group_heartbeat_response::ShareGroupHeartbeatResponse;
use ottla_protocol::messages::streams_group_heartbeat_response::StreamsGroupHeartbeatResponse;
use ottla_protocol::messages::sync_group_response::SyncGroupResponse;
use ottla_protocol::messages::txn_offset_commit_response::TxnOffsetCommitResponse;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::{DecodeError, Message, Text};

use super::{DECOMPRESSED_BYTES_MAX, Header, Memory, Request, Traffic, batches};
use crate::history::{Call, DeliveredRecord, Delivery, Event, Place, Reply};

#[derive(Default)]
pub(crate) struct Response {
    /// Of the whole request, where it has one.
    error_code: Option<i16>,
    error_codes: BTreeMap<Place, i16>,
    /// What the client learns from it.
    pub events: Vec<Event>,
    /// The broker knows this member, whether the response arrives or not.
    pub joined: Option<Event>,
}

impl Response {
    pub fn reply_to(&self, call: &Call) -> Reply {
        let of_place = call.place().and_then(|place| self.error_codes.get(place)).copied();
        let code = self.error_code.filter(|code| *code != 0).or(of_place).or(self.error_code);

        match code.and_then(ErrorCode::from_code) {
            Some(ErrorCode::None) => Reply::Ok,
            code => Reply::Error(code.unwrap_or(ErrorCode::UnknownServerError)),
        }
    }
}

/// A response, and what is needed to read it.
struct Reading<'a> {
    traffic: &'a mut Traffic,
    memory: &'a mut Memory,
    group: &'a str,
    response: Response,
}

impl Traffic {
    pub fn read_response(
        &mut self,
        memory: &mut Memory,
        request: &Request,
        frame: &Bytes,
    ) -> Response {
        let response = Response::default();
        let mut reading = Reading { traffic: self, memory, group: &request.group, response };

        // Calls without an outcome count as failed.
        let _ = request.header.map(|header| reading.read(header, frame));
        reading.response
    }
}

impl Reading<'_> {
    fn read(&mut self, header: Header, frame: &Bytes) -> Result<(), DecodeError> {
        let Header { api, version } = header;
        let body = &mut Reader::new(frame.clone());
        body.expect_response();
        ResponseHeader::decode(body, api.response_header_version(version))?;

        match api {
            ApiKey::Metadata => self.metadata(Message::decode(body, version)?),
            ApiKey::Produce => self.produce(Message::decode(body, version)?),
            ApiKey::Fetch => self.fetch(Message::decode(body, version)?),
            ApiKey::OffsetCommit => self.commit(Message::decode(body, version)?),
            ApiKey::TxnOffsetCommit => self.transactional_commit(Message::decode(body, version)?),
            ApiKey::ShareFetch => self.share_fetch(Message::decode(body, version)?),
            ApiKey::ShareAcknowledge => self.acknowledge(Message::decode(body, version)?),
            ApiKey::SyncGroup => self.sync_group(Message::decode(body, version)?)?,
            ApiKey::ConsumerGroupHeartbeat => self.consumer(Message::decode(body, version)?),
            ApiKey::ShareGroupHeartbeat => self.share_consumer(Message::decode(body, version)?),
            ApiKey::StreamsGroupHeartbeat => self.streams(Message::decode(body, version)?),
            ApiKey::JoinGroup => {
                self.member(
                    Some(JoinGroupResponse::decode(body, version)?.member_id),
                    Kind::Classic,
                );
            }
            ApiKey::EndTxn => {
                self.response.error_code = Some(EndTxnResponse::decode(body, version)?.error_code);
            }
            _ => {}
        }
        Ok(())
    }

    fn metadata(&mut self, body: MetadataResponse) {
        for topic in body.topics {
            if let Some(name) = topic.name {
                self.traffic.name_topic(topic.topic_id, &name);
            }
        }
    }

    fn outcome(&mut self, name: &str, id: TopicId, partition: i32, error_code: i16) {
        self.response.error_codes.insert(self.traffic.place(name, id, partition), error_code);
    }

    fn produce(&mut self, body: ProduceResponse) {
        for topic in body.responses {
            for partition in topic.partition_responses {
                self.outcome(&topic.name, topic.topic_id, partition.index, partition.error_code);
            }
        }
    }

    fn commit(&mut self, body: OffsetCommitResponse) {
        for topic in body.topics {
            for each in topic.partitions {
                self.outcome(&topic.name, topic.topic_id, each.partition_index, each.error_code);
            }
        }
    }

    fn transactional_commit(&mut self, body: TxnOffsetCommitResponse) {
        for topic in body.topics {
            for each in topic.partitions {
                self.outcome(&topic.name, topic.topic_id, each.partition_index, each.error_code);
            }
        }
    }

    fn acknowledge(&mut self, body: ShareAcknowledgeResponse) {
        self.response.error_code = Some(body.error_code);
        for topic in body.responses {
            for each in topic.partitions {
                self.outcome("", topic.topic_id, each.partition_index, each.error_code);
            }
        }
    }

    fn fetch(&mut self, body: FetchResponse) {
        for topic in body.responses {
            for partition in topic.partitions {
                let place =
                    self.traffic.place(&topic.topic, topic.topic_id, partition.partition_index);
                let first = self.memory.fetch_offsets.get(&place).copied().unwrap_or(0);
                let aborted = partition.aborted_transactions.unwrap_or_default();

                let aborted = AbortedTransactions::new(&aborted);
                self.deliver(place, &batches(partition.records), aborted, &|offset| {
                    offset >= first
                });
            }
        }
    }

    fn share_fetch(&mut self, body: ShareFetchResponse) {
        self.response.error_code = Some(body.error_code);
        for topic in body.responses {
            for partition in topic.partitions {
                let place = self.traffic.place("", topic.topic_id, partition.partition_index);
                self.response.error_codes.insert(place.clone(), partition.acknowledge_error_code);

                let is_acquired = |offset: i64| {
                    let mut acquired = partition.acquired_records.iter();
                    acquired.any(|range| (range.first_offset..=range.last_offset).contains(&offset))
                };
                let sent = batches(Some(partition.records.clone()));
                self.deliver(place, &sent, AbortedTransactions::new(&[]), &is_acquired);
            }
        }
    }

    fn deliver(
        &mut self,
        place: Place,
        sent: &[Batch],
        mut aborted: AbortedTransactions,
        is_wanted: &dyn Fn(i64) -> bool,
    ) {
        let Some(last) = sent.last() else { return };

        let mut records = Vec::new();
        for batch in sent.iter().filter(|batch| aborted.is_committed(batch) && !batch.is_control())
        {
            for record in batch.records(DECOMPRESSED_BYTES_MAX).flatten() {
                let offset = batch.offset_of(&record).0;
                if is_wanted(offset) {
                    let id = self.traffic.id_of(&place.topic, &record);
                    records.push(DeliveredRecord { offset, id });
                }
            }
        }

        let delivery = Delivery { place, records, offset_end: last.next_offset().0 };
        self.response.events.push(Event::Delivered(delivery));
    }

    fn member(&mut self, member: Option<Text>, kind: Kind) {
        let Some(member) = member.filter(|member| !member.is_empty()) else { return };
        let group = self.group.to_owned();
        let member = member.to_string();

        if self.memory.members.insert((group.clone(), member.clone())) {
            self.response.joined = Some(Event::Joined { group, member, kind });
        }
    }

    fn assigned(&mut self, places: Vec<Place>) {
        self.response.events.push(Event::Assigned { group: self.group.to_owned(), places });
    }

    fn places(&self, name: &str, id: TopicId, partitions: &[i32]) -> Vec<Place> {
        partitions.iter().map(|partition| self.traffic.place(name, id, *partition)).collect()
    }

    fn sync_group(&mut self, body: SyncGroupResponse) -> Result<(), DecodeError> {
        let bytes = &mut Reader::new(body.assignment);
        let version: i16 = bytes.get("version")?;

        // Later versions only add fields.
        let version = version.min(*ConsumerProtocolAssignment::VERSIONS.end());
        let topics = ConsumerProtocolAssignment::decode(bytes, version)?.assigned_partitions;
        let places = topics
            .iter()
            .flat_map(|each| self.places(&each.topic, TopicId::ZERO, &each.partitions));
        self.assigned(places.collect());
        Ok(())
    }

    fn consumer(&mut self, body: ConsumerGroupHeartbeatResponse) {
        self.member(body.member_id, Kind::Consumer);

        let Some(assignment) = body.assignment else { return };
        let topics = assignment.topic_partitions.iter();
        let places = topics.flat_map(|each| self.places("", each.topic_id, &each.partitions));
        self.assigned(places.collect());
    }

    fn share_consumer(&mut self, body: ShareGroupHeartbeatResponse) {
        self.member(body.member_id, Kind::Share);

        let Some(assignment) = body.assignment else { return };
        let topics = assignment.topic_partitions.iter();
        let places = topics.flat_map(|each| self.places("", each.topic_id, &each.partitions));
        self.assigned(places.collect());
    }

    fn streams(&mut self, body: StreamsGroupHeartbeatResponse) {
        self.member(Some(body.member_id), Kind::Streams);

        if body.active_tasks.is_some_and(|tasks| !tasks.is_empty()) {
            self.assigned(Vec::new());
        }
    }
}
