//! The task of a share partition. It loads the window, and serves it until the leadership ends, the state is
//! reset, or the group has no session on this broker.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::probe::ShareEvent;
use ottla_base::limits::bound::Bound;
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_config::values::share::OffsetReset;
use ottla_coordinator::delivery::stored::StoredState;
use ottla_coordinator::delivery::window::{Rules, Window};
use ottla_coordinator::share::ShareKey;
use ottla_coordinator::share::state::Epochs;
use ottla_protocol::error::ErrorCode;
use ottla_storage::partition::Partition;
use ottla_storage::partition::list_offsets::ListOffsetsParams;
use tracing::{info, warn};

use super::dead_letters::LetterWriter;
use super::{GroupOptions, Inactive, SharePartition, probes};
use crate::coordination::share_state::calls::{Read, Write};
use crate::coordination::share_state::{read, write};
use crate::queues::Queues;
use crate::to_code::ToCode;

const RETRY: Duration = Duration::from_millis(100);
const LETTER_RETRY: Duration = Duration::from_secs(1);

pub(super) struct Task {
    pub queues: Arc<Queues>,
    pub share: Arc<SharePartition>,
    pub topic: String,
}

pub(super) async fn run(task: Task, load: Arc<()>) {
    let serving = async {
        let epochs = Box::pin(task.load()).await?;
        drop(load);
        tokio::select! {
            biased;
            ended = task.write_changes(epochs) => ended,
            ended = task.write_letters() => ended,
        }
    };
    let Err(why) = tokio::select! {
        biased;
        ended = serving => ended,
        ended = task.check() => ended,
    };
    task.queues.share_partitions().remove(&task.share, why);
    task.share.lock().losses.flush();
}

impl Task {
    pub fn partition(&self) -> Result<Arc<Partition>, ErrorCode> {
        let image = self.queues.cluster.image();
        let topic = image.topic_by_id(self.share.key.topic).ok_or(ErrorCode::UnknownTopicId)?;
        self.queues.storage.partition(topic, self.share.key.partition).map_err(|it| it.to_code())
    }

    fn options(&self) -> GroupOptions {
        GroupOptions::of(&self.queues, &self.share.key.group)
    }

    async fn load(&self) -> Result<Epochs, Inactive> {
        let (key, leader) = (&self.share.key, self.share.epoch.0);
        let reading =
            || read(&self.queues.coordinators, (key.clone(), Read { leader_epoch: leader }));
        let (state, mut stored) = self.retry("read its state", reading).await?;
        let epochs = Epochs { state, leader };
        if stored.start() < 0 {
            let start = self.retry("choose its start offset", || self.choose_start()).await?;
            stored = StoredState::new(start, 0);
            // Otherwise the next leader would choose again, and skip what has come since.
            self.write(epochs, &stored).await?;
        }
        let window = Window::load(&stored, &self.options().rules, self.queues.env().clock().now());
        let has_delays = window.delayed_count() > 0;
        self.share.set_window(Ok(window));
        if has_delays {
            self.share.check_due.notify_one();
        }
        let loaded = || ShareEvent::Loaded { state_epoch: state, state: probes::state(&stored) };
        self.share.report(self.queues.env(), loaded);
        Ok(epochs)
    }

    async fn choose_start(&self) -> Result<i64, ErrorCode> {
        let params = ListOffsetsParams {
            current_epoch: self.share.latest_epoch(),
            leader_only: true,
            from_consumer: true,
            read_committed: false,
        };
        let partition = self.partition()?;
        let tiering = &self.queues.tiering;
        let latest = partition.latest_offset(params);
        let found = match self.options().config.offset_reset {
            OffsetReset::Earliest => tiering.earliest_offset(&partition, params).await,
            OffsetReset::Latest => latest,
            OffsetReset::ByDuration(age) => {
                let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
                let since_ms = self.queues.env().clock().wall_ms().saturating_sub(age_ms).max(0);
                tiering
                    .offset_by_time(&partition, Some(since_ms), params, tiering.search_deadline())
                    .await
                    .transpose()
                    .unwrap_or(latest)
            }
        };
        found.map(|it| it.offset.0).map_err(|error| error.to_code())
    }

    /// One write is under way at a time, and the next one has all that has changed meanwhile.
    async fn write_changes(&self, epochs: Epochs) -> Result<Infallible, Inactive> {
        loop {
            let begun = self.share.lock().window.as_mut().ok().and_then(Window::begin_write);
            let Some(changes) = begun else {
                self.share.write_due.notified().await;
                continue;
            };
            self.write(epochs, &changes).await?;
            let written = || ShareEvent::Written { state: probes::state(&changes) };
            self.share.report(self.queues.env(), written);
            self.share.change(&self.options().rules, Window::on_written)?;
        }
    }

