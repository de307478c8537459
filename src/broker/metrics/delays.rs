//! The lag of groups in seconds: how long the first record that waits for them has been in the log.
//!
//! Where a group is behind and has not moved since the last scrape, the leader is asked which record that is. The
//! answer is kept while the group stands there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::metrics::log_growth::LogGrowth;
use ottla_base::types::{Instant, Offset, TopicIdPartition};
use ottla_storage::partition::next_record::NextRecord;

use crate::Broker;
use crate::peers::peer_call::{PeerCall, PeerReply};

/// For all searches of one scrape. The next one goes on with the rest.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(250);
const LEADER_WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub partition: TopicIdPartition,
    pub committed: Option<i64>,
}

#[derive(Default)]
pub(super) struct Delays {
    growth: BTreeMap<TopicIdPartition, LogGrowth>,
    searches: BTreeMap<Position, Search>,
}

/// For the first record that waits at a position.
#[derive(Default)]
struct Search {
    /// None waits before it.
    offset: i64,
    end: i64,
    is_done: bool,
    /// Those that have waited longest are continued first.
    continued_at: Instant,
}

impl Delays {
    /// Forgets all but the `current` positions, and continues their searches.
    pub async fn advance(&mut self, broker: &Broker, current: &BTreeSet<Position>) {
        self.searches.retain(|position, _| current.contains(position));
        self.growth.retain(|&partition, _| {
            let first = current.range(Position { partition, committed: None }..).next();
            first.is_some_and(|position| position.partition == partition)
        });

        let mut due = Vec::from_iter(self.searches.iter_mut());
        due.retain(|(_, search)| !search.is_done && search.offset < search.end);
        due.sort_unstable_by_key(|(_, search)| search.continued_at);

        let clock = broker.env().clock();
        let deadline = clock.now().after(SEARCH_TIME_MAX);
        for (position, search) in due {
            if clock.now() >= deadline {
                return;
            }
            search.continued_at = clock.now();

            let finding = next_record(broker, position.partition, Offset(search.offset));
            match clock.timeout(LEADER_WAIT_MAX, finding).await.ok().flatten() {
                Some(NextRecord::At { offset, is_stable, .. }) => {
                    search.offset = offset.0;
                    search.is_done = is_stable;
                }
                Some(NextRecord::NoneBelow(offset) | NextRecord::NotBefore(offset)) => {
                    search.offset = offset.0
                }
                None => {}
            }
        }
    }

    pub fn seconds(
        &mut self,
        position: Position,
        end: i64,
        lag: i64,
        Instant(now): Instant,
    ) -> f64 {
        let log = self.growth.entry(position.partition).or_default();
        log.observe(end, now);
        if lag == 0 {
            return 0.0;
        }

        let search = self.searches.entry(position).or_default();
        // The log was truncated, or has lost the record that waited.
        if end < search.end || search.offset < end - lag {
            *search = Search { offset: end - lag, ..Search::default() };
        }
        search.end = end;
        (log.age_seconds(search.offset, now) * 1e3).round() / 1e3
    }
}

/// `None` if the leader does not answer, or is Kafka. Every offset then counts as a record.
async fn next_record(broker: &Broker, id: TopicIdPartition, from: Offset) -> Option<NextRecord> {
    let leader = broker.image().partition(id.0, id.1)?.leader?;
    if leader == broker.node() {
        return broker.storage.partitions.get(id)?.next_record(from).await;
    }

    let peer = broker.cluster.address_of(leader)?;
    match broker
        .cluster
        .call_peer(&peer, "next record", PeerCall::NextRecord(id, from), LEADER_WAIT_MAX)
        .await
    {
        Ok(PeerReply::NextRecord(found)) => Some(found),
        _ => None,
    }
}
