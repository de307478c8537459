//! The metrics of the quorum, under both spellings that the rules of the JMX exporter give them.

use std::collections::VecDeque;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::metrics::exposition::{Exposition, Kind, Labels, Value};
use ottla_base::metrics::histogram::{Distribution, Histogram};
use ottla_base::metrics::window::Window;
use ottla_base::types::{Instant, Offset};

use super::Quorum;
use crate::quorum::raft::Role;

/// Further appends are not timed.
const UNCOMMITTED_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Meters {
    /// The end of each batch that this leader has appended and not committed, and when it did.
    uncommitted: VecDeque<(Offset, Instant)>,
    commit_times: Histogram,
    appended_records: u64,
    fetched_records: u64,
    windows: (Window<Distribution>, Window<u64>, Window<u64>),
}

impl Meters {
    pub(super) fn on_appended(&mut self, (base, end): (Offset, Offset), now: Instant) {
        self.appended_records += (end.0 - base.0) as u64;
        if self.uncommitted.len() < UNCOMMITTED_MAX {
            self.uncommitted.push_back((end, now));
        }
    }

    pub(super) fn on_fetched(&mut self, (base, end): (Offset, Offset)) {
        self.fetched_records += (end.0 - base.0) as u64;
        // Another node leads, and may have replaced them.
        self.uncommitted.clear();
    }

    pub(super) fn on_committed(&mut self, committed: Offset, now: Instant) {
        while let Some((_, at)) = self.uncommitted.pop_front_if(|(end, _)| *end <= committed) {
            self.commit_times.record(now.since(at));
        }
    }
}

impl Quorum {
    pub fn write_metrics(&self, out: &mut Exposition) {
        let (state, gauges) = self.gauges();
        for prefix in ["kafka_server_raftmetrics", "kafka_server_raft_metrics"] {
            for (name, help, value) in gauges {
                out.gauge(&format!("{prefix}_{name}"), help, value);
            }
            out.family(&format!("{prefix}_current_state"), Kind::Gauge, "The role of this node.");
            out.sample(&Labels::new().with("current_state", state), 1);
        }
        let traffic = self.pool().traffic();
        for (name, help, counter) in [
            ("incoming_byte", "Bytes of responses of controllers.", &traffic.received_bytes),
            ("outgoing_byte", "Bytes of requests to controllers.", &traffic.sent_bytes),
            ("request", "Requests to controllers.", &traffic.requests),
            ("response", "Responses of controllers.", &traffic.responses),
        ] {
            out.counter(
                &format!("kafka_server_raftchannelmetrics_{name}_total"),
                help,
                counter.get(),
            );
        }
        let help = "Voters that this node needs, and that did not answer its last request.";
        out.gauge("ottla_quorum_unreachable_voters", help, self.unreachable_voters().len());
    }

    /// The role, and each number with its name and help.
    fn gauges(&self) -> (&'static str, [(&'static str, &'static str, Value); 9]) {
        let now = self.shared.env.clock().now().0;
        let replica = &mut *self.shared.replica();
        let (raft, meters) = (&replica.raft, &mut replica.meters);
        let state = match raft.role() {
            Role::Leader { .. } => "leader",
            _ if !raft.voters().contains(raft.me()) => "observer",
            Role::Unattached { .. } => "unattached",
            Role::Prospective { .. } => "prospective",
            Role::Candidate { .. } => "candidate",
            Role::Resigned { .. } => "resigned",
            Role::Follower { .. } => "follower",
        };
        let all = meters.commit_times.get();
        let commits = all.since(&meters.windows.0.advance(now, all).1);
        let appended = meters.windows.1.rate(now, meters.appended_records);
        let fetched = meters.windows.2.rate(now, meters.fetched_records);
        let (leader, vote) = (raft.leader(), raft.state().voted.map(|key| key.id));
        let [leader, vote] = [leader, vote].map(|id| Value::from(id.map_or(-1, |id| id.0)));
        let gauges = [
            ("current_leader", "The leader of the quorum, or -1.", leader),
            ("current_vote", "Who this node has voted for in this epoch, or -1.", vote),
            ("current_epoch", "The epoch of the quorum.", raft.epoch().0.into()),
            (
                "high_watermark",
                "The committed end of the metadata log.",
                raft.high_watermark().0.into(),
            ),
            ("log_end_offset", "The end of the metadata log.", raft.log().end.0.into()),
            ("commit_latency_avg", "Recent milliseconds to a commit.", commits.mean_ms().into()),
            (
                "commit_latency_max",
                "The longest recent commit in milliseconds, estimated.",
                commits.quantile_ms(1.0).into(),
            ),
            ("append_records_rate", "Records a second that this leader appends.", appended.into()),
            ("fetch_records_rate", "Records a second that this node fetches.", fetched.into()),
        ];
        (state, gauges)
    }
}
