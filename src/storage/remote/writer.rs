//! Writes blocks into objects of bounded size, several at a time. There are no multipart uploads, so none is ever
//! left unfinished.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::env::store::{PutCondition, StoreError};
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_protocol::records::batch::Batch;
use tokio::sync::{Semaphore, oneshot};

use super::block::{Extent, RECORDS_KIND, RemoteBlock};
use super::bucket::{Bucket, RemoteError};
use super::format::{ObjectId, object_header};

pub const OBJECT_BYTES: u32 = Bound::ObjectBytes.in_production() as u32;

pub struct ObjectWriter {
    bucket: Bucket,
    folder: String,
    /// One for each object in flight.
    permits: Arc<Semaphore>,
    object: ObjectId,
    parts: Vec<Bytes>,
    len: u32,
    in_flight: VecDeque<oneshot::Receiver<Result<(), RemoteError>>>,
}

impl ObjectWriter {
    pub fn new(
        bucket: &Bucket,
        folder: String,
        serial: u64,
        permits: Arc<Semaphore>,
    ) -> ObjectWriter {
        let object = ObjectId { serial, random: bucket.env.random_u64(), part: 0 };
        ObjectWriter {
            bucket: bucket.clone(),
            folder,
            permits,
            object,
            parts: Vec::new(),
            len: 0,
            in_flight: VecDeque::new(),
        }
    }

    pub fn upload(&self) -> ObjectId {
        self.object.upload()
    }

    /// Returns where the bytes are after `finish`.
    pub async fn add(&mut self, bytes: Bytes) -> Result<Extent, RemoteError> {
        if self.bucket.env.reaches(Bound::ObjectBytes, self.len as usize) {
            self.send().await?;
        }
        Ok(self.add_to_last(bytes))
    }

    /// Adds the batches of one partition, in as few blocks as their size allows.
    pub async fn add_batches(
        &mut self,
        mut batches: &[Batch],
    ) -> Result<Vec<RemoteBlock>, RemoteError> {
        let mut blocks = Vec::new();
        while !batches.is_empty() {
            let mut bytes = Vec::new();
            let mut headers = Vec::new();
            while let Some((batch, rest)) = batches.split_first()
                && !self.bucket.env.reaches(Bound::BlockBytes, bytes.len())
            {
                bytes.extend_from_slice(&batch.header().encode());
                bytes.extend_from_slice(batch.body());
                headers.push(*batch.header());
                batches = rest;
            }
            blocks.push(RemoteBlock::new(self.add(bytes.into()).await?, &headers));
        }
        Ok(blocks)
    }

    /// For a few bytes that are not worth another object.
    pub fn add_to_last(&mut self, bytes: Bytes) -> Extent {
        if self.parts.is_empty() {
            self.parts.push(object_header(RECORDS_KIND));
            self.len = self.parts[0].len() as u32;
        }
        let extent = Extent { object: self.object, at: self.len, len: bytes.len() as u32 };
        self.len += extent.len;
        self.parts.push(bytes);
        extent
    }

    /// Returns when the store has confirmed all objects.
    pub async fn finish(mut self) -> Result<(), RemoteError> {
        if !self.parts.is_empty() {
            self.send().await?;
        }
        self.wait_until_in_flight(0).await
    }

    async fn send(&mut self) -> Result<(), RemoteError> {
        self.wait_until_in_flight(self.bucket.env.bound(Bound::ObjectsPerWriter) - 1).await?;
        let permit = self.permits.clone().acquire_owned().await;
        let (bucket, key, parts) =
            (self.bucket.clone(), self.object.key(&self.folder), std::mem::take(&mut self.parts));
        let (done, result) = oneshot::channel();
        self.bucket.env.spawn("put-object", async move {
            let _ = done.send(bucket.put(&key, parts, PutCondition::Always).await.map(drop));
            drop(permit);
        });
        self.in_flight.push_back(result);
        (self.object.part, self.len) = (self.object.part + 1, 0);
        Ok(())
    }

    async fn wait_until_in_flight(&mut self, count: usize) -> Result<(), RemoteError> {
        while self.in_flight.len() > count
            && let Some(result) = self.in_flight.pop_front()
        {
            let stopped = |_| {
                self.bucket.error(&self.folder, StoreError::Unknown("the node stops".to_owned()))
            };
            result.await.map_err(stopped)??;
        }
        Ok(())
    }
}
