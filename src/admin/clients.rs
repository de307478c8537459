//! Who is connected, who writes and reads a topic, and what each client was last refused.
//!
//! Each broker reports all that it knows (`clients/report`), and the filters apply here. No broker
//! could apply them: only the coordinator knows a client's group, and only leaders its topics.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::types::cold::ColdSort;
use ottla_client::CallError;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::envelope_request::EnvelopeRequest;
use ottla_protocol::messages::envelope_response::EnvelopeResponse;
use ottla_security::acl::ResourceType;
use serde::{Serialize, Serializer};

use self::report::{CLIENTS_MARK, Entry, Query, Refusal, Report, clipped};
use crate::words::{ago, joined, plural};
use crate::{Admin, Error, check, cluster, only};

pub mod report;
#[cfg(test)]
mod tests;

/// A list does without a broker that takes longer.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(10);
/// What a row takes beside its texts, and what each of its topics takes.
const ROW_BYTES: usize = 1024;
const TOPIC_BYTES: usize = 48;

/// All brokers have the same ACLs, so one such response fails the whole list.
const DENIALS: [ErrorCode; 2] =
    [ErrorCode::ClusterAuthorizationFailed, ErrorCode::TopicAuthorizationFailed];

/// A client is listed if it matches all that is set.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// The client writes or reads one of these topics, or its last refusal is about one.
    pub topics: BTreeSet<String>,
    pub user: Option<String>,
    /// Only what happens on this listener counts.
    pub listener: Option<String>,
    /// The client is a member of this group or commits for it, or its last refusal is about it.
    pub group: Option<String>,
}

