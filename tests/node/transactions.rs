//! Transactions through commits, aborts, timeouts and deaths, by the rules of old clients and of new ones.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::ProducerId;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_offsets_to_txn_request::AddOffsetsToTxnRequest;
use ottla_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
};
use ottla_protocol::messages::describe_producers_request::{
    DescribeProducersRequest, TopicRequest,
};
use ottla_protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::list_transactions_request::ListTransactionsRequest;
use ottla_protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use ottla_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use ottla_protocol::records::build::{BatchOptions, Producer};
use ottla_protocol::wire::Text;

use super::harness::calls::{
    FETCH, batch_of, batches, code, fetch_request, only_partition, produce_request, record,
};
use super::harness::eventually;
use super::harness::node::Node;
use super::harness::wire::Wire;

const OPTIONS: &[(&str, &str)] = &[
    ("offsets.topic.num.partitions", "4"),
    ("transaction.state.log.num.partitions", "4"),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "50"),
];
const GROUP: &str = "readers";
const TIMEOUT_MS: i32 = 60_000;

/// By which rules a producer plays: it announces its partitions, or each transaction has an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rules {
    Old,
    New,
}

/// A transactional producer of one transactional id.
struct Transactional {
    wire: Wire,
    rules: Rules,
    name: Text,
    producer: (i64, i16),
    sequences: BTreeMap<String, i32>,
}

/// Errors after which a client sends the same again.
fn passes(error: ErrorCode) -> bool {
    error.is_retriable() || error == ErrorCode::ConcurrentTransactions
}

/// Sends until the answer is final.
fn until_final(what: &str, mut ask: impl FnMut() -> ErrorCode) -> ErrorCode {
    let mut last = ErrorCode::None;
    eventually(what, || {
        last = ask();
        !passes(last)
    });
    last
}

impl Transactional {
    fn begin(node: &Node, name: &'static str, rules: Rules, timeout_ms: i32) -> Transactional {
        let (wire, name) = (node.connect(), Text::from(name));
        let mut new =
            Transactional { wire, rules, name, producer: (-1, -1), sequences: BTreeMap::new() };
        new.init(timeout_ms);
        new
    }

    fn init(&mut self, timeout_ms: i32) {
        let Transactional { wire, name, .. } = self;
        until_final("a coordinator", || {
            let request = FindCoordinatorRequest {
                key_type: 1,
                coordinator_keys: vec![name.clone()],
                ..FindCoordinatorRequest::default()
            };
            code(wire.call(&request, 4).coordinators[0].error_code)
        });
        let request = InitProducerIdRequest {
            transactional_id: Some(name.clone()),
            transaction_timeout_ms: timeout_ms,
            producer_id: -1,
            producer_epoch: -1,
            ..InitProducerIdRequest::default()
        };
        let producer = &mut self.producer;
        let begun = until_final("a producer id", || {
            let response = wire.call(&request, 4);
            *producer = (response.producer_id, response.producer_epoch);
            code(response.error_code)
        });
        assert_eq!(begun, ErrorCode::None);
        self.sequences.clear();
    }

