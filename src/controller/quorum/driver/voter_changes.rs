//! Serves the requests that change the voters (KIP-853), and raises kraft.version.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;
use ottla_base::text::address::format_address;
use ottla_base::types::{LeaderEpoch, Offset};
use ottla_client::CallError;
use ottla_client::any_request::AnyResponse;
use ottla_client::envelope::{self, Caller};
use ottla_client::pool::Peer;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_raft_voter_request::AddRaftVoterRequest;
use ottla_protocol::messages::add_raft_voter_response::AddRaftVoterResponse;
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::messages::api_versions_response::ApiVersionsResponse;
use ottla_protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use ottla_protocol::messages::remove_raft_voter_response::RemoveRaftVoterResponse;
use ottla_protocol::messages::update_raft_voter_request::UpdateRaftVoterRequest;
use ottla_protocol::messages::update_raft_voter_response::UpdateRaftVoterResponse;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions};
use ottla_protocol::records::control::ControlType;
use ottla_protocol::wire::{Request, Text};
use tracing::info;

use crate::quorum::driver::error::QuorumError;
use crate::quorum::driver::{Quorum, Replica, Shared, format_voters};
use crate::quorum::raft::messages::FetchCheck;
use crate::quorum::raft::voter_changes::{KRaftVersion, VoterChange, VoterChangeError};
use crate::quorum::voters::{Voter, VoterEndpoint, VoterSet, endpoint_named};
use crate::quorum::wire::voter_changes::{self as messages, Refusal};
use crate::quorum::{control, wire};

const RETRY_BACKOFF: Duration = Duration::from_millis(50);
const NOT_LEADER: i16 = ErrorCode::NotLeaderOrFollower as i16;
const KRAFT_VERSION: &str = "kraft.version";

/// A record of the quorum that was appended but is not committed yet.
#[derive(Clone, Copy, Debug)]
struct Appended {
    at: Offset,
    epoch: LeaderEpoch,
}

impl Quorum {
    /// Sends the request of a client to the leader, and waits out an election as Kafka's brokers do. `None` if
    /// this node leads, or if no leader is found in time: then the caller responds with what this node knows.
    pub async fn forward<R: Request>(
        &self,
        caller: &Caller,
        request: &R,
        error_code: fn(&R::Response) -> i16,
    ) -> Option<R::Response> {
        let clock = self.shared.env.clock();
        let wait_max = self.shared.env.duration(Bound::QuorumLeaderCall);
        let deadline = clock.now().after(self.shared.env.duration(Bound::QuorumLeaderSearch));
        while !self.is_leader() && clock.now() < deadline {
            let answer = async {
                let (id, address) = self.other_leader()?;
                let (leader, Shared { env, pool, .. }) =
                    (Peer { id, address: address? }, &*self.shared);
                envelope::forward((env, pool), &leader, (caller, request, i16::MAX), wait_max)
                    .await
                    .ok()
            };
            match answer.await.map(AnyResponse::into_body::<R>) {
                Some(response) if error_code(&response) != NOT_LEADER => {
                    return Some(response);
                }
                _ => clock.sleep(RETRY_BACKOFF).await,
            }
        }
        None
    }

    /// Has another node decide, if it leads the quorum. `None` if there is none, or if it does not answer.
    pub(super) async fn ask_leader<R: Request>(
        &self,
        purpose: &'static str,
        request: &R,
    ) -> Option<R::Response> {
        self.call_leader(purpose, request).await?.ok()
    }

    /// As `ask_leader`, with the reason why the leader has not answered.
    pub(super) async fn call_leader<R: Request>(
        &self,
        purpose: &'static str,
        request: &R,
    ) -> Option<Result<R::Response, CallError>> {
        let (id, address) = self.other_leader()?;
        let leader = Peer { id, address: address? };
        let wait_max = self.shared.env.duration(Bound::QuorumLeaderCall);
        let answer = self.shared.pool.call_node(&leader, purpose, request, wait_max).await;
        Some(answer.map(|(_, response)| response))
    }

