//! Sends the requests of this replica to others, and passes the responses to it.
//!
//! Each request is sent once. If it is lost, the replica's timers cause another one.

use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{Instant, NodeId, Offset};
use ottla_client::CallError;
use ottla_client::pool::{Address, Peer};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::batch::{Batch, BatchError};
use ottla_protocol::wire::{self as protocol, EncodeError, Records};
use ottla_storage::log::append::AppendError;
use tracing::{debug, info, warn};

use crate::quorum::control::{self, LogId};
use crate::quorum::driver::mismatch::Mismatch;
use crate::quorum::driver::{Replica, Shared, probes};
use crate::quorum::raft::fetch::ANONYMOUS;
use crate::quorum::raft::messages::{FetchCheck, FetchRequest, Request};
use crate::quorum::voters::{ReplicaKey, VoterEndpoint, endpoint_named};
use crate::quorum::wire::{self, Fetched, PeerResponse};

/// As Kafka: how long a leader keeps a fetch that finds nothing new.
pub const FETCH_WAIT_MAX_MS: i32 = 500;

/// Ids from here downward stand for `controller.quorum.bootstrap.servers`: -2 is the first one.
const FIRST_BOOTSTRAP_SERVER: i32 = -2;

impl Shared {
    /// Where a controller has this listener. Nodes order their listeners differently during a rolling change, so the
    /// first one counts only if nobody knows of one with that name. If it fails, `fallback` looks for another.
    pub(super) fn endpoint_of<'a>(
        &'a self,
        replica: &'a Replica,
        id: NodeId,
        listener: &str,
    ) -> Option<&'a VoterEndpoint> {
        let announced = replica.raft.endpoints_of(id);
        let first = announced.first()?;
        // An address from a response has no name: it is for the listener that the request went to.
        if first.name.is_empty() && listener.eq_ignore_ascii_case(&self.options.listener) {
            return Some(first);
        }

        let voters = [replica.raft.voters(), &self.options.voters].into_iter();
        let stored = voters.filter_map(|voters| Some(&voters.get(id)?.endpoints[..]));
        let own = (id == self.options.me.id).then_some(&self.options.endpoints[..]);
        let mut known = [announced].into_iter().chain(stored).chain(own);
        known.find_map(|endpoints| endpoint_named(endpoints, listener)).or(Some(first))
    }

    pub(super) fn address_of(&self, replica: &Replica, to: NodeId) -> Option<Address> {
        if to.0 <= FIRST_BOOTSTRAP_SERVER {
            let nth = (FIRST_BOOTSTRAP_SERVER - to.0) as usize;
            return self.options.bootstrap_servers.get(nth).cloned();
        }
        let endpoint = self.endpoint_of(replica, to, &self.options.listener)?;
        Some(replica.fallbacks.instead_of(to, (endpoint.host.clone(), endpoint.port)))
    }

    pub(super) fn send(self: &Arc<Self>, replica: &Replica, to: NodeId, request: Request) {
        let voter = replica.raft.voters().get(to).map(|voter| voter.key);
        let key = voter.unwrap_or(ReplicaKey { id: to, directory: None });
        let address = self.address_of(replica, to);
        if let Request::Vote(vote) = &request
            && !vote.pre_vote
        {
            // The request says that the candidate has voted for itself.
            probes::vote_granted(&self.env, vote.epoch, vote.candidate.id);
        }
        let shared = self.clone();
        self.env.spawn_urgent("quorum-request", async move {
            match (request, address) {
                (Request::Fetch(fetch), None) => shared.with_replica(|replica, now| {
                    replica.raft.on_fetch_failed(fetch.id, now);
                }),
                (_, None) => {}
                (request, Some(address)) => shared.exchange(key, address, request).await,
            }
        });
    }

    async fn exchange(self: Arc<Self>, to: ReplicaKey, address: Address, request: Request) {
        let cluster = &*self.options.cluster_id;
        let log_id = LogId::to_wire(self.replica().raft.log_id());
        match request {
            Request::Vote(vote) => {
                let mut message = wire::vote_request(cluster, to, &vote);
                message.has_left_quorum = self.has_left_quorum();
                message.log_id = log_id;
                let response =
                    self.call((to.id, &address), "vote", &message, |it| it.error_code).await;
                if vote.pre_vote && response.as_ref().is_err_and(is_too_old) {
                    return self.with_replica(|replica, now| {
                        let Replica { raft, effects, is_closed, .. } = replica;
                        if !*is_closed {
                            raft.on_pre_vote_unsupported(to.id, &vote, now, effects);
                        }
                    });
                }

                let response = response.ok().as_ref().and_then(wire::read_vote_response);
                self.on_response(response, |replica, granted, now| {
                    replica.raft.on_vote_response(to.id, &vote, granted, now, &mut replica.effects);
                });
                self.check_restart_wait(Peer { id: to.id, address }).await;
            }
            Request::BeginEpoch(begin) => {
                let mut message = wire::begin_request(cluster, to, &begin);
                message.log_id = log_id;
                let response =
                    self.call((to.id, &address), "vote", &message, |it| it.error_code).await;
                let response = response.ok().as_ref().and_then(wire::read_begin_response);
                self.on_response(response, |_, (), _| {});
            }
            Request::EndEpoch(end) => {
                let mut message = wire::end_request(cluster, &end);
                message.log_id = log_id;
                let response =
                    self.call((to.id, &address), "vote", &message, |it| it.error_code).await;
                let response = response.ok().as_ref().and_then(wire::read_end_response);
                self.on_response(response, |_, (), _| {});
            }
            Request::Fetch(fetch) => {
                // A search for the leader must not wait for records. The next search would queue behind it, and
                // with an idle leader all of them would time out.
                let is_search = !self.replica().raft.awaits_fetch(fetch.id);
                let wait_ms = if is_search { 0 } else { FETCH_WAIT_MAX_MS };
                let limits = (wait_ms, self.options.fetch_bytes_max);
                let mut message = wire::fetch_request(cluster, &fetch, limits);
                message.log_id = log_id;
                let response =
                    self.call((to.id, &address), "metadata", &message, |it| it.error_code).await;
                if response.as_ref().is_err_and(CallError::is_refused_connection) {
                    self.with_replica(|replica, now| replica.raft.on_leader_lost(fetch.id, now));
                    return;
                }
                let response = response.ok().and_then(wire::read_fetch_response);
                self.on_fetch_response(&fetch, response);
            }
        }
    }

    async fn call<R: protocol::Request>(
        self: &Arc<Self>,
        (id, to): (NodeId, &Address),
        purpose: &'static str,
        request: &R,
        error_code: fn(&R::Response) -> i16,
    ) -> Result<R::Response, CallError> {
        let patience = if R::API == ApiKey::Vote { self.replica().raft.patience() } else { 1 };
        let limit = self.options.request_timeout * patience;
        let peer = Peer { id, address: to.clone() };
        let begun = self.env.clock().now();
        let answer = self.pool.call_node(&peer, purpose, request, limit).await;
        let failure = answer.as_ref().err().filter(|error| !is_too_old(error));
        self.log_reachability(&peer, failure, begun);
        match &answer {
            Ok((_, response))
                if error_code(response) == ErrorCode::InconsistentClusterId.code() =>
            {
                self.on_refused(&peer).await;
            }
            _ => {
                let replica = &mut *self.replica();
                replica.refusals.forget(id);
                match failure {
                    None => replica.unreachable.remove(&id),
                    Some(error) => {
                        self.look_for_fallback(replica, &peer);
                        replica.unreachable.insert(id, error.to_string())
                    }
                };
                if failure.is_some() {
                    self.publish_view(replica);
                }
            }
        }
        let answer =
            answer.inspect_err(|error| debug!(node = id.0, api = %R::API, %error, "no answer"));
        Ok(answer?.1)
    }

    fn log_reachability(&self, peer: &Peer, error: Option<&CallError>, begun: Instant) {
        let (warnings, now) = (&mut self.replica().unreachable_warnings, self.env.clock().now());
        let node = (peer.id.0 >= 0).then_some(peer.id.0);
        let Some(error) = error else {
            if warnings.remove(&peer.id).is_some_and(|mut warning| warning.on_success()) {
                info!(node, address = %peer, "a controller responds again");
            }
            return;
        };
        if let Some(time) = warnings.entry(peer.id).or_default().on_failed_attempt(begun, now) {
            warn!(node, address = %peer, %error, seconds = time.as_secs(), "cannot reach a controller");
        }
    }

    /// Handles a response. Each one has the epoch and leader that its sender knows, also if it has an
    /// error.
    fn on_response<T>(
        self: &Arc<Self>,
        response: Option<PeerResponse<T>>,
        granted: impl FnOnce(&mut Replica, T, Instant),
    ) {
        let Some(response) = response else { return };
        self.with_replica(|replica, now| {
            if replica.is_closed {
                return;
            }
            replica.on_peer(&response, now);
            if let Ok(answer) = response.result {
                granted(replica, answer, now);
            }
        });
    }

    fn on_fetch_response(
        self: &Arc<Self>,
        fetch: &FetchRequest,
        response: Option<PeerResponse<Fetched>>,
    ) {
        let offered = self.with_replica(|replica, now| {
            if let Some(response) = &response {
                replica.on_peer(response, now);
            }
            let fetched = response.and_then(|response| response.result.ok());
            let awaited = replica.raft.awaits_fetch(fetch.id) && !replica.is_closed;
            match fetched.filter(|_| awaited) {
                Some(fetched) => self.on_fetched(replica, fetch, fetched, now),
                None => {
                    replica.raft.on_fetch_failed(fetch.id, now);
                    Ok(())
                }
            }
        });
        if let Err(why) = offered {
            self.fail(&why);
        }
    }

    /// Handles the response to the current fetch.
    fn on_fetched(
        self: &Arc<Self>,
        replica: &mut Replica,
        fetch: &FetchRequest,
        fetched: Fetched,
        now: Instant,
    ) -> Result<(), String> {
        let id = fetch.id;
        let end_max =
            (fetch.replica == ANONYMOUS).then(|| fetched.high_watermark.unwrap_or_default());
        match fetched.check {
            FetchCheck::Agrees => {
                if let Err(error) = self.append_fetched(replica, fetched.records, end_max) {
                    if replica.log.is_failed() {
                        return Err(error.to_string());
                    }
                    self.on_fetched_not_appended(replica, id, &error, now);
                    return Ok(());
                }
                replica.fetch_warning.on_success();
                // A follower asks only its leader, so no later request would clear the others.
                replica.unreachable.clear();
                let high_watermark = fetched.high_watermark;
                replica.raft.on_fetched(id, high_watermark, now, &mut replica.effects);
                // More records may come with later fetches.
                let is_complete = high_watermark.is_some_and(|end| end <= replica.log.end());
                if is_complete && !self.status.borrow().is_current {
                    replica.has_been_current = true;
                    replica.raft.end_restart_wait(now, &mut replica.effects);
                    self.status.send_modify(|status| status.is_current = true);
                }
                Ok(())
            }
            FetchCheck::Diverges(at) => {
                let (end, last_epoch) = replica.log_summary().truncation(at);
                let Replica { raft, effects, .. } = replica;
                let cut = raft.on_diverging(id, end, last_epoch, now, effects);
                probes::voters(&self.env, raft);
                if let Err(error) = cut {
                    self.stop_for(replica, Mismatch::Committed(error));
                }
                Ok(())
            }
            FetchCheck::NeedsSnapshot(snapshot) => {
                let Replica { raft, effects, .. } = replica;
                if let Err(error) = raft.on_snapshot_needed(id, snapshot, now, effects) {
                    self.stop_for(replica, Mismatch::Committed(error));
                }
                Ok(())
            }
        }
    }

    /// Appends fetched batches. After an error, the earlier batches are in the log.
    fn append_fetched(
        self: &Arc<Self>,
        replica: &mut Replica,
        records: Records,
        end_max: Option<Offset>,
    ) -> Result<(), AppendError> {
        let mut batches = split(records)?;
        batches.retain(|batch| end_max.is_none_or(|end| batch.next_offset() <= end));
        if batches.is_empty() {
            return Ok(());
        }
        let (now_ms, epoch) = (self.env.clock().wall_ms(), replica.raft.epoch());
        let base = replica.log.end();
        check_contiguous(&batches, base)?;
        let _running = self.flusher.begin_write();
        let appended = replica.log.append_as_follower(&batches, epoch, now_ms);
        let end = replica.log.end();
        if end > base {
            let last_epoch = replica.log.latest_epoch().expect("it has records");
            replica.raft.on_appended(end, last_epoch);
            replica.meters.on_fetched((base, end));
            if base == Offset(0) {
                replica.raft.on_first_batch(LogId::of_first_batch(&batches[0]));
            }
            for batch in batches.iter().take_while(|batch| batch.next_offset() <= end) {
                let span = (batch.base_offset(), batch.next_offset());
                probes::appended(&self.env, span, batch.leader_epoch());
                replica.bytes_since_snapshot += u64::from(batch.size_bytes());
                if batch.is_control()
                    && let Ok(records) = control::records(batch)
                {
                    replica.on_control_records(records);
                }
            }
            // If the directory is offline, the tasks that wait for it get the error.
            let _ = self.flusher.request_flush(self);
        }
        appended.map(|_| ())
    }
}

