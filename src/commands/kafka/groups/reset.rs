//! `kafka-consumer-groups --reset-offsets`: computes new offsets, and commits them with `--execute`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use ottla_admin::Admin;
use ottla_admin::cluster::PartitionId;
use ottla_admin::groups::progress::{self, GroupProgress};
use ottla_admin::groups::{Kind, reset};
use ottla_admin::offsets::{self, Offsets};
use ottla_base::text::csv_field::{quote, unquote};
use ottla_base::types::cold::ColdCollect;
use ottla_client::fetch::{EARLIEST, LATEST};
use ottla_client::offsets::Position;
use ottla_protocol::error::ErrorCode;

use super::table::Table;
use super::{Arguments, Selection, check_consumers, partition_count, print_error};
use crate::escape::quoted;
use crate::kafka::error::{Error, fail};
use crate::kafka::properties::read_text;
use crate::kafka::{java, join, plain, print_line, report};
use crate::output;
use crate::position::{now_ms, position};

#[derive(Args, Debug)]
#[command(next_help_heading = "With --reset-offsets", about = None, group = ArgGroup::new("target"))]
#[group(multiple = true, conflicts_with_all = ["list", "describe", "delete", "delete_offsets"])]
pub struct Reset {
    /// All topics in which the group has offsets
    #[arg(long, conflicts_with = "topic")]
    all_topics: bool,
    /// To the log start offset
    #[arg(long, group = "target")]
    to_earliest: bool,
    /// To the end of the log
    #[arg(long, group = "target")]
    to_latest: bool,
    /// To the committed offset, or the end where there is none
    #[arg(long, group = "target")]
    to_current: bool,
    /// To this offset
    #[arg(long, group = "target", value_name = "OFFSET", allow_negative_numbers = true)]
    to_offset: Option<i64>,
    /// Forward by this many offsets, or back
    #[arg(long, group = "target", value_name = "N", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// To the first record since this time, such as 2026-01-31T08:00:00.000; in UTC unless it has a zone
    #[arg(long, group = "target", value_name = "TIME", value_parser = timestamp_ms)]
    to_datetime: Option<i64>,
    /// To the first record that is not older than this, such as PT15M
    #[arg(long, group = "target", value_name = "DURATION", value_parser = java::duration_ms)]
    by_duration: Option<i64>,
    /// To the offsets in a file that --export wrote
    #[arg(long, group = "target", value_name = "FILE")]
    from_file: Option<PathBuf>,
    /// Commit the new offsets
    #[arg(long)]
    execute: bool,
    /// Only print them, which is the default
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    /// Print CSV
    #[arg(long)]
    export: bool,
}

fn timestamp_ms(text: &str) -> Result<i64, String> {
    // Java also takes the zones `+02` and `+0200`.
    let zone = text.find('T').and_then(|time| Some(time + text[time..].find(['+', '-'])? + 1));
    let full = match zone.map(|at| text.split_at(at)) {
        Some((_, zone)) if zone.len() == 2 => format!("@{text}:00"),
        Some((time, zone)) if zone.len() == 4 && zone.is_ascii() => {
            format!("@{time}{}:{}", &zone[..2], &zone[2..])
        }
        _ => format!("@{text}"),
    };
    match position(&full) {
        Ok(Position::Time { timestamp_ms }) if text.contains('T') => Ok(timestamp_ms),
        _ => Err("expected a time such as 2026-01-31T08:00:00.000".to_owned()),
    }
}

enum Target {
    /// The nearest offset that exists.
    Offset(i64),
    Current,
    Shift(i64),
    Time(i64),
    /// By group.
    File(BTreeMap<String, Offsets>),
}

pub struct Plan {
    target: Target,
    /// Empty for all topics of the group.
    selections: Vec<Selection>,
    executes: bool,
    exports: bool,
    /// CSV has no column for the group then.
    is_of_one_group: bool,
    is_of_all_groups: bool,
}

struct Row<'a> {
    group: &'a str,
    topic: String,
    index: i32,
    offset: i64,
}

impl Reset {
    pub fn plan(&self, arguments: &Arguments) -> Result<Plan, Error> {
        let only_group = (arguments.group.len() == 1).then(|| &arguments.group[0]);
        let since = self.to_datetime.or(self.by_duration.map(|ms| now_ms().saturating_sub(ms)));
        let target = match (&self.from_file, since, self.shift_by) {
            (Some(path), ..) => Target::File(read_csv(path, only_group)?),
            _ if !self.all_topics && arguments.topic.is_empty() => {
                return fail("--reset-offsets needs --topic or --all-topics");
            }
            (_, Some(timestamp_ms), _) => Target::Time(timestamp_ms.max(0)),
            (.., Some(count)) => Target::Shift(count),
            _ if self.to_current => Target::Current,
            _ if self.to_latest => Target::Offset(i64::MAX),
            _ if self.to_earliest => Target::Offset(0),
            _ => Target::Offset(self.to_offset.expect("the parser requires a target")),
        };
        if !self.execute && !self.dry_run {
            output::print_line(
                "WARN: No action will be performed as the --execute option is missing.",
            );
        }
        Ok(Plan {
            target,
            selections: arguments.topic.clone(),
            executes: self.execute,
            exports: self.export,
            is_of_one_group: only_group.is_some(),
            is_of_all_groups: arguments.all_groups,
        })
    }
}

