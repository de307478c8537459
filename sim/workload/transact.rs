//! Transactional producers: some write into several partitions, and others copy what those have committed
//! and commit their offsets with it. Some share a transactional id, and fence one another. They forget who
//! they are, leave transactions open, and ask for a commit without waiting for the answer.
//!
//! Their topics have nothing but transactions. `check/history/transactions.rs` knows what must become of them.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::{CallError, Client};
use ottla_protocol::error::ErrorCode;
use ottla_sim_plan::Plan;
use ottla_sim_plan::clients::{
    TRANSACTION_PARTITIONS as PARTITIONS, TransactionEnd, TransactionPlan, TransactorPlan,
};

use self::producer::{TransactionalProducer, Written};
use super::calm::{News, PACE};
use super::{RETRY, Workload};

mod balances;
mod copy;
mod fatal;
mod membership;
pub(super) mod producer;
pub mod read;

/// A producer that was fenced leaves its id to the others for so long.
const FENCED_PAUSE: Duration = Duration::from_secs(2);

/// A calm stretch waits for the end of a transaction with this timeout.
const SHORT_TIMEOUT_MS: i32 = 1000;

/// Records are numbered by process, each from a multiple of this on.
const RECORDS_MAX: u64 = 1 << 32;

/// The records of the last transaction, which must be committed, in each partition.
const LAST_RECORDS: u32 = 1;

/// Of a recorded history, too, whose topics have other names each time.
fn of_run(plan: &Plan, what: &str) -> String {
    format!("{what}-{}", plan.topics[0].name)
}

pub fn originals(plan: &Plan) -> String {
    of_run(plan, "payments")
}

pub fn copies(plan: &Plan) -> String {
    of_run(plan, "receipts")
}

/// Whose offsets the copying producers commit.
pub fn group(plan: &Plan) -> String {
    of_run(plan, "copying")
}

pub fn transactional_id(plan: &Plan, transactor: &TransactorPlan) -> String {
    let work = if transactor.copies { "copy" } else { "write" };
    of_run(plan, &format!("{work}-{}", transactor.id))
}

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, index: usize) {
    workload.wait_for_topics(env).await;
    let plan = &workload.plan;
    let ours = &plan.transactors[index];
    let mut client = workload.client(env, name);
    let balances = balances::topic(plan).map(|topic| (topic, 1, &ours.balance_configs));
    let others = [originals(plan), copies(plan)].map(|topic| (topic, PARTITIONS, &ours.configs));
    for (topic, partitions, configs) in balances.into_iter().chain(others) {
        while let Err(error) = create(&mut client, &topic, partitions, configs).await {
            workload.note(name, format!("cannot create {topic}: {error}"));
            env.clock().sleep(RETRY).await;
        }
    }
    let mut transactor = Transactor {
        env,
        workload,
        name,
        ours,
        producer: TransactionalProducer::of_transactor(env, workload, name, ours),
        records: index as u64 * RECORDS_MAX,
    };
    match ours.copies {
        true => copy::run(&mut transactor, index).await,
        false => transactor.write().await,
    }
}

async fn create<E: Env>(
    client: &mut Client<E>,
    topic: &str,
    partitions: u32,
    configs: &BTreeMap<String, String>,
) -> Result<(), CallError> {
    let configs: Vec<_> = configs.iter().map(|(name, value)| (&name[..], &value[..])).collect();
    match client.create_topic(topic, partitions as i32, &configs).await {
        Ok(_) | Err(CallError::ErrorResponse { code: ErrorCode::TopicAlreadyExists }) => Ok(()),
        Err(error) => Err(error),
    }
}

struct Transactor<'a, E: Env> {
    env: &'a E,
    workload: &'a Workload,
    name: &'a str,
    ours: &'a TransactorPlan,
    producer: TransactionalProducer<'a, E>,
    /// The number of the next one.
    records: u64,
}

