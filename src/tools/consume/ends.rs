//! Where `ottla consume` stops, and what an open transaction keeps it from printing.

use ottla_admin::offsets::Target;
use ottla_admin::words::{examples, plural};
use ottla_client::client::offsets::{Isolation, PartitionOffsets, Position};
use ottla_client::client::{CallError, Client, Topic};
use ottla_os::TokioEnv;

use super::Arguments;
use crate::failure::Failure;
use crate::output;
use crate::position::resolve;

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
        let log_ends = client.resolve_with(&topic, wanted, Position::End, isolation).await?;

        // The high watermark may be within a transaction that has been committed since.
        let mut ends = log_ends.clone();
        if !is_until_end {
            for (partition, end) in &mut ends {
                *end =
                    (*end).min(*wanted_ends.get(partition).ok_or(CallError::IncompleteResponse)?);
            }
        }
        Ok(Bounds { topic, starts, ends, log_ends, wanted_ends })
    }

    pub fn warn_if_held_back(&self) {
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

        if count > 0 {
            output::warn(&format!(
                "an open transaction holds back up to {}: {}. --uncommitted prints them, and `ottla txn list` shows the transactions",
                plural(count, "record"),
                examples(places)
            ));
        }
    }
}
