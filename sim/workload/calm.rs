//! What clients need for the calm stretch, in which the load goes on after the faults (`run/calm.rs`).
//!
//! The stretch begins when the run is healed. So no client takes a planned turn in it, and those that
//! are no party end as they always do. The others work at a steady pace, and report how they fare.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_client::CallError;
use tokio::sync::watch;

use super::Workload;

/// Between two steps of a client.
pub(super) const PACE: Duration = Duration::from_millis(150);

pub enum News {
    /// The client has done a whole step of its work.
    Advanced,
    /// The client has been told what no client of a healthy cluster is told.
    SetBack(String),
}

impl News {
    /// For a client whose steps never fail in a healthy cluster.
    pub(super) fn of(step: &Result<(), CallError>) -> News {
        step.as_ref().map_or_else(|error| News::SetBack(error.to_string()), |()| News::Advanced)
    }
}

#[derive(Default)]
pub(super) struct Calm {
    has_begun: watch::Sender<bool>,
    has_ended: AtomicBool,
    /// By client, since the last look.
    news: Mutex<BTreeMap<String, News>>,
}

/// What a reader must reach for its next advance: all that was committed at its last one.
#[derive(Default)]
pub(super) struct ReadingGoal(BTreeMap<TopicIdPartition, Offset>);

impl Workload {
    /// Returns false if the stretch has ended already.
    pub fn begin_calm(&self) -> bool {
        self.calm.has_begun.send_replace(true);
        self.is_calm()
    }

    pub fn end_calm(&self) {
        self.calm.has_ended.store(true, Ordering::Relaxed);
    }

    pub fn take_news(&self, client: &str) -> Option<News> {
        self.calm.news.lock().expect("nobody panics with it").remove(client)
    }

    pub(super) fn is_calm(&self) -> bool {
        *self.calm.has_begun.borrow() && !self.calm.has_ended.load(Ordering::Relaxed)
    }

    /// The faults are over, and so is the calm stretch if the run has one.
    pub(super) fn is_load_over(&self) -> bool {
        self.is_healed() && !self.is_calm()
    }

    pub(super) fn report(&self, client: &str, news: News) {
        let all = &mut *self.calm.news.lock().expect("nobody panics with it");
        if self.is_calm() && !matches!(all.get(client), Some(News::SetBack(_))) {
            all.insert(client.to_owned(), news);
        }
    }

    /// A planned pause. From the beginning of a calm stretch on it lasts at most `PACE`.
    pub(super) async fn pause<E: Env>(&self, env: &E, planned: Duration) {
        if self.plan.calm_ms.is_none() || planned <= PACE {
            return env.clock().sleep(planned).await;
        }

        let mut calm = self.calm.has_begun.subscribe();
        let hurried = async {
            // The sender lives as long as the workload.
            let _ = calm.wait_for(|has_begun| *has_begun).await.map(drop);
            env.clock().sleep(PACE).await;
        };
        let _ = env.clock().timeout(planned, hurried).await;
    }
}

impl ReadingGoal {
    /// Returns whether the reader has reached its goal. Then it advances, and gets the next one.
    pub fn on_read(
        &mut self,
        workload: &Workload,
        client: &str,
        positions: &[(TopicIdPartition, Offset)],
    ) -> bool {
        let is_behind = |(id, at): &(_, Offset)| self.0.get(id).is_some_and(|goal| at < goal);
        if positions.iter().any(is_behind) {
            return false;
        }

        let ends = positions.iter().map(|(id, _)| (*id, workload.harness.committed_end(*id)));
        self.0.extend(ends);
        workload.report(client, News::Advanced);
        true
    }
}