    fn add(&mut self, topic: &str) -> ErrorCode {
        let (producer_id, producer_epoch) = self.producer;
        let topic = AddPartitionsToTxnTopic { name: Text::new(topic), partitions: vec![0] };
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.name.clone(),
            v3_and_below_producer_id: producer_id,
            v3_and_below_producer_epoch: producer_epoch,
            v3_and_below_topics: vec![topic],
            ..AddPartitionsToTxnRequest::default()
        };
        let wire = &mut self.wire;
        until_final("the partition is added", || {
            let response = wire.call(&request, 3);
            let topic = &response.results_by_topic_v3_and_below[0];
            code(topic.results_by_partition[0].partition_error_code)
        })
    }

    fn produce(&mut self, topic: &str, values: &[&str]) -> ErrorCode {
        if self.rules == Rules::Old {
            let added = self.add(topic);
            if added != ErrorCode::None {
                return added;
            }
        }
        self.produce_unannounced(topic, values)
    }

    fn produce_unannounced(&mut self, topic: &str, values: &[&str]) -> ErrorCode {
        let (id, epoch) = self.producer;
        let sequence = self.sequences.entry(topic.to_owned()).or_default();
        let options = BatchOptions {
            producer: Some(Producer { id: ProducerId(id), epoch, base_sequence: *sequence }),
            transactional: true,
            ..BatchOptions::default()
        };
        let records = batch_of(options, values.iter().map(|value| record(value)));
        let mut request = produce_request(topic, 0, records, -1);
        request.transactional_id = Some(self.name.clone());
        let (wire, version) = (&mut self.wire, if self.rules == Rules::Old { 11 } else { 12 });
        let produced = until_final("the records are taken", || {
            let response = wire.call(&request, version);
            code(response.responses[0].partition_responses[0].error_code)
        });
        *sequence += if produced == ErrorCode::None { values.len() as i32 } else { 0 };
        produced
    }

    /// Offsets for `GROUP`.
    fn commit_offset(&mut self, topic: &str, offset: i64) -> ErrorCode {
        let (producer_id, producer_epoch) = self.producer;
        let (transactional_id, group_id) = (self.name.clone(), Text::from(GROUP));
        if self.rules == Rules::Old {
            let request = AddOffsetsToTxnRequest {
                transactional_id: transactional_id.clone(),
                producer_id,
                producer_epoch,
                group_id: group_id.clone(),
            };
            let wire = &mut self.wire;
            let added =
                until_final("the group is added", || code(wire.call(&request, 3).error_code));
            assert_eq!(added, ErrorCode::None);
        }
        let partition =
            TxnOffsetCommitRequestPartition { committed_offset: offset, ..Default::default() };
        let topic = TxnOffsetCommitRequestTopic {
            name: Text::new(topic),
            partitions: vec![partition],
            ..TxnOffsetCommitRequestTopic::default()
        };
        let request = TxnOffsetCommitRequest {
            transactional_id,
            group_id,
            producer_id,
            producer_epoch,
            topics: vec![topic],
            ..TxnOffsetCommitRequest::default()
        };
        let (wire, version) = (&mut self.wire, if self.rules == Rules::Old { 3 } else { 5 });
        until_final("the offsets are taken", || {
            code(wire.call(&request, version).topics[0].partitions[0].error_code)
        })
    }

    /// Does not wait for the markers.
    fn end(&mut self, commits: bool) -> ErrorCode {
        let (producer_id, producer_epoch) = self.producer;
        let request = EndTxnRequest {
            transactional_id: self.name.clone(),
            producer_id,
            producer_epoch,
            committed: commits,
        };
        let response = self.wire.call(&request, if self.rules == Rules::Old { 4 } else { 5 });
        if response.error_code == 0 && self.rules == Rules::New {
            self.producer = (response.producer_id, response.producer_epoch);
            self.sequences.clear();
        }
        code(response.error_code)
    }
}

impl Wire {
    /// What a consumer of committed records sees, up to the last stable offset, and that offset.
    fn read_committed(&mut self, topic: &str) -> (Vec<String>, i64) {
        let (mut values, mut from) = (vec![], 0);
        let mut aborted = BTreeSet::new();
        loop {
            let mut request = fetch_request(topic, from);
            request.isolation_level = 1;
            let read = only_partition(self.call(&request, FETCH));
            assert_eq!(code(read.error_code), ErrorCode::None);
            let found = batches(&read.records);
            let Some(last) = found.last() else { return (values, read.last_stable_offset) };
            from = last.next_offset().0;
            let mut begun = read.aborted_transactions.expect("a list for who asks for it");
            for batch in &found {
                begun.retain(|txn| {
                    let is_later = txn.first_offset > batch.last_offset().0;
                    if !is_later {
                        aborted.insert(txn.producer_id);
                    }
                    is_later
                });
                let producer = batch.producer_id().map(|id| id.0);
                if batch.is_control() {
                    aborted.remove(&producer.unwrap());
                } else if !(batch.is_transactional() && aborted.contains(&producer.unwrap())) {
                    values.extend(super::harness::calls::values_of(std::slice::from_ref(batch)));
                }
            }
        }
    }

    fn fetch_offset(&mut self, topic: &str, require_stable: bool) -> Result<i64, ErrorCode> {
        let topic = OffsetFetchRequestTopics {
            name: Text::new(topic),
            partition_indexes: vec![0],
            ..OffsetFetchRequestTopics::default()
        };
        let group = OffsetFetchRequestGroup {
            group_id: Text::from(GROUP),
            topics: Some(vec![topic]),
            ..OffsetFetchRequestGroup::default()
        };
        let request = OffsetFetchRequest {
            groups: vec![group],
            require_stable,
            ..OffsetFetchRequest::default()
        };
        let group = self.call(&request, 9).groups.remove(0);
        let partition = group.topics.first().map(|topic| topic.partitions[0].clone());
        let failed = partition.as_ref().map_or(group.error_code, |it| it.error_code);
        match code(failed.max(group.error_code)) {
            ErrorCode::None => Ok(partition.unwrap().committed_offset),
            error => Err(error),
        }
    }

