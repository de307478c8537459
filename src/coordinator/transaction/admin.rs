//! Requests of operators: list and describe transactions.

use ottla_base::types::ProducerId;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_transactions_response::{
    TopicData, TransactionState as Described,
};
use ottla_protocol::messages::list_transactions_response::TransactionState as Listed;
use ottla_protocol::wire::Text;

use crate::transaction::Transactions;
use crate::transaction::state::{Transaction, TransactionState};

/// State names that Kafka also accepts. No transaction stays in these states.
const PASSING_STATES: [&str; 2] = ["Dead", "PrepareEpochFence"];

/// Which transactions are listed: those that meet all conditions.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// Empty: any.
    pub states: Vec<Text>,
    pub producers: Vec<ProducerId>,
    /// Only transactions that are open for longer than this.
    pub duration_ms: Option<i64>,
}

impl Filter {
    pub fn unknown_states(&self) -> Vec<Text> {
        let known = |name: &str| {
            TransactionState::ALL.iter().any(|state| state.name() == name)
                || PASSING_STATES.contains(&name)
        };
        self.states.iter().filter(|name| !known(name)).cloned().collect()
    }

    fn matches(&self, transaction: &Transaction, now_ms: i64) -> bool {
        let Transaction { state, producer, started_ms, .. } = transaction;
        let open_ms = now_ms.saturating_sub(*started_ms);
        (self.states.is_empty() || self.states.iter().any(|name| *name == *state.name()))
            && (self.producers.is_empty() || self.producers.contains(&producer.id))
            && self.duration_ms.is_none_or(|duration_ms| open_ms > duration_ms)
    }
}

impl Transactions {
    pub fn describe(&self, id: &Text) -> Described {
        let Some(known) = self.by_id.get(id) else {
            return Described {
                error_code: ErrorCode::TransactionalIdNotFound.code(),
                transactional_id: id.clone(),
                ..Described::default()
            };
        };
        let topics = known.partitions.iter().map(|(topic, partitions)| TopicData {
            topic: topic.clone(),
            partitions: partitions.iter().copied().collect(),
        });
        Described {
            error_code: ErrorCode::None.code(),
            transactional_id: id.clone(),
            transaction_state: Text::from(known.state.name()),
            transaction_timeout_ms: known.timeout_ms,
            transaction_start_time_ms: known.started_ms,
            producer_id: known.producer.id.0,
            producer_epoch: known.producer.epoch,
            topics: topics.collect(),
        }
    }

    pub fn list(&self, filter: &Filter, now_ms: i64) -> Vec<Listed> {
        let found = self.by_id.iter().filter(|(_, it)| filter.matches(it, now_ms));
        let listed = found.map(|(id, it)| Listed {
            transactional_id: id.clone(),
            producer_id: it.producer.id.0,
            transaction_state: Text::from(it.state.name()),
        });
        listed.collect()
    }
}
