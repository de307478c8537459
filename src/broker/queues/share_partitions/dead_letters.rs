//! Writes dead letters (KIP-1191): one record for each offset that a group has given up.
//!
//! A letter goes to the partition with the number of its source, modulo the count. It has no producer id, so a
//! failure may repeat it.
//!
//! **Invariant.** A letter waits only for what is wrong with its topic. What is wrong with its record costs the copy.

use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::clock::Clock;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::types::Instant;
use ottla_client::CallError;
use ottla_config::tables::topic::TopicConfig;
use ottla_config::values::share::DeliveryConfig;
use ottla_coordinator::delivery::window::DueLetters;
use ottla_coordinator::share::ShareKey;
use ottla_metadata::topic::Topic;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::records::compression::Codec;
use ottla_protocol::wire::{Records, Text};
use ottla_security::budget::Spender;
use ottla_storage::partition::led_partition::LedPartition;
use ottla_storage::partition::produce::ProduceError;
use tracing::warn;

use self::letter::{Letter, Omission, Origin};
use super::task::Task;
use crate::queues::Queues;
use crate::to_code::ToCode;

mod copies;
mod letter;

/// Of one batch of letters, and of the records that are read for it.
const BYTES_MAX: usize = 1 << 20;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Connections to one broker. A topic that does not commit holds up only those that share its lane.
const LANES: u8 = 8;

#[derive(Debug, thiserror::Error)]
pub(super) enum LetterError {
    #[error("the name must begin with {0} (errors.deadletterqueue.topic.name.prefix)")]
    Prefix(String),
    #[error("the topic does not exist; create it with errors.deadletterqueue.group.enable=true")]
    Missing,
    #[error("the topic needs errors.deadletterqueue.group.enable=true")]
    NotEnabled,
    #[error("the topic cannot be created: {0}")]
    NotCreated(ErrorCode),
    #[error("the record cannot be copied: {0}")]
    Unreadable(Box<dyn std::error::Error + Send + Sync>),
    #[error("a partition answers with {0}")]
    Refused(ErrorCode),
    #[error("the leader of the topic does not respond: {0}")]
    Call(#[from] CallError),
}

/// Writes the letters of one share partition.
pub(super) struct LetterWriter<'a> {
    task: &'a Task,
    unreadable_since: Option<Instant>,
    next_warning: Instant,
    has_warned_of_loop: bool,
}

impl LetterError {
    /// Whether the topic may take other records than these.
    fn is_of_content(&self) -> bool {
        matches!(
            self,
            LetterError::Refused(
                ErrorCode::MessageTooLarge
                    | ErrorCode::RecordListTooLarge
                    | ErrorCode::InvalidRecord
            )
        )
    }
}