    fn find_group(&mut self) {
        eventually("the group has a coordinator", || {
            let request = FindCoordinatorRequest {
                coordinator_keys: vec![Text::from(GROUP)],
                ..FindCoordinatorRequest::default()
            };
            self.call(&request, 4).coordinators[0].error_code == 0
                && self.fetch_offset("in", false).is_ok()
        });
    }
}

#[test]
fn committed_records_are_read_and_aborted_ones_are_not() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), OPTIONS);
    let mut wire = node.connect();
    for (topic, rules) in [("old", Rules::Old), ("new", Rules::New)] {
        wire.create(topic, 1, &[]);
        let mut producer = Transactional::begin(&node, topic, rules, TIMEOUT_MS);
        for (round, commits) in [true, false, true, false, false, true].into_iter().enumerate() {
            let value = format!("{round} {commits}");
            assert_eq!(producer.produce(topic, &[&value, &value]), ErrorCode::None);
            assert_eq!(producer.produce(topic, &[&value]), ErrorCode::None);
            let first = 4 * round as i64;
            assert_eq!(wire.read_committed(topic).1, first, "an open transaction is not stable");
            assert_eq!(producer.end(commits), ErrorCode::None);
            eventually("the marker is there", || wire.read_committed(topic).1 == first + 4);
        }
        let committed: Vec<String> =
            [0, 0, 0, 2, 2, 2, 5, 5, 5].map(|round| format!("{round} true")).into();
        assert_eq!(wire.read_committed(topic).0, committed);
        assert_eq!(wire.read_all(topic).len(), 18 + 6, "others read all, markers included");
    }
    node.stop().unwrap();
}

#[test]
fn who_takes_too_long_or_has_a_successor_is_fenced() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), OPTIONS);
    let mut wire = node.connect();
    wire.create("t", 1, &[]);
    for (name, rules) in [("old", Rules::Old), ("new", Rules::New)] {
        // On a slow disk, a short transaction times out before its first record is written.
        let with_record = [100, 1000, 20_000].into_iter().find_map(|timeout_ms| {
            let mut producer = Transactional::begin(&node, name, rules, timeout_ms);
            (producer.produce("t", &["slow"]) == ErrorCode::None).then_some(producer)
        });
        let mut slow = with_record.expect("a record is written in time");

        eventually("it is aborted", || wire.read_committed("t").1 == wire.list_offset("t", -1).1);
        let late = until_final("the abort is complete", || slow.end(false));
        match rules {
            Rules::Old => assert_eq!(late, ErrorCode::ProducerFenced),
            Rules::New => assert_eq!(late, ErrorCode::None, "it goes on with the next epoch"),
        }
        let mut first = Transactional::begin(&node, name, rules, TIMEOUT_MS);
        assert_eq!(first.produce("t", &["first"]), ErrorCode::None);
        let mut second = Transactional::begin(&node, name, rules, TIMEOUT_MS);
        assert_eq!(first.produce_unannounced("t", &["late"]), ErrorCode::InvalidProducerEpoch);
        assert_eq!(first.end(true), ErrorCode::ProducerFenced);
        assert_eq!(second.produce("t", &["second"]), ErrorCode::None);
        assert_eq!(second.end(true), ErrorCode::None);
    }
    eventually("both are committed", || wire.read_committed("t").0 == ["second", "second"]);
    node.stop().unwrap();
}

#[test]
fn records_that_no_transaction_has_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), OPTIONS);
    node.connect().create("t", 1, &[]);
    let mut producer = Transactional::begin(&node, "p", Rules::Old, TIMEOUT_MS);
    assert_eq!(producer.produce_unannounced("t", &["x"]), ErrorCode::TransactionAbortable);
    let (id, epoch) = producer.producer;
    producer.producer = (id + 1, epoch);
    assert_eq!(producer.produce_unannounced("t", &["x"]), ErrorCode::InvalidProducerIdMapping);
    producer.producer = (id, epoch + 1);
    assert_eq!(producer.produce_unannounced("t", &["x"]), ErrorCode::InvalidProducerEpoch);
    node.stop().unwrap();
}

