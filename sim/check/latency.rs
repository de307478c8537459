//! Until the first fault, a commit waits only for disks and links (`CommitsWithoutDelay`).
//!
//! A wake-up that is missing loses nothing, because some timer ends the wait later. Only the time shows it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use ottla_base::env::probe::Event;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_sim_invariants::Invariant::CommitsWithoutDelay;
use ottla_sim_invariants::Violation;
use ottla_sim_plan::Plan;

/// Less than the 500 ms that the fetch of a follower waits for news.
const COMMIT_MAX: Duration = Duration::from_millis(400);

pub struct LatencyChecker {
    healthy_until: Duration,
    /// The end of the oldest append that is not committed, and its time. A log is here after its first commit,
    /// which also waits until the followers have heard of the partition.
    logs: Mutex<BTreeMap<TopicIdPartition, Option<(Offset, Duration)>>>,
    /// Where each log has started. A high watermark there commits nothing.
    starts: Mutex<BTreeMap<TopicIdPartition, Offset>>,
}

impl LatencyChecker {
    pub fn of(plan: &Plan) -> LatencyChecker {
        let changes = plan.faults.iter().map(|it| it.at_ms);
        let changes = changes.chain(plan.moves.iter().map(|it| it.at_ms));
        let changes = changes.chain(plan.voter_changes.iter().map(|it| it.at_ms));
        // A partition that changes its fetcher waits for the end of that one's fetch.
        let changes = changes.chain(plan.monitor.as_ref().and_then(|monitor| monitor.reload_ms));
        let link = &plan.link;
        let is_fast = link.loss_ppm + link.tiny_window_ppm == 0
            && link.latency_micros.end <= 2000
            && link.bytes_per_second >= 1 << 23;
        let applies = is_fast || plan.nodes.len() == 1;
        let until_ms = if applies { changes.fold(plan.lasts_ms, u64::min) } else { 0 };
        LatencyChecker {
            healthy_until: Duration::from_millis(until_ms),
            logs: Mutex::default(),
            starts: Mutex::default(),
        }
    }

    pub fn observe(&self, now: Duration, event: &Event) -> Result<(), Violation> {
        let Some(log) = event.log().filter(|_| now < self.healthy_until) else { return Ok(()) };
        let mut logs = self.logs.lock().unwrap();
        let mut starts = self.starts.lock().unwrap();
        match *event {
            Event::LogOpened { start, .. } => {
                starts.entry(log).or_insert(start);
            }
            Event::Appended { end, .. } => {
                logs.entry(log).and_modify(|oldest| *oldest = oldest.or(Some((end, now))));
            }
            Event::HighWatermark { offset, .. } | Event::MetadataCommitted { offset, .. }
                if offset > starts.get(&log).copied().unwrap_or_default() =>
            {
                let committed = logs.entry(log).or_default().take_if(|(end, _)| *end <= offset);
                if let Some((end, at)) = committed.filter(|(_, at)| now - *at > COMMIT_MAX) {
                    let (topic, index) = log;
                    let evidence = format!("{topic}-{index} was written up to {end} at {at:?}");
                    return Err(Violation::new(CommitsWithoutDelay, evidence));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
