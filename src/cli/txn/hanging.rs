//! Finds and aborts transactions that are open in a partition and unknown to their coordinator (KIP-664).

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ottla::client::{CallError, Client, check_error_code};
use ottla::config::unit::duration;
use ottla::env::tokio::TokioEnv;
use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::describe_producers_request::{
    DescribeProducersRequest, TopicRequest,
};
use ottla::protocol::messages::list_transactions_request::ListTransactionsRequest;
use ottla::protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use ottla::protocol::wire::Text;
use ottla::types::NodeId;
use serde::Serialize;

use super::visibility::{self, Visibility};
use crate::cli::failure::Failure;
use crate::cli::output;
use crate::cli::partitions::{self, Partition, Selection, by_topic, plural, selection};
use crate::cli::position::now_ms;
use crate::cli::refusal::{CHECK_FAILED, CONFLICT, NOT_ALLOWED, NOT_FOUND, failed, refused};
use crate::cli::session::{Caution, Session};

const COLUMNS: [&str; 6] =
    ["topic", "partition", "offset", "producer_id", "producer_epoch", "idle_ms"];
const TRANSACTION_TOPIC: &str = "__transaction_state";
const RIGHTS: &str = "to tell a hanging transaction from a running one, the user needs Describe on all \
    transactional ids, on the cluster and on the topic __transaction_state";

#[derive(Args, Clone, Debug)]
pub struct Find {
    /// The partitions to search [default: all]
    #[arg(value_name = "TOPIC[:N,...]", value_parser = selection)]
    topics: Vec<Selection>,
    /// Only transactions whose last record is so old
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "15min")]
    older_than: Duration,
}

#[derive(Args, Clone, Debug)]
pub struct Place {
    /// The partition in which a transaction hangs
    #[arg(long, value_name = "TOPIC:N", value_parser = selection, requires = "offset")]
    hanging: Option<Selection>,
    /// Its first offset there
    #[arg(long, value_name = "N", requires = "hanging")]
    offset: Option<i64>,
}

/// A transaction that is open in one partition.
#[derive(Clone, Serialize)]
struct Open {
    topic: String,
    partition: i32,
    offset: i64,
    producer_id: i64,
    producer_epoch: i32,
    coordinator_epoch: i32,
    idle_ms: i64,
    leader: i32,
}

impl Find {
    pub async fn run(self, mut session: Session) -> Result<(), Failure> {
        let what = "hanging transactions cannot be found";
        let mut found = open(&mut session, &self.topics, what).await?;
        found.retain(|it| it.idle_ms >= self.older_than.as_millis() as i64);
        let found = hanging(&mut session, found, &self.topics, what).await?;
        if !found.is_empty() {
            match coordinators_visibility(&mut session, what).await? {
                Visibility::All => {}
                Visibility::SomeHidden => return Err(lacks_rights(what)),
                Visibility::Unknown => output::warn(&format!("these may be running: {RIGHTS}")),
            }
        }
        session.output.rows(&COLUMNS, &found)?;
        if found.is_empty() {
            return session.output.text("no transaction hangs");
        }
        let line = format!(
            "{} found: see `ottla txn abort --help`",
            plural(found.len(), "hanging transaction")
        );
        Err(Failure::Request { code: CHECK_FAILED, line })
    }
}

impl Place {
    pub async fn abort(self, mut session: Session, caution: Caution) -> Result<(), Failure> {
        let what = "no transaction aborted";
        let place =
            self.hanging.filter(|it| it.partitions.as_ref().is_some_and(|it| it.len() == 1));
        let place = [place.ok_or(Failure::Usage("--hanging takes one TOPIC:N".to_owned()))?];
        let mut found = open(&mut session, &place, what).await?;
        found.retain(|it| Some(it.offset) == self.offset);
        if found.is_empty() {
            let line =
                format!("{what}: none that is open begins there. See `ottla txn find-hanging`");
            return Err(Failure::Request { code: NOT_FOUND, line });
        }
        // A marker in one partition would tear a transaction that its coordinator may still commit.
        let Some(it) = hanging(&mut session, found, &place, what).await?.pop() else {
            let line =
                format!("{what}: it does not hang. Abort it by its id, from `ottla txn list`");
            return Err(Failure::Request { code: CONFLICT, line });
        };
        let Visibility::All = coordinators_visibility(&mut session, what).await? else {
            return Err(lacks_rights(what));
        };
        let question =
            format!("Abort the transaction at {} of {}-{}?", it.offset, it.topic, it.partition);
        if caution.proceeds(&session, &question)? {
            write_marker(&mut session.client, &it).await.map_err(failed(what))?;
        }
        session.output.rows(&COLUMNS, &[it])
    }
}

