//! What a broker holds for requests and sessions. The simulator reads these gauges to find leaks.
//! They are no part of `/metrics`.

use ottla_base::metrics::exposition::{Exposition, Kind, Labels};
use ottla_coordinator::transaction::admin::Filter;
use ottla_protocol::wire::Text;

use crate::Broker;

const OPEN_STATES: [&str; 3] = ["Ongoing", "PrepareCommit", "PrepareAbort"];

pub fn write(broker: &Broker, out: &mut Exposition) {
    let help = "Connections that the broker can close.";
    out.gauge("held_listed_connections", help, broker.open_connections.count());

    let sessions = &broker.fetch_sessions;
    out.gauge("held_consumer_fetch_sessions", "Sessions of consumers.", sessions.consumer_count());
    out.gauge("held_follower_fetch_sessions", "Sessions of followers.", sessions.follower_count());

    let hosted = broker.storage.partitions.all();
    let waiters = hosted.into_iter().map(|hosted| hosted.partition.waiter_count()).max();
    out.gauge("held_partition_waiters", "The most waiters of one partition.", waiters.unwrap_or(0));

    out.family("held_coordinator_requests", Kind::Gauge, "Requests that wait for a later event.");
    let of_groups = Labels::new().with("coordinator", "group");
    out.sample(&of_groups, broker.groups().waiting_count());
    let of_transactions = Labels::new().with("coordinator", "transaction");
    out.sample(&of_transactions, broker.transactions().waiting_count());

    out.family("held_transactions", Kind::Gauge, "Transactions that have not ended.");
    for state in OPEN_STATES {
        out.sample(&Labels::new().with("state", state), transactions_in(broker, state));
    }
}

fn transactions_in(broker: &Broker, state: &'static str) -> usize {
    let filter = Filter { states: vec![Text::from(state)], ..Filter::default() };
    let coordinator = broker.transactions();

    let mut count = 0;
    for shard in coordinator.responsive() {
        let listed = coordinator.read(Some(shard), |known, _| known.list(&filter, 0).len());
        // A shard that is loading has no transactions yet.
        count += listed.unwrap_or(0);
    }
    count
}
