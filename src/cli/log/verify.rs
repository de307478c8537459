//! `ottla log verify`.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use ottla_admin::words::plural;
use ottla_commands::failure::Failure;
use ottla_commands::progress;
use ottla_commands::refusal::CHECK_FAILED;
use ottla_commands::table::Printer;
use ottla_protocol::records::batch::{Batch, BatchError};
use ottla_storage::directory::name::TopicPartition;
use ottla_storage::directory::offset_checkpoint::{OffsetCheckpoint, Offsets, parse_offsets};
use ottla_storage::log::index::OFFSET_ENTRY_BYTES;
use serde::Serialize;

use super::segment::{self, DECOMPRESSED_BYTES_MAX, Entry, Log, Reader, base_offset};
use super::unreadable;

const CORRUPT: &str = "corrupt";

#[derive(Default, Serialize)]
struct Report {
    log: String,
    /// `ok`, `torn` or `corrupt`.
    state: &'static str,
    segments: usize,
    records: u64,
    size_bytes: u64,
    /// Behind the last valid batch.
    end_offset: i64,
    /// The first one.
    problem: Option<String>,
}

/// The recovery points of the log directory that was read last, or why they cannot be read.
#[derive(Default)]
struct RecoveryPoints(Option<(PathBuf, Result<Offsets, String>)>);

pub fn run(paths: &[PathBuf], output: &mut Printer) -> Result<(), Failure> {
    let logs = segment::find(paths)?;
    let sizes =
        logs.iter().flat_map(|log| &log.segments).map(|it| it.metadata().map_or(0, |it| it.len()));
    let (bar, mut points) = (progress::bytes(sizes.sum()), RecoveryPoints::default());
    let reports = logs.iter().map(|log| verify(log, points.of(&log.path), &bar));
    let reports = reports.collect::<Result<Vec<Report>, _>>()?;
    drop(bar);
    let columns = ["log", "state", "segments", "records", "size_bytes", "end_offset", "problem"];
    output.rows(&columns, &reports)?;
    match reports.iter().filter(|report| report.state == CORRUPT).count() {
        0 => Ok(()),
        count => {
            let line = format!("the check failed: {} corrupt", plural(count, "log"));
            Err(Failure::Request { code: CHECK_FAILED, line })
        }
    }
}

impl RecoveryPoints {
    /// Everything below was synced. `None` if no checkpoint has this log.
    fn of(&mut self, log: &Path) -> Option<Result<i64, String>> {
        let log = log.canonicalize().ok()?;
        let (name, directory) = (TopicPartition::parse(log.file_name()?.to_str()?)?, log.parent()?);
        if self.0.as_ref().is_none_or(|(known, _)| known != directory) {
            self.0 = Some((directory.to_owned(), read_recovery_points(directory)));
        }

        match &self.0.as_ref()?.1 {
            Ok(points) => points.get(&name).map(|point| Ok(point.0)),
            Err(problem) => Some(Err(problem.clone())),
        }
    }
}

/// A log that was copied elsewhere has no checkpoint beside it.
fn read_recovery_points(directory: &Path) -> Result<Offsets, String> {
    match fs::read_to_string(directory.join(OffsetCheckpoint::RecoveryPoint.file_name())) {
        Ok(text) => parse_offsets(&text).map_err(|error| error.to_string()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Offsets::new()),
        Err(error) => Err(error.to_string()),
    }
}

