//! Sends dead letters back to their partitions as new records, once each (decision 0093).
//!
//! 1. A claim in the journal binds some letters to a new producer id.
//! 2. Their records are produced as its first batch. A partition stores that once, whoever sends it.
//! 3. The journal notes that they were sent. If the topic refuses the records, it releases the
//!    claim, and smaller ones follow.
//!
//! Any run may finish the claim of any other one, so runs may be interrupted, and may overlap.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::ProducerId;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::queue::header;
use ottla_protocol::records::batch::HEADER_BYTES;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_protocol::records::compression::{Codec, Compression};

use super::history::OriginRun;
use super::journal::{Claim, Entry, runs};
use super::letters::{DeadLetter, DeadLetters, Obstacle};
use super::{PAGE_RECORDS, Scan};
use crate::offsets::Position;
use crate::{CallError, Client, Topic, admin, check_error_code};

const BATCH_BYTES_MAX: usize = 512 << 10;
/// Each is tried if the one before gives too large a batch. The topic may have taken the record only compressed.
const COMPRESSIONS: [Compression; 3] = [
    Compression { codec: Codec::None, level: None },
    Compression { codec: Codec::Zstd, level: None },
    Compression { codec: Codec::Zstd, level: Some(19) },
];

/// Letters for one partition that share their outcome.
#[derive(Debug)]
#[non_exhaustive]
pub struct Redriven {
    pub letters: Vec<DeadLetter>,
    /// After an error they are sent by the next run that selects one of them.
    pub outcome: Result<(), CallError>,
}

/// The partition that some letters go to.
struct Target {
    topic: Topic,
    partition: u32,
    bytes_max: usize,
}

/// An unsent claim, with those of its letters that still exist.
struct Claimed {
    claim: Claim,
    letters: Vec<DeadLetter>,
}

impl<E: Env> DeadLetters<E> {
    /// Sends letters of one page back. Those without a copy are left out. If an earlier run has claimed one of them, all
    /// letters of that claim are sent. A letter whose record is not known to be committed gets an
    /// error as its outcome.
    ///
    /// Each letter goes to the topic that it names. Whoever may write letters chooses that, so
    /// check it first.
    pub async fn send_back(
        &mut self,
        letters: Vec<DeadLetter>,
    ) -> Result<Vec<Redriven>, CallError> {
        let mut by_target = BTreeMap::<_, Vec<_>>::new();
        let mut all = Vec::new();
        for mut letter in letters.into_iter().filter(|letter| letter.has_copy) {
            self.restore(&mut letter).await?;
            if let Some(obstacle) = self.obstacle(&letter) {
                let outcome = Err(io::Error::other(obstacle).into());
                all.push(Redriven { letters: vec![letter], outcome });
                continue;
            }

            let key =
                (letter.consumed.partition, letter.origin.topic.clone(), letter.origin.partition);
            by_target.entry(key).or_default().push(letter);
        }

        for ((_, name, partition), letters) in by_target {
            let topic = self.client.find_topic(&name).await?;
            let Some(topic) = topic.filter(|topic| (partition as usize) < topic.leaders.len())
            else {
                let outcome =
                    Err(CallError::ErrorResponse { code: ErrorCode::UnknownTopicOrPartition });
                all.push(Redriven { letters, outcome });
                continue;
            };

            let bytes_max = self.client.option(admin::TOPIC, &name, "max.message.bytes").await?;
            let bytes_max = bytes_max.parse().or(Err(CallError::IncompleteResponse))?;
            all.extend(self.send_to(&Target { topic, partition, bytes_max }, letters).await?);
        }
        Ok(all)
    }

    /// Sends letters of one partition of their topic, in their order. Each refusal halves the next
    /// batch, until the letter that it is about is alone.
    async fn send_to(
        &mut self,
        target: &Target,
        mut rest: Vec<DeadLetter>,
    ) -> Result<Vec<Redriven>, CallError> {
        let mut all = Vec::new();
        let mut count_max = PAGE_RECORDS;
        while !rest.is_empty() {
            let count = fitting(&rest, target.bytes_max.min(BATCH_BYTES_MAX)).min(count_max);
            let Some(Claimed { claim, letters }) = self.claim_first(target, &rest[..count]).await?
            else {
                let claims = self.journal.claims();
                rest.retain(|letter| {
                    !claims.is_sent(letter.consumed.partition, letter.consumed.offset.0)
                });
                continue;
            };

            let outcome = self.finish(target, &claim, &letters).await?;
            match &outcome {
                Ok(()) => count_max = PAGE_RECORDS.min(2 * count_max),
                Err(error) if is_of_content(error) && letters.len() > 1 => {
                    count_max = letters.len() / 2;
                    continue;
                }
                Err(_) => {}
            }

            rest.retain(|letter| !claim.has(letter.consumed.offset.0));
            all.push(Redriven { letters, outcome });
        }
        Ok(all)
    }

