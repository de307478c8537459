//! Who is connected to this broker, and who was: the facts behind `ottla client list`.
//!
//! Each connection notes what it does in its own `ConnectionRecord`. The `ClientTable` knows the
//! records of the open connections, and sums the closed ones (`clients/closed`). Nothing is stored.
//!
//! **Invariant.** A request takes only the lock of its own connection. The lock of the table is
//! taken when a connection opens or closes, and for a report.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use ottla_admin::clients::report::{Report, Software, abbreviated, clipped};
use ottla_base::env::nonblocking::NodeMutex;
use ottla_base::types::{Instant, TopicId};
use ottla_metadata::authorizer::{Access, Denial, DenialObserver};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::wire::Text;
use ottla_security::budget::{Budget, Limit};
use ottla_security::principal::Principal;

use self::activity::{Activity, Refusal};
use self::closed::{Client, ClosedClients, Identity};
use self::reporting::ReportBuilder;

pub(crate) mod activity;
pub(crate) mod client_throttle;
mod closed;
pub(crate) mod open_connections;
mod reporting;
pub(crate) mod telemetry;
#[cfg(test)]
mod tests;

pub struct ClientTable {
    started_at: Instant,
    /// One report is built at a time, which bounds the memory and the threads of all.
    pub(crate) reports: Budget,
    connections: NodeMutex<Connections>,
}

/// **Invariant.** A connection moves from `open` to `closed` in one step, so that a report has it
/// exactly once.
#[derive(Default)]
struct Connections {
    last_id: u64,
    open: BTreeMap<u64, Arc<OpenConnection>>,
    closed: ClosedClients,
}

struct OpenConnection {
    peer: SocketAddr,
    listener: Arc<str>,
    user: Text,
    record: Arc<ConnectionRecord>,
}

/// Keeps a connection among the open ones.
pub struct ClientEntry<'a> {
    table: &'a ClientTable,
    id: u64,
    connection: Arc<OpenConnection>,
}

/// What one connection has done.
#[derive(Debug, Default)]
pub struct ConnectionRecord {
    /// The first client id that the connection has sent.
    client_id: OnceLock<Text>,
    software: OnceLock<Software>,
    is_node: AtomicBool,
    activity: Mutex<Activity>,
}

impl ClientTable {
    pub(crate) fn new(now: Instant) -> ClientTable {
        let reports = Budget::new(Limit { all: 1, each: 1 });
        ClientTable { started_at: now, reports, connections: NodeMutex::default() }
    }

    /// Adds a connection whose handshake and login are over.
    pub fn add(
        &self,
        peer: SocketAddr,
        listener: Arc<str>,
        principal: &Principal,
        record: Arc<ConnectionRecord>,
        now: Instant,
    ) -> ClientEntry<'_> {
        record.activity().last_seen = now;
        let user = Text::new(principal.name());
        let connection = Arc::new(OpenConnection { peer, listener, user, record });

        let mut connections = self.connections.lock();
        connections.last_id += 1;
        let id = connections.last_id;
        connections.open.insert(id, connection.clone());

        ClientEntry { table: self, id, connection }
    }

    /// Has only the names that `access` may describe, and no listeners yet. It visits every
    /// connection, so it must not run on the thread of one.
    pub(crate) fn report(&self, image: &MetadataImage, access: &Access, now: Instant) -> Report {
        let connections = self.connections.lock();
        let open = Vec::from_iter(connections.open.values().cloned());
        let closed = connections.closed.newest_first();
        let forgotten_until = connections.closed.forgotten_until();
        drop(connections);

        let mut builder = ReportBuilder::new(image, access, now);
        for connection in open {
            builder.add(&connection.snapshot(), Some(connection.peer.port()));
        }
        for client in closed {
            builder.add(&client, None);
        }

        Report {
            remembered_ms: builder.age_ms(forgotten_until.unwrap_or(self.started_at)),
            has_forgotten: forgotten_until.is_some(),
            ..builder.finish()
        }
    }
}

impl OpenConnection {
    fn snapshot(&self) -> Client {
        let record = &self.record;
        let identity = Identity {
            client_id: record.client_id.get().cloned().unwrap_or_default(),
            user: self.user.clone(),
            host: self.peer.ip().to_canonical(),
            listener: self.listener.clone(),
        };

        Client {
            identity,
            software: record.software.get().cloned(),
            is_node: record.is_node.load(Ordering::Relaxed),
            activity: record.activity().clone(),
        }
    }
}

impl Drop for ClientEntry<'_> {
    fn drop(&mut self) {
        let client = self.connection.snapshot();
        // The probes of load balancers only connect, and are no clients.
        let is_client = client.activity.received.total() > 0 || client.activity.refusal.is_some();

        let mut connections = self.table.connections.lock();
        connections.open.remove(&self.id);
        if is_client {
            connections.closed.add(client);
        }
    }
}

impl ConnectionRecord {
    /// A whole frame of so many bytes has arrived.
    #[inline]
    pub fn on_request(&self, bytes: usize, now: Instant) {
        let mut activity = self.activity();
        activity.received.add(bytes as u64, now);
        activity.last_seen = now;
    }

    #[inline]
    pub fn on_response(&self, bytes: u64, now: Instant) {
        let mut activity = self.activity();
        activity.sent.add(bytes, now);
        activity.last_seen = now;
    }

    /// A quota pauses the connection.
    pub fn on_paused(&self, until: Instant) {
        self.activity().paused_until = Some(until);
    }

    /// The peer has turned out to be a node of this cluster.
    pub fn on_node_recognized(&self) {
        self.is_node.store(true, Ordering::Relaxed);
    }

    /// The broker closes the connection instead of serving a request.
    pub fn on_rejected(&self, reason: &str, now: Instant) {
        let refusal = Refusal { at: now, response: None, resource: None, message: None };
        self.on_refused(refusal.because(Some(reason)));
    }

    #[inline]
    pub(crate) fn on_client_id(&self, client_id: &str) {
        self.client_id.get_or_init(|| abbreviated(client_id).into());
    }

    pub(crate) fn on_software(&self, name: &str, version: &str) {
        let software = || Software { name: abbreviated(name), version: abbreviated(version) };
        self.software.get_or_init(software);
    }

    /// Records of the client were appended to the topic.
    #[inline]
    pub(crate) fn on_written(&self, topic: TopicId) {
        self.activity().writes.insert(&topic);
    }

    /// The client fetches from these topics, whether or not they have records for it.
    #[inline]
    pub(crate) fn on_read(&self, topics: impl IntoIterator<Item = TopicId>) {
        let mut activity = self.activity();
        topics.into_iter().for_each(|topic| activity.reads.insert(&topic));
    }

    /// The client is a member of the group, or commits offsets for it.
    pub(crate) fn on_group(&self, group: &str) {
        self.activity().groups.insert(clipped(group));
    }

    pub(crate) fn on_refused(&self, refusal: Refusal) {
        self.activity().refusal = Some(Box::new(refusal));
    }

    #[inline]
    fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().expect("nothing panics while it holds the activity")
    }
}

impl DenialObserver for ConnectionRecord {
    fn on_denied(&self, denial: &Denial<'_>) {
        let refusal = Refusal::new(denial.api, denial.kind.refusal(), denial.at)
            .on(denial.kind, denial.name, None)
            .because(Some(&format!("it needs {}", denial.operation)));
        self.on_refused(refusal);
    }
}
