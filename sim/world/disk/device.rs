//! What differs between devices and file systems, and a device that stays sick.

use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use ottla_storage::directory::name::METADATA_LOG;
use serde::{Deserialize, Serialize};

use crate::disk::{DiskLatency, NodeDisk, SimDisk, State};

/// The default is that of plans that do not say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// For each write, and for each 4 KiB of it. The task that has written waits for this time.
    pub write_micros: u32,
    /// Files are synced one by one, and `sync_all` covers only its directory. So no sync hides a missing one.
    pub lacks_syncfs: bool,
    /// For the time of removals and long reads, each byte counts as so many (`sizes`).
    #[serde(default)]
    pub size_scale: u32,
    /// The kernel sometimes gives a rare answer (`answers`): also to the question for free space,
    /// and EDQUOT in place of ENOSPC.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_rare_answers: bool,
}

/// Until the disk is healed, each sync below `dir` takes `sync_time`.
#[derive(Clone, Debug)]
pub struct Sickness {
    pub dir: PathBuf,
    pub sync_time: Duration,
}

/// The calls on segments that wait during a stall.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StalledCalls {
    #[default]
    All,
    Reads,
    Syncs,
    /// Those of its first moments. Later ones overtake them.
    FirstReads,
}

const FIRST_READS_WITHIN: Duration = Duration::from_millis(300);

/// How often a call that hangs looks whether the disk was healed.
const HEALING_CHECK: Duration = Duration::from_millis(250);

impl State {
    /// How long a call that waits for the device takes.
    pub(super) fn device_wait(
        &mut self,
        now: Duration,
        micros: fn(&DiskLatency) -> &Range<u64>,
    ) -> Duration {
        let drawn = self.prng.between(micros(&self.latency).clone());
        let work = Duration::from_micros(drawn) * self.latency.slowness;

        self.calls_held_until = self.calls_held_until.max(self.stalled_until);
        self.stalled_until.saturating_sub(now) + work
    }
}

impl NodeDisk {
    pub fn stall_segments(&self, calls: StalledCalls, below: &Path, wait: Duration) {
        let mut state = self.state();
        state.segments_stalled_until = self.scheduler.now() + wait;
        state.segments_stalled_at = self.scheduler.now();
        state.stalled_calls = calls;
        state.stalled_below = below.to_owned();
    }

    pub fn make_sick(&self, sickness: Sickness) {
        let mut state = self.state();
        (state.sickness, state.slow_until) = (Some(sickness), Duration::MAX);
    }
}

impl SimDisk {
    pub fn set_device(&self, device: Device) {
        self.node.state().device = device;
    }

    pub(super) fn is_stalled(&self, call: StalledCalls, path: &Path) -> io::Result<bool> {
        self.is_stalled_since(self.node.scheduler.now(), call, path)
    }

    fn is_stalled_since(
        &self,
        begun: Duration,
        call: StalledCalls,
        path: &Path,
    ) -> io::Result<bool> {
        let state = self.state_if_alive()?;
        let is_affected = match state.stalled_calls {
            StalledCalls::All => true,
            StalledCalls::FirstReads => {
                call == StalledCalls::Reads
                    && begun < state.segments_stalled_at + FIRST_READS_WITHIN
            }
            stalled => stalled == call,
        };

        Ok(self.node.scheduler.now() < state.segments_stalled_until
            && is_affected
            && path.starts_with(&state.stalled_below)
            && path.extension().is_some_and(|ending| ending == "log")
            && path.parent().is_some_and(|dir| !dir.ends_with(METADATA_LOG)))
    }

    pub(super) async fn wait_while_stalled(
        &self,
        call: StalledCalls,
        path: &Path,
    ) -> io::Result<()> {
        let begun = self.node.scheduler.now();
        while self.is_stalled_since(begun, call, path)? {
            self.node.scheduler.sleep(HEALING_CHECK).await;
        }
        Ok(())
    }

    pub(super) async fn wait_for_sync(&self, path: &Path) -> io::Result<()> {
        self.wait_while_stalled(StalledCalls::Syncs, path).await?;
        let (scheduler, begun) = (&self.node.scheduler, self.node.scheduler.now());
        let lasts =
            |it: &Sickness| path.starts_with(&it.dir) && scheduler.now() - begun < it.sync_time;
        while self.state_if_alive()?.sickness.as_ref().is_some_and(lasts) {
            scheduler.sleep(HEALING_CHECK).await;
        }
        self.wait_for_device(|latency| &latency.sync_micros).await
    }

    pub(super) fn charge_write(&self, bytes: usize) {
        let state = &mut *self.node.state();
        let micros = u64::from(state.device.write_micros) * (1 + bytes as u64 / 4096);
        state.write_time += Duration::from_micros(micros) * state.latency.slowness;
    }

    /// Runs a task. Simulated time cannot pass inside a call, so the task pays for its writes at its next await.
    pub async fn run_writer(self, mut task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        if self.node.state().device.write_micros == 0 {
            return task.await;
        }
        loop {
            let step = poll_fn(|cx| {
                self.node.state().write_time = Duration::ZERO;
                match (task.as_mut().poll(cx), self.node.state().write_time) {
                    (Poll::Ready(()), _) => Poll::Ready(None),
                    (Poll::Pending, Duration::ZERO) => Poll::Pending,
                    (Poll::Pending, time) => Poll::Ready(Some(time)),
                }
            });
            let Some(time) = step.await else { return };
            self.node.scheduler.sleep(time).await;
        }
    }
}
