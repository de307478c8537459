//! `kafka-get-offsets`: the offset of each partition at a time, or at one of its ends.

use std::ops::Range;

use clap::{ArgMatches, Args};
use ottla_admin::cluster::{self, Partition};
use ottla_admin::{Admin, offsets};
use ottla_base::types::cold::{ColdCollect, ColdSort};
use regex::Regex;

use super::connection::AdminFlags;
use super::error::{Error, fail};
use super::{arguments, java, print_line};
use crate::escape::quoted;
use crate::output;

/// The names of the timestamps -1, -2 and so on.
const TIMES: [&str; 6] = [
    "latest",
    "earliest",
    "max-timestamp",
    "earliest-local",
    "latest-tiered",
    "earliest-pending-upload",
];

#[derive(Args, Debug)]
#[command(about = "Print the offsets of partitions, with the flags of Kafka's tool.")]
pub struct Arguments {
    /// The topics, as a regular expression [default: all]
    #[arg(long)]
    topic: Option<String>,
    /// The partitions [default: all]
    #[arg(long, value_name = "N,...", value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Patterns of topics, each with a partition or a half-open range: orders:0,pay.*:2-5,:7-
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = filter)]
    #[arg(conflicts_with_all = ["topic", "partitions"])]
    topic_partitions: Vec<Filter>,
    /// Milliseconds since 1970, or latest (-1), earliest (-2), max-timestamp (-3), earliest-local (-4), latest-tiered (-5)
    #[arg(long, value_parser = timestamp, default_value = "latest", allow_negative_numbers = true)]
    time: i64,
    /// Leave out internal topics
    #[arg(long)]
    exclude_internal_topics: bool,
    #[command(flatten)]
    flags: AdminFlags,
}

#[derive(Clone, Debug)]
struct Filter {
    topics: Regex,
    partitions: Range<i32>,
}

impl Filter {
    fn selects(&self, partition: &Partition) -> bool {
        self.topics.is_match(&partition.topic) && self.partitions.contains(&partition.index)
    }
}

fn filter(text: &str) -> Result<Filter, String> {
    let (topics, partitions) = text.split_once(':').unwrap_or((text, ""));
    let bound = |text: &str, open: i32| match text {
        "" => Ok(open),
        _ => text.parse().map_err(|_| format!("{} is no partition", quoted(text))),
    };

    let partitions = match partitions.split_once('-') {
        Some((start, end)) => bound(start, 0)?..bound(end, i32::MAX)?,
        None => bound(partitions, 0)?..bound(partitions, i32::MAX)?.saturating_add(1),
    };
    let topics = java::topic_list(if topics.is_empty() { ".*" } else { topics });
    Ok(Filter { topics: topics.map_err(|error| error.to_string())?, partitions })
}

fn timestamp(text: &str) -> Result<i64, String> {
    let named = TIMES.iter().position(|name| *name == text).map(|position| -1 - position as i64);
    let number = text.parse::<i64>().ok().filter(|&number| number >= -(TIMES.len() as i64));
    named
        .or(number)
        .ok_or_else(|| format!("expected milliseconds since 1970, or {}", TIMES.join(", ")))
}

pub fn run(matches: &ArgMatches) -> Result<(), Error> {
    let arguments: Arguments = arguments(matches);
    arguments.flags.connection(None)?.run(async |client| arguments.run(&Admin::new(client)).await)
}

impl Arguments {
    async fn run(&self, admin: &Admin) -> Result<(), Error> {
        let mut partitions = self.select(admin).await?;
        if partitions.is_empty() {
            return fail("Could not match any topic-partitions with the specified filters");
        }

        // Kafka's tool prints partition 10 before partition 2.
        partitions.cold_sort_by_key(Partition::name);
        let found =
            offsets::find(admin, &partitions.iter().map(Partition::id).cold_collect(), self.time)
                .await?;
        let why =
            found.error.map_or_else(|| "it has no leader".to_owned(), |error| error.to_string());

        let mut unknown = 0;
        for partition in &partitions {
            let Partition { topic, index, .. } = partition;
            match found.offsets.get(&partition.id()).copied() {
                // No record is that new.
                Some(..0) => {}
                Some(offset) => print_line(&format!("{topic}:{index}:{offset}"))?,
                None => {
                    output::warn(&format!("the offset of {topic}-{index} is left out: {why}"));
                    unknown += 1;
                }
            }
        }

        if unknown > 0 {
            return fail(format!("{unknown} of {} offsets are unknown", partitions.len()));
        }
        Ok(())
    }

    async fn select(&self, admin: &Admin) -> Result<Vec<Partition>, Error> {
        let pattern = java::topic_list(self.topic.as_deref().unwrap_or(".*"))?;
        let names = self.topic.as_deref().and_then(java::plain_names);
        let mut topics = cluster::metadata(admin, names.as_deref()).await?.topics;
        topics.retain(|topic| !(self.exclude_internal_topics && topic.is_internal));

        let mut partitions = cluster::of_topics(&topics);
        partitions.retain(|partition| {
            let filters = &self.topic_partitions;
            pattern.is_match(&partition.topic)
                && (self.partitions.is_empty() || self.partitions.contains(&partition.index))
                && (filters.is_empty() || filters.iter().any(|filter| filter.selects(partition)))
        });
        Ok(partitions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_of_partitions_is_half_open() {
        let ranges =
            ["a", "a:3", ":1-3", "a:-3", "a:3-"].map(|text| filter(text).unwrap().partitions);
        assert_eq!(ranges, [0..i32::MAX, 3..4, 1..3, 0..3, 3..i32::MAX]);
        assert!(filter("a:b").is_err());
    }
}
