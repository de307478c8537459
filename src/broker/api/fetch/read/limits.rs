//! Who sends a fetch, and what it may get: its rights, its bytes, its throttle and its wait time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::limits::bound::Bound;
use ottla_base::types::{BrokerEpoch, LeaderEpoch, NodeId, Offset, TopicIdPartition};
use ottla_config::values::ReplicaSelector;
use ottla_config::values::listener::ListenerRole;
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_security::acl::Operation;
use ottla_storage::partition::Partition;
use ottla_storage::partition::fetch::{FetchError, FetchParams};
use ottla_storage::partition::replica::LeadershipError;
use ottla_storage::partition::replication::{FollowerDisk, FollowerId};

use super::{PartitionRead, UNKNOWN};
use crate::api::RequestContext;
use crate::fetches::fetch_sessions::{Reader, RequestedPartition, TopicKey};
use crate::to_code::ToCode;

const READ_COMMITTED: i8 = 1;
const RACKS_SINCE: i16 = 11;

pub struct FetchLimits {
    pub reader: Reader,
    pub(super) access: Access,
    pub(super) bytes_max: u32,
    /// A partition with fewer bytes to send has little. The follower's journal takes those.
    pub(super) little_bytes: u32,
    /// The follower's disk has enough bulk. It says so by a negative `max_bytes`.
    pub(super) wants_only_little: bool,
    pub(super) bytes_min: u64,
    pub(super) wait_max: Duration,
    /// Followers that are behind get nothing now from throttled partitions.
    must_wait: bool,
    /// This broker.
    leader: NodeId,
    lag_max: Duration,
    /// Consumers may read followers, and then wait for their high watermarks.
    pub(super) has_replica_selector: bool,
    /// Where it fetches ahead of its sync: the end of what is durable there.
    unsynced: BTreeMap<TopicIdPartition, Offset>,
}

impl FetchLimits {
    pub fn of(ctx: &RequestContext, request: &FetchRequest, access: Access) -> FetchLimits {
        let config = &ctx.broker.settings().config;
        // Up to version 14 the replica id is a field of its own.
        let replica = NodeId(request.replica_id.max(request.replica_state.replica_id));
        let epoch = request.replica_state.replica_epoch;
        let broker_epoch = (epoch >= 0).then_some(BrokerEpoch(epoch));
        let is_follower = replica.0 >= 0;

        let wants_only_little = is_follower && request.max_bytes < 0;
        let requested =
            if wants_only_little { request.max_bytes.saturating_neg() } else { request.max_bytes };
        let wait_max_ms = if wants_only_little { 0 } else { request.max_wait_ms.max(0) };
        let bytes_max = requested.min(config.fetch_max_bytes).max(0) as u32;

        let reader = Reader {
            follower: is_follower.then_some(FollowerId { replica, broker_epoch }),
            is_unauthorized: is_follower && !may_replicate(ctx, replica, &access),
            is_impaired: request.is_impaired && !ctx.broker.needs_successors(),
            access: access.key(),
            committed_only: request.isolation_level == READ_COMMITTED,
            leader_only: is_follower || ctx.version < RACKS_SINCE,
            nearer: match config.replica_selector_class {
                Some(ReplicaSelector::RackAware) => brokers_in_rack(ctx, request.rack_id.as_str()),
                Some(ReplicaSelector::Leader) | None => Vec::new(),
            },
        };
        FetchLimits {
            reader,
            access,
            bytes_max,
            little_bytes: ctx.broker.env().bound(Bound::JournaledLogBytes) as u32,
            wants_only_little,
            // A response never has more than the maximum, so waiting for more would not end.
            bytes_min: (request.min_bytes.max(0) as u64).min(u64::from(bytes_max)),
            wait_max: Duration::from_millis(wait_max_ms as u64),
            must_wait: is_follower && ctx.broker.throttles_followers(),
            leader: ctx.broker.node(),
            unsynced: request
                .unsynced
                .iter()
                .map(|it| ((it.topic_id, it.partition), Offset(it.durable_offset)))
                .collect(),
            lag_max: Duration::from_millis(config.replica_lag_time_max_ms.max(0) as u64),
            has_replica_selector: config.replica_selector_class == Some(ReplicaSelector::RackAware),
        }
    }

    /// The parameters for one partition, if the others have `bytes_other` bytes.
    pub(super) fn params(&self, target: &RequestedPartition, bytes_other: u64) -> FetchParams {
        let room = u64::from(self.bytes_max).saturating_sub(bytes_other);
        let fetched = LeaderEpoch(target.last_fetched_epoch);
        FetchParams {
            fetch_offset: Offset(target.fetch_offset),
            bytes_max: (target.partition_bytes_max.max(0) as u32).min(room as u32),
            // Otherwise a batch that is larger than every limit could never be read.
            at_least_one: bytes_other == 0,
            read_committed: self.reader.committed_only,
            from_follower: self.reader.follower.is_some(),
            leader_only: self.reader.leader_only,
            current_epoch: LeaderEpoch(target.current_leader_epoch),
            last_fetched_epoch: (fetched.0 >= 0).then_some(fetched),
        }
    }