/// Whether the user sees all transactional ids, and would see that a coordinator is away.
async fn coordinators_visibility(session: &mut Session, what: &str) -> Result<Visibility, Failure> {
    let names = [TRANSACTION_TOPIC.to_owned()];
    let described = session.client.retry(async |client| client.describe_topics(Some(&names)).await);
    let topics = described.await.map_err(failed(what))?;
    let denied = ErrorCode::TopicAuthorizationFailed.code();
    let is_topic_hidden = topics.iter().any(|topic| topic.error_code == denied);

    match visibility::of_transactional_ids(session, what).await? {
        Visibility::All if is_topic_hidden => Ok(Visibility::Unknown),
        visibility => Ok(visibility),
    }
}

fn lacks_rights(what: &str) -> Failure {
    Failure::Request { code: NOT_ALLOWED, line: format!("{what}: {RIGHTS}") }
}

async fn write_marker(client: &mut Client<TokioEnv>, open: &Open) -> Result<(), CallError> {
    let topic = WritableTxnMarkerTopic {
        name: Text::new(&open.topic),
        partition_indexes: vec![open.partition],
    };
    let marker = WritableTxnMarker {
        producer_id: open.producer_id,
        producer_epoch: open.producer_epoch as i16,
        transaction_result: false,
        topics: vec![topic],
        coordinator_epoch: open.coordinator_epoch.max(0),
        ..WritableTxnMarker::default()
    };
    let request = WriteTxnMarkersRequest { markers: vec![marker] };
    let response = client.call(Some(NodeId(open.leader)), &request).await?;
    let mut results =
        response.markers.iter().flat_map(|it| &it.topics).flat_map(|it| &it.partitions);
    check_error_code(results.next().ok_or(CallError::IncompleteResponse)?.error_code)
}

async fn open(
    session: &mut Session,
    topics: &[Selection],
    what: &str,
) -> Result<Vec<Open>, Failure> {
    let all = partitions::selected(&mut session.client, topics, what).await?;
    let mut by_leader: BTreeMap<i32, Vec<&Partition>> = BTreeMap::new();
    for partition in &all {
        by_leader.entry(leader(partition, what)?).or_default().push(partition);
    }
    let mut found = Vec::new();
    for (leader, led) in by_leader {
        let topics = by_topic(led.iter().map(|it| (it.topic.as_str(), it.index))).into_iter();
        let topics =
            topics.map(|(name, partition_indexes)| TopicRequest { name, partition_indexes });
        let request = DescribeProducersRequest { topics: topics.collect() };
        let response = session.client.call(Some(NodeId(leader)), &request).await;
        for topic in response.map_err(failed(what))?.topics {
            for partition in &topic.partitions {
                check_error_code(partition.error_code).map_err(failed(what))?;
                let open =
                    partition.active_producers.iter().filter(|it| it.current_txn_start_offset >= 0);
                found.extend(open.map(|it| Open {
                    topic: topic.name.as_str().to_owned(),
                    partition: partition.partition_index,
                    offset: it.current_txn_start_offset,
                    producer_id: it.producer_id,
                    producer_epoch: it.producer_epoch,
                    coordinator_epoch: it.coordinator_epoch,
                    idle_ms: now_ms().saturating_sub(it.last_timestamp).max(0),
                    leader,
                }));
            }
        }
    }
    Ok(found)
}

fn leader(partition: &Partition, what: &str) -> Result<i32, Failure> {
    let lacking =
        || refused(&format!("{what}: {}", partition.name()), ErrorCode::LeaderNotAvailable, None);
    partition.leader.ok_or_else(lacking)
}

/// Those of `candidates` that no coordinator has, and that are still open after the coordinators were asked.
async fn hanging(
    session: &mut Session,
    mut candidates: Vec<Open>,
    topics: &[Selection],
    what: &str,
) -> Result<Vec<Open>, Failure> {
    if candidates.is_empty() {
        return Ok(candidates);
    }
    // The transactions of a coordinator that is away would look unknown.
    let all = partitions::selected(&mut session.client, &[], what).await?;
    all.iter()
        .filter(|it| it.topic == TRANSACTION_TOPIC)
        .try_for_each(|it| leader(it, what).map(drop))?;
    let producer_id_filters = candidates.iter().map(|it| it.producer_id).collect();
    let request =
        ListTransactionsRequest { producer_id_filters, ..ListTransactionsRequest::default() };
    for listed in super::list(&mut session.client, &request).await.map_err(failed(what))? {
        let state = super::describe(&mut session.client, &listed.transactional_id).await;
        let state = state.map_err(failed(what))?;
        // While it ends, a coordinator lists only the partitions without a marker.
        let is_known = |it: &Open| {
            let mut topics = state.topics.iter().filter(|topic| topic.topic == *it.topic);
            it.producer_id == listed.producer_id
                && topics.any(|topic| topic.partitions.contains(&it.partition))
        };
        candidates.retain(|it| !is_known(it));
    }
    let key = |it: &Open| (it.topic.clone(), it.partition, it.offset);
    let still: Vec<_> = open(session, topics, what).await?.iter().map(key).collect();
    candidates.retain(|it| still.contains(&key(it)));
    Ok(candidates)
}