impl<'a> LetterWriter<'a> {
    pub fn new(task: &'a Task) -> LetterWriter<'a> {
        LetterWriter {
            task,
            unreadable_since: None,
            next_warning: Instant::default(),
            has_warned_of_loop: false,
        }
    }

    /// Writes the first letters of `due` as one batch to the topic `to`, and returns these.
    pub async fn write(
        &mut self,
        to: &str,
        group: &DeliveryConfig,
        due: Vec<DueLetters>,
    ) -> Result<Vec<DueLetters>, LetterError> {
        let config = prepare_topic(&self.task.queues, to).await?;
        let env = self.task.queues.env();
        let all = due.into_iter().flat_map(Letter::each_of);
        let mut letters = Vec::from_iter(all.take(env.bound(Bound::DeadLetters)));
        env.note_amount(Bound::DeadLetters, letters.len());
        if group.copies_records {
            self.add_copies(&mut letters).await?;
        }

        let origin = Origin {
            key: self.task.share.key.clone(),
            topic: self.task.topic.clone(),
            letter_topic: to.to_owned(),
            now_ms: self.task.queues.env().clock().wall_ms(),
            is_for_compacted_topic: config.cleanup_policy.compact,
        };
        let bytes_max = config.max_message_bytes.min(config.segment_bytes) as usize;
        letters.truncate(origin.fitting(&letters, bytes_max.min(BYTES_MAX)));

        let mut codec = Codec::None;
        while let Err(error) = self.send(to, &origin, &letters, codec, bytes_max).await {
            match &mut letters[..] {
                _ if !error.is_of_content() => return Err(error),
                [_, _, ..] => letters.truncate(letters.len() / 2),
                _ if codec == Codec::None => codec = Codec::Zstd,
                [letter] if letter.copy.is_ok() => letter.copy = Err(Omission::TooLarge),
                _ => return Err(error),
            }
        }

        self.report(to, &letters);
        Ok(letters.into_iter().map(|letter| letter.due).collect())
    }

    /// No letter is due. The next record that cannot be read gets its whole wait.
    pub fn on_idle(&mut self) {
        self.unreadable_since = None;
    }

    /// Keeps the letters that one read covers.
    async fn add_copies(&mut self, letters: &mut Vec<Letter>) -> Result<(), LetterError> {
        match copies::read(self.task, letters.iter().map(Letter::offset).collect()).await {
            Ok(copies) => {
                self.unreadable_since = None;
                letters.truncate(copies.len());
                letters.iter_mut().zip(copies).for_each(|(letter, copy)| letter.copy = copy);
            }
            Err(error @ LetterError::Unreadable(_)) => {
                let now = self.task.queues.env().clock().now();
                let wait_max = self.task.queues.env().duration(Bound::UnreadableLetterWait);
                if now.since(*self.unreadable_since.get_or_insert(now)) < wait_max {
                    return Err(error);
                }
                letters.truncate(1);
                letters[0].copy = Err(Omission::Unreadable);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn send(
        &self,
        to: &str,
        origin: &Origin,
        letters: &[Letter],
        codec: Codec,
        bytes_max: usize,
    ) -> Result<(), LetterError> {
        let queues = &self.task.queues;
        let is_quick = codec == Codec::None && letters[0].copy_bytes() <= BYTES_MAX;
        let batch = if is_quick {
            origin.batch(letters, codec)
        } else {
            let origin = origin.clone();
            let letters = letters.to_vec();
            let turns = queues.cluster.record_turns(Spender::Topic(self.task.share.key.topic));
            turns.run(move || origin.batch(&letters, codec)).await
        };

        // A broker closes the connection of too large a request, which would look like a passing failure.
        let request_bytes_max = queues.cluster.settings().config.socket_request_max_bytes as usize;
        if batch.len() > bytes_max.min(request_bytes_max / 10 * 9) {
            return Err(LetterError::Refused(ErrorCode::MessageTooLarge));
        }

        let topic = queues.cluster.image().topic(to).cloned().ok_or(LetterError::Missing)?;
        produce(queues, &topic, origin.key.partition % topic.partition_count(), batch).await
    }

    fn report(&mut self, to: &str, letters: &[Letter]) {
        let Task { queues, share, topic } = self.task;
        let ShareKey { group, partition, .. } = &share.key;
        share.meters.dead_letters.add(letters.len() as u64);

        if to == topic && !std::mem::replace(&mut self.has_warned_of_loop, true) {
            warn!(
                %group, topic, partition,
                "a share group reads its own dead letters, so a bad record circles for ever; \
                use share.retry.backoff.ms or `ottla queue redrive` instead"
            );
        }

        let now = queues.env().clock().now();
        for letter in letters {
            let Some(why) = letter.missing_copy() else { continue };
            share.meters.omitted_copies.add(1);
            if now >= self.next_warning {
                self.next_warning = now.after(WARNING_INTERVAL);
                warn!(
                    %group, topic, partition, offset = letter.offset(), to, %why,
                    "a dead letter has no copy of its record"
                );
            }
        }
    }
}

/// Checks that the topic takes dead letters, and returns its options.
async fn prepare_topic(queues: &Queues, name: &str) -> Result<TopicConfig, LetterError> {
    let settings = queues.cluster.settings();
    let prefix = &settings.config.errors_deadletterqueue_topic_name_prefix;
    if !name.starts_with(prefix) {
        return Err(LetterError::Prefix(prefix.clone()));
    }
    if queues.cluster.image().topic(name).is_none() {
        if !settings.config.errors_deadletterqueue_auto_create_topics_enable {
            return Err(LetterError::Missing);
        }
        let (option, value) = ("errors.deadletterqueue.group.enable".into(), Some("true".into()));
        let topic = CreatableTopic {
            name: Text::new(name),
            num_partitions: -1,
            replication_factor: -1,
            configs: vec![CreatableTopicConfig { name: option, value }],
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..CreateTopicsRequest::default() };
        let created = queues.cluster.controller.handle_for(None, request).await;
        check(created.topics.first().map(|it| it.error_code)).map_err(LetterError::NotCreated)?;
    }
    let image = queues.cluster.image();
    let config = image.topic_options(name, &settings.layers);
    config.errors_deadletterqueue_group_enable.then_some(config).ok_or(LetterError::NotEnabled)
}

/// Returns when all in-sync replicas have the batch.
async fn produce(
    queues: &Queues,
    topic: &Topic,
    index: i32,
    batch: Bytes,
) -> Result<(), LetterError> {
    let time_limit = queues.env().duration(Bound::DeadLetterWrite);
    if let Some(log) = queues.storage.partition(topic, index).ok().and_then(LedPartition::new) {
        let refused = |error: ProduceError| LetterError::Refused(error.to_code());
        let end = log.append(&batch, None).map_err(refused)?;
        let committed = queues.env().clock().timeout(time_limit, log.committed(end)).await;
        return committed
            .or(Err(LetterError::Refused(ErrorCode::RequestTimedOut)))?
            .map_err(refused);
    }
    let peer = topic.partition(index).and_then(|it| queues.cluster.address_of(it.leader?));
    let peer = peer.ok_or(LetterError::Refused(ErrorCode::LeaderNotAvailable))?;
    let partition_data = vec![PartitionProduceData { index, records: Some(Records::Bytes(batch)) }];
    let data =
        TopicProduceData { name: Text::new(&topic.name), topic_id: topic.id, partition_data };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: time_limit.as_millis() as i32,
        topic_data: vec![data],
        ..ProduceRequest::default()
    };
    let lane = topic.id.0[0].wrapping_add(index as u8) % LANES;
    let call = queues.cluster.peers.call_in_lane(
        &peer,
        "dead-letters",
        lane.into(),
        &request,
        2 * time_limit,
    );
    let (_, response) = call.await?;
    let result = response.responses.first().and_then(|it| it.partition_responses.first());
    check(result.map(|it| it.error_code)).map_err(LetterError::Refused)
}

fn check(code: Option<i16>) -> Result<(), ErrorCode> {
    match code.and_then(ErrorCode::from_code) {
        Some(ErrorCode::None) => Ok(()),
        code => Err(code.unwrap_or(ErrorCode::UnknownServerError)),
    }
}
