//! Knows which brokers still have the connection on which their latest heartbeat came.
//!
//! The broker has opened that connection itself, so it says more of the process than any address does: the
//! system closes it when the process ends, and a process that lives opens another one at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::types::{BrokerEpoch, NodeId};
use tokio::sync::watch;

/// One process of a broker.
pub(crate) type BrokerProcess = (NodeId, BrokerEpoch);

/// A handle; clones share the connections.
#[derive(Clone, Debug, Default)]
pub struct HeartbeatConnections(Arc<watch::Sender<State>>);

#[derive(Debug, Default)]
struct State {
    /// The number of the latest heartbeat of each process, while its connection is open.
    latest: BTreeMap<BrokerProcess, u64>,
    heartbeats: u64,
    is_stopping: bool,
}

/// A connection keeps this until its next heartbeat, or until it closes.
#[derive(Debug)]
pub struct HeartbeatGuard {
    connections: HeartbeatConnections,
    process: BrokerProcess,
    number: u64,
}

impl HeartbeatConnections {
    pub fn on_heartbeat(&self, process: BrokerProcess) -> HeartbeatGuard {
        let mut number = 0;
        self.0.send_if_modified(|state| {
            state.heartbeats += 1;
            number = state.heartbeats;
            state.latest.insert(process, number).is_none()
        });
        HeartbeatGuard { connections: self.clone(), process, number }
    }

    /// To be called before this node closes its listeners.
    pub fn on_stop(&self) {
        self.0.send_modify(|state| state.is_stopping = true);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.0.borrow().is_stopping
    }

    pub(crate) fn is_open(&self, process: BrokerProcess) -> bool {
        self.0.borrow().latest.contains_key(&process)
    }

    /// Returns when `is_open` has this value.
    pub(crate) async fn wait_until(&self, process: BrokerProcess, is_open: bool) {
        let mut states = self.0.subscribe();
        let reached = states.wait_for(|state| state.latest.contains_key(&process) == is_open);
        reached.await.map(drop).expect("the sender is here");
    }
}

impl Drop for HeartbeatGuard {
    fn drop(&mut self) {
        self.connections.0.send_if_modified(|state| {
            let is_latest = state.latest.get(&self.process) == Some(&self.number);
            is_latest && state.latest.remove(&self.process).is_some()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_connection_of_the_latest_heartbeat_of_a_process_counts() {
        let connections = HeartbeatConnections::default();
        let (process, twin) = ((NodeId(1), BrokerEpoch(5)), (NodeId(1), BrokerEpoch(2)));
        let [first, second, third] = [(); 3].map(|()| connections.on_heartbeat(process));
        drop(connections.on_heartbeat(twin));
        drop(first);
        assert!(connections.is_open(process) && !connections.is_open(twin));
        drop(third);
        assert!(!connections.is_open(process), "the end of an older one may never arrive");
        drop(second);
    }
}