impl Plan {
    /// Fails if a group is not reset, after it has reset the others.
    pub async fn run(&self, admin: &Admin, groups: &[String]) -> Result<(), Error> {
        let mut rows = Vec::new();
        let mut outcome = Ok(());
        for name in groups {
            if matches!(&self.target, Target::File(file) if !file.contains_key(name)) {
                print_error(&format!("No reset plan for group {} found", plain(name)))?;
                // With --all-groups it is the file that chooses the groups.
                if !self.is_of_all_groups {
                    outcome = Err(Error::Reported);
                }
                continue;
            }

            let group = reset::group_or_new(admin, name, Kind::Classic).await?;
            // A streams group commits like a group of consumers.
            if group.kind != Kind::Streams {
                check_consumers(&group)?;
            }
            if group.state != "Empty" {
                print_error(&format!(
                    "Assignments can only be reset if the group '{}' is inactive, but the current \
                     state is {}.",
                    plain(name),
                    group.state
                ))?;
                outcome = Err(Error::Reported);
                continue;
            }

            let commits = progress::of_group(admin, &group).await?;
            let offsets = self.offsets(admin, name, &commits).await?;
            if offsets.is_empty() && !self.is_of_all_groups {
                output::warn(&format!("group '{}' has no offsets to reset", plain(name)));
            }
            if self.executes && !offsets.is_empty() {
                progress::set(admin, &group, &offsets).await?;
            }
            rows.extend(offsets.into_iter().map(|((topic, index), offset)| Row {
                group: name,
                topic,
                index,
                offset,
            }));
        }

        if let Target::File(file) = &self.target
            && self.is_of_all_groups
        {
            for name in file.keys().filter(|name| !groups.contains(name)) {
                let remedy = "name it with --group to create it";
                print_error(&format!("Group {} of the plan was not found: {remedy}", plain(name)))?;
                outcome = Err(Error::Reported);
            }
        }

        let printed = self.print(groups, &rows);
        outcome.and(printed)
    }