    /// Adds a voter, if it is a controller, has caught up and supports the kraft.version of the
    /// cluster. `registered` has the addresses in its registration as a controller, if it has one.
    pub async fn add_voter(
        &self,
        request: AddRaftVoterRequest,
        registered: &[VoterEndpoint],
    ) -> AddRaftVoterResponse {
        let (code, message) = parts(self.try_add_voter(&request, registered).await);
        AddRaftVoterResponse {
            error_code: code.code(),
            error_message: message,
            ..AddRaftVoterResponse::default()
        }
    }

    async fn try_add_voter(
        &self,
        request: &AddRaftVoterRequest,
        registered: &[VoterEndpoint],
    ) -> Result<(), Refusal> {
        self.check_request(request.cluster_id.as_ref())?;
        let (key, endpoints) =
            messages::read_add_request(request, registered, self.shared.listener())?;
        let level = self.kraft_version().level;
        let mut voter = Voter { key, endpoints, kraft_versions: level..=level };
        // A change that is not allowed needs no question to the new voter.
        let now = self.shared.env.clock().now();
        self.shared.replica().raft.change_voters(&VoterChange::Add(voter.clone()), now)?;
        voter.kraft_versions = self.examine_new_voter(&voter, registered).await?;
        let appended = self.change_voters(&VoterChange::Add(voter)).await?;
        match request.ack_when_committed {
            true => self.wait_until_committed(appended).await,
            false => Ok(()),
        }
    }

    /// Removes a voter. The leader can be removed, too: it resigns when that is committed.
    pub async fn remove_voter(&self, request: RemoveRaftVoterRequest) -> RemoveRaftVoterResponse {
        let (code, message) = parts(self.try_remove_voter(&request).await);
        RemoveRaftVoterResponse {
            error_code: code.code(),
            error_message: message,
            ..RemoveRaftVoterResponse::default()
        }
    }

    async fn try_remove_voter(&self, request: &RemoveRaftVoterRequest) -> Result<(), Refusal> {
        self.check_request(request.cluster_id.as_ref())?;
        let voter = messages::read_remove_request(request)?;
        let appended = self.change_voters(&VoterChange::Remove(voter)).await?;
        self.wait_until_committed(appended).await
    }

    /// A voter tells its addresses and versions. Answers without waiting for the commit, as Kafka does.
    pub async fn update_voter(&self, request: UpdateRaftVoterRequest) -> UpdateRaftVoterResponse {
        let result = self.try_update_voter(&request).await;
        let replica = self.shared.replica();
        let leader = replica.raft.leader();
        let endpoint = leader
            .and_then(|leader| self.shared.endpoint_of(&replica, leader, self.shared.listener()));
        messages::update_response(&result, replica.raft.epoch(), leader, endpoint)
    }

    async fn try_update_voter(&self, request: &UpdateRaftVoterRequest) -> Result<(), Refusal> {
        messages::check_cluster(&self.shared.options.cluster_id, request.cluster_id.as_ref())?;
        let theirs = LeaderEpoch(request.current_leader_epoch);
        let known = self.shared.replica().raft.fetch_response(theirs, FetchCheck::Agrees);
        wire::check(&known).map_err(|code| Refusal::new(code, "not the leader of this epoch"))?;
        let mut voter = messages::read_update_request(request, self.shared.listener())?;
        self.check_new_address(&mut voter).await?;
        if self.kraft_version().level == 0 {
            return Ok(self.shared.replica().raft.on_voter_described(voter)?);
        }
        self.change_voters(&VoterChange::Update(voter)).await.map(|_| ())
    }

