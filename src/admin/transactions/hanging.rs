//! Finds and aborts transactions that are open in a partition and unknown to their coordinator (KIP-664).
//!
//! **Invariant.** A marker in one partition would tear a transaction that its coordinator may still commit. So a
//! transaction hangs only if all coordinators have answered, and the user may see all of their transactions.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::types::ProducerId;
use ottla_client::fetch::LATEST;
use ottla_client::offsets::Isolation;
use ottla_config::values::mirror::SOURCE;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_producers_request::{
    DescribeProducersRequest, TopicRequest,
};
use ottla_protocol::messages::list_transactions_request::ListTransactionsRequest;
use ottla_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use ottla_protocol::mirror::is_mirrored_id;
use ottla_protocol::wire::Text;
use serde::Serialize;

use super::visibility::{self, Visibility};
use super::{COORDINATORS, describe, read_list};
use crate::cluster::{self, Partition, by_topic};
use crate::offsets::{self, ByLeader};
use crate::{Admin, Error, check, only, options};

const RIGHTS: &str = "to tell a hanging transaction from a running one, the user needs Describe on all \
    transactional ids, on the cluster and on the topic __transaction_state";

/// A transaction that is open in one partition.
#[derive(Clone, Debug, Serialize)]
pub struct Open {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub producer_id: i64,
    producer_epoch: i32,
    coordinator_epoch: i32,
    pub idle_ms: i64,
    leader: i32,
}

#[derive(Debug, Default)]
pub struct Search {
    pub found: Vec<Open>,
    /// Says that the user may not read the ACLs, and so cannot know whether some transactions are hidden.
    pub doubt: Option<String>,
}

/// A transaction that certainly hangs. Only `at` makes one.
pub struct Hanging(Open);

/// Among the transactions whose last record is at least `idle` old.
pub async fn find(
    admin: &Admin,
    partitions: &[Partition],
    idle: Duration,
) -> Result<Search, Error> {
    let mut candidates = open_in(admin, partitions).await?;
    candidates.retain(|open| open.idle_ms as u128 >= idle.as_millis());
    confirm(admin, candidates).await
}

/// The transaction that begins at `offset`.
pub async fn at(admin: &Admin, partition: &Partition, offset: i64) -> Result<Hanging, Error> {
    let mut candidates = open_in(admin, std::slice::from_ref(partition)).await?;
    candidates.retain(|open| open.offset == offset);
    if candidates.is_empty() {
        return Err(Error::NotFound(
            "none that is open begins there. See `ottla txn find-hanging`".to_owned(),
        ));
    }

    let mut search = confirm(admin, candidates).await?;
    match (search.found.pop(), search.doubt) {
        (None, _) => Err(Error::Conflict(
            "it does not hang. Abort it by its id, from `ottla txn list`".to_owned(),
        )),
        (Some(_), Some(_)) => Err(Error::NotAllowed(RIGHTS.to_owned())),
        (Some(open), None) => Ok(Hanging(open)),
    }
}

impl Hanging {
    pub fn open(&self) -> &Open {
        &self.0
    }

    /// The marker is sent once: a second one could end the next transaction of the producer.
    pub async fn abort(&self, admin: &Admin) -> Result<(), Error> {
        // The user may have taken a while to confirm.
        let Some(open) = confirm(admin, vec![self.0.clone()]).await?.found.pop() else {
            return Err(Error::Conflict("it does not hang any more".to_owned()));
        };

        let topic = WritableTxnMarkerTopic {
            name: Text::new(&open.topic),
            partition_indexes: vec![open.partition],
        };
        let markers = vec![WritableTxnMarker {
            producer_id: open.producer_id,
            producer_epoch: open.producer_epoch as i16,
            transaction_result: false,
            topics: vec![topic],
            coordinator_epoch: open.coordinator_epoch.max(0),
            ..WritableTxnMarker::default()
        }];
        let response = admin.change(Some(open.leader), &WriteTxnMarkersRequest { markers }).await?;

        let topic = only(only(response.markers)?.topics)?;
        check(only(topic.partitions)?.error_code, None)
    }
}

async fn open_in(admin: &Admin, partitions: &[Partition]) -> Result<Vec<Open>, Error> {
    if let Some(offline) = partitions.iter().find(|partition| partition.leader.is_none()) {
        return Err(Error::Refused {
            code: ErrorCode::LeaderNotAvailable,
            message: Some(offline.name().into()),
        });
    }

    // A partition may have many producers, so those whose last stable offset does not lag are not asked.
    let mut leaders = offsets::by_leader(partitions);
    let ends = offsets::list(admin, &leaders, LATEST, Isolation::ReadUncommitted).await.offsets;
    let stable = offsets::list(admin, &leaders, LATEST, Isolation::ReadCommitted).await.offsets;
    for led in leaders.values_mut() {
        led.retain(|id| stable.get(id).zip(ends.get(id)).is_none_or(|(stable, end)| stable < end));
    }
    ask_leaders(admin, &leaders).await
}