    /// Claims these letters, unless the first one has a claim. Returns the claim of the first one,
    /// or `None` if that is sent or released by now.
    async fn claim_first(
        &mut self,
        target: &Target,
        letters: &[DeadLetter],
    ) -> Result<Option<Claimed>, CallError> {
        let mut own = None;
        if self.owner(&letters[0]).is_none() {
            own = Some(self.claim(&target.topic, letters).await?);
        }

        let owner = self.owner(&letters[0]).ok_or(CallError::IncompleteResponse)?;
        let Some(claim) = self.journal.claims().unsent.get(&owner).cloned() else {
            return Ok(None);
        };
        if own != Some(owner) {
            return self.take_over(target, claim).await;
        }

        let won = letters.iter().filter(|letter| claim.has(letter.consumed.offset.0));
        let letters = won.cloned().collect();
        Ok(Some(Claimed { claim, letters }))
    }

    /// Reads the letters of another run's claim, which may have had another filter. Releases a
    /// claim that must not be sent.
    async fn take_over(
        &mut self,
        target: &Target,
        claim: Claim,
    ) -> Result<Option<Claimed>, CallError> {
        let mut letters = self.letters_of(&claim).await?;

        // Whoever may write the journal must not have records of another topic read and copied.
        let is_target =
            |topic: &str, partition| topic == target.topic.name && partition == target.partition;
        let is_in_place = is_target(&claim.topic, claim.partition)
            && letters
                .iter()
                .all(|letter| is_target(&letter.origin.topic, letter.origin.partition));
        if !is_in_place {
            return self.release(&claim).await.map(|()| None);
        }

        for letter in &mut letters {
            self.restore(letter).await?;
        }

        // An earlier release has claimed its letters without a look at their transactions.
        let is_uncommitted = |letter: &DeadLetter| match self.obstacle(letter) {
            Some(Obstacle::Aborted) => true,
            Some(Obstacle::Undecided | Obstacle::MaybeAborted) => {
                letter.has_copy && !claim.is_checked
            }
            Some(Obstacle::MaybeSent) | None => false,
        };
        if letters.iter().any(is_uncommitted)
            && !is_stored(&mut self.client, &target.topic, &claim).await?
        {
            return self.release(&claim).await.map(|()| None);
        }
        Ok(Some(Claimed { claim, letters }))
    }

    /// Sends the batch of a claim, and notes a final result in the journal. The inner error is that
    /// of the batch.
    async fn finish(
        &mut self,
        target: &Target,
        claim: &Claim,
        letters: &[DeadLetter],
    ) -> Result<Result<(), CallError>, CallError> {
        let outcome =
            self.client.retry(async |client| send(client, target, claim, letters).await).await;

        match outcome {
            Ok(()) => {}
            Err(error) if !is_of_content(&error) => return Ok(Err(error)),
            // An earlier attempt may have been stored just before the rules of the topic changed.
            Err(_) if is_stored(&mut self.client, &target.topic, claim).await? => {}
            Err(refusal) => return self.release(claim).await.map(|()| Err(refusal)),
        }

        let sent = Entry::Sent { producer_id: claim.producer_id };
        self.journal.append(&mut self.client, &sent).await.map(Ok)
    }

    async fn release(&mut self, claim: &Claim) -> Result<(), CallError> {
        let released = Entry::Released { producer_id: claim.producer_id };
        self.journal.append(&mut self.client, &released).await
    }

    /// Returns the producer id of the new claim.
    async fn claim(&mut self, topic: &Topic, letters: &[DeadLetter]) -> Result<i64, CallError> {
        let request =
            InitProducerIdRequest { transactional_id: None, ..InitProducerIdRequest::default() };
        let producer_id = self.client.retry(async |client| {
            let response = client.call(None, &request).await?;
            check_error_code(response.error_code).map(|()| response.producer_id)
        });
        let producer_id = producer_id.await?;

        let partition = letters[0].origin.partition;
        let claim = Claim {
            producer_id,
            letter_partition: letters[0].consumed.partition,
            letter_offsets: runs(letters.iter().map(|letter| letter.consumed.offset.0)),
            topic: topic.name.clone(),
            partition,
            log_end: self.client.offset_at(topic, partition, Position::End).await?,
            is_checked: true,
            origins: OriginRun::of(letters),
        };
        self.journal.append(&mut self.client, &Entry::Claim(claim)).await?;
        Ok(producer_id)
    }