    async fn write(&self, epochs: Epochs, changes: &StoredState) -> Result<(), Inactive> {
        let item = || (self.share.key.clone(), Write { epochs, changes: changes.clone() });
        self.retry("write its state", || write(&self.queues.coordinators, item())).await
    }

    /// Gives up only if the window can never be used again.
    async fn retry<T, F: Future<Output = Result<T, ErrorCode>>>(
        &self,
        what: &str,
        attempt: impl Fn() -> F,
    ) -> Result<T, Inactive> {
        let (clock, mut warning) = (self.queues.env().clock(), RetryWarning::default());
        loop {
            let code = match attempt().await {
                Ok(output) => return Ok(output),
                Err(ErrorCode::FencedLeaderEpoch) => return Err(Inactive::NotLeader),
                Err(ErrorCode::FencedStateEpoch) => return Err(Inactive::Replaced),
                Err(ErrorCode::InvalidRequest) => return Err(Inactive::NoState),
                Err(code) => code,
            };
            self.check_leader()?;
            if warning.on_failure(clock.now()).is_some() {
                let (ShareKey { group, partition, .. }, topic) = (&self.share.key, &self.topic);
                warn!(
                    %group,
                    topic,
                    partition,
                    %code,
                    "a share group waits: it cannot {what}"
                );
            }
            clock.sleep(RETRY).await;
        }
    }

    async fn write_letters(&self) -> Result<Infallible, Inactive> {
        let (ShareKey { group, partition, .. }, topic) = (&self.share.key, &self.topic);
        let (clock, mut warning) = (self.queues.env().clock(), RetryWarning::default());
        let mut writer = LetterWriter::new(self);
        loop {
            let due = self.share.view(|window| Vec::from_iter(window.due_letters()))?;
            let Some(offset) = due.first().map(|it| it.offsets.start) else {
                writer.on_idle();
                self.share.letters_due.notified().await;
                continue;
            };
            let GroupOptions { config, rules } = self.options();
            let Some(to) = &config.dead_letter_topic else {
                self.share.change(&rules, Window::drop_due_letters)?;
                continue;
            };
            match Box::pin(writer.write(to, &config, due)).await {
                Ok(done) => {
                    let archive =
                        |it: &mut Window| done.iter().for_each(|x| it.on_letters_written(x));
                    self.share.change(&rules, archive)?;
                    if warning.on_success() {
                        info!(
                            %group,
                            topic,
                            partition,
                            "no record waits for its dead letter"
                        );
                    }
                }
                Err(error) => {
                    if warning.on_failure(clock.now()).is_some() {
                        warn!(
                            %group, topic, partition, offset, to, %error,
                            "a record waits for its dead letter"
                        );
                    }
                    clock.sleep(LETTER_RETRY).await;
                }
            }
        }
    }

    /// Ends the locks that run out, and returns when the share partition is of no more use.
    async fn check(&self) -> Result<Infallible, Inactive> {
        let clock = self.queues.env().clock();
        let interval = self.queues.env().duration(Bound::SharePartitionCheck);
        let mut interval_end = clock.now().after(interval);
        loop {
            self.check_leader()?;
            let rules = self.options().rules;
            self.remove_if_unused(&rules)?;
            let now = clock.now();
            // Both fail only while the state is being loaded.
            let _ = self.share.change(&rules, |window| window.on_time(&rules, now));
            if now >= interval_end {
                let _ = self.share.change(&rules, Window::request_write);
                self.share.lock().losses.on_check();
                interval_end = now.after(interval);
            }
            let checks_at = {
                let mut state = self.share.lock();
                let deadline =
                    state.window.as_ref().ok().and_then(|window| window.next_deadline(&rules));
                state.checks_at = deadline.map_or(interval_end, |at| at.min(interval_end));
                state.checks_at
            };
            tokio::select! {
                biased;
                () = self.share.check_due.notified() => {}
                () = clock.sleep_until(checks_at) => {}
            }
        }
    }

    fn check_leader(&self) -> Result<(), Inactive> {
        let leads =
            self.share.is_led(&self.queues.cluster.image()) && !self.queues.storage.is_stopping();
        if leads { Ok(()) } else { Err(Inactive::NotLeader) }
    }

    /// No session can begin meanwhile, so no lock is lost.
    fn remove_if_unused(&self, rules: &Rules) -> Result<(), Inactive> {
        let shares = self.queues.share_partitions();
        let sessions = shares.sessions();
        if sessions.has_group(&self.share.key.group)
            || self.share.view(|window| window.is_idle(rules)) != Ok(true)
        {
            return Ok(());
        }
        shares.remove(&self.share, Inactive::Replaced);
        Err(Inactive::Replaced)
    }
}
