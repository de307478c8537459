//! One transactional id: its producer, and its last transaction.
//!
//! A producer of transaction version 2 gets another epoch with each transaction (KIP-890). So a late
//! request of an earlier transaction is recognized.

use ottla_base::types::{ProducerId, ProducerIdAndEpoch};
use ottla_protocol::error::ErrorCode;

use crate::transaction::{Refusal, TopicPartitions};

/// The last epoch that a producer can get. The one after it is reserved for fencing.
pub const EPOCH_MAX: i16 = i16::MAX - 1;
pub const NO_EPOCH: i16 = -1;
/// Since this transaction version, the end of a transaction raises the epoch.
pub const EPOCHS_RAISED_SINCE: i16 = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    pub state: TransactionState,
    pub producer: ProducerIdAndEpoch,
    /// The producer's id before the last change of the state.
    pub previous_producer_id: Option<ProducerId>,
    /// The next producer id, while a transaction ends that used up the epochs of the current one.
    pub next_producer_id: Option<ProducerId>,
    /// The previous epoch of the producer, if it may still use it after a lost response. It is not in the
    /// log.
    pub last_epoch: i16,
    pub timeout_ms: i32,
    pub partitions: TopicPartitions,
    /// When the transaction began; -1 before the first one.
    pub started_ms: i64,
    pub updated_ms: i64,
    /// The transaction version of the client.
    pub version: i16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransactionState {
    Empty,
    Ongoing,
    PrepareCommit,
    PrepareAbort,
    CompleteCommit,
    CompleteAbort,
}

/// What ends a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndedBy {
    /// The producer, with this transaction version.
    Producer { version: i16 },
    /// The coordinator, after a timeout or for a new producer. The old producer must notice it.
    Coordinator { version: i16, last_epoch: i16 },
}

use TransactionState::{
    CompleteAbort, CompleteCommit, Empty, Ongoing, PrepareAbort, PrepareCommit,
};

impl TransactionState {
    pub const ALL: [TransactionState; 6] =
        [Empty, Ongoing, PrepareCommit, PrepareAbort, CompleteCommit, CompleteAbort];

    /// The number of the state in records.
    pub fn id(self) -> i8 {
        self as i8
    }

    pub fn from_id(id: i8) -> Option<TransactionState> {
        TransactionState::ALL.into_iter().find(|state| state.id() == id)
    }

    pub fn name(self) -> &'static str {
        match self {
            Empty => "Empty",
            Ongoing => "Ongoing",
            PrepareCommit => "PrepareCommit",
            PrepareAbort => "PrepareAbort",
            CompleteCommit => "CompleteCommit",
            CompleteAbort => "CompleteAbort",
        }
    }

    /// Whether the transaction is decided, but not all partitions have their marker.
    pub fn is_prepared(self) -> bool {
        matches!(self, PrepareCommit | PrepareAbort)
    }

    pub fn aborts(self) -> bool {
        matches!(self, PrepareAbort | CompleteAbort)
    }

    /// Whether this state may follow `before`. `None` stands for an id that was never used.
    pub fn follows(self, before: Option<TransactionState>) -> bool {
        let Some(before) = before else { return self == Empty };
        match self {
            Empty => matches!(before, Empty | CompleteCommit | CompleteAbort),
            Ongoing => !before.is_prepared(),
            PrepareCommit | PrepareAbort => before == Ongoing,
            CompleteCommit => before == PrepareCommit,
            // A transaction without partitions needs no markers.
            CompleteAbort => {
                matches!(before, PrepareAbort | Empty | CompleteCommit | CompleteAbort)
            }
        }
    }
}

impl Transaction {
    /// A transactional id that was never used.
    pub fn new(id: ProducerId, timeout_ms: i32, now_ms: i64) -> Transaction {
        Transaction {
            state: Empty,
            producer: ProducerIdAndEpoch { id, epoch: 0 },
            previous_producer_id: Some(id),
            next_producer_id: None,
            last_epoch: NO_EPOCH,
            timeout_ms,
            partitions: TopicPartitions::new(),
            started_ms: -1,
            updated_ms: now_ms,
            version: 0,
        }
    }

    /// The id and epoch for the producer, once the current transaction has ended.
    pub fn next_producer(&self) -> ProducerIdAndEpoch {
        match self.next_producer_id {
            Some(id) => ProducerIdAndEpoch { id, epoch: 0 },
            None => self.producer,
        }
    }

    /// An estimate of its memory, with its share of the nodes of the maps.
    pub fn size_bytes(&self, id: &str) -> usize {
        const ID_BYTES: usize = 300;
        const TOPIC_BYTES: usize = 800;
        const PARTITION_BYTES: usize = 12;
        let topics = self.partitions.values().map(|it| TOPIC_BYTES + PARTITION_BYTES * it.len());
        ID_BYTES + id.len() + topics.sum::<usize>()
    }