    /// Tries a voter's changed address. Only a leader can correct it later, and its election may need this voter.
    async fn check_new_address(&self, voter: &mut Voter) -> Result<(), Refusal> {
        let known = self.shared.replica().raft.voters().get(voter.key.id).cloned();
        let known = known.and_then(|known| known.endpoint(self.shared.listener()).cloned());
        let (Some(known), Some(new)) = (known, voter.endpoints.first_mut()) else { return Ok(()) };
        if (&known.host, known.port) == (&new.host, new.port) {
            return Ok(());
        }
        let peer = Peer { id: voter.key.id, address: (new.host.clone(), new.port) };
        let Err(error) = self.shared.try_address(&peer).await else { return Ok(()) };
        if self.kraft_version().level == 0 {
            // Its directory is needed all the same, to raise the level.
            (new.host, new.port) = (known.host, known.port);
            return Ok(());
        }
        let message = format!("the voter does not answer at its new address {peer}: {error}");
        Err(Refusal::new(ErrorCode::RequestTimedOut, message))
    }

    fn check_request(&self, cluster_id: Option<&Text>) -> Result<(), Refusal> {
        messages::check_cluster(&self.shared.options.cluster_id, cluster_id)?;
        match self.is_leader() {
            true => Ok(()),
            false => Err(VoterChangeError::NotLeader.into()),
        }
    }

    /// Makes sure that the address leads to this controller, and returns the levels of
    /// kraft.version that it supports.
    ///
    /// A broker fetches like any observer, and so would count for commits until the next election,
    /// which it cannot take part in. By then no leader is left to remove it.
    async fn examine_new_voter(
        &self,
        voter: &Voter,
        registered: &[VoterEndpoint],
    ) -> Result<RangeInclusive<i16>, Refusal> {
        let given = &voter.endpoints[0];
        let peer = Peer { id: voter.key.id, address: (given.host.clone(), given.port) };
        let registered = endpoint_named(registered, self.shared.listener());
        let refusal = |code, why: String| {
            let known = registered.map_or_else(
                || messages::not_registered(peer.id),
                |at| format!("the controller has registered {}", format_address(&at.host, at.port)),
            );
            Refusal::new(code, format!("{why}; {known}"))
        };
        let wrong_address =
            |why| refusal(ErrorCode::InvalidRequest, format!("the process at {peer} {why}"));

        let versions = match self.ask_versions(&peer).await {
            Ok(versions) => versions,
            Err(error) if error.is_other_node() => return Err(wrong_address("is another node")),
            Err(error) => {
                let why = format!("the new voter does not answer: {error}");
                return Err(refusal(ErrorCode::RequestTimedOut, why));
            }
        };
        if versions.api_keys.iter().all(|api| api.api_key != ApiKey::Vote.code()) {
            return Err(wrong_address("answers as a broker"));
        }

        // Kafka's controllers answer to any id, so only the registration says whose address it is.
        let is_registered = registered
            .is_some_and(|at| at.host.eq_ignore_ascii_case(&given.host) && at.port == given.port);
        if !is_registered && !self.shared.checks_identity(&peer).await {
            return Err(wrong_address("does not say which node it is"));
        }

        let mut features = versions.supported_features.iter();
        let feature = features.find(|feature| &*feature.name == KRAFT_VERSION);
        Ok(feature.map_or(0..=0, |feature| feature.min_version..=feature.max_version))
    }

    async fn ask_versions(&self, peer: &Peer) -> Result<ApiVersionsResponse, CallError> {
        // A node may lead before its start is over. Until then, the pool's calls also reach a
        // process that denies the expected id.
        self.shared.try_address(peer).await?;

        let request = ApiVersionsRequest {
            client_software_name: Text::new("ottla"),
            client_software_version: Text::new(env!("CARGO_PKG_VERSION")),
            ..ApiVersionsRequest::default()
        };
        let limit = self.shared.options.request_timeout;
        let (_, response) = self.shared.pool.call_node(peer, "vote", &request, limit).await?;
        Ok(response)
    }

    async fn change_voters(&self, change: &VoterChange) -> Result<Appended, Refusal> {
        let _appending = self.hold_appends().await;
        self.append_control(|replica| {
            let now = self.shared.env.clock().now();
            let voters = replica.raft.change_voters(change, now)?;
            info!(%change, voters = format_voters(&voters), "the voters of the metadata quorum change");
            Ok(vec![(ControlType::KRaftVoters, control::voters(&voters))])
        })
    }