async fn ask_leaders(admin: &Admin, leaders: &ByLeader) -> Result<Vec<Open>, Error> {
    let mut requests = Vec::new();
    for (leader, led) in leaders.iter().filter(|(_, led)| !led.is_empty()) {
        let topics = by_topic(led.iter().map(|(topic, index)| (topic.as_str(), *index)));
        let topics = topics
            .into_iter()
            .map(|(name, partition_indexes)| TopicRequest { name, partition_indexes });
        requests.push((*leader, DescribeProducersRequest { topics: topics.collect() }));
    }

    let mut found = Vec::new();
    for (leader, response) in admin.call_each(requests).await {
        for topic in response?.topics {
            for partition in &topic.partitions {
                check(partition.error_code, None)?;
                let open = partition
                    .active_producers
                    .iter()
                    .filter(|producer| producer.current_txn_start_offset >= 0);
                found.extend(open.map(|producer| Open {
                    topic: topic.name.to_string(),
                    partition: partition.partition_index,
                    offset: producer.current_txn_start_offset,
                    producer_id: producer.producer_id,
                    producer_epoch: producer.producer_epoch,
                    coordinator_epoch: producer.coordinator_epoch,
                    idle_ms: admin.wall_ms().saturating_sub(producer.last_timestamp).max(0),
                    leader,
                }));
            }
        }
    }
    Ok(found)
}

/// No coordinator here knows the transactions of a mirror. They end when their markers are copied.
async fn without_mirrors(admin: &Admin, mut candidates: Vec<Open>) -> Result<Vec<Open>, Error> {
    let mirrored = candidates.iter().filter(|open| is_mirrored_id(ProducerId(open.producer_id)));
    let topics = Vec::from_iter(BTreeSet::from_iter(mirrored.map(|open| open.topic.as_str())));
    let options = options::of_topics(admin, &topics, Some(&[SOURCE])).await?;

    candidates.retain(|open| options.get(&open.topic).is_none_or(|own| !own.contains_key(SOURCE)));
    Ok(candidates)
}

/// Those of `candidates` that no coordinator has, and that are still open after the coordinators were asked.
async fn confirm(admin: &Admin, candidates: Vec<Open>) -> Result<Search, Error> {
    let candidates = without_mirrors(admin, candidates).await?;
    if candidates.is_empty() {
        return Ok(Search::default());
    }
    let unknown = admin.retry(|| unknown_to_coordinators(admin, candidates.clone())).await?;

    let mut leaders = ByLeader::new();
    let mut starts = BTreeSet::new();
    for open in unknown {
        leaders.entry(open.leader).or_default().push((open.topic.clone(), open.partition));
        starts.insert((open.topic, open.partition, open.offset));
    }
    leaders.values_mut().for_each(Vec::dedup);

    let mut found = ask_leaders(admin, &leaders).await?;
    found.retain(|open| starts.contains(&(open.topic.clone(), open.partition, open.offset)));
    if found.is_empty() {
        return Ok(Search::default());
    }

    match visibility::of_transactions(admin).await? {
        Visibility::All => Ok(Search { found, doubt: None }),
        Visibility::Unknown => {
            Ok(Search { found, doubt: Some(format!("these may be running: {RIGHTS}")) })
        }
        Visibility::SomeHidden => Err(Error::NotAllowed(RIGHTS.to_owned())),
    }
}

async fn unknown_to_coordinators(
    admin: &Admin,
    mut candidates: Vec<Open>,
) -> Result<Vec<Open>, Error> {
    let producer_id_filters = candidates.iter().map(|open| open.producer_id).collect();
    let request = ListTransactionsRequest { producer_id_filters, ..Default::default() };

    // A coordinator that moves between two brokers' answers is in neither.
    let before = coordinator_terms(admin).await?;
    let listing = COORDINATORS.list(admin, &request, read_list).await?;
    let has_all = before.iter().all(|term| listing.brokers.contains_key(&term.leader));
    let listed = listing.of_all_brokers()?;
    if !has_all || coordinator_terms(admin).await? != before {
        return Err(Error::refused(ErrorCode::CoordinatorNotAvailable));
    }

    for owner in listed {
        let known = describe(admin, &owner.transactional_id).await?.partitions;
        candidates.retain(|open| {
            let is_in_it =
                known.get(&open.topic).is_some_and(|indexes| indexes.contains(&open.partition));
            !(open.producer_id == owner.producer_id && is_in_it)
        });
    }
    Ok(candidates)
}

/// Who runs the coordinator of one partition of `__transaction_state`.
#[derive(PartialEq)]
struct Term {
    leader: i32,
    epoch: i32,
}

/// It fails unless all active brokers agree on them: a broker that does not know of its term lists nothing for it.
async fn coordinator_terms(admin: &Admin) -> Result<Vec<Term>, Error> {
    let names = [COORDINATORS.topic().to_owned()];
    let mut views = Vec::new();
    for node in cluster::active_ids(admin).await? {
        let topic = only(cluster::metadata(&admin.at(node), Some(&names)).await?.topics)?;
        let terms = topic
            .partitions
            .iter()
            .map(|partition| Term { leader: partition.leader_id, epoch: partition.leader_epoch });
        views.push(Vec::from_iter(terms));
    }

    views.dedup();
    if views.len() == 1 {
        only(views)
    } else {
        Err(Error::refused(ErrorCode::CoordinatorNotAvailable))
    }
}
