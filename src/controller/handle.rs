//! Sends requests to the active controller, on this node or another one. That controller authorizes them.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::{Env, probe};
use ottla_base::types::{Instant, Offset};
use ottla_client::CallError;
use ottla_client::any_request::{AnyRequest, AnyResponse};
use ottla_client::envelope::{self, Caller};
use ottla_client::pool::Peer;
use ottla_metadata::authorizer::Authorizer;
use ottla_metadata::credentials::Credentials;
use ottla_metadata::handle::MetadataHandle;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use tokio::sync::{mpsc, watch};

use crate::current_step::{CurrentStep, LONG_STEP_MIN};
use crate::heartbeat_connections::HeartbeatConnections;
use crate::mutation_quota::OverQuota;
use crate::quorum::driver::Quorum;
use crate::request::{
    Committed, ControllerError, ControllerRequest, Operation, Requester, URGENT_ATTEMPT_MAX,
    operation,
};

/// The pause before the active controller is looked up again.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// For a heartbeat to a controller whose disk is blocked.
const OWN_CONTROLLER_WAIT_MAX: Duration = Duration::from_millis(250);

pub struct ControllerHandle {
    env: DynEnv,
    pub(crate) operations: mpsc::Sender<Box<dyn Operation>>,
    metadata: MetadataHandle,
    quorum: Quorum,
    heartbeat_connections: HeartbeatConnections,
    pub(crate) current_step: CurrentStep,
    authorizer: Arc<Authorizer>,
    credentials: watch::Receiver<Credentials>,
}

impl Clone for ControllerHandle {
    fn clone(&self) -> ControllerHandle {
        let ControllerHandle { env, operations, metadata, quorum, heartbeat_connections, .. } =
            self;
        let (env, operations) = (env.clone(), operations.clone());
        ControllerHandle {
            env,
            operations,
            metadata: metadata.clone(),
            quorum: quorum.clone(),
            heartbeat_connections: heartbeat_connections.clone(),
            current_step: self.current_step.clone(),
            authorizer: self.authorizer.clone(),
            credentials: self.credentials.clone(),
        }
    }
}

impl ControllerHandle {
    pub fn new(
        env: &DynEnv,
        operations: mpsc::Sender<Box<dyn Operation>>,
        metadata: MetadataHandle,
        quorum: Quorum,
        (authorizer, credentials): (Arc<Authorizer>, watch::Receiver<Credentials>),
    ) -> ControllerHandle {
        ControllerHandle {
            env: env.clone(),
            operations,
            metadata,
            quorum,
            heartbeat_connections: HeartbeatConnections::default(),
            current_step: CurrentStep::default(),
            authorizer,
            credentials,
        }
    }

    pub fn authorizer(&self) -> &Arc<Authorizer> {
        &self.authorizer
    }

    /// The newest committed ones. Before a new quorum has committed any, those that this node was formatted with.
    pub fn credentials(&self) -> &watch::Receiver<Credentials> {
        &self.credentials
    }

    pub fn heartbeat_connections(&self) -> &HeartbeatConnections {
        &self.heartbeat_connections
    }

    /// As `handle_for`, on this node's own behalf.
    pub async fn handle<R: ControllerRequest>(&self, request: R) -> R::Response {
        self.handle_for(None, request).await
    }

    /// Responds when the decision is committed and this node's broker has published it. So a client can
    /// write to a new topic as soon as it has the response.
    pub async fn handle_for<R: ControllerRequest>(
        &self,
        requester: Option<Requester>,
        request: R,
    ) -> R::Response {
        let limit = request.timeout();
        let request = Arc::new(request.upgraded());
        let done = async {
            let (response, end) = self.submit(request.clone(), requester).await?;
            if !self.metadata.wait_until_published(end).await {
                return Err(ControllerError::Stopped { why: "the broker stopped".into() });
            }
            Ok(response)
        };
        let done = self.env.clock().timeout(limit, done).await;
        let done = done.unwrap_or(Err(ControllerError::TimedOut { api: R::API }));
        let mut response = done.unwrap_or_else(|error| request.error_response(&error));
        request.complete(&mut response);
        response
    }

    /// Responds when the decision is committed, without waiting for this node's broker.
    pub async fn commit<R: ControllerRequest>(&self, request: R) -> Committed<R> {
        self.submit(Arc::new(request), None).await
    }