    /// The level of kraft.version, and whether it can be raised.
    pub fn kraft_version(&self) -> KRaftVersion {
        let raft = &self.shared.replica().raft;
        raft.kraft_version(&self.shared.options.own_voter(raft.control()))
    }

    /// Raises kraft.version: from now on the voters are in the log. The caller holds the appends.
    pub fn raise_kraft_version(&self, level: i16) -> Result<(), QuorumError> {
        let raised = self.append_control(|replica| {
            let me = self.shared.options.own_voter(replica.raft.control());
            let voters: VoterSet = replica.raft.upgraded_voters(&me, level).map_err(|error| {
                Refusal::new(ErrorCode::InvalidUpdateVersion, error.to_string())
            })?;
            info!(level, voters = format_voters(&voters), "kraft.version is raised");
            Ok(vec![
                (ControlType::KRaftVersion, control::kraft_version(level)),
                (ControlType::KRaftVoters, control::voters(&voters)),
            ])
        });
        let current = self.shared.replica().raft.epoch();
        raised.map(|_| ()).map_err(|_| QuorumError::NotLeader { epoch: current, current })
    }

    /// Appends records of the quorum itself, as the leader.
    fn append_control(
        &self,
        records: impl FnOnce(&Replica) -> Result<Vec<(ControlType, Bytes)>, Refusal>,
    ) -> Result<Appended, Refusal> {
        let now_ms = self.shared.env.clock().wall_ms();
        let appended: Result<Appended, Refusal> = self.shared.with_replica(|replica, _| {
            if replica.is_closed || !replica.raft.accepts_records() {
                return Err(VoterChangeError::NotLeader.into());
            }
            let mut batch =
                BatchBuilder::new(BatchOptions { control: true, ..BatchOptions::default() });
            for (kind, value) in records(replica)? {
                batch.push_control(kind, now_ms, value);
            }
            let end = self.shared.append(replica, &batch.build_batch(), now_ms);
            let end =
                end.map_err(|error| Refusal::new(ErrorCode::KafkaStorageError, error.to_string()))?;
            Ok(Appended { at: Offset(end.0 - 1), epoch: replica.raft.epoch() })
        });
        let appended = appended?;
        // If the directory is offline, the tasks that wait for it get the error.
        let _ = self.shared.flusher.request_flush(&self.shared);
        self.shared.changed.notify_waiters();
        Ok(appended)
    }

    async fn wait_until_committed(&self, appended: Appended) -> Result<(), Refusal> {
        let mut status = self.shared.status.subscribe();
        let committed = async {
            while !self.shared.is_committed(appended)? {
                // The sender lives as long as `self`.
                let _ = status.changed().await;
            }
            Ok::<(), Refusal>(())
        };
        let limit = self.shared.options.request_timeout;
        let timed_out = Refusal::new(ErrorCode::RequestTimedOut, "the change is not committed yet");
        self.shared.env.clock().timeout(limit, committed).await.unwrap_or(Err(timed_out))
    }
}

impl Shared {
    /// The listener by which the controllers reach each other.
    fn listener(&self) -> &str {
        self.options.endpoints.first().map_or("", |endpoint| &endpoint.name)
    }

    fn is_committed(&self, Appended { at, epoch }: Appended) -> Result<bool, Refusal> {
        let replica = self.replica();
        let found = replica.log.epochs().epoch_for_offset(at);
        // A leader that is removed has resigned by now, so the log decides.
        if replica.raft.high_watermark() > at && found.is_none_or(|found| found == epoch) {
            return Ok(true);
        }
        match replica.raft.is_leader() && replica.raft.epoch() == epoch {
            true => Ok(false),
            false => Err(VoterChangeError::NotLeader.into()),
        }
    }
}

fn parts(result: Result<(), Refusal>) -> (ErrorCode, Option<Text>) {
    match result {
        Ok(()) => (ErrorCode::None, None),
        Err(Refusal { code, message }) => (code, Some(Text::new(&message))),
    }
}