    fn print(&self, groups: &[String], rows: &[Row<'_>]) -> Result<(), Error> {
        if self.exports {
            let lines =
                rows.iter().map(|Row { group, topic, index, offset }| match self.is_of_one_group {
                    true => format!("{},{index},{offset}\n", csv_field(topic)),
                    false => {
                        format!("{},{},{index},{offset}\n", csv_field(group), csv_field(topic))
                    }
                });
            return print_line(&join(lines, ""));
        }
        if groups.is_empty() {
            return print_line("");
        }
        let mut table = Table::new(rows);
        let width =
            groups.iter().map(|group| super::table::width(&plain(group))).fold(15, usize::max);
        table.column("GROUP", width, |row| row.group.to_owned());
        table.growing("TOPIC", 15, |row| row.topic.clone());
        table.column("PARTITION", 10, |row| row.index.to_string());
        table.column("NEW-OFFSET", 0, |row| row.offset.to_string());
        print_line(&format!("\n{}", table.text()))
    }

    /// The partitions to reset.
    async fn keys(
        &self,
        admin: &Admin,
        group: &str,
        commits: &GroupProgress,
    ) -> Result<BTreeSet<PartitionId>, Error> {
        if let Target::File(file) = &self.target {
            return Ok(file[group].keys().cloned().cold_collect());
        }
        if self.selections.is_empty() {
            let keys = commits.keys().cloned().cold_collect();
            if let Some(line) = reset::omissions(admin, group, &keys).await? {
                output::warn(&format!("{line} with --topic"));
            }
            return Ok(keys);
        }
        let mut keys = BTreeSet::new();
        for selection in &self.selections {
            let indexes = selection.indexes(admin).await?;
            keys.extend(indexes.into_iter().map(|index| (selection.topic.clone(), index)));
        }
        Ok(keys)
    }

    async fn offsets(
        &self,
        admin: &Admin,
        group: &str,
        commits: &GroupProgress,
    ) -> Result<Offsets, Error> {
        let keys = self.keys(admin, group, commits).await?;
        let ends = offsets::find(admin, &keys, LATEST).await?.offsets;
        if let Some((topic, index)) = keys.iter().find(|key| !ends.contains_key(*key)) {
            let (code, problem) = match (0..partition_count(admin, topic).await?).contains(index) {
                true => (ErrorCode::LeaderNotAvailable, "have no leader"),
                false => (ErrorCode::UnknownTopicOrPartition, "do not exist"),
            };
            let message = format!("The partitions \"{topic}-{index}\" {problem}");
            return Err(Error::refused(code, Some(&message)));
        }

        let starts = offsets::find_all(admin, &keys, EARLIEST).await?;
        let mut found = match self.target {
            Target::Time(timestamp_ms) => {
                offsets::resolve(admin, &ends, Position::Time { timestamp_ms }).await?
            }
            _ => Offsets::new(),
        };
        for key in keys {
            let known = found.get(&key).copied().or_else(|| commits.get(&key)?.offset);
            let offset = self.offset(group, &key, known, starts[&key]..ends[&key])?;
            found.insert(key, offset);
        }
        Ok(found)
    }

    /// `known` is the offset that was found for a time, or else the committed one.
    fn offset(
        &self,
        group: &str,
        key: &PartitionId,
        known: Option<i64>,
        range: std::ops::Range<i64>,
    ) -> Result<i64, Error> {
        let ((topic, index), end) = (key, range.end);
        let nearest = |offset: i64| offset.min(end).max(range.start);
        Ok(match (&self.target, known) {
            (Target::Offset(offset), _) => nearest(*offset),
            (Target::File(file), _) => nearest(file[group][key]),
            (Target::Shift(count), Some(offset)) => nearest(offset.saturating_add(*count)),
            (Target::Shift(_), None) => {
                return fail(format!("--shift-by needs a committed offset in {topic}-{index}"));
            }
            (Target::Time(_), Some(offset)) if offset >= end && !self.exports => {
                report(&format!(
                    "\nWarn: Partition {index} from topic {topic} is empty. Falling back to latest \
                     known offset."
                ))?;
                offset
            }
            (Target::Time(_) | Target::Current, _) => known.unwrap_or(end),
        })
    }
}

/// Jackson, which writes Kafka's file, also quotes long values.
fn csv_field(text: &str) -> String {
    match text.len() > 24 || text.chars().any(|letter| letter < '-' || letter == '\\') {
        true => quote(text),
        false => text.to_owned(),
    }
}

/// Lines of `GROUP,TOPIC,PARTITION,OFFSET`; for one group also without the first field.
fn read_csv(path: &Path, only_group: Option<&String>) -> Result<BTreeMap<String, Offsets>, Error> {
    let mut groups: BTreeMap<String, Offsets> = BTreeMap::new();
    for (number, line) in (1..).zip(read_text(path)?.lines()).filter(|it| !it.1.trim().is_empty()) {
        let Some((group, key, offset)) = csv_row(line, only_group) else {
            let (path, line) = (path.display(), quoted(line));
            return fail(format!(
                "{path}, line {number}: {line} is not GROUP,TOPIC,PARTITION,OFFSET"
            ));
        };
        groups.entry(group).or_default().insert(key, offset);
    }
    Ok(groups)
}

/// Only the name of a group can contain a comma, so the line is read from its end.
fn csv_row(line: &str, only_group: Option<&String>) -> Option<(String, PartitionId, i64)> {
    let mut fields = line.rsplitn(4, ',').map(str::trim);
    let offset = unquote(fields.next()?)?.parse().ok()?;
    let index = unquote(fields.next()?)?.parse().ok().filter(|index: &i32| *index >= 0)?;
    let topic = unquote(fields.next()?)?;
    let group = fields.next().map_or_else(|| only_group.cloned(), unquote)?;

    Some((group, (topic, index), offset))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_has_three_forms() {
        for zone in ["+02", "+0200", "+02:00"] {
            assert_eq!(timestamp_ms(&format!("1970-01-01T03:00:00.250{zone}")), Ok(3_600_250));
        }
        assert_eq!(timestamp_ms("1970-01-01T00:00:01.000"), Ok(1000));
        for wrong in ["1000", "1970-01-01", "1970-01-01T00:00+üü", "T"] {
            assert!(timestamp_ms(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_exported_row_is_read_back() {
        let group = "a,\"b\"".to_owned();
        let row = Some((group.clone(), ("t".to_owned(), 1), 2));
        assert_eq!(csv_row(&format!("{},t,1,2", csv_field(&group)), None), row);
        assert_eq!(csv_row(" t, 1 ,2 ", Some(&group)), row);
        assert_eq!(csv_row("t,1,2", None), None);
    }
}
