//! Closes the connections of clients and followers from outside their tasks.
//!
//! A request whose thread is blocked cannot be answered, and no later one on its connection. Without a close the
//! client would wait for its own timeout before it looks for another leader.

use std::collections::BTreeMap;

use ottla_base::env::net::Closer;
use ottla_base::env::nonblocking::NodeMutex;
use ottla_config::values::listener::ListenerRole;
use tokio::sync::oneshot;

#[derive(Default)]
pub struct OpenConnections(NodeMutex<Table>);

#[derive(Default)]
struct Table {
    last_id: u64,
    open: BTreeMap<u64, OpenConnection>,
}

struct OpenConnection {
    role: ListenerRole,
    closer: Option<Closer>,
    /// Dropping it wakes the task of the connection.
    _alive: oneshot::Sender<()>,
}

/// Keeps a connection in the table.
pub struct ConnectionEntry<'a> {
    connections: &'a OpenConnections,
    id: u64,
    closed: oneshot::Receiver<()>,
}

impl OpenConnections {
    pub fn add(&self, role: ListenerRole, closer: Option<Closer>) -> ConnectionEntry<'_> {
        let (_alive, closed) = oneshot::channel();

        let mut table = self.0.lock();
        table.last_id += 1;
        let id = table.last_id;
        table.open.insert(id, OpenConnection { role, closer, _alive });

        ConnectionEntry { connections: self, id, closed }
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().open.len()
    }

    /// Connections to the controller stay open: they use no partition.
    pub fn close_all(&self) {
        let uses_partitions =
            |_: &u64, open: &mut OpenConnection| open.role != ListenerRole::Controller;
        let removed: Vec<_> = self.0.lock().open.extract_if(.., uses_partitions).collect();

        for close in removed.into_iter().filter_map(|(_, open)| open.closer) {
            close();
        }
    }
}

impl ConnectionEntry<'_> {
    pub async fn closed(&mut self) {
        let _ = (&mut self.closed).await;
    }
}

impl Drop for ConnectionEntry<'_> {
    fn drop(&mut self) {
        // Otherwise the task would wake itself.
        self.closed.close();
        self.connections.0.lock().open.remove(&self.id);
    }
}