/// What a row stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rows {
    /// All connections with one client id, user and host, also the closed ones.
    Clients,
    /// One open connection of a client that matches.
    Connections,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Row {
    pub client_id: String,
    pub user: String,
    pub address: String,
    /// Set in the row of a connection.
    #[serde(flatten)]
    pub connection: Option<Connection>,
    pub software: BTreeSet<String>,
    /// The number of those that are open.
    pub connections: usize,
    pub listeners: BTreeSet<String>,
    #[serde(serialize_with = "serialize_names")]
    pub writes: BTreeSet<Arc<str>>,
    #[serde(serialize_with = "serialize_names")]
    pub reads: BTreeSet<Arc<str>>,
    pub groups: BTreeSet<String>,
    /// The client also uses topics that the user may not describe.
    pub has_hidden_topics: bool,
    /// The client uses more topics or groups than a broker keeps.
    pub is_truncated: bool,
    pub is_node: bool,
    pub in_bytes_per_second: u64,
    pub out_bytes_per_second: u64,
    pub in_bytes: u64,
    pub out_bytes: u64,
    /// The time since the last request or response.
    pub idle_ms: u64,
    pub is_throttled: bool,
    pub last_refusal: Option<Refusal>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Connection {
    pub broker: i32,
    pub listener: String,
    /// The client's port.
    pub port: u16,
}

#[derive(Debug, Default)]
pub struct Listing {
    /// The busiest first.
    pub rows: Vec<Row>,
    /// The number of brokers that have reported.
    pub reported: usize,
    /// The brokers whose clients are unknown.
    pub gaps: BTreeMap<i32, Gap>,
    /// Where a bound may have left out a client that matches.
    pub warnings: Vec<String>,
    /// Since when the brokers remember, and what is left out on purpose.
    pub notes: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum Gap {
    #[error("this broker cannot tell who is connected: it is Kafka")]
    Unsupported,
    #[error("it is fenced, and was not asked")]
    Fenced,
    #[error(transparent)]
    Failed(Error),
}

/// An entry with the report that it came in.
#[derive(Clone, Copy)]
struct Source<'a> {
    broker: i32,
    topics: &'a [Arc<str>],
    entry: &'a Entry,
}

/// Asks all brokers. A topic or a listener that does not exist is an error, because an empty list
/// would say that nobody uses the one that was meant.
pub async fn list(admin: &Admin, filter: &Filter, rows: Rows) -> Result<Listing, Error> {
    let query = Query { topics: filter.topics.clone() };

    let mut reports = BTreeMap::new();
    let mut gaps = BTreeMap::new();
    for (broker, report) in collect_reports(admin, &query).await? {
        match report {
            Ok(report) => _ = reports.insert(broker, report),
            Err(Gap::Failed(error)) if DENIALS.iter().any(|code| error.is(*code)) => {
                return Err(error);
            }
            Err(gap) => _ = gaps.insert(broker, gap),
        }
    }

    let listing = Listing { gaps, ..Listing::of(&reports, filter, rows) };
    if !listing.rows.is_empty() || !listing.gaps.is_empty() {
        return Ok(listing);
    }

    if !filter.topics.is_empty() && !reports.values().any(|report| report.has_queried_topic) {
        return Err(Error::refused(ErrorCode::UnknownTopicOrPartition));
    }
    let mut listeners = reports.values().flat_map(|report| &report.listeners);
    if let Some(wanted) = &filter.listener
        && !listeners.any(|name| name.eq_ignore_ascii_case(wanted))
    {
        return Err(Error::NotFound(format!("no broker has a listener '{wanted}'")));
    }
    Ok(listing)
}

impl Listing {
    /// Whether an empty list means that no client matches, as far back as the brokers remember.
    pub fn is_complete(&self) -> bool {
        self.gaps.is_empty() && self.warnings.is_empty()
    }

    fn of(reports: &BTreeMap<i32, Report>, filter: &Filter, rows: Rows) -> Listing {
        let names = Vec::from_iter(reports.values().map(|report| {
            Vec::from_iter(report.topics.iter().map(|name| Arc::<str>::from(name.as_str())))
        }));

        let mut clients = BTreeMap::<_, Vec<Source<'_>>>::new();
        for ((&broker, report), topics) in reports.iter().zip(&names) {
            for entry in report.entries.iter().filter(|entry| filter.admits_entry(entry)) {
                let key = (&entry.client_id, &entry.user, &entry.host);
                clients.entry(key).or_default().push(Source { broker, topics, entry });
            }
        }

        let mut listing = Listing { reported: reports.len(), ..Listing::default() };
        let mut uncertain = 0;
        let mut node_connections = 0;
        for sources in clients.values() {
            let client = Row::sum(sources);
            if client.is_node && filter.is_empty() {
                node_connections += client.connections;
            } else if !filter.admits_client(&client) {
                uncertain += usize::from(client.is_truncated);
            } else if rows == Rows::Clients {
                listing.rows.push(client);
            } else {
                listing.rows.extend(sources.iter().filter_map(Row::of_connection));
            }
        }

        listing.rows.cold_sort_by_key(|row| {
            let rate = row.in_bytes_per_second.saturating_add(row.out_bytes_per_second);
            (Reverse(rate), row.connections == 0, row.idle_ms)
        });
        listing.warnings = describe_bounds(reports, uncertain);
        listing.notes = describe_memories(reports);
        if node_connections > 0 {
            let connections = plural(node_connections, "connection");
            listing.notes.push(format!("the list leaves out {connections} between the nodes"));
        }
        listing
    }
}

impl Filter {
    fn is_empty(&self) -> bool {
        self.topics.is_empty()
            && self.user.is_none()
            && self.listener.is_none()
            && self.group.is_none()
    }

    fn admits_entry(&self, entry: &Entry) -> bool {
        self.user.as_ref().is_none_or(|user| *user == entry.user)
            && self.listener.as_ref().is_none_or(|name| name.eq_ignore_ascii_case(&entry.listener))
    }

    fn admits_client(&self, client: &Row) -> bool {
        let used = client.writes.iter().chain(&client.reads).map(|topic| &**topic);
        let mut topics = used.chain(client.refused_resource(ResourceType::Topic));
        let uses_group = |group: &str| {
            client.groups.contains(group)
                || client.refused_resource(ResourceType::Group) == Some(group)
        };

        (self.topics.is_empty() || topics.any(|topic| self.topics.contains(topic)))
            && self.group.as_deref().map(clipped).is_none_or(uses_group)
    }
}

impl Row {
    /// What slows or stops the client, in one line.
    pub fn trouble(&self) -> Option<String> {
        let throttle = self.is_throttled.then(|| "a quota slows it".to_owned());
        let refusal =
            self.last_refusal.as_ref().map(|last| format!("{last} ({})", ago(last.age_ms)));

        let parts = Vec::from_iter(throttle.into_iter().chain(refusal));
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    /// All sources are of one client.
    fn sum(sources: &[Source<'_>]) -> Row {
        let first = sources.first().expect("a client is known by its entries").entry;
        let mut row = Row {
            client_id: first.client_id.clone(),
            user: first.user.clone(),
            address: first.host.clone(),
            idle_ms: first.idle_ms,
            ..Row::default()
        };

        sources.iter().for_each(|source| row.add(source));
        row
    }

    /// `None` if the source is of closed connections.
    fn of_connection(source: &Source<'_>) -> Option<Row> {
        let port = source.entry.port?;
        let listener = source.entry.listener.clone();
        let connection = Some(Connection { broker: source.broker, listener, port });
        Some(Row { connection, ..Row::sum(&[*source]) })
    }

    fn add(&mut self, Source { topics, entry, .. }: &Source<'_>) {
        self.connections += usize::from(entry.port.is_some());
        self.listeners.insert(entry.listener.clone());
        self.software.extend(entry.software.as_ref().map(ToString::to_string));
        self.is_node |= entry.is_node;

        let name = |position: &u32| topics.get(*position as usize).cloned();
        self.writes.extend(entry.writes.iter().filter_map(name));
        self.reads.extend(entry.reads.iter().filter_map(name));
        self.groups.extend(entry.groups.iter().cloned());
        self.has_hidden_topics |= entry.has_hidden_topics;
        self.is_truncated |= entry.is_truncated;

        self.in_bytes += entry.received.bytes;
        self.out_bytes += entry.sent.bytes;
        self.in_bytes_per_second += entry.received.bytes_per_second;
        self.out_bytes_per_second += entry.sent.bytes_per_second;
        self.idle_ms = self.idle_ms.min(entry.idle_ms);

        self.is_throttled |= entry.is_throttled;
        if let Some(refusal) = &entry.refusal
            && self.last_refusal.as_ref().is_none_or(|last| refusal.age_ms < last.age_ms)
        {
            self.last_refusal = Some(refusal.clone());
        }
    }

    /// The name of what the last refusal is about, if that is of this kind.
    fn refused_resource(&self, kind: ResourceType) -> Option<&str> {
        let refusal = self.last_refusal.as_ref()?;
        let is_of_kind = refusal.resource_type.as_deref() == Some(kind.name());
        refusal.resource.as_deref().filter(|_| is_of_kind)
    }
}

async fn collect_reports(
    admin: &Admin,
    query: &Query,
) -> Result<Vec<(i32, Result<Report, Gap>)>, Error> {
    let brokers = cluster::describe(admin).await?.brokers;
    let admin = admin.within(REPORT_WAIT_MAX);

    let mut call = CLIENTS_MARK.to_vec();
    postcard::to_extend(query, &mut call).expect("a vector takes all");
    let request = EnvelopeRequest { request_data: call.into(), ..Default::default() };
    let requests = cluster::active(&brokers).map(|broker| (broker, request.clone()));

    let mut reports = Vec::new();
    for (broker, response) in admin.call_each(requests.collect()).await {
        let report = match response.and_then(|response| decode(&admin, response)) {
            Ok(report) => Ok(report),
            Err(error) => Err(explain(&admin, broker, error).await),
        };
        reports.push((broker, report));
    }

    let fenced = brokers.iter().filter(|broker| broker.is_fenced);
    reports.extend(fenced.map(|broker| (broker.id, Err(Gap::Fenced))));
    Ok(reports)
}

fn decode(admin: &Admin, response: EnvelopeResponse) -> Result<Report, Error> {
    check(response.error_code, None)?;
    let encoded = only(response.response_data)?;
    let report: Report = postcard::from_bytes(&encoded).or(Err(CallError::IncompleteResponse))?;

    let topics = report.entries.iter().map(|entry| entry.writes.len() + entry.reads.len());
    admin.charge(report.entries.len() * ROW_BYTES + topics.sum::<usize>() * TOPIC_BYTES)?;
    Ok(report)
}

/// A broker that does not know the call closes the connection, and so does one that dies. Only the
/// first responds to another request.
async fn explain(admin: &Admin, broker: i32, error: Error) -> Gap {
    let was_closed = matches!(
        &error,
        Error::Call { source: CallError::Io(cause), .. }
            if matches!(cause.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
    );

    let probe = cluster::metadata_request(Some(&[]));
    let is_unsupported = error.is_unsupported()
        || error.is(ErrorCode::InvalidRequest)
        || (was_closed && admin.call(Some(broker), &probe).await.is_ok());
    if is_unsupported { Gap::Unsupported } else { Gap::Failed(error) }
}

/// `uncertain` clients did not match, but have topics or groups that no broker has kept.
fn describe_bounds(reports: &BTreeMap<i32, Report>, uncertain: usize) -> Vec<String> {
    let mut lines = Vec::new();
    for (broker, report) in reports.iter().filter(|(_, report)| report.omitted > 0) {
        let omitted = plural(report.omitted as usize, "connection");
        lines.push(format!("broker {broker} has left out {omitted}: its response is full"));
    }

    if uncertain > 0 {
        let clients = plural(uncertain, "other client");
        lines.push(format!(
            "{clients} may match: a broker keeps only some topics and groups of each"
        ));
    }
    lines
}

/// Brokers that say the same share a line.
fn describe_memories(reports: &BTreeMap<i32, Report>) -> Vec<String> {
    let mut brokers_by_memory = BTreeMap::<String, Vec<i32>>::new();
    for (broker, report) in reports {
        let event = if report.has_forgotten { "a full table dropped one" } else { "the start" };
        let memory = format!("since {event} ({})", ago(report.remembered_ms));
        brokers_by_memory.entry(memory).or_default().push(*broker);
    }

    let line = |(memory, brokers): (String, Vec<i32>)| match brokers[..] {
        [broker] => format!("broker {broker} remembers all clients {memory}"),
        _ => format!("brokers {} remember all clients {memory}", joined(brokers)),
    };
    brokers_by_memory.into_iter().map(line).collect()
}

fn serialize_names<S: Serializer>(names: &BTreeSet<Arc<str>>, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(names.iter().map(|name| &**name))
}
