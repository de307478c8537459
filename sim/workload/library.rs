//! An application on the library's own clients. It writes records, some of them by way of dead letters, while its
//! `readers` run. When the faults are over, each kind of reader must have got the whole log.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::Offset;
use ottla_base::types::cold::ColdCollect;
use ottla_client::fetch::FetchOptions;
use ottla_client::{CallError, Client};
use ottla_sim_invariants::Invariant::{HealthyWorkDone, LibraryReadsAll, RedrivenOnce};
use ottla_sim_plan::library::{LibraryPlan, PARTITIONS, ReaderKind, SHARE_GROUPS, TOPIC};
use ottla_sim_world::history::HistoryEvent;

use super::queue::requests::Group;
use super::{RETRY, Workload};

mod operator;
mod readers;

const NAME: &str = "library";
/// The client id that has the quota.
const MEMBER: &str = "library-member";
const LETTERS_TOPIC: &str = "dlq.tasks";

/// Values by partition and offset.
type Log = BTreeMap<(u32, i64), Bytes>;

struct Application {
    env: DynEnv,
    workload: Arc<Workload>,
    seen: RefCell<BTreeMap<ReaderKind, Log>>,
    is_done: Cell<bool>,
}

/// Not all futures of the library are `Send`, so the application has local tasks.
pub async fn run(env: DynEnv, workload: Arc<Workload>) {
    let task = madsim::task::spawn_local(async move {
        let application =
            Application { env, workload, seen: RefCell::default(), is_done: Cell::new(false) };
        Box::pin(Rc::new(application).run()).await;
    });
    task.await.expect("nobody aborts it");
}

impl Application {
    async fn run(self: Rc<Self>) {
        self.workload.wait_for_topics(&self.env).await;
        self.insist(async |client| self.prepare(client).await).await;
        let readers = Vec::from_iter(self.plan().readers.iter().map(|plan| {
            madsim::task::spawn_local(Box::pin(readers::run(self.clone(), plan.clone())))
        }));

        self.write_all().await;
        while !self.workload.is_healed() {
            self.env.clock().sleep(RETRY).await;
        }
        self.insist(async |client| operator::set_quota(client, None).await).await;

        // A late write may add a letter at any time, so these are read before the redrive.
        let letters = self.insist(async |client| self.read(client, LETTERS_TOPIC).await).await;
        let log = self
            .insist(async |client| {
                operator::redrive(client.duplicate()).await?;
                self.read(client, TOPIC).await
            })
            .await;
        self.check_redriven(&letters, &log);

        let kinds: BTreeSet<_> =
            self.plan().readers.iter().map(|reader| reader.kind).cold_collect();
        for kind in kinds {
            while !self.insist(async |client| self.has_read(client, kind, &log).await).await {
                self.env.clock().sleep(5 * RETRY).await;
            }
        }

        self.is_done.set(true);
        for reader in readers {
            reader.await.expect("nobody aborts it");
        }
        self.count("library");
    }

    fn plan(&self) -> &LibraryPlan {
        self.workload.plan.library().expect("the role comes from it")
    }

    /// Whether nothing can come between a member and its broker. A tiny window makes a response outlast its lock.
    fn is_calm(&self) -> bool {
        let plan = &self.workload.plan;
        plan.is_fault_free() && plan.voter_changes.is_empty() && plan.link.tiny_window_ppm == 0
    }

    fn count(&self, what: &str) {
        self.workload.add(NAME, HistoryEvent::Compared { action: what.to_string() });
    }

    /// Repeats a step until it succeeds, each time from another broker.
    async fn insist<T>(
        &self,
        step: impl AsyncFn(&mut Client<DynEnv>) -> Result<T, CallError>,
    ) -> T {
        loop {
            match Box::pin(step(&mut self.workload.client(&self.env, NAME))).await {
                Ok(done) => return done,
                Err(error) => self.back_off(&error).await,
            }
        }
    }

    async fn back_off(&self, error: &CallError) {
        self.workload.note(NAME, format!("is told: {error}"));
        self.env.clock().sleep(2 * RETRY).await;
    }

    /// All that is committed.
    async fn read(&self, client: &mut Client<DynEnv>, name: &str) -> Result<Log, CallError> {
        let topic = client.topic(name).await?;
        let mut log = Log::new();
        for partition in 0..topic.leaders.len() as u32 {
            let end = self.workload.queue().committed_end((topic.id, partition as i32));
            let mut at = Offset(0);
            while at.0 < end {
                let batches = client
                    .fetch(&topic, partition, at, &FetchOptions::default())
                    .await?
                    .batches()?;
                at = batches.last().ok_or(CallError::IncompleteResponse)?.next_offset();
                for batch in batches {
                    for record in batch.records(1 << 20) {
                        let record = record?;
                        log.insert(
                            (partition, batch.offset_of(&record).0),
                            record.value.unwrap_or_default(),
                        );
                    }
                }
            }
        }
        Ok(log)
    }

    fn check_redriven(&self, letters: &Log, log: &Log) {
        for letter in letters.values() {
            let places = Vec::from_iter(
                log.iter().filter(|(_, value)| *value == letter).map(|(place, _)| place),
            );
            if places.len() != 1 {
                self.workload
                    .broken(RedrivenOnce, format!("the letter {letter:?} is at {places:?}"));
            }
            self.count("redrive");
        }
    }

    /// Whether these readers have got the whole log. Their group must not have passed a record that they lack.
    async fn has_read(
        &self,
        client: &mut Client<DynEnv>,
        kind: ReaderKind,
        log: &Log,
    ) -> Result<bool, CallError> {
        let mut passed = BTreeMap::new();
        let mut invariant = LibraryReadsAll;
        match kind {
            ReaderKind::Plain => {}
            ReaderKind::Group => {
                let committed = client.committed_offsets(NAME, None).await?;
                passed.extend(committed.into_iter().flat_map(|(_, offsets)| offsets));
            }
            ReaderKind::Share(index) => {
                let mut group = Group { client, id: SHARE_GROUPS[index], topic: TOPIC };
                let offsets = group.offsets(Some((0..PARTITIONS as i32).collect())).await?;
                passed.extend((0..).zip(offsets.into_iter().map(|(start, _)| Offset(start))));
                invariant = HealthyWorkDone;
            }
        }

        let mut seen = self.seen.borrow_mut();
        let seen = seen.entry(kind).or_default();
        for (&(partition, offset), value) in log {
            let place = || format!("offset {offset} of {TOPIC}-{partition}");
            match seen.get(&(partition, offset)) {
                Some(got) if got == value => {}
                Some(got) => self.workload.broken(
                    LibraryReadsAll,
                    format!("{kind:?} got {got:?} at {}, which has {value:?}", place()),
                ),
                None if passed.get(&partition).is_some_and(|end| offset < end.0) => {
                    self.workload.broken(
                        invariant,
                        format!("{kind:?} has passed {}, and never got it", place()),
                    );
                }
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}