fn verify(
    log: &Log,
    synced_end: Option<Result<i64, String>>,
    bar: &ProgressBar,
) -> Result<Report, Failure> {
    let mut report =
        Report { log: log.path.display().to_string(), state: "ok", ..Report::default() };
    for (at, path) in log.segments.iter().enumerate() {
        let base = base_offset(path).unwrap_or(0);
        if base < report.end_offset {
            report.fail(
                CORRUPT,
                path,
                format!("the segment before ends at offset {}", report.end_offset),
            );
        }
        report.end_offset = base;
        let is_last = at + 1 == log.segments.len();
        match report.read(path, is_last, bar) {
            // Retention of a running node has deleted it.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && !is_last => {}
            read => read.map_err(unreadable(path))?,
        }
    }

    match synced_end {
        Some(Ok(end)) if end > report.end_offset => {
            let problem =
                format!("it ends at offset {}, and was synced up to {end}", report.end_offset);
            report.fail(CORRUPT, &log.path, problem);
        }
        Some(Err(why)) => {
            let file = Path::new(OffsetCheckpoint::RecoveryPoint.file_name());
            let problem = format!("{why}, so it is unknown whether the log has lost its end");
            report.fail(CORRUPT, file, problem);
        }
        Some(Ok(_)) | None => {}
    }
    Ok(report)
}

impl Report {
    fn fail(&mut self, state: &'static str, file: &Path, problem: String) {
        if self.state != CORRUPT {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            (self.state, self.problem) = (state, Some(format!("{name}: {problem}")));
        }
    }

    fn read(&mut self, path: &Path, is_last: bool, bar: &ProgressBar) -> std::io::Result<()> {
        // Before the segment, which may grow.
        let (mut index, base) = (index_entries(path), self.end_offset);
        let mut reader = Reader::open(path)?;
        self.segments += 1;
        while let Some((position, entry)) = reader.next()? {
            let batch = match entry {
                Entry::Batch(batch) => batch,
                Entry::Invalid(error) => {
                    let is_cut = matches!(
                        error,
                        BatchError::Truncated { .. } | BatchError::TruncatedHeader { .. }
                    ) || matches!(
                        error,
                        BatchError::Length { length: 0 } | BatchError::Magic { magic: 0 }
                    );
                    // An entry of the index behind it shows that whole batches follow.
                    let is_torn =
                        is_last && is_cut && index.back().is_none_or(|it| it.1 <= position);
                    self.fail(
                        if is_torn { "torn" } else { CORRUPT },
                        path,
                        format!("at byte {position}: {error}"),
                    );
                    return Ok(());
                }
            };
            if let Err(problem) = self.add(&batch) {
                self.fail(
                    CORRUPT,
                    path,
                    format!("at byte {position}, offset {}: {problem}", batch.base_offset()),
                );
            }
            bar.inc(batch.size_bytes().into());
            let next = position + u64::from(batch.size_bytes());
            while let Some((last, at)) = index.pop_front_if(|(_, at)| *at < next) {
                if at != position || base + last < batch.base_offset().0 {
                    let problem =
                        format!("offset {} is not at byte {at}. Delete this file", base + last);
                    self.fail(CORRUPT, &path.with_extension("index"), problem);
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, batch: &Batch) -> Result<(), String> {
        self.size_bytes += u64::from(batch.size_bytes());
        batch.verify_crc().map_err(|error| error.to_string())?;
        if batch.base_offset().0 < self.end_offset {
            return Err(format!("the offsets before it reach {}", self.end_offset));
        }
        for record in batch.records(DECOMPRESSED_BYTES_MAX) {
            record.map_err(|error| error.to_string())?;
            self.records += 1;
        }
        self.end_offset = batch.next_offset().0;
        Ok(())
    }
}

/// Relative offsets and positions. An index that is missing is built again at the next start.
fn index_entries(segment: &Path) -> VecDeque<(i64, u64)> {
    let bytes = fs::read(segment.with_extension("index")).unwrap_or_default();
    let entries = bytes
        .as_chunks::<{ OFFSET_ENTRY_BYTES as usize }>()
        .0
        .iter()
        .map(|it| u64::from_be_bytes(*it));
    // Kafka fills the file with zeroes ahead.
    entries.take_while(|it| *it != 0).map(|it| ((it >> 32) as i64, it & 0xffff_ffff)).collect()
}