    /// As `commit`. While writes to the metadata log hang, this node cannot learn who leads, and must still be
    /// able to say so. It then tries each voter.
    pub async fn send_heartbeat(
        &self,
        request: BrokerHeartbeatRequest,
    ) -> Committed<BrokerHeartbeatRequest> {
        let committing = self.commit(request.clone());
        if let Some(done) = self.quorum.disk().unless_blocked(committing).await {
            return done;
        }

        for voter in self.quorum.other_voters() {
            let call =
                self.quorum.pool().call_node(&voter, request.name(), &request, URGENT_ATTEMPT_MAX);
            if let Ok((header, response)) = call.await
                && undecided::<BrokerHeartbeatRequest>(&response).is_none()
            {
                return Ok((response, Offset(header.metadata_end.max(0))));
            }
        }

        // The blocked log may be another one in the same directory, and this node the active controller.
        let here = self.commit_here(Arc::new(request), None);
        self.env
            .clock()
            .timeout(OWN_CONTROLLER_WAIT_MAX, here)
            .await
            .unwrap_or(Err(ControllerError::NotController))
    }

    /// Sends the request to the active controller, and retries until the time of the request is over.
    async fn submit<R: ControllerRequest>(
        &self,
        request: Arc<R>,
        requester: Option<Requester>,
    ) -> Committed<R> {
        let clock = self.env.clock();
        let deadline = clock.now().after(request.timeout());
        let mut attempt_max = R::FIRST_ATTEMPT_MAX;
        loop {
            let attempt = match self.quorum.is_leader() {
                true => self.decide(request.clone(), requester.clone(), deadline).await,
                false => {
                    self.forward(&*request, requester.as_ref(), deadline, &mut attempt_max).await
                }
            };
            match attempt {
                Err(ControllerError::NotController) if clock.now() < deadline => {
                    clock.sleep(RETRY_BACKOFF).await;
                }
                done => {
                    if let Ok((_, end)) = &done {
                        self.env.probe(|| probe::Event::DecisionAnswered { end: *end });
                    }
                    return done;
                }
            }
        }
    }

    /// Has the controller of this node decide. The request is not forwarded, because its sender chose this
    /// controller.
    pub async fn commit_here<R: ControllerRequest>(
        &self,
        request: Arc<R>,
        requester: Option<Requester>,
    ) -> Committed<R> {
        let deadline = self.env.clock().now().after(request.timeout());
        self.decide(request, requester, deadline).await
    }

    async fn decide<R: ControllerRequest>(
        &self,
        request: Arc<R>,
        requester: Option<Requester>,
        deadline: Instant,
    ) -> Committed<R> {
        let clock = self.env.clock();
        let stopped = || ControllerError::Stopped { why: "its task ended".into() };
        let broker = request.heartbeat().map(|heartbeat| heartbeat.broker);

        // Further heartbeats of the same broker would only fill the queue.
        if broker.is_some_and(|broker| self.current_step.has_queued(broker))
            && let Some(answer) = self.interim_answer(&*request, requester.as_ref())
        {
            return Ok(answer);
        }

        let queued_at = clock.now();
        let (operation, mut committed) =
            operation(request.clone(), requester.clone(), queued_at, deadline);
        self.operations.send(operation).await.map_err(|_| stopped())?;

        let Some(broker) = broker else {
            return committed.await.unwrap_or_else(|_| Err(stopped()));
        };
        loop {
            if let Ok(done) = clock.timeout(LONG_STEP_MIN, &mut committed).await {
                return done.unwrap_or_else(|_| Err(stopped()));
            }

            if let Some(answer) = self.interim_answer(&*request, requester.as_ref()) {
                self.current_step.on_queued(broker, queued_at);
                return Ok(answer);
            }
        }
    }

    /// The answer to a heartbeat during a long step of the controller; see `current_step`.
    fn interim_answer<R: ControllerRequest>(
        &self,
        request: &R,
        requester: Option<&Requester>,
    ) -> Option<(R::Response, Offset)> {
        let now = self.env.clock().now();
        let image = self.current_step.image_if_long(now)?;

        // A step is also long if its disk hangs. The other voters then elect another controller.
        let status = self.quorum.status().borrow().clone();
        if status.led.is_none() || self.quorum.disk().is_blocked() {
            return None;
        }

        if let Some(Requester { caller, required: Some(required), .. }) = requester {
            let client = (&caller.principal(), caller.address);
            let access = self.authorizer.access(client, R::API.name(), || now);
            access.with_acls(&image.acls).check_cluster(*required).ok()?;
        }

        // The step may have fenced the broker since. The newest end tells it what it has to read.
        let response = request.interim_response(&image)?;
        Some((response, status.committed_end))
    }