impl<'a, E: Env> Transactor<'a, E> {
    async fn write(&mut self) {
        let topic = originals(&self.workload.plan);
        for planned in &self.ours.transactions {
            self.sleep_ms(planned.after_ms).await;
            if self.workload.is_healed() {
                break;
            }
            let written = self.draw(&topic, planned);
            if let Err(code) = self.transact(&written, None, planned).await {
                self.recover(code).await;
            }
        }
        while !self.workload.is_healed() {
            self.env.clock().sleep(RETRY).await;
        }
        // What is still open has no successor, and must end by its timeout. All is well, so one more
        // transaction must be committed. A calm stretch does not wait for a long timeout.
        if !(self.workload.is_calm() && self.is_successor()) {
            self.producer.rename(&of_run(&self.workload.plan, self.name));
        }
        loop {
            let batches = (0..PARTITIONS).map(|partition| (partition, LAST_RECORDS)).collect();
            let planned = TransactionPlan { batches, ..TransactionPlan::default() };
            let written = self.draw(&topic, &planned);
            match self.transact(&written, None, &planned).await {
                Ok(()) if self.workload.is_calm() => {
                    self.workload.report(self.name, News::Advanced);
                    self.env.clock().sleep(PACE).await;
                }
                Ok(()) => return,
                Err(code) => self.recover(code).await,
            }
        }
    }

    /// Whether it is the first with its transactional id, and one of them has a long timeout.
    fn is_successor(&self) -> bool {
        let all = self.workload.plan.transactors.iter();
        let mut rivals = all.filter(|other| !other.copies && other.id == self.ours.id);
        rivals.clone().any(|rival| rival.timeout_ms > SHORT_TIMEOUT_MS)
            && rivals.next().is_some_and(|first| std::ptr::eq(first, self.ours))
    }

    fn draw<'t>(&mut self, topic: &'t str, planned: &TransactionPlan) -> Vec<Written<'t>> {
        let batches = planned.batches.iter();
        let written = batches.map(|&(partition, count)| {
            let records = self.next_records(count as usize);
            Written { topic, partition, records, copied: vec![] }
        });
        written.collect()
    }

    fn next_records(&mut self, count: usize) -> Vec<u64> {
        let first = self.records;
        self.records += count as u64;
        (first..self.records).collect()
    }

    /// One transaction. `Err` if it was not committed although it should be.
    async fn transact(
        &mut self,
        written: &[Written<'_>],
        offsets: Option<&copy::Offsets>,
        planned: &TransactionPlan,
    ) -> Result<(), ErrorCode> {
        if !self.producer.is_ready() {
            self.producer.init().await?;
        }
        if let Err(code) = self.fill(written, offsets, planned).await {
            // The brokers may have aborted it already. Then this gives the next epoch.
            let _ = self.producer.end(false, u32::MAX).await;
            return Err(code);
        }
        if planned.repeats_previous {
            self.producer.repeat_previous().await;
        }
        self.sleep_ms(planned.open_ms).await;
        match planned.end {
            TransactionEnd::Commit => self.producer.end(true, u32::MAX).await,
            TransactionEnd::Abort => self.producer.end(false, u32::MAX).await,
            TransactionEnd::CommitUnheard => {
                let _ = self.producer.end(true, 1).await;
                self.producer.restart();
                Ok(())
            }
            TransactionEnd::Restart => {
                self.producer.abandon();
                Ok(())
            }
        }
    }

    async fn fill(
        &mut self,
        written: &[Written<'_>],
        offsets: Option<&copy::Offsets>,
        planned: &TransactionPlan,
    ) -> Result<(), ErrorCode> {
        let may_commit =
            matches!(planned.end, TransactionEnd::Commit | TransactionEnd::CommitUnheard);
        for written in written {
            self.producer.write(written, may_commit).await?;
        }
        if let Some(topic) = balances::topic(&self.workload.plan) {
            for update in &planned.updates {
                let records = balances::records(update, may_commit, self.env.clock().wall_ms());
                self.producer.write_unrecorded(&topic, 0, records).await?;
            }
        }
        match offsets {
            Some(copy::Offsets { group, topic, next, committer }) => {
                self.producer.commit_offsets(group, committer, topic, next).await
            }
            None => Ok(()),
        }
    }

    /// After an error. Whoever was fenced waits, or two of them would only fence each other.
    async fn recover(&mut self, code: ErrorCode) {
        self.workload.note(self.name, format!("gives a transaction up: {code}"));
        let pause = if self.producer.is_ready() { RETRY } else { FENCED_PAUSE };
        self.workload.pause(self.env, pause).await;
    }

    /// Until all faults are over at most.
    async fn sleep_ms(&self, ms: u64) {
        let clock = self.env.clock();
        let until = clock.now().after(Duration::from_millis(ms));
        while clock.now() < until && !self.workload.is_healed() {
            clock.sleep_until(until.min(clock.now().after(RETRY))).await;
        }
    }
}