    pub fn is_late(&self, now_ms: i64) -> bool {
        self.state == Ongoing && now_ms.saturating_sub(self.started_ms) > i64::from(self.timeout_ms)
    }

    pub fn is_unused_since(&self, before_ms: i64) -> bool {
        let is_over = matches!(self.state, Empty | CompleteCommit | CompleteAbort);
        is_over && self.updated_ms <= before_ms
    }

    pub fn contains(&self, partitions: &TopicPartitions) -> bool {
        let known = |topic: &str| self.partitions.get(topic);
        partitions
            .iter()
            .all(|(topic, requested)| known(topic).is_some_and(|it| requested.is_subset(it)))
    }

    /// The state after InitProducerId. `expected` is the epoch of a producer that continues after an error
    /// (KIP-360).
    pub fn initialized(
        &self,
        expected: Option<i16>,
        spare: Option<ProducerId>,
        timeout_ms: i32,
        now_ms: i64,
    ) -> Result<Transaction, Refusal> {
        assert!(!self.state.is_prepared() && self.state != Ongoing, "its transaction has ended");
        let ProducerIdAndEpoch { id, epoch } = self.producer;
        let (producer, last_epoch) = match expected {
            Some(expected) if expected != epoch && expected != self.last_epoch => {
                return Err(ErrorCode::ProducerFenced.into());
            }
            // A repetition: the producer never got the response.
            Some(expected) if expected != epoch && epoch <= EPOCH_MAX => (self.producer, expected),
            expected => {
                let next = match epoch < EPOCH_MAX {
                    true => ProducerIdAndEpoch { id, epoch: epoch + 1 },
                    false => {
                        let id = spare.ok_or(Refusal::NeedsProducerId)?;
                        ProducerIdAndEpoch { id, epoch: 0 }
                    }
                };
                (next, expected.unwrap_or(NO_EPOCH))
            }
        };
        Ok(Transaction {
            state: Empty,
            producer,
            previous_producer_id: Some(id),
            next_producer_id: None,
            last_epoch,
            timeout_ms,
            partitions: TopicPartitions::new(),
            started_ms: -1,
            updated_ms: now_ms,
            version: self.version,
        })
    }

    pub fn with_partitions(
        &self,
        added: &TopicPartitions,
        version: i16,
        now_ms: i64,
    ) -> Transaction {
        let mut partitions = self.partitions.clone();
        for (topic, added) in added {
            match partitions.get_mut(topic) {
                Some(known) => known.extend(added),
                None => drop(partitions.insert(topic.detach(), added.clone())),
            }
        }
        let started_ms = if self.state == Ongoing { self.started_ms } else { now_ms };
        Transaction {
            state: Ongoing,
            previous_producer_id: Some(self.producer.id),
            partitions,
            started_ms,
            updated_ms: now_ms,
            version,
            ..self.clone()
        }
    }

    /// The state after the decision. A transaction that has not begun ends at once.
    pub fn decided(
        &self,
        aborts: bool,
        by: EndedBy,
        spare: Option<ProducerId>,
        now_ms: i64,
    ) -> Result<Transaction, Refusal> {
        let ProducerIdAndEpoch { id, epoch } = self.producer;
        let (raises_epoch, version, last_epoch) = match by {
            EndedBy::Producer { version } if version < EPOCHS_RAISED_SINCE => {
                (false, version, self.last_epoch)
            }
            EndedBy::Producer { version } => (true, version, epoch),
            EndedBy::Coordinator { version, last_epoch } => (true, version, last_epoch),
        };
        if epoch > EPOCH_MAX {
            // This epoch only fences the last one, and no producer has it.
            return Err(ErrorCode::ProducerFenced.into());
        }
        let is_last = version >= EPOCHS_RAISED_SINCE && epoch >= EPOCH_MAX;
        let next_producer_id = match is_last {
            true => Some(spare.ok_or(Refusal::NeedsProducerId)?),
            false => None,
        };
        let decided = Transaction {
            state: if aborts { PrepareAbort } else { PrepareCommit },
            producer: ProducerIdAndEpoch { id, epoch: epoch + i16::from(raises_epoch) },
            previous_producer_id: Some(id),
            next_producer_id,
            last_epoch,
            started_ms: if self.state == Ongoing { self.started_ms } else { now_ms },
            updated_ms: now_ms,
            version,
            ..self.clone()
        };
        Ok(if self.state == Ongoing { decided } else { decided.ended(now_ms) })
    }

    /// The state when all partitions have their marker.
    pub fn ended(&self, now_ms: i64) -> Transaction {
        assert!(self.state.is_prepared(), "markers follow the decision");
        Transaction {
            state: if self.state.aborts() { CompleteAbort } else { CompleteCommit },
            producer: self.next_producer(),
            previous_producer_id: Some(self.producer.id),
            next_producer_id: None,
            partitions: TopicPartitions::new(),
            updated_ms: now_ms,
            ..self.clone()
        }
    }
}
