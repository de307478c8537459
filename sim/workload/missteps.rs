//! During the faults, the clients of a protocol with several steps repeat some and leave others out.
//!
//! `Echo` copies only the requests that a broker can tell from new ones. A misstep may hit any request,
//! because its own client takes it, and so knows what it may have caused. All checks stay on, and the
//! calm stretch shows that no misstep holds the other clients up for good.

use std::io;

use ottla_base::env::Env;
use ottla_base::types::NodeId;
use ottla_client::{CallError, Client};
use ottla_protocol::api::ApiKey;
use ottla_protocol::records::crc;
use ottla_protocol::wire::Request;
use ottla_sim_world::prng::{Prng, Subsystem};

use super::Workload;

/// The number of the streams that missteps are drawn from.
const STREAM: u64 = 340;

/// A client with the habit of leaving a step out does so this often. One lost heartbeat changes nothing.
const SKIPS_BY_HABIT: f64 = 0.8;

pub(super) fn stream(seed: u64) -> Prng {
    Prng::stream(seed, Subsystem::Workload, STREAM, 0)
}

impl Workload {
    /// As `Client::call`, but the client may repeat the step.
    pub(super) async fn call<E: Env, R: Request>(
        &self,
        client: &mut Client<E>,
        node: Option<NodeId>,
        request: &R,
    ) -> Result<R::Response, CallError> {
        self.send_ahead(client, node, request).await?;
        client.call(node, request).await
    }

    /// Now and then sends a request that the client is about to send, and ignores the response.
    pub(super) async fn send_ahead<E: Env, R: Request>(
        &self,
        client: &mut Client<E>,
        node: Option<NodeId>,
        request: &R,
    ) -> Result<(), CallError> {
        if !self.missteps(self.misstep_share()) {
            return Ok(());
        }
        client.call(node, request).await?;

        match R::API {
            // The epoch of the session tells the broker that the next request is a repetition.
            ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::ShareAcknowledge => Ok(()),
            // The client must count on an effect, as after a lost response. Then it repeats the step.
            api => Err(io::Error::other(format!("it ignores the response to {api}")).into()),
        }
    }

    /// Whether the client goes on as if it had taken this step.
    pub(super) fn skips(&self, client: &str, api: ApiKey) -> bool {
        let habit = crc(0, format!("{client} {api}").as_bytes());
        let has_habit =
            stream(self.plan.seed).fork(habit.into()).happens(2.0 * self.misstep_share());

        let skips = has_habit && self.missteps(SKIPS_BY_HABIT);
        if skips {
            self.note(client, format!("leaves {api} out"));
        }
        skips
    }

    fn misstep_share(&self) -> f64 {
        f64::from(self.plan.misstep_percent) / 100.0
    }

    fn missteps(&self, share: f64) -> bool {
        !self.is_healed() && self.missteps.lock().expect("nobody panics with it").happens(share)
    }
}
