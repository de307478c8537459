//! The calls between brokers for which Kafka has no request. Each is an Envelope that begins with `PEER_MARK`.

use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_admin::groups::lag::beginnings::Reader;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{BrokerEpoch, LeaderEpoch, NodeId, Offset, TopicIdPartition};
use ottla_client::pool::Peer;
use ottla_client::{CallError, check_error_code};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use ottla_protocol::messages::envelope_request::EnvelopeRequest;
use ottla_schema::content::{Resolved, SchemaKey};
use ottla_schema::rest;
use ottla_storage::partition::corruption::ReplicaExcerpt;
use ottla_storage::partition::next_record::NextRecord;
use ottla_storage::remote::catalog::Catalog;
use ottla_storage::remote::deletion::Thinning;
use ottla_storage::remote::point::{PartitionPoint, PointId};
use serde::{Deserialize, Serialize};

use crate::peers::cluster::ClusterView;

/// No request of Kafka begins so. The digit is the version of `PeerCall` and `PeerReply`.
pub(crate) const PEER_MARK: &[u8] = b"\xff\xffbroker1";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum PeerCall {
    /// For a follower that begins in the middle of a tiered log.
    Producers(TopicIdPartition, Offset),
    Backup(BackupCall),
    /// For a follower that got a gap or a bad batch from this offset on. The leader repairs what it
    /// finds. `Refused` if the batch there is corrupt.
    Verify(TopicIdPartition, Offset),
    /// For the lag of a group that stands at this offset.
    NextRecord(TopicIdPartition, Offset),
    /// For the lag of groups without a commit.
    Beginnings(Vec<Reader>),
    /// To the leader of `_schemas`.
    Schemas(SchemaCall),
    /// For a replica whose own batches at these offsets are corrupt.
    Batches(TopicIdPartition, Range<Offset>),
    /// Retired, and refused. Only brokers with the feature `ottla.integrity` get this call.
    Integrity(Vec<TopicIdPartition>),
    /// Retired with `Integrity`. Both keep their positions, which no later call may take.
    Scrub(Vec<TopicIdPartition>),
    /// From a follower whose fetch waits. It gets no reply.
    Durable(DurableEnds),
}

/// Acknowledges records that were not durable when the follower sent its last fetch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DurableEnds {
    pub replica: NodeId,
    pub broker_epoch: BrokerEpoch,
    pub ends: Vec<DurableEnd>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct DurableEnd {
    pub partition: TopicIdPartition,
    pub leader_epoch: LeaderEpoch,
    pub end: Offset,
}

impl PeerCall {
    /// The data of its Envelope.
    pub fn encode(&self) -> Bytes {
        let mut encoded = PEER_MARK.to_vec();
        postcard::to_extend(self, &mut encoded).expect("a vector takes all");
        encoded.into()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum SchemaCall {
    Rest(SchemaUser, rest::Call),
    Resolve { key: SchemaKey, is_confirmed: bool },
}

/// The principal that has sent a call to the registry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SchemaUser {
    pub kind: String,
    pub name: String,
    pub host: IpAddr,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Resolution {
    pub schema: Option<Box<Resolved>>,
    /// The highest id that the registry has given out.
    pub max_id: i32,
}

/// The first four are the steps of a restore point, in order.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum BackupCall {
    /// Names the last complete point.
    Announce(Option<PointId>),
    Hold,
    Release {
        cut: u64,
    },
    /// For the point after those of the catalog.
    Pack {
        cut: u64,
        catalog: Catalog,
    },
    /// Where the partitions end that `backup.exclude.topics` names.
    ExcludedEnds,
    /// To the driver: make a point now.
    Now,
    /// Asks for `backup.retention.ms`.
    Retention,
    /// Asks for `backup.thin.after.ms` and `backup.thin.interval.ms`.
    Thinning,
    /// The driver has missed segments: each leader looks for its own, and uploads them again.
    FindLostSegments,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum PeerReply {
    Refused,
    Done,
    Producers(Vec<u8>),
    Held {
        cut: u64,
    },
    Packed(Vec<(TopicIdPartition, PartitionPoint)>),
    Point(PointId),
    RetentionMs(i64),
    Thinning(Option<Thinning>),
    NextRecord(NextRecord),
    Beginnings(Vec<Option<i64>>),
    Rest(rest::Reply),
    Schema(Resolution),
    Batches(ReplicaExcerpt),
    /// Retired: the variant only keeps its position.
    Integrity,
}

impl ClusterView {
    pub(crate) async fn call_peer(
        &self,
        peer: &Peer,
        purpose: &'static str,
        call: PeerCall,
        limit: Duration,
    ) -> Result<PeerReply, CallError> {
        self.call_peer_in_lane(peer, purpose, 0, call, limit).await
    }

    /// Each lane of a purpose has a connection of its own.
    pub(crate) async fn call_peer_in_lane(
        &self,
        peer: &Peer,
        purpose: &'static str,
        lane: u32,
        call: PeerCall,
        limit: Duration,
    ) -> Result<PeerReply, CallError> {
        let request = EnvelopeRequest { request_data: call.encode(), ..EnvelopeRequest::default() };
        let (_, response) = self.peers.call_in_lane(peer, purpose, lane, &request, limit).await?;
        check_error_code(response.error_code)?;
        postcard::from_bytes(&response.response_data.unwrap_or_default())
            .map_err(|_| CallError::IncompleteResponse)
    }

    /// An image with all that was committed before this call. Only a write proves that the controller is not a
    /// deposed one, and a block of producer ids is the cheapest.
    pub(crate) async fn current_image(&self) -> Result<Arc<MetadataImage>, CallError> {
        let request =
            AllocateProducerIdsRequest { broker_id: self.node.0, broker_epoch: self.epoch().0 };
        let block = self.controller.handle(request).await;
        check_error_code(block.error_code)?;
        // Kafka's controllers do not say where their records end.
        while self.image().next_producer_id <= block.producer_id_start {
            self.env.clock().sleep(Duration::from_millis(10)).await;
        }
        Ok(self.image())
    }
}