    /// Whether a follower will get no records of this partition, because of the throttle.
    pub(super) fn holds_back(&self, partition: &Arc<Partition>) -> bool {
        let Some(follower) = self.reader.follower.filter(|_| self.must_wait) else { return false };
        partition.is_throttled_at(self.leader) && !partition.is_in_sync(follower.replica)
    }

    /// Sends a consumer to a replica that is nearer, and lets a throttled follower wait.
    pub(super) fn redirect_or_hold_back(
        &self,
        partition: &Arc<Partition>,
        target: &RequestedPartition,
        served: &mut PartitionRead,
    ) {
        if let Some(FollowerId { replica, .. }) = self.reader.follower {
            served.is_throttled = partition.is_throttled_at(self.leader);
            // A replica that is in sync must remain so.
            served.is_in_sync = served.is_throttled && partition.is_in_sync(replica);
            if served.is_throttled && self.must_wait && !served.is_in_sync {
                served.drop_records();
                served.is_held_back = true;
            }
        } else if !self.reader.nearer.is_empty() && served.error == ErrorCode::None {
            let is_near = |node| self.reader.nearer.contains(&node);
            let nearest = partition.nearest_replica(Offset(target.fetch_offset), is_near);
            if nearest.is_some() {
                served.drop_records();
                served.preferred_replica = nearest;
            }
        }
    }

    /// Takes the offset of a follower as its acknowledgement of all earlier records. An error comes with the log start for
    /// its response.
    pub(super) fn acknowledge(
        &self,
        partition: &Arc<Partition>,
        target: &RequestedPartition,
    ) -> Result<(), (ErrorCode, Offset)> {
        let Some(follower) = self.reader.follower else { return Ok(()) };
        let (params, log_start) = (self.params(target, 0), Offset(target.log_start_offset));
        let durable_end = self.unsynced.get(&(partition.topic_id, partition.index)).copied();
        let disk = FollowerDisk { log_start, durable_end, is_impaired: self.reader.is_impaired };
        let known = partition.on_follower_fetch(follower, &params, disk, self.lag_max);
        known.map_err(|error| match error {
            FetchError::Leadership(LeadershipError::UnknownReplica(_))
                if target.current_leader_epoch < 0 =>
            {
                (ErrorCode::NotLeaderOrFollower, UNKNOWN)
            }
            FetchError::MovedToTier(start) => (error.to_code(), start),
            error => (error.to_code(), UNKNOWN),
        })
    }
}

/// During a rolling change a follower may use another listener than this broker would. Without an authorizer, it is
/// then known only by the id that it claims.
pub(super) fn may_replicate(ctx: &RequestContext, replica: NodeId, access: &Access) -> bool {
    match ctx.broker.authorizer().is_enabled() {
        true => access.check_cluster(Operation::ClusterAction).is_ok(),
        false => {
            ctx.client.listener.role == ListenerRole::InterBroker
                || (replica != ctx.broker.node() && ctx.broker.image().broker(replica).is_some())
        }
    }
}

/// Authorizes the partitions of a fetch, once for each run of the same topic.
pub(super) struct TopicCheck<'a> {
    access: &'a Access,
    is_follower: bool,
    last: Option<(TopicKey, Result<(), ErrorCode>)>,
}

impl<'a> TopicCheck<'a> {
    pub(super) fn new(access: &'a Access, reader: &Reader) -> TopicCheck<'a> {
        TopicCheck { access, is_follower: reader.follower.is_some(), last: None }
    }

    /// An id without a name passes: nothing is found under it.
    pub(super) fn check(
        &mut self,
        image: &MetadataImage,
        target: &RequestedPartition,
    ) -> Result<(), ErrorCode> {
        let topic = &target.key.topic;
        match &self.last {
            _ if self.is_follower || self.access.is_unlimited() => return Ok(()),
            Some((last, allowed)) if last == topic => return *allowed,
            _ => {}
        }
        let name = match topic {
            TopicKey::Name(name) => Some(name),
            TopicKey::Id(id) => image.topic_by_id(*id).map(|it| &it.name).or(target.name.as_ref()),
        };
        let allowed = name.map_or(Ok(()), |name| self.access.check_topic(Operation::Read, name));
        self.last = Some((topic.clone(), allowed));
        allowed
    }
}

/// The live brokers in the rack of a consumer. None, if this one is there itself.
fn brokers_in_rack(ctx: &RequestContext, rack: &str) -> Vec<NodeId> {
    let image = ctx.broker.image();
    let alive = ctx.alive_brokers(&image).map(|(broker, _)| broker);
    let near = alive.filter(|it| !rack.is_empty() && it.rack.as_deref() == Some(rack));
    let near: Vec<NodeId> = near.map(|broker| broker.id).collect();
    if near.contains(&ctx.broker.node()) { Vec::new() } else { near }
}
