//! `/livez` and `/readyz`: whether the process answers, and whether the node serves, with the reasons if not.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use hyper::StatusCode;
use serde_json::json;

use crate::http::message::{Request, Response, json};

/// How far a node is on its way from the start to the stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    #[default]
    OpeningDirectories,
    OpeningMetadata,
    WaitingForQuorum,
    Registering,
    RecoveringLogs,
    Unfencing,
    Running,
    Stopping,
}

/// Tells what keeps the node from serving, besides its stage.
pub(crate) type Problems = Arc<dyn Fn(Stage) -> Vec<String> + Send + Sync>;

/// Says what a broker that serves still has to catch up with.
pub(crate) type CatchUpCheck = Box<dyn Fn() -> Option<String> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Health {
    state: Mutex<(Stage, Option<Problems>)>,
    catch_up: OnceLock<CatchUpCheck>,
}

impl Stage {
    fn reason(self) -> Option<&'static str> {
        Some(match self {
            Stage::OpeningDirectories => "starting: opening the log directories",
            Stage::OpeningMetadata => "starting: recovering the metadata log",
            Stage::WaitingForQuorum => "starting: catching up with the controller quorum",
            Stage::Registering => "starting: registering with the active controller",
            Stage::RecoveringLogs => "starting: opening and recovering the logs of partitions",
            Stage::Unfencing => "starting: waiting for the controller to unfence this broker",
            Stage::Running => return None,
            Stage::Stopping => "stopping",
        })
    }
}

impl Health {
    pub(crate) fn set_stage(&self, stage: Stage) {
        self.state().0 = stage;
    }

    pub(crate) fn set_problems(&self, problems: Problems) {
        self.state().1 = Some(problems);
    }

    pub(crate) fn set_catch_up(&self, check: CatchUpCheck) {
        self.catch_up.get_or_init(|| check);
    }

    pub(crate) fn stage(&self) -> Stage {
        self.state().0
    }

    /// Why the node is not ready. Empty if it is.
    pub(crate) fn reasons(&self) -> Vec<String> {
        let (stage, problems) = self.state().clone();
        let problems = problems.map_or(vec![], |problems| problems(stage));
        stage.reason().map(str::to_owned).into_iter().chain(problems).collect()
    }

    /// Always 200: a restart would not help a node that recovers, or waits for others.
    pub(crate) fn livez(&self, request: &Request) -> Response {
        let reasons = Vec::from_iter(self.stage().reason());
        let answer = || json(StatusCode::OK, &json!({ "status": "live", "reasons": reasons }));
        request.refuse_unless_probe().unwrap_or_else(answer)
    }

    pub(crate) fn readyz(&self, request: &Request) -> Response {
        request.refuse_unless_probe().unwrap_or_else(|| readiness(&self.reasons()))
    }

    /// As `readyz`, for a broker that must also have caught up since its start.
    pub(crate) fn caught_up(&self, request: &Request) -> Response {
        request.refuse_unless_probe().unwrap_or_else(|| {
            let mut reasons = self.reasons();
            if reasons.is_empty() {
                let check = self.catch_up.get().expect("it is set before the node runs");
                reasons.extend(check());
            }

            readiness(&reasons)
        })
    }

    fn state(&self) -> MutexGuard<'_, (Stage, Option<Problems>)> {
        self.state.lock().expect("nobody panics while holding it")
    }
}

fn readiness(reasons: &[String]) -> Response {
    let (code, status) = match reasons.is_empty() {
        true => (StatusCode::OK, "ready"),
        false => (StatusCode::SERVICE_UNAVAILABLE, "not ready"),
    };
    json(code, &json!({ "status": status, "reasons": reasons }))
}
