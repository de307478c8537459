//! The metrics of a broker, with the names that Kafka's JMX exporter and kafka_exporter give them.
//!
//! **Invariant.** A fact about the cluster comes from one node, so that sums over all nodes are right: that of a
//! partition from its leader, of a group from its coordinator, of the metadata from the active controller.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ottla_admin::health::trouble::Report;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::metrics::exposition::Exposition;
use ottla_base::metrics::histogram::Distribution;
use ottla_base::metrics::window::Window;
use ottla_base::types::TopicIdPartition;
use ottla_client::fetch::{EARLIEST, LATEST};
use ottla_coordinator::share::ShareKey;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;

use self::delays::{Delays, Position};
use self::groups::GroupOffsets;
use self::uncommitted::Begun;
use crate::Broker;
use crate::queues::log_ends;
use crate::queues::share_groups::{self, Progress};

mod cluster;
pub mod console;
mod delays;
mod groups;
pub mod held;
mod node;
mod replicas;
pub(crate) mod trouble;
mod uncommitted;

/// What a scrape remembers for the next ones.
#[derive(Default)]
pub struct History {
    requests: BTreeMap<ApiKey, Window<Distribution>>,
    syncs: BTreeMap<PathBuf, Window<Distribution>>,
    busy_us: Window<u64>,
    delays: Delays,
    begun: Begun,
}

/// A scrape goes on without the lag of share groups after this time.
const SHARE_WAIT_MAX: Duration = Duration::from_secs(3);

/// What a scrape needs from other nodes.
pub struct Gathered {
    report: Report,
    groups: GroupOffsets,
    remote_starts: BTreeMap<TopicIdPartition, i64>,
    remote_ends: BTreeMap<TopicIdPartition, i64>,
    shares: BTreeMap<ShareKey, Result<Progress, ErrorCode>>,
}

pub async fn gather(broker: &Arc<Broker>, history: &mut History) -> Gathered {
    let own = broker.clone();
    let (groups, mut wanted) = broker.cluster.env.offload(move || groups::collect(&own)).await;
    let shares = share_groups::progress(broker.queues(), groups.shares.keys().cloned().collect());
    let shares = broker.env().clock().timeout(SHARE_WAIT_MAX, shares).await.unwrap_or_default();

    let searches = async {
        history.begun.update(broker, &groups.uncommitted).await;
        for assignment in groups.uncommitted.keys() {
            let committed = history.begun.offset(assignment);
            wanted.positions.insert(Position { partition: assignment.partition, committed });
        }
        history.delays.advance(broker, &wanted.positions).await;
    };
    let (remote_starts, remote_ends, report, ()) = tokio::join!(
        log_ends::ask_leaders(broker.queues(), wanted.starts, EARLIEST),
        log_ends::ask_leaders(broker.queues(), wanted.ends, LATEST),
        trouble::report(broker),
        searches,
    );
    Gathered { report, groups, remote_starts, remote_ends, shares }
}

/// Takes a while with many partitions. The series that `metrics.series.max` bounds come last, the least wanted at
/// the end.
pub fn write(broker: &Broker, gathered: &Gathered, history: &mut History, out: &mut Exposition) {
    let (image, now) = (broker.image(), broker.cluster.env.clock().now());
    let is_controller = broker.cluster.quorum.is_leader();
    let replicas = replicas::collect(broker, &image);
    node::write(broker, history, out);
    node::write_trouble(&gathered.report, out);
    if !broker.cluster.quorum.disk().is_blocked() {
        broker.cluster.quorum.write_metrics(out);
    }
    cluster::write_totals(&image, is_controller, out);
    replicas::write_totals(broker, &image, &replicas, out);
    broker.share_partitions().write_totals(out);
    broker.tiering.write_totals(out);
    broker.backup.write_metrics(out);
    groups::write_totals(&gathered.groups, out);

    let series_max = broker.settings().config.metrics_series_max as usize;
    let series_end = out.series() + series_max;
    out.limit(series_max);
    node::write_traffic(broker, &image, out);
    broker.tiering.write_metrics(out);
    broker.schemas().write_metrics(out);
    broker.share_partitions().write_metrics(&image, out);
    groups::write(gathered, &replicas, history, now, out);
    groups::write_shares(gathered, out);
    broker.client_throttle.write_metrics(out, now);
    replicas::write(&replicas, out);
    if is_controller {
        cluster::write(&image, series_end.saturating_sub(out.series()), out);
    }
    broker.telemetry.write_metrics(out, now);
}