#[test]
fn operators_see_open_transactions() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), OPTIONS);
    let mut wire = node.connect();
    wire.create("t", 1, &[]);
    let mut producer = Transactional::begin(&node, "p", Rules::New, TIMEOUT_MS);
    producer.produce("t", &["x"]);
    let request = DescribeTransactionsRequest { transactional_ids: vec![Text::from("p")] };
    let described = wire.call(&request, 0).transaction_states.remove(0);
    assert_eq!((&*described.transaction_state, &*described.topics[0].topic), ("Ongoing", "t"));
    let mut list = |pattern: &'static str| {
        let transactional_id_pattern = Some(Text::from(pattern));
        let request = ListTransactionsRequest {
            duration_filter: -1,
            transactional_id_pattern,
            ..ListTransactionsRequest::default()
        };
        let listed = wire.call(&request, 2);
        (code(listed.error_code), listed.transaction_states.len())
    };
    assert_eq!(list("[a-p]"), (ErrorCode::None, 1));
    assert_eq!(list("[a-o]"), (ErrorCode::None, 0));
    assert_eq!(list("[a"), (ErrorCode::InvalidRegularExpression, 0));
    let topic = TopicRequest { name: Text::from("t"), partition_indexes: vec![0] };
    let described = wire.call(&DescribeProducersRequest { topics: vec![topic] }, 0);
    let producers = &described.topics[0].partitions[0].active_producers;
    assert_eq!((producers.len(), producers[0].current_txn_start_offset), (1, 0));
    node.stop().unwrap();
}

/// The node dies as soon as the answer is there: all partitions learn the decision from the next one.
#[test]
fn a_decided_transaction_survives_the_death_of_its_coordinator() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), OPTIONS);
    node.connect().create("a", 1, &[]);
    node.connect().create("b", 1, &[]);
    let mut committed = vec![];
    for round in 0..6 {
        let rules = if round % 2 == 0 { Rules::New } else { Rules::Old };
        let mut producer = Transactional::begin(&node, "p", rules, TIMEOUT_MS);
        let (value, commits) = (round.to_string(), round % 3 != 0);
        assert_eq!(producer.produce("a", &[&value]), ErrorCode::None);
        assert_eq!(producer.produce("b", &[&value]), ErrorCode::None);
        assert_eq!(producer.end(commits), ErrorCode::None);
        committed.extend(commits.then_some(value));
        node.kill();
        node = Node::start(dir.path(), OPTIONS);
        let mut wire = node.connect();
        for topic in ["a", "b"] {
            eventually("the transaction has ended", || {
                let end = wire.list_offset(topic, -1).1;
                wire.read_committed(topic) == (committed.clone(), end)
            });
        }
    }
    node.stop().unwrap();
}

/// Reads numbers, writes them elsewhere, and commits in one transaction how far it read. Whatever is aborted,
/// and whenever the node dies, the output has each input once.
#[test]
fn what_is_read_and_written_in_transactions_is_there_exactly_once() {
    const COUNT: usize = 60;
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), OPTIONS);
    let mut wire = node.connect();
    wire.create("in", 1, &[]);
    wire.create("out", 1, &[]);
    let input: Vec<String> = (0..COUNT).map(|n| n.to_string()).collect();
    for value in &input {
        wire.append("in", &[value]);
    }
    for (attempt, rules) in [Rules::New, Rules::Old].into_iter().cycle().enumerate() {
        wire = node.connect();
        wire.find_group();
        let mut worker = Transactional::begin(&node, "worker", rules, TIMEOUT_MS);
        let mut from = 0;
        eventually("the offset is stable", || match wire.fetch_offset("in", true) {
            Ok(offset) => {
                from = offset.max(0) as usize;
                true
            }
            Err(error) => {
                assert_eq!(error, ErrorCode::UnstableOffsetCommit);
                false
            }
        });
        if from == COUNT {
            break;
        }
        for (step, value) in input.iter().enumerate().skip(from).take(7) {
            assert_eq!(worker.produce("out", &[value]), ErrorCode::None);
            assert_eq!(worker.commit_offset("in", step as i64 + 1), ErrorCode::None);
            if step % 5 == 4 && attempt % 3 == 0 {
                // Dies within a transaction.
                break;
            }
            assert_eq!(worker.end(true), ErrorCode::None);
        }
        if attempt % 2 == 0 {
            node.kill();
            node = Node::start(dir.path(), OPTIONS);
        }
    }

    // The marker of the output may follow that of the offsets.
    eventually("all is stable", || wire.read_committed("out").1 == wire.list_offset("out", -1).1);
    assert_eq!(wire.read_committed("out").0, input);
    node.stop().unwrap();
}
