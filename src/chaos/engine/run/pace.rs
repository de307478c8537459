//! When the next wave is fed, and when a run is over.

use std::time::Duration;

use ottla_admin::words::{examples, plural};
use ottla_commands::failure::Failure;

use super::{Ending, Output, Run, Stall};
use crate::engine::narration;
use crate::engine::plan::{Comparison, Promise};
use crate::engine::verdict::has_all_outputs;
use crate::history::Event;

/// For the other partitions, after the first one is read.
const START_WAIT: Duration = Duration::from_secs(5);
const WAVE_PAUSE: Duration = Duration::from_millis(80);
/// Outputs may follow the commit of their input. Clients wait up to a second before a retry.
const SETTLE: Duration = Duration::from_secs(2);
const SETTLE_WITHOUT_FAULTS: Duration = Duration::from_millis(500);
const LOOK_INTERVAL: Duration = Duration::from_millis(40);
const SLOW_LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Parts and multiples of `--patience`.
const IDLE_PARTS: u32 = 4;
const RUN_MULTIPLE: u32 = 20;
const STEPS_MAX: usize = 500_000;
/// Without faults, so many exits in a row without progress show that the command does not work.
const EXITS_MAX: usize = 3;

impl Run<'_> {
    fn idle_time(&self) -> Duration {
        self.now().since(self.progress.active_at)
    }

    /// Longer than the five seconds between automatic commits.
    fn idle_time_max(&self) -> Duration {
        self.setup.patience() / IDLE_PARTS
    }

    fn is_all_delivered(&self) -> bool {
        self.inputs.iter().all(|fed| self.progress.is_delivered(&fed.position))
    }

    fn is_all_committed(&self) -> bool {
        self.inputs.iter().all(|fed| self.progress.is_committed(&fed.position))
    }

    fn is_armed(&self) -> bool {
        self.testbed.relay.with(|proxy| proxy.armed_count() > 0)
    }

    pub(super) fn is_wave_due(&self) -> bool {
        let waves = self.setup.waves.len();
        if self.waves_fed == waves
            || self.has_active_fault()
            || self.instances.has_zombie(self.now())
        {
            return false;
        }
        if self.waves_fed == 0 {
            return self.is_reading();
        }

        let is_idle = self.idle_time() >= self.idle_time_max();
        let has_paused = self.idle_time() >= WAVE_PAUSE;
        match self.waves_fed + 1 == waves && self.is_armed() {
            true => {
                is_idle || (self.is_all_committed() && self.idle_time() >= SETTLE_WITHOUT_FAULTS)
            }
            false => is_idle || self.is_all_committed() || (self.is_all_delivered() && has_paused),
        }
    }

    /// A consumer that begins at the end of its partitions would miss what is fed before.
    fn is_reading(&self) -> bool {
        let progress = &self.progress;
        let Some(connected_at) = progress.connected_at else { return false };
        let topics = self.setup.input_topics();
        let read =
            progress.read_places.iter().filter(|place| topics.contains(place.topic.as_str()));

        let instances = self.setup.instances as usize;
        let has_all = read.count() == topics.len() * self.setup.partitions as usize
            && (&progress.assigned | &progress.readers).len() >= instances
            && !self.lacks_readers()
            && (instances == 1 || self.idle_time() >= WAVE_PAUSE);
        let has_waited = match progress.reading_at {
            Some(since) if self.lacks_readers() => {
                self.now().since(since) >= self.setup.patience() / 2
            }
            Some(since) => self.now().since(since) >= START_WAIT,
            None => self.now().since(connected_at) >= self.setup.patience() / 2,
        };
        has_all || has_waited || self.instances.has_succeeded_once()
    }

    /// Whether an instance has yet to get its partitions: it starts late, or is in a cooperative
    /// rebalance. Their move would be a fault in a run that must have none.
    pub(super) fn lacks_readers(&self) -> bool {
        let readers_max = (self.setup.instances as usize).min(self.setup.partitions as usize);
        self.progress.readers.len() < readers_max
    }

    pub(super) async fn ending(&mut self) -> Result<Option<Ending>, Failure> {
        if self.steps.len() > STEPS_MAX
            || self.now().since(self.began) > self.setup.patience() * RUN_MULTIPLE
        {
            let why = "the program writes without end".to_owned();
            return Ok(Some(Ending::Stalled(why, Stall::Unproven)));
        }
        if let Some(why) = self.progress.login_refusal {
            return Ok(Some(Ending::Stalled(why.to_owned(), Stall::Unproven)));
        }
        if self.has_active_fault() || self.instances.has_zombie(self.now()) {
            return Ok(None);
        }

        if self.setup.waves.is_empty() {
            if self.instances.have_all_succeeded() {
                return Ok(Some(match self.progress.connected_at {
                    Some(_) => Ending::Finished,
                    None => Ending::Stalled(self.why_stalled(), Stall::Unproven),
                }));
            }
            if self.is_service_done().await? {
                return Ok(Some(Ending::Idle));
            }
        } else if self.waves_fed == self.setup.waves.len()
            && let Some(ending) = self.look_at_cluster().await?
        {
            return Ok(Some(ending));
        }

        let has_failed = self.baseline.is_none()
            && self.instances.exits_since(self.progress.advanced_at) >= EXITS_MAX;
        let has_stalled = self.now().since(self.progress.advanced_at) >= self.setup.patience();
        let stall = match has_stalled {
            true if self.idle_time() >= self.idle_time_max() => Stall::Silent,
            true => Stall::Busy,
            false if has_failed => Stall::Unproven,
            false => return Ok(None),
        };
        Ok(Some(Ending::Stalled(self.why_stalled(), stall)))
    }

    /// Whether a program that has no input and never exits has done its work. While an output is
    /// missing it gets all of `--patience`, because nothing shows that it has given the record up.
    async fn is_service_done(&mut self) -> Result<bool, Failure> {
        let is_silent = self.idle_time() >= self.idle_time_max();
        let Some(baseline) = self.baseline else {
            return Ok(is_silent && self.progress.has_written());
        };
        if baseline.commits_all || !self.progress.has_written() || self.now() < self.next_look {
            return Ok(false);
        }

        let silence = self.silence_after_outputs();
        if self.idle_time() < silence {
            return Ok(false);
        }

        let outputs = self.read_outputs().await?;
        let may_lose = is_silent && self.setup.expect == Promise::AtMostOnce;
        let is_complete = may_lose || has_all_outputs(self.setup, baseline, &outputs);
        self.next_look = self.now().after(SETTLE_WITHOUT_FAULTS);

        // What has happened during the look counts.
        self.take_news().await?;
        Ok(is_complete && self.idle_time() >= silence && !self.has_active_fault())
    }

    /// How long a service is watched after its last output. Its next poll may still send a
    /// duplicate or change its database, which matters unless only losses count.
    fn silence_after_outputs(&self) -> Duration {
        let counts_only_losses = self.setup.expect == Promise::AtLeastOnce
            && self.setup.compare == Comparison::Counts
            && self.setup.check.is_none();

        if counts_only_losses && !self.is_armed() { WAVE_PAUSE } else { self.idle_time_max() }
    }

    async fn look_at_cluster(&mut self) -> Result<Option<Ending>, Failure> {
        // The response to the last commit may have been lost.
        let seems_done = self.is_all_committed();
        if self.now() < self.next_look || !(seems_done || self.idle_time() >= SLOW_LOOK_INTERVAL) {
            return Ok(None);
        }

        // After an error it is looked at again.
        let is_drained = self.read_commits().await.unwrap_or(false)
            && self.testbed.open_transactions().await.is_some_and(|open| open.is_empty());
        let may_idle = self.baseline.is_none_or(|baseline| !baseline.commits_all);
        let is_complete = match self.baseline {
            Some(baseline) if is_drained || (may_idle && self.setup.check.is_none()) => {
                let outputs = self.read_outputs().await?;
                has_all_outputs(self.setup, baseline, &outputs)
            }
            _ => false,
        };
        self.next_look =
            self.now().after(if seems_done { LOOK_INTERVAL } else { SLOW_LOOK_INTERVAL });

        // What has happened during the look counts.
        self.take_news().await?;
        let idle_time = self.idle_time();
        if self.has_active_fault() {
            return Ok(None);
        }
        if is_drained {
            return Ok(self.has_settled(is_complete).then_some(Ending::Finished));
        }

        let has_returned =
            self.instances.numbers().all(|number| self.progress.readers.contains(&number));
        let is_idle = (is_complete && has_returned && idle_time >= SETTLE)
            || idle_time >= self.idle_time_max();
        Ok((may_idle && self.is_all_delivered() && is_idle).then_some(Ending::Idle))
    }

    /// Whether a program that has committed all its input will do nothing more that counts.
    fn has_settled(&self, has_all_outputs: bool) -> bool {
        // A job that exits when it is done is started again and again, and is never silent for long.
        let is_service = !self.instances.has_succeeded_once();

        // The relay of an outbox is a producer, and the commits say nothing about its work.
        if is_service && self.baseline.is_some_and(|baseline| baseline.has_outbox) {
            let is_done = has_all_outputs || self.setup.expect == Promise::AtMostOnce;
            let silence =
                if is_done { self.silence_after_outputs() } else { self.setup.patience() };
            return self.idle_time() >= silence;
        }

        if has_all_outputs {
            // A fault may still wait for a write to a topic that is no output.
            return !self.is_armed() || self.now().since(self.progress.advanced_at) >= SETTLE;
        }

        let silence = match self.baseline {
            _ if is_service && self.setup.may_have_outbox() => SETTLE.max(self.idle_time_max()),
            Some(_) => SETTLE,
            None => SETTLE_WITHOUT_FAULTS,
        };
        self.idle_time() >= silence
    }

    /// The program may have committed the rest as it stopped.
    pub(super) fn final_ending(
        &self,
        ending: Ending,
        is_drained: bool,
        outputs: &[Output],
    ) -> Ending {
        let Some(baseline) = self.baseline.filter(|_| ending == Ending::Idle) else {
            return ending;
        };

        if is_drained {
            Ending::Finished
        } else if has_all_outputs(self.setup, baseline, outputs) {
            Ending::Idle
        } else {
            let why = "outputs are missing, but their input is not committed".to_owned();
            Ending::Stalled(why, Stall::Unproven)
        }
    }

    fn why_stalled(&self) -> String {
        let unread = self
            .setup
            .input_topics()
            .into_iter()
            .find(|topic| self.progress.read_places.iter().all(|place| place.topic != *topic));
        let uncommitted =
            self.inputs.iter().filter(|fed| !self.progress.is_committed(&fed.position));

        let what = match (self.progress.connected_at, unread) {
            (None, _) => {
                "no client came; the program must connect to $BOOTSTRAP_SERVERS, without TLS"
                    .to_owned()
            }
            (_, Some(topic)) => format!("no client has read the topic {topic}"),
            _ if self.setup.waves.is_empty() && !self.progress.has_written() => {
                "the program writes no output; if it waits for records, add --input".to_owned()
            }
            _ if self.setup.waves.is_empty() => {
                format!("no progress; {}", self.last_exchange())
            }
            _ => {
                let count = plural(uncommitted.clone().count(), "record");
                let ids = examples(uncommitted.map(|fed| fed.id.clone()));
                format!("no progress, with {count} not committed ({ids}); {}", self.last_exchange())
            }
        };
        [what].into_iter().chain(self.instances.last_words()).collect::<Vec<String>>().join("; ")
    }

    fn last_exchange(&self) -> String {
        let mut steps = self.steps.iter().rev();
        let last = steps.find(|step| {
            matches!(step.event, Event::Sent(_) | Event::Replied(..) | Event::Delivered(_))
        });
        match last {
            Some(step) => format!("the last exchange: {}", narration::step(step, &|_| false)),
            None => "nothing was fetched".to_owned(),
        }
    }
}