    /// Forwards the request to the controller on another node. If the connection breaks, the outcome is
    /// unknown, and the request is sent again, as Kafka's brokers do.
    async fn forward<R: ControllerRequest>(
        &self,
        request: &R,
        requester: Option<&Requester>,
        deadline: Instant,
        attempt_max: &mut Duration,
    ) -> Committed<R> {
        // The controller judges a bare request by the principal of this node, which only it knows.
        let is_bare =
            R::ERROR_CODE.is_some() || (requester.is_none() && self.authorizer.is_enabled());
        // Only by its version does the controller learn that a client knows no error for a quota.
        let is_old =
            !is_bare && requester.is_some_and(|client| client.over_quota == OverQuota::Pause);
        let older = if is_old { request.downgraded() } else { None };
        let version_max = match R::THROTTLED_SINCE {
            Some(since) if is_old => since - 1,
            _ => i16::MAX,
        };
        let forwarded = Forwarded {
            request: older.as_ref().unwrap_or(request),
            wrapping: if is_bare {
                Wrapping::Bare
            } else {
                Wrapping::Envelope { requester, version_max }
            },
            is_refusal_final: R::ERROR_CODE.is_none(),
        };

        let response = self.send_to_leader(forwarded, deadline, attempt_max).await?;
        let metadata_end = response.header.metadata_end;
        let response = response.into_body::<R>();

        match undecided::<R>(&response) {
            Some(error) => Err(error),
            None => Ok((response, Offset(metadata_end.max(0)))),
        }
    }

    async fn send_to_leader(
        &self,
        forwarded: Forwarded<'_>,
        deadline: Instant,
        attempt_max: &mut Duration,
    ) -> Result<AnyResponse, ControllerError> {
        let Forwarded { request, wrapping, is_refusal_final } = forwarded;
        let (leader, address) = self.quorum.other_leader().ok_or(ControllerError::NotController)?;
        let peer = Peer { id: leader, address: address.ok_or(ControllerError::NotController)? };
        let remaining = deadline.since(self.env.clock().now());
        let limit = remaining.min(*attempt_max);

        let pool = self.quorum.pool();
        let call = async {
            let Wrapping::Envelope { requester, version_max } = wrapping else {
                return pool.call_any(&peer, request.name(), 0, request, limit).await;
            };
            let this_node = Caller::this_node();
            let caller = requester.map_or(&this_node, |client| &client.caller);
            envelope::forward((&self.env, pool), &peer, (caller, request, version_max), limit).await
        };
        let answer = tokio::select! {
            biased;
            answer = call => answer,
            () = self.quorum.wait_for_other_leader(leader) => {
                return Err(ControllerError::NotController);
            }
        };

        answer.map_err(|error| match error {
            CallError::ErrorResponse { code } if is_refusal_final && is_refusal(code) => {
                ControllerError::Refused { code }
            }
            CallError::Unsupported { .. } | CallError::Encode(_) if is_refusal_final => {
                ControllerError::Refused { code: ErrorCode::UnsupportedVersion }
            }
            CallError::TimedOut { .. } if limit < remaining => {
                *attempt_max *= 2;
                ControllerError::NotController
            }
            CallError::TimedOut { api, .. } => ControllerError::TimedOut { api },
            _ => ControllerError::NotController,
        })
    }
}

/// A request on its way to the controller of another node.
struct Forwarded<'a> {
    request: &'a dyn AnyRequest,
    wrapping: Wrapping<'a>,
    /// Otherwise the request is retried, as those between nodes are.
    is_refusal_final: bool,
}

enum Wrapping<'a> {
    Bare,
    Envelope { requester: Option<&'a Requester>, version_max: i16 },
}

/// Whether a controller would answer the same to the envelope again.
fn is_refusal(code: ErrorCode) -> bool {
    use ErrorCode::{
        ClusterAuthorizationFailed, InvalidRequest, PrincipalDeserializationFailure,
        UnsupportedVersion,
    };
    matches!(
        code,
        ClusterAuthorizationFailed
            | InvalidRequest
            | PrincipalDeserializationFailure
            | UnsupportedVersion
    )
}

/// Why a controller that has responded has not decided.
fn undecided<R: ControllerRequest>(response: &R::Response) -> Option<ControllerError> {
    use ControllerError::{DiskFull, NotController, TimedOut};
    let error_code = R::ERROR_CODE?;
    let errors = [NotController, DiskFull, TimedOut { api: R::API }];
    errors.into_iter().find(|error| error.code().code() == error_code(response))
}
