//! The clients whose connections are closed, so that a nightly job can be found by day. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ottla_admin::clients::report::Software;
use ottla_base::types::Instant;
use ottla_protocol::wire::Text;

use super::activity::Activity;

pub(super) const CLIENTS_MAX: usize = 4096;

/// Connections with the same identity are summed when they close.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity {
    pub client_id: Text,
    pub user: Text,
    pub host: IpAddr,
    pub listener: Arc<str>,
}

/// All that a broker knows of one connection, or of the closed ones of an identity.
#[derive(Clone, Debug)]
pub(super) struct Client {
    pub identity: Identity,
    pub software: Option<Software>,
    pub is_node: bool,
    pub activity: Activity,
}

/// **Invariant.** `clients` and `turns` have the same clients, and at most `CLIENTS_MAX`.
#[derive(Debug, Default)]
pub(super) struct ClosedClients {
    /// By the turn of their last close. A report shares them, and copies none under the lock.
    clients: BTreeMap<u64, Arc<Client>>,
    turns: BTreeMap<Identity, u64>,
    last_turn: u64,
    /// No client that was seen after this time is forgotten.
    forgotten_until: Option<Instant>,
}

impl ClosedClients {
    /// A full table forgets the client whose last close is the oldest.
    pub fn add(&mut self, mut closed: Client) {
        self.last_turn += 1;
        if let Some(turn) = self.turns.insert(closed.identity.clone(), self.last_turn) {
            let earlier = self.clients.remove(&turn).expect("each turn has its client");
            let earlier = Arc::unwrap_or_clone(earlier);

            // The earlier activity usually has all topics already, so it takes in the new one.
            let newest = std::mem::replace(&mut closed.activity, earlier.activity);
            closed.activity.merge(&newest);
            closed.software = closed.software.or(earlier.software);
            closed.is_node |= earlier.is_node;
        }
        self.clients.insert(self.last_turn, Arc::new(closed));

        if self.clients.len() > CLIENTS_MAX {
            let (_, oldest) = self.clients.pop_first().expect("the table is full");
            self.turns.remove(&oldest.identity);
            self.forgotten_until = self.forgotten_until.max(Some(oldest.activity.last_seen));
        }

        assert_eq!(self.clients.len(), self.turns.len(), "each client has one turn");
        assert!(self.clients.len() <= CLIENTS_MAX, "the table is bounded");
    }

    pub fn newest_first(&self) -> Vec<Arc<Client>> {
        self.clients.values().rev().cloned().collect()
    }

    pub fn forgotten_until(&self) -> Option<Instant> {
        self.forgotten_until
    }
}
