//! Lists, describes and aborts the transactions that coordinators know.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::ProducerId;
use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use ottla_protocol::messages::describe_transactions_response::TransactionState;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::list_transactions_request::ListTransactionsRequest;
use ottla_protocol::messages::list_transactions_response::ListTransactionsResponse;
use ottla_protocol::wire::Text;
use serde::Serialize;

use super::coordinators::{Coordinators, Listing};
use super::{Admin, Error, Limits, check, only};

pub mod hanging;
mod visibility;

const COORDINATORS: Coordinators = Coordinators::Transactions;
const ONGOING: &str = "Ongoing";

#[derive(Clone, Debug, Serialize)]
pub struct Listed {
    pub transactional_id: String,
    pub state: String,
    pub producer_id: i64,
    pub coordinator: i32,
}

#[derive(Clone, Debug)]
pub struct Transaction {
    pub id: String,
    pub state: String,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub timeout_ms: i32,
    /// `None` unless it is open.
    pub began_ms: Option<i64>,
    /// By topic. While it ends, a coordinator lists only the partitions without a marker.
    pub partitions: BTreeMap<String, Vec<i32>>,
}

impl Transaction {
    fn read(state: TransactionState) -> Result<Transaction, Error> {
        check(state.error_code, None)?;
        let topics =
            state.topics.into_iter().map(|topic| (topic.topic.to_string(), topic.partitions));
        Ok(Transaction {
            id: state.transactional_id.to_string(),
            state: state.transaction_state.to_string(),
            producer_id: state.producer_id,
            producer_epoch: state.producer_epoch,
            timeout_ms: state.transaction_timeout_ms,
            began_ms: is_open(&state.transaction_state).then_some(state.transaction_start_time_ms),
            partitions: topics.cold_collect(),
        })
    }

    pub fn age_ms(&self, now_ms: i64) -> Option<i64> {
        Some(now_ms.saturating_sub(self.began_ms?).max(0))
    }

    pub fn check_abortable(&self) -> Result<(), Error> {
        match self.state.as_str() {
            ONGOING => Ok(()),
            state => Err(Error::Conflict(format!("it is not open, but {state}"))),
        }
    }
}

/// Whether a transaction in this state holds back readers.
fn is_open(state: &str) -> bool {
    state == ONGOING || state.starts_with("Prepare")
}

/// All, or the running ones that began so long ago, in the order of their ids.
pub async fn list(admin: &Admin, older_than: Option<Duration>) -> Result<Listing<Listed>, Error> {
    let request = ListTransactionsRequest {
        state_filters: older_than.map(|_| Text::from(ONGOING)).into_iter().collect(),
        duration_filter: older_than.map_or(-1, |age| age.as_millis() as i64),
        ..ListTransactionsRequest::default()
    };
    let mut listing = COORDINATORS.list(admin, &request, read_list).await?;
    listing.items.cold_sort_by(|one, other| one.transactional_id.cmp(&other.transactional_id));
    Ok(listing)
}

/// What the coordinators have said of some producers.
pub(crate) struct CommitStates {
    /// Each commit of these producers has all its markers.
    pub marked: BTreeSet<ProducerId>,
    /// Whether all brokers have answered, and some producer is in no answer. A user gets only the
    /// transactional ids that it may describe.
    pub has_hidden: bool,
}

/// Asks once. A producer for which it gets no answer is not among the marked ones.
pub(crate) async fn commit_states(admin: &Admin, producers: &BTreeSet<ProducerId>) -> CommitStates {
    let request = ListTransactionsRequest {
        producer_id_filters: producers.iter().map(|producer| producer.0).collect(),
        ..ListTransactionsRequest::default()
    };
    let once = Admin { limits: Limits { retry: Duration::ZERO, ..admin.limits }, ..admin.clone() };
    let listing = COORDINATORS.list(&once, &request, read_list).await;
    let is_complete = listing.as_ref().is_ok_and(|listing| listing.warnings().is_empty());
    let listed = listing.map(|listing| listing.items).unwrap_or_default();

    // A deposed coordinator may list a producer, too, and does not know of its last commit.
    let id_of = |listed: &Listed| ProducerId(listed.producer_id);
    let mut marked: BTreeSet<ProducerId> = listed.iter().map(id_of).collect();
    let has_hidden = is_complete && !marked.is_superset(producers);
    for due in listed.iter().filter(|listed| listed.state == "PrepareCommit") {
        marked.remove(&id_of(due));
    }
    CommitStates { marked, has_hidden }
}

fn read_list(coordinator: i32, response: ListTransactionsResponse) -> Result<Vec<Listed>, Error> {
    check(response.error_code, None)?;
    let listed = response.transaction_states.into_iter().map(|state| Listed {
        transactional_id: state.transactional_id.to_string(),
        state: state.transaction_state.to_string(),
        producer_id: state.producer_id,
        coordinator,
    });
    Ok(listed.collect())
}

pub async fn describe(admin: &Admin, id: &str) -> Result<Transaction, Error> {
    let request = DescribeTransactionsRequest { transactional_ids: vec![Text::new(id)] };
    COORDINATORS
        .submit(admin, id, &request, |response| {
            Transaction::read(only(response.transaction_states)?)
        })
        .await
}

/// Those of `listed` that are open, by id. It asks each coordinator once, and leaves out what gets no answer.
pub async fn describe_open(admin: &Admin, listed: &[Listed]) -> BTreeMap<String, Transaction> {
    let mut requests = BTreeMap::<i32, DescribeTransactionsRequest>::new();
    for open in listed.iter().filter(|listed| is_open(&listed.state)) {
        requests
            .entry(open.coordinator)
            .or_default()
            .transactional_ids
            .push(Text::new(&open.transactional_id));
    }

    let responses = admin.call_each(Vec::from_iter(requests)).await;
    let states = responses.into_values().flatten().flat_map(|response| response.transaction_states);
    states.flat_map(Transaction::read).map(|found| (found.id.clone(), found)).cold_collect()
}

/// Aborts a running transaction and fences its producer. Returns the state that the coordinator showed last.
pub async fn abort(admin: &Admin, open: &Transaction) -> Result<String, Error> {
    open.check_abortable()?;
    admin.retry(|| abort_once(admin, open)).await
}

/// A new producer with the same id makes the coordinator abort in all partitions. It is refused until that is done.
async fn abort_once(admin: &Admin, open: &Transaction) -> Result<String, Error> {
    // The user may have taken a while to confirm, and another transaction may run by now.
    let current = describe(admin, &open.id).await?;
    if current.state.ends_with("Commit")
        || (current.state == ONGOING && current.began_ms != open.began_ms)
    {
        return Err(Error::Conflict(format!(
            "it has ended meanwhile, and the id is {} now",
            current.state
        )));
    }

    let request = InitProducerIdRequest {
        transactional_id: Some(Text::new(&open.id)),
        transaction_timeout_ms: open.timeout_ms,
        ..InitProducerIdRequest::default()
    };
    let coordinator = COORDINATORS.find(admin, &open.id).await?;
    check(admin.change(Some(coordinator), &request).await?.error_code, None)?;

    match is_open(&current.state) {
        true => Ok(describe(admin, &open.id).await?.state),
        false => Ok(current.state),
    }
}
