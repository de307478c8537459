//! Plans in which the nodes and the ordinary clients log in, and one client has a quota that bites.

use std::time::Duration;

use ottla_sim_world::prng::Prng;
use serde::{Deserialize, Serialize};

use super::Plan;
use super::tenants::Change;

/// Of the plans with tenants.
const WITH_LOGINS: f64 = 0.6;
const STEPS_MAX: usize = 300;
/// With less, a client could not renew its session in time.
const SESSION_MS_MIN: u64 = 4000;
const BYTES_PER_SECOND_MIN: u64 = 1000;

/// The super user that the nodes are.
pub const NODE_USER: &str = "node";
/// One for each set of rights. Each has its name as its password.
pub const USERS: [&str; 12] = [
    NODE_USER,
    "admin",
    "committer",
    "consumer-member",
    "member",
    "metered",
    "mover",
    "reader",
    "table",
    "transactor",
    "worker",
    "writer",
];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LoginPlan {
    /// Added to the least values, so that a shrunk plan stays valid.
    more_session_ms: u64,
    more_bytes_per_second: u64,
    pub quota_level: QuotaLevel,
    pub steps: Vec<MeteredStep>,
}

/// The entity that has the quota of the metered client.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuotaLevel {
    UserAndClient,
    UserAndDefaultClient,
    User,
    Client,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct MeteredStep {
    pub after_ms: u64,
    pub request: MeteredRequest,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MeteredRequest {
    Produce,
    Fetch,
    /// For a group, a transactional id and the cluster, on which it has no right.
    Forbidden,
}

impl LoginPlan {
    pub fn session_ms(&self) -> u64 {
        SESSION_MS_MIN + self.more_session_ms
    }

    pub fn bytes_per_second(&self) -> u64 {
        BYTES_PER_SECOND_MIN + self.more_bytes_per_second
    }
}

impl Plan {
    /// Whether the nodes have an authorizer, and a listener with logins.
    pub fn is_secured(&self) -> bool {
        self.has_users() || !self.operations.is_empty()
    }

    /// A client may use its quota for so long a time at once: all samples but the newest, and at least one.
    pub fn quota_burst(&self) -> Duration {
        let samples = self.number("quota.window.num").unwrap_or(11);
        let sample_seconds = self.number("quota.window.size.seconds").unwrap_or(1);
        Duration::from_secs(samples.saturating_sub(1).max(1) * sample_seconds)
    }

    pub(super) fn has_users(&self) -> bool {
        !self.tenants.is_empty() || self.logins.is_some()
    }

    pub(super) fn draw_logins(&mut self, prng: &mut Prng) {
        use MeteredRequest::{Fetch, Forbidden, Produce};
        use QuotaLevel::{Client, User, UserAndClient, UserAndDefaultClient};

        if self.tenants.is_empty() || !prng.happens(WITH_LOGINS) {
            return;
        }
        // They speak to controllers without a login, and cut replication off by its port.
        self.drills.clear();
        // A rule for all users would also deny the ordinary clients.
        for change in &mut self.access_changes {
            if let Change::Add { acl } | Change::Remove { acl } = &mut change.what {
                acl.tenant.get_or_insert(0);
            }
        }
        // Some still use the open listener, as in the middle of a rolling change.
        for node in self.nodes.iter_mut().filter(|_| prng.happens(0.75)) {
            node.options
                .insert("inter.broker.listener.name".to_string(), "SASL_PLAINTEXT".to_string());
        }

        let steps = (0..STEPS_MAX.min(self.lasts_ms as usize / 100)).map(|_| MeteredStep {
            after_ms: if prng.happens(0.05) { prng.between(0..2000) } else { 0 },
            request: *prng.pick(&[Produce, Produce, Produce, Fetch, Fetch, Fetch, Forbidden]),
        });
        self.logins = Some(LoginPlan {
            steps: steps.collect(),
            more_session_ms: prng.between(0..6000),
            more_bytes_per_second: prng.between(0..1000),
            quota_level: *prng.pick(&[UserAndClient, UserAndDefaultClient, User, Client]),
        });
    }
}
