//! Where `ottla consume` stops, and what an open transaction keeps it from printing.

use std::time::Duration;

use ottla_admin::offsets::Target;
use ottla_admin::words::{examples, plural};
use ottla_client::offsets::{Isolation, PartitionOffsets, Position};
use ottla_client::{CallError, Client, Topic};
use ottla_os::TokioEnv;
use tokio::time::{Instant, sleep};

use super::Arguments;
use crate::failure::Failure;
use crate::position::resolve;

/// How long a command with an end waits for the transactions that are open at its start. A topic
/// that transactions write to nearly always has one, and most end within this time.
const TRANSACTION_WAIT_MAX: Duration = Duration::from_secs(3);
const TRANSACTION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The offsets of one topic.
pub(super) struct Bounds {
    pub topic: Topic,
    pub starts: PartitionOffsets,
    pub ends: PartitionOffsets,
    /// What `ends` would be without `--until`.
    pub log_ends: PartitionOffsets,
    /// What `ends` would be without open transactions.
    wanted_ends: PartitionOffsets,
}

pub(super) fn check_order(start: Target, until: Target) -> Result<(), Failure> {
    let (Target::Position(start), Target::Position(until)) = (start, until) else { return Ok(()) };
    let is_reversed = match (start, until) {
        (Position::At(start), Position::At(until)) => until < start,
        (Position::Time { timestamp_ms: start }, Position::Time { timestamp_ms: until }) => {
            until < start
        }
        (Position::BeforeEnd(start), Position::BeforeEnd(until)) => until > start,
        _ => false,
    };
    if is_reversed {
        return Err(Failure::Usage(
            "--until is before --offset, so no record is between them".to_owned(),
        ));
    }
    Ok(())
}

impl Bounds {
    pub async fn find(
        client: &mut Client<TokioEnv>,
        arguments: &Arguments,
        name: &str,
    ) -> Result<Bounds, CallError> {
        let isolation = if arguments.uncommitted {
            Isolation::ReadUncommitted
        } else {
            Isolation::ReadCommitted
        };
        let wanted = arguments.partitions();
        let topic = client.topic(name).await?;
        let partitions = (&topic, wanted);
        let starts = resolve(client, partitions, arguments.start(), None, isolation).await?;

        // In this order, what is written in between does not count as held back.
        let until = arguments.end();
        let is_until_end = until == Target::Position(Position::End);
        let counts_from = if is_until_end { Isolation::ReadUncommitted } else { isolation };
        let wanted_ends = resolve(client, partitions, until, Some(&starts), counts_from).await?;
        let mut bounds = Bounds {
            topic,
            starts,
            ends: PartitionOffsets::new(),
            log_ends: PartitionOffsets::new(),
            wanted_ends,
        };

        let deadline = Instant::now() + TRANSACTION_WAIT_MAX;
        loop {
            bounds.log_ends =
                client.resolve_with(&bounds.topic, wanted, Position::End, isolation).await?;

            // The high watermark may be within a transaction that has been committed since.
            bounds.ends = bounds.log_ends.clone();
            if !is_until_end {
                for (partition, end) in &mut bounds.ends {
                    let wanted_end = bounds.wanted_ends.get(partition);
                    *end = (*end).min(*wanted_end.ok_or(CallError::IncompleteResponse)?);
                }
            }

            if !arguments.has_end() || bounds.held_back().is_none() || Instant::now() >= deadline {
                return Ok(bounds);
            }
            sleep(TRANSACTION_CHECK_INTERVAL).await;
        }
    }

    /// Says what open transactions hide before the wanted ends, if they hide anything.
    pub fn held_back(&self) -> Option<String> {
        let mut places = Vec::new();
        let mut count = 0;
        for (partition, end) in &self.ends {
            let first = self.starts.get(partition).map_or(end.0, |start| start.0.max(end.0));
            let held_back = self.wanted_ends.get(partition).map_or(0, |wanted| wanted.0 - first);
            if held_back > 0 {
                places.push(format!("{}-{partition} from offset {end}", self.topic.name));
                count += held_back as usize;
            }
        }

        (count > 0).then(|| {
            format!(
                "an open transaction holds back up to {}: {}. --uncommitted prints them, and `ottla txn list` shows the transactions",
                plural(count, "record"),
                examples(places)
            )
        })
    }
}
