//! Logs the changes of the cluster as this node learns of them. Every node does, so the log of any survivor tells
//! what happened.

use ottla_base::types::{Instant, NodeId};
use ottla_metadata::events::{self, Event, Subject};
use ottla_metadata::image::MetadataImage;
use tracing::{Level, enabled, event, info};

/// The lines that may come at once. Beyond them, events of the same kind share a line.
const BURST_LINES: usize = 100;
const LINES_PER_SECOND: usize = 20;

#[derive(Default)]
pub(super) struct EventLog {
    /// What a node reads at its start is history, and was logged when it happened.
    is_live: bool,
    /// Recent lines. The number falls by `LINES_PER_SECOND`.
    lines: usize,
    reduced_at: Instant,
    quorum_leader: Option<NodeId>,
}

impl EventLog {
    pub(super) fn begin(&mut self) {
        self.is_live = true;
    }

    pub(super) fn on_image(&mut self, old: &MetadataImage, new: &MetadataImage, now: Instant) {
        if !self.is_live || !enabled!(Level::WARN) {
            return;
        }
        let seconds = now.since(self.reduced_at).as_secs() as usize;
        if seconds > 0 {
            self.lines = self.lines.saturating_sub(seconds * LINES_PER_SECOND);
            self.reduced_at = now;
        }
        let events = events::between(old, new, BURST_LINES - self.lines);
        self.lines = (self.lines + events.len()).min(BURST_LINES);
        events.iter().for_each(log);
    }

    pub(super) fn on_quorum_leader(&mut self, leader: Option<NodeId>) {
        let before = std::mem::replace(&mut self.quorum_leader, leader);
        match leader {
            _ if !self.is_live || leader == before => {}
            Some(leader) => info!(controller = leader.0, "the metadata quorum has a leader"),
            None => info!(was = before.map(|id| id.0), "the metadata quorum has no leader"),
        }
    }
}

fn log(event: &Event) {
    let Event { what, subject, name, count, from, to, why, is_warning } = event;
    let named = |wanted: Subject| (*subject == wanted).then_some(name.as_str());
    // The level of a line is a constant.
    macro_rules! line {
        ($level:expr) => {
            event!(
                $level,
                broker = named(Subject::Broker),
                controller = named(Subject::Controller),
                feature = named(Subject::Feature),
                topic = named(Subject::Topic),
                option = named(Subject::Option),
                partition = named(Subject::Partition),
                count = (*count > 1).then_some(*count),
                from = from.as_deref(),
                to = to.as_deref(),
                why = why.as_deref(),
                "{what}"
            )
        };
    }
    if *is_warning { line!(Level::WARN) } else { line!(Level::INFO) }
}
