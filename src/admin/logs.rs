//! Reads records of a few topics, up to the ends that they had at first.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use ottla_base::types::{Instant, Offset};
use ottla_client::consumer::ConsumedRecord;
use ottla_client::fetch::{EARLIEST, FetchOptions, FetchTarget, LATEST, fetched_partitions};
use ottla_client::fetch_session::request_without_session;
use ottla_client::{CallError, Topic, read_topic};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::batch::Batch;

use crate::cluster::{self, PartitionId};
use crate::offsets::{self, Offsets};
use crate::{Admin, Error, check, only};

/// Often the first record is enough.
const FIRST_FETCH_BYTES: u32 = 1;
const FETCH_BYTES: u32 = 1 << 20;

type Visit<'a> = dyn FnMut(ConsumedRecord) -> Result<ControlFlow<()>, Error> + Send + 'a;

pub(super) struct Logs<'a> {
    admin: &'a Admin,
    deadline: Option<Instant>,
    /// Those that exist.
    pub topics: BTreeMap<String, Topic>,
    starts: Offsets,
    ends: Offsets,
}

impl<'a> Logs<'a> {
    pub async fn open(
        admin: &'a Admin,
        names: &[String],
        deadline: Option<Instant>,
    ) -> Result<Logs<'a>, Error> {
        let topics = find_topics(admin, names).await?;
        let mut ids = BTreeSet::new();
        for topic in topics.values() {
            ids.extend((0..topic.leaders.len() as i32).map(|index| (topic.name.clone(), index)));
        }

        let starts = offsets::find(admin, &ids, EARLIEST).await?.offsets;
        let ends = offsets::find(admin, &ids, LATEST).await?.offsets;
        Ok(Logs { admin, deadline, topics, starts, ends })
    }

    pub fn leader(&self, (topic, index): &PartitionId) -> Option<i32> {
        self.topics.get(topic)?.leaders.get(*index as usize)?.map(|leader| leader.0)
    }

    pub fn range(&self, id: &PartitionId) -> Result<Range<i64>, Error> {
        let known = self.starts.get(id).zip(self.ends.get(id));
        known
            .map(|(start, end)| *start..*end)
            .ok_or_else(|| Error::refused(ErrorCode::LeaderNotAvailable))
    }

    /// `wanted` is within the `range` of the partition.
    pub async fn read(
        &mut self,
        id: &PartitionId,
        mut wanted: Range<i64>,
        visit: &mut Visit<'_>,
    ) -> Result<(), Error> {
        let mut bytes_max = FIRST_FETCH_BYTES;
        while !wanted.is_empty() {
            if self.deadline.is_some_and(|deadline| self.admin.now() >= deadline) {
                return Err(Error::Unavailable(
                    "reading takes too long for a page. Use `ottla queue describe`".to_owned(),
                ));
            }

            let batches = self.fetch(id, wanted.start, bytes_max).await?;
            for batch in &batches {
                if !batch.is_control() && self.visit_batch(id, batch, &wanted, visit)?.is_break() {
                    return Ok(());
                }
                wanted.start = batch.next_offset().0;
            }
            bytes_max = FETCH_BYTES;
        }
        Ok(())
    }

    /// `None` if `wanted` has no record, but at most the markers of transactions.
    pub async fn first_timestamp_ms(
        &mut self,
        id: &PartitionId,
        wanted: Range<i64>,
    ) -> Result<Option<i64>, Error> {
        let mut timestamp_ms = None;
        self.read(id, wanted, &mut |first| {
            timestamp_ms = Some(first.timestamp_ms);
            Ok(ControlFlow::Break(()))
        })
        .await?;
        Ok(timestamp_ms)
    }

    fn visit_batch(
        &self,
        (topic, index): &PartitionId,
        batch: &Batch,
        wanted: &Range<i64>,
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<()>, Error> {
        for record in batch.records(self.admin.transport.batch_bytes_max()) {
            let record = record.map_err(CallError::from)?;
            let consumed = ConsumedRecord {
                topic: topic.as_str().into(),
                topic_id: self.topics[topic].id,
                partition: *index as u32,
                offset: batch.offset_of(&record),
                timestamp_ms: batch.timestamp_ms_of(&record),
                record,
            };
            if wanted.contains(&consumed.offset.0) && visit(consumed)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// At least one batch.
    async fn fetch(
        &mut self,
        id: &PartitionId,
        offset: i64,
        bytes_max: u32,
    ) -> Result<Vec<Batch>, Error> {
        let admin = self.admin;
        let mut retries = admin.retries();
        loop {
            let error = match self.fetch_once(id, offset, bytes_max).await {
                Ok(batches) => return Ok(batches),
                Err(error) => error,
            };
            retries.pause_after(error).await?;

            let with_new_leaders = find_topics(admin, std::slice::from_ref(&id.0)).await?;
            self.topics.extend(with_new_leaders);
        }
    }

    async fn fetch_once(
        &self,
        id: &PartitionId,
        offset: i64,
        bytes_max: u32,
    ) -> Result<Vec<Batch>, Error> {
        let leader =
            self.leader(id).ok_or_else(|| Error::refused(ErrorCode::LeaderNotAvailable))?;
        let targets = [FetchTarget::new(&self.topics[&id.0], id.1 as u32, Offset(offset))];
        let request = request_without_session(
            &targets,
            &FetchOptions { bytes_max, ..FetchOptions::default() },
        );

        let response = self.admin.call(Some(leader), &request).await?;
        check(response.error_code, None)?;
        let fetched =
            only(fetched_partitions(response, &targets))?.fetched.map_err(Error::refused)?;

        // A quota, a download from the store or a new leader may hold the records back.
        let batches = fetched.batches().map_err(CallError::from)?;
        if batches.is_empty() {
            Err(Error::refused(ErrorCode::OffsetNotAvailable))
        } else {
            Ok(batches)
        }
    }
}

async fn find_topics(admin: &Admin, names: &[String]) -> Result<BTreeMap<String, Topic>, Error> {
    let mut topics = BTreeMap::new();
    for described in cluster::metadata(admin, Some(names)).await?.topics {
        if described.error_code != ErrorCode::UnknownTopicOrPartition.code() {
            let topic = read_topic(&described)?;
            topics.insert(topic.name.clone(), topic);
        }
    }
    Ok(topics)
}
