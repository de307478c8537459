//! What the faults that copy requests share: the choice of requests, and the check of a refusal.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::net::{Conn, Net};
use ottla_protocol::api::ApiKey;
use ottla_sim_check::messages::Fields;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_world::net::SimNet;
use ottla_sim_world::prng::Prng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Nemesis;

/// So many requests of each API are copied, and ever fewer of the later ones. Otherwise nearly all
/// copies would be fetches.
const CERTAIN_COPIES: f64 = 5.0;

const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(3);

/// A request that has arrived at a node.
#[derive(Clone)]
pub struct Received {
    pub node: usize,
    pub to: SocketAddr,
    pub api: ApiKey,
    pub version: i16,
    /// The frame begins with its length.
    pub frame: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CopyKind {
    Echo,
    Stale,
    Denied,
}

/// A fault that is under way on one node.
pub(super) struct Copying {
    pub until: Duration,
    pub prng: Prng,
    received: BTreeMap<ApiKey, u32>,
}

/// A copy that the node must refuse. Other checkers notice if it has an effect all the same.
pub(super) struct Forbidden {
    pub request: Received,
    /// The frames that go first.
    pub login: Vec<Bytes>,
    pub invariant: Invariant,
    /// Says for the trace who sends the copy.
    pub sender: String,
}

impl Received {
    pub(super) fn fields(&self) -> Option<Fields<'_>> {
        Fields::of_request(self.api, self.version, &self.frame)
    }
}

impl Copying {
    /// Whether a request that has just arrived is copied.
    pub fn picks(&mut self, api: ApiKey, now: Duration) -> bool {
        let received = self.received.entry(api).or_default();
        *received += 1;
        now < self.until && self.prng.happens(CERTAIN_COPIES / f64::from(*received))
    }
}

impl Nemesis {
    pub(super) fn begin_copies(&self, kind: CopyKind, node: usize, ms: u64, prng: Prng) {
        let until = self.world.now() + Duration::from_millis(ms);
        let copying = Copying { until, prng, received: BTreeMap::new() };
        self.progress.lock().unwrap().copying.insert((kind, node), copying);
    }

    pub(super) fn send_forbidden(&self, after_ms: u64, copy: Forbidden) {
        let nemesis = self.clone();
        let incarnation = self.world.incarnation(copy.request.node);
        self.run_after(after_ms, move |_| {
            madsim::task::spawn(async move { nemesis.expect_refusal(copy, incarnation).await });
        });
    }

    /// `incarnation`: of the process that ran when the copy became forbidden.
    async fn expect_refusal(&self, copy: Forbidden, incarnation: u64) {
        let label = format!("refused copies, {:?}", copy.invariant);
        self.progress.lock().unwrap().refusals.entry(label.clone()).or_default();

        let response = tokio::select! {
            biased;
            Ok(response) = self.exchange(&copy) => response,
            () = self.world.sleep(RESPONSE_WAIT_MAX) => return,
        };

        let Received { node, api, version, .. } = copy.request;
        let fields = Fields::of_response(api, version, &response[4..]);
        let what = format!("{api} version {version} of {}", copy.sender);

        // As in Kafka, a coordinator that still loads its groups answers each Heartbeat with a success.
        let may_be_loading = api == ApiKey::Heartbeat
            && copy.invariant == Invariant::OldGenerationFenced
            && self.world.incarnation(node) != incarnation;

        if !fields.expect("the node's traffic is checked").has_success() {
            self.world.record("nemesis", format!("node {node} refuses {what}"));
            *self.progress.lock().unwrap().refusals.entry(label).or_default() += 1;
        } else if self.budget.is_intact() && !may_be_loading {
            Violation::new(copy.invariant, format!("node {node} has served {what}")).raise();
        }
    }

    /// Returns the last response, without its length.
    async fn exchange(&self, copy: &Forbidden) -> io::Result<Vec<u8>> {
        let Received { node, to, frame, .. } = &copy.request;
        let connection = SimNet::new(&self.world.network, *node).connect(*to).await?;
        let (mut reader, mut writer) = connection.split();

        let mut response = Vec::new();
        for frame in copy.login.iter().chain([frame]) {
            writer.write_all(frame).await?;
            response.resize(reader.read_u32().await? as usize, 0);
            reader.read_exact(&mut response).await?;
        }
        Ok(response)
    }
}