impl Replica {
    fn on_peer<T>(&mut self, response: &PeerResponse<T>, now: Instant) {
        let PeerResponse { epoch, leader, leader_endpoint, .. } = response;
        let Replica { raft, effects, .. } = self;
        raft.on_epoch(*epoch, *leader, now, effects);
        if let Some((leader, endpoint)) = leader.zip(leader_endpoint.as_ref()) {
            raft.on_leader_endpoint(leader, endpoint);
        }
    }
}

/// Whether the peer has told its versions, and the newest of them lacks a field of the request.
fn is_too_old(error: &CallError) -> bool {
    matches!(error, CallError::Encode(EncodeError::Lacks { .. }))
}

fn split(records: Records) -> Result<Vec<Batch>, BatchError> {
    let Records::Bytes(bytes) = records else { unreachable!("what was decoded has its bytes") };
    Batch::split_all(bytes)
}

/// The metadata log has no gaps. The checksum does not cover the offset, and a leader whose sync has failed
/// may send any bytes.
fn check_contiguous(batches: &[Batch], mut end: Offset) -> Result<(), AppendError> {
    for batch in batches {
        if batch.base_offset() != end {
            return Err(AppendError::OutOfOrder { found: batch.base_offset(), end });
        }
        end = batch.next_offset();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ottla_base::types::LeaderEpoch;
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};

    use super::*;

    #[test]
    fn a_fetched_batch_after_a_gap_is_refused() {
        let at = |offset| {
            let mut batch = BatchBuilder::new(BatchOptions::default());
            batch.push(NewRecord::default());
            batch.build_batch().at_offset(Offset(offset), LeaderEpoch(1))
        };
        assert!(check_contiguous(&[at(5), at(6)], Offset(5)).is_ok());
        assert!(check_contiguous(&[at(5), at(7)], Offset(5)).is_err());
        assert!(check_contiguous(&[at(6)], Offset(5)).is_err());
    }
}