    fn owner(&self, letter: &DeadLetter) -> Option<i64> {
        self.journal.claims().owner(letter.consumed.partition, letter.consumed.offset.0)
    }

    async fn letters_of(&mut self, claim: &Claim) -> Result<Vec<DeadLetter>, CallError> {
        let runs = &claim.letter_offsets;
        let mut scan =
            Scan::new(&self.topic, claim.letter_partition, runs[0].start..runs[runs.len() - 1].end);

        let mut letters = Vec::new();
        while let Some(page) = scan.next_records(&mut self.client).await? {
            let parsed = page.into_iter().filter_map(|read| DeadLetter::parse(read, &self.group));
            letters.extend(parsed.filter(|letter| self.owner(letter) == Some(claim.producer_id)));
        }
        Ok(letters)
    }
}

/// Whether the topic refuses these records, whoever sends them, and may take others.
fn is_of_content(error: &CallError) -> bool {
    matches!(
        error,
        CallError::ErrorResponse {
            code: ErrorCode::InvalidRecord
                | ErrorCode::MessageTooLarge
                | ErrorCode::RecordListTooLarge
        }
    )
}

/// How many of the letters fit into a batch. At least one.
fn fitting(letters: &[DeadLetter], bytes_max: usize) -> usize {
    let mut bytes = HEADER_BYTES;
    let fitting = letters.iter().take(PAGE_RECORDS).take_while(|letter| {
        bytes += letter.consumed.record.size_bytes();
        bytes <= bytes_max
    });
    fitting.count().max(1)
}

async fn send<E: Env>(
    client: &mut Client<E>,
    target: &Target,
    claim: &Claim,
    letters: &[DeadLetter],
) -> Result<(), CallError> {
    let Target { ref topic, bytes_max, .. } = *target;
    if !letters.iter().any(|letter| letter.has_copy) || is_stored(client, topic, claim).await? {
        return Ok(());
    }

    let now_ms = client.env.clock().wall_ms();
    let mut batches =
        COMPRESSIONS.into_iter().map(|compression| batch(claim, letters, compression, now_ms));
    let batch = batches.find(|batch| batch.len() <= bytes_max);
    let batch = batch.ok_or(CallError::ErrorResponse { code: ErrorCode::MessageTooLarge })?;

    match client.append(topic, claim.partition, batch).await {
        // The producer has its batch, with letters that have been deleted since.
        Err(CallError::ErrorResponse { code: ErrorCode::OutOfOrderSequenceNumber }) => Ok(()),
        appended => appended.map(drop),
    }
}

/// A partition forgets a producer after a day, so its log is searched, too.
async fn is_stored<E: Env>(
    client: &mut Client<E>,
    topic: &Topic,
    claim: &Claim,
) -> Result<bool, CallError> {
    let end = client.offset_at(topic, claim.partition, Position::End).await?;
    let mut scan = Scan::new(topic, claim.partition, claim.log_end..end);
    while let Some(batches) = scan.next_batches(client).await? {
        if batches.iter().any(|batch| batch.producer_id() == Some(ProducerId(claim.producer_id))) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn batch(claim: &Claim, letters: &[DeadLetter], compression: Compression, now_ms: i64) -> Bytes {
    let producer = Some(Producer { id: ProducerId(claim.producer_id), epoch: 0, base_sequence: 0 });
    let mut batch =
        BatchBuilder::new(BatchOptions { producer, compression, ..BatchOptions::default() });

    let mut seen = BTreeSet::new();
    for letter in letters.iter().filter(|letter| letter.has_copy) {
        let record = &letter.consumed.record;
        // A failover may have repeated the letter.
        if seen.insert((letter.origin.offset, record.key.as_deref(), record.value.as_deref())) {
            batch.push(NewRecord {
                timestamp_ms: now_ms,
                key: record.key.clone(),
                value: record.value.clone(),
                headers: header::of_producer(record).collect(),
            });
        }
    }
    batch.build()
}
