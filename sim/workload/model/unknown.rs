//! Requests about topics that are not there, or are there already: each has an error of its own.

use ottla_base::env::Env;
use ottla_base::types::TopicId;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use ottla_protocol::messages::create_topics_response::{
    CreatableTopicResult, CreateTopicsResponse,
};
use ottla_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::messages::delete_topics_response::{
    DeletableTopicResult, DeleteTopicsResponse,
};
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ottla_protocol::messages::fetch_response::{
    FetchResponse, FetchableTopicResponse, PartitionData,
};
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::messages::metadata_response::{MetadataResponse, MetadataResponseTopic};
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::messages::produce_response::{
    PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use ottla_protocol::records::compression::Codec;
use ottla_protocol::wire::{Records, Text};
use ottla_sim_world::prng::Prng;

use super::ModelClient;
use super::batch::encode;
use super::call::{Failure, check_codes, compare};

const IDS_SINCE: i16 = 13;
const TIMEOUT_MS: i32 = 30_000;

/// A topic that nobody created, as a version names it, and the error that says so.
struct Unknown {
    name: Text,
    id: TopicId,
    code: ErrorCode,
}

impl Unknown {
    fn new(by_id: bool, prng: &mut Prng) -> Unknown {
        let mut id = [1; 16];
        prng.fill(&mut id[4..]);
        match by_id {
            true => {
                Unknown { name: Text::default(), id: TopicId(id), code: ErrorCode::UnknownTopicId }
            }
            false => Unknown {
                name: Text::new("model-of-nobody"),
                id: TopicId::ZERO,
                code: ErrorCode::UnknownTopicOrPartition,
            },
        }
    }
}

impl<E: Env> ModelClient<'_, E> {
    pub async fn ask_for_unknown(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        match prng.between(0..5) {
            0 => self.produce_to_unknown(prng).await,
            1 => self.fetch_from_unknown(prng).await,
            2 => self.delete_unknown(prng).await,
            3 => self.describe_unknown(prng).await,
            _ => self.create_again(prng).await,
        }
    }

    async fn produce_to_unknown(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(3..14) as i16;
        let Unknown { name, id: topic_id, code } = Unknown::new(version >= IDS_SINCE, prng);
        let record = self.writer.record(5, 20);
        let records = Some(Records::Bytes(encode(&[record], Codec::None, None, None).into()));
        let partition_data = vec![PartitionProduceData { index: 1, records }];
        let topic = TopicProduceData { name: name.clone(), topic_id, partition_data };
        let acks = *prng.pick(&[-1, 1]);
        let (timeout_ms, topic_data) = (TIMEOUT_MS, vec![topic]);
        let request = ProduceRequest { acks, timeout_ms, topic_data, ..Default::default() };
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        let refused = PartitionProduceResponse {
            index: 1,
            error_code: code.code(),
            base_offset: -1,
            ..PartitionProduceResponse::default()
        };
        let partition_responses = vec![refused];
        let responses = vec![TopicProduceResponse { name, topic_id, partition_responses }];
        let wanted = ProduceResponse { responses, ..ProduceResponse::default() };
        compare(&request, version, &answer, &wanted)
    }

    async fn fetch_from_unknown(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(4..19) as i16;
        let Unknown { name: topic, id: topic_id, code } = Unknown::new(version >= IDS_SINCE, prng);
        let partition = FetchPartition { partition_max_bytes: 1000, ..FetchPartition::default() };
        let asked = FetchTopic { topic: topic.clone(), topic_id, partitions: vec![partition] };
        let request = FetchRequest { topics: vec![asked], ..FetchRequest::default() };
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        let refused = PartitionData {
            error_code: code.code(),
            high_watermark: -1,
            aborted_transactions: Some(vec![]),
            records: Some(Records::default()),
            ..PartitionData::default()
        };
        let partitions = vec![refused];
        let responses = vec![FetchableTopicResponse { topic, topic_id, partitions }];
        let wanted = FetchResponse { responses, ..FetchResponse::default() };
        compare(&request, version, &answer, &wanted)
    }

    async fn delete_unknown(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(1..7) as i16;
        let Unknown { name, id: topic_id, code } =
            Unknown::new(version >= 6 && prng.happens(0.5), prng);
        let name = (topic_id == TopicId::ZERO).then_some(name);
        let state = DeleteTopicState { name: name.clone(), topic_id };
        let request = DeleteTopicsRequest {
            topics: if version >= 6 { vec![state] } else { vec![] },
            topic_names: if version >= 6 { vec![] } else { name.iter().cloned().collect() },
            timeout_ms: TIMEOUT_MS,
        };
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        check_codes(answer.responses.iter().map(|it| it.error_code), &[])?;
        let what = if topic_id == TopicId::ZERO { "topic-partition" } else { "topic ID" };
        let message = Text::new(&format!("This server does not host this {what}."));
        let error_message = Some(message);
        let refused =
            DeletableTopicResult { name, topic_id, error_code: code.code(), error_message };
        let wanted = DeleteTopicsResponse { responses: vec![refused], throttle_time_ms: 0 };
        compare(&request, version, &answer, &wanted)
    }

    async fn describe_unknown(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let Unknown { id: topic_id, code, .. } = Unknown::new(true, prng);
        let asked = MetadataRequestTopic { name: None, topic_id };
        let request = MetadataRequest { topics: Some(vec![asked]), ..MetadataRequest::default() };
        let answer = self.caller.call(self.workload, &request, 12, 0).await?;
        let refused = MetadataResponseTopic {
            error_code: code.code(),
            name: None,
            topic_id,
            ..MetadataResponseTopic::default()
        };
        let wanted = MetadataResponse { topics: vec![refused], ..answer.clone() };
        compare(&request, 12, &answer, &wanted)
    }

    async fn create_again(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(2..8) as i16;
        let name = Text::new(&self.topic().name);
        let (num_partitions, replication_factor) = (1, 1);
        let topic = CreatableTopic {
            name: name.clone(),
            num_partitions,
            replication_factor,
            ..CreatableTopic::default()
        };
        let (timeout_ms, validate_only) = (TIMEOUT_MS, prng.happens(0.5));
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms, validate_only };
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        check_codes(answer.topics.iter().map(|it| it.error_code), &[])?;
        let refused = CreatableTopicResult {
            error_code: ErrorCode::TopicAlreadyExists.code(),
            error_message: Some(Text::new(&format!("Topic '{name}' already exists."))),
            name,
            configs: Some(vec![]),
            ..CreatableTopicResult::default()
        };
        let wanted = CreateTopicsResponse { topics: vec![refused], throttle_time_ms: 0 };
        compare(&request, version, &answer, &wanted)
    }
}
