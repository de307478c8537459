//! Decides the calls to the registry, on the broker that leads `_schemas`.

use ottla_base::env::Env;
use ottla_coordinator::driver::{CoordinatorError, Uncommitted};
use ottla_coordinator::runtime::WriteError;
use ottla_coordinator::schemas::examination::{Examination, Verdict};
use ottla_coordinator::schemas::read::Output;
use ottla_coordinator::schemas::request::{Request, Route, route};
use ottla_coordinator::schemas::{Answer, Registry, Step, record};
use ottla_schema::content::SchemaKey;
use ottla_schema::rest::{Error, Method, Reply, code};
use ottla_security::budget::Spender;
use ottla_security::principal::Principal;
use ottla_storage::partition::led_partition::LedPartition;

use super::resolution::Freshness;
use super::{Attempt, Schemas, User, no_leader};
use crate::peers::peer_call::{PeerReply, Resolution, SchemaCall};

const PARTITION: Option<i32> = Some(0);

type Decision = Uncommitted<Registry, LedPartition>;

impl Schemas {
    /// Serves what another node has forwarded. `Refused` says that nothing was changed.
    pub(crate) async fn serve_peer(&self, call: SchemaCall) -> PeerReply {
        match call {
            SchemaCall::Resolve { key, is_confirmed } => {
                let freshness = if is_confirmed { Freshness::Confirmed } else { Freshness::Recent };
                self.resolve_as_leader(key, freshness)
                    .await
                    .map_or(PeerReply::Refused, PeerReply::Schema)
            }
            SchemaCall::Rest(user, call) => {
                let user =
                    User { principal: Principal::new(&user.kind, &user.name), host: user.host };
                let attempt = match route(&call) {
                    Ok(Route::Request(request)) => self.decide(&user, &request).await,
                    Ok(Route::Constant(json)) => Attempt::Final(Ok(json.to_owned())),
                    Ok(Route::ClusterId) => Attempt::Final(Ok(self.cluster_id_json())),
                    Err(error) => Attempt::Final(Err(error)),
                };

                if call.method == Method::Delete {
                    self.cache.clear();
                }
                match attempt {
                    Attempt::Final(reply) => PeerReply::Rest(reply),
                    Attempt::Retry(_) => PeerReply::Refused,
                }
            }
        }
    }

    /// A deposed leader does not know of its successor, and would miss what that has registered.
    async fn confirm_leadership(&self) -> Result<(), CoordinatorError> {
        let commit = || self.coordinator.confirm_leadership(PARTITION, record::noop());
        self.leadership.confirm(self.cluster.env.clock(), commit).await
    }

    /// An id never changes its schema, so only a miss needs a confirmed leader.
    pub(super) async fn resolve_as_leader(
        &self,
        key: SchemaKey,
        freshness: Freshness,
    ) -> Result<Resolution, CoordinatorError> {
        let read = || {
            self.coordinator.decide(PARTITION, move |registry, _| Resolution {
                schema: registry.resolve(key).map(Box::new),
                max_id: registry.max_id(),
            })
        };
        if freshness == Freshness::Recent
            && let found @ Resolution { schema: Some(_), .. } = read().await?
        {
            return Ok(found);
        }

        self.confirm_leadership().await?;
        read().await
    }

    pub(super) async fn decide(&self, user: &User, request: &Request) -> Attempt<String> {
        if let Err(error) = self.confirm_leadership().await {
            return Attempt::Retry(unavailable(error));
        }

        let access = self.access(user);
        loop {
            let begun = self
                .coordinator
                .begin(PARTITION, |registry, ctx| registry.begin(request, &access, ctx));
            let (examination, seen) = match begun {
                Err(error) => return Attempt::Retry(unavailable(error)),
                Ok((Ok(Step::Examine(examination)), seen)) => (examination, seen),
                Ok((Ok(Step::Done(answer)), decision)) => {
                    return self.finish(user, request, Ok(answer), decision).await;
                }
                Ok((Err(error), decision)) => {
                    return self.finish(user, request, Err(error), decision).await;
                }
            };

            let accepted = match self.examine(user, examination).await {
                Ok(Verdict::Accepted(accepted)) => accepted,
                Ok(Verdict::Answer(json)) => {
                    return self
                        .finish(user, request, Ok(Answer { json, change: None }), seen)
                        .await;
                }
                Err(error) => return self.finish(user, request, Err(error), seen).await,
            };
            match self
                .coordinator
                .begin_after(&seen, |registry, ctx| registry.register(&accepted, ctx))
            {
                Err(error) => return Attempt::Retry(unavailable(error)),
                Ok((registered, decision)) => {
                    if let Some(outcome) = registered.transpose() {
                        return self.finish(user, request, outcome, decision).await;
                    }
                }
            }
        }
    }

    /// For a cluster without the topic.
    pub(super) async fn answer_from_nothing(&self, user: &User, request: &Request) -> Reply {
        let output = match Registry::default().inspect(request, &self.access(user))? {
            Step::Done(answer) => answer.json,
            Step::Examine(examination) => match self.examine(user, examination).await? {
                Verdict::Answer(output) => output,
                Verdict::Accepted(_) => unreachable!("a registration creates the topic first"),
            },
        };
        output.render()
    }

    async fn examine(&self, user: &User, examination: Examination) -> Result<Verdict, Error> {
        self.cluster.record_turns(user.spender()).run(move || examination.run()).await
    }

    /// Nobody learns of a decision, or of the state that it has seen, before that is committed.
    async fn finish(
        &self,
        user: &User,
        request: &Request,
        outcome: Result<Answer, Error>,
        decision: Decision,
    ) -> Attempt<String> {
        if let Ok(Answer { change: Some(change), .. }) = &outcome {
            change.write(Some((user.principal.clone(), user.host)), decision.end().0 - 1);
        }

        match (self.coordinator.committed(&decision).await, outcome) {
            (Ok(()), Ok(answer)) => Attempt::Final(self.render(user, answer.json).await),
            (Ok(()), Err(error)) => Attempt::Final(Err(error)),
            (Err(error), _) if !request.may_change() => Attempt::Retry(unavailable(error)),
            (Err(error), _) => {
                let message = format!("the change may or may not be stored, so repeat it: {error}");
                Attempt::Final(Err(Error::new(code::TIMED_OUT, message)))
            }
        }
    }

    async fn render(&self, user: &User, output: Output) -> Reply {
        match output.is_costly() {
            true => self.cluster.record_turns(user.spender()).run(move || output.render()).await,
            false => output.render(),
        }
    }
}

impl User {
    pub fn spender(&self) -> Spender {
        Spender::of(&self.principal, self.host)
    }
}

pub(super) fn unavailable(error: CoordinatorError) -> Error {
    match error {
        CoordinatorError::NotCoordinator | CoordinatorError::Write(WriteError::NotLeader) => {
            no_leader()
        }
        error => Error::new(
            code::STORE_FAILED,
            format!("the registry cannot serve yet: {error}; see `ottla cluster health`"),
        ),
    }
}
