//! The consumers of the application. Each is replaced after some polls, and after an error.

use std::rc::Rc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::Offset;
use ottla_base::types::cold::ColdCollect;
use ottla_client::CallError;
use ottla_client::consumer::{ConsumedRecord, Consumer};
use ottla_client::group::member::GroupConsumer;
use ottla_client::offsets::{PartitionOffsets, Position};
use ottla_client::share::{Acknowledge, ShareConsumer};
use ottla_sim_invariants::Invariant::{HealthyWorkDone, LibraryReadsAll};
use ottla_sim_plan::library::{PARTITIONS, ReaderKind, ReaderPlan, SHARE_GROUPS, TOPIC};

use super::{Application, MEMBER, NAME};

const WAIT: Duration = Duration::from_secs(1);
/// Once the faults are over. A broker that is cut off may answer without an error, so readers are still replaced.
const DRAINING_POLLS: u32 = 12;

struct Reader {
    application: Rc<Application>,
    plan: ReaderPlan,
    /// Of the present consumer.
    polls: u32,
    /// Of a plain one.
    positions: PartitionOffsets,
}

pub(super) async fn run(application: Rc<Application>, plan: ReaderPlan) {
    let positions = (0..PARTITIONS).map(|partition| (partition, Offset(0))).cold_collect();
    let mut reader = Reader { application, plan, polls: 0, positions };
    while !reader.application.is_done.get() {
        reader.polls = 0;
        let ended = match reader.plan.kind {
            ReaderKind::Plain => reader.read_alone().await,
            ReaderKind::Group => reader.read_in_group().await,
            ReaderKind::Share(index) => reader.read_queue(SHARE_GROUPS[index]).await,
        };
        if let Err(error) = ended {
            reader.application.back_off(&error).await;
        }
    }
}

impl Reader {
    /// Pauses, and returns whether the present consumer goes on.
    async fn next_poll(&mut self) -> bool {
        if self.application.workload.is_healed() {
            self.plan = ReaderPlan {
                kind: self.plan.kind,
                count_max: 500,
                pause_ms: 1,
                polls: DRAINING_POLLS,
                cancel_ms: None,
            };
        }
        self.application.env.clock().sleep(Duration::from_millis(self.plan.pause_ms)).await;

        self.polls += 1;
        self.polls <= self.plan.polls && !self.application.is_done.get()
    }

    fn count_max(&self) -> usize {
        self.plan.count_max.max(1)
    }

    /// Returns whether it is new to this kind of reader.
    fn note(&self, read: &ConsumedRecord) -> bool {
        let mut seen = self.application.seen.borrow_mut();
        let value = read.record.value.clone().unwrap_or_default();
        seen.entry(self.plan.kind)
            .or_default()
            .insert((read.partition, read.offset.0), value)
            .is_none()
    }

    async fn read_alone(&mut self) -> Result<(), CallError> {
        let mut consumer =
            Consumer::new(self.application.workload.client(&self.application.env, NAME));
        let topic = consumer.client().topic(TOPIC).await?;
        consumer.assign(vec![(topic, self.positions.clone())]);

        while self.next_poll().await {
            for read in consumer.poll(WAIT, self.count_max()).await? {
                let expected = self.positions.insert(read.partition, read.offset.plus(1));
                // A former leader that has not heard of its successor may send a new consumer back.
                let is_repeated = !self.note(&read) && !self.application.is_calm();
                if expected != Some(read.offset) && !is_repeated {
                    self.application.workload.broken(
                        LibraryReadsAll,
                        format!("a consumer at {expected:?} got {read:?}"),
                    );
                }
            }
        }
        Ok(())
    }

    async fn read_in_group(&mut self) -> Result<(), CallError> {
        let client = self.application.workload.client(&self.application.env, NAME);
        let mut member = GroupConsumer::new(client, NAME, vec![TOPIC.to_owned()], Position::Start);
        while self.next_poll().await {
            for read in member.poll(WAIT, self.count_max()).await? {
                self.note(&read);
            }
        }

        let committed = member.commit().await;
        member.leave().await;
        committed
    }

    async fn read_queue(&mut self, group: &str) -> Result<(), CallError> {
        let client = self.application.workload.client(&self.application.env, MEMBER);
        let mut member = ShareConsumer::new(client, group, &[TOPIC.to_owned()]);

        let mut worked = Ok(());
        while worked.is_ok() && self.next_poll().await {
            worked = self.accept_some(&mut member, group).await;
        }
        worked.and(member.close().await)
    }

    async fn accept_some(
        &self,
        member: &mut ShareConsumer<DynEnv>,
        group: &str,
    ) -> Result<(), CallError> {
        let Application { env, workload, .. } = &*self.application;
        let cancel_ms = self.plan.cancel_ms.filter(|_| self.polls.is_multiple_of(2));
        let records = tokio::select! {
            biased;
            polled = member.poll(WAIT, self.count_max()) => polled?,
            () = env.clock().sleep(Duration::from_millis(cancel_ms.unwrap_or(0))), if cancel_ms.is_some() => return Ok(()),
        };

        for record in &records {
            // An election repeats what was locked, but does not count it.
            let is_repeated = !self.note(&record.consumed) && workload.plan.moves.is_empty();
            if self.application.is_calm() && (is_repeated || record.delivery_count > 1) {
                workload.broken(
                    HealthyWorkDone,
                    format!("without a fault, {group} gets {record:?}; repeated: {is_repeated}"),
                );
            }
            member.acknowledge(record, Acknowledge::Accept);
        }
        member.commit().await
    }
}
