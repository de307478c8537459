//! Finds the segments below a path, and reads their batches one at a time.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ottla_base::types::cold::ColdSort;
use ottla_commands::failure::Failure;
use ottla_protocol::records::batch::{Batch, BatchError, BatchHeader, HEADER_BYTES};
use ottla_storage::directory::journal;
use ottla_storage::directory::name::{LogState, TopicPartition};
use rustix::process::{FlockType, fcntl_getlk};

use super::unreadable;

/// Above the largest request. A corrupt length must not take the memory.
const BATCH_BYTES_MAX: u64 = 256 << 20;
pub const DECOMPRESSED_BYTES_MAX: usize = 1 << 30;

/// The directory of a partition with its segments in order, or one file.
pub struct Log {
    pub path: PathBuf,
    pub segments: Vec<PathBuf>,
}

/// What stands at a position of a segment.
pub enum Entry {
    Batch(Batch),
    /// Nothing can be read behind it.
    Invalid(BatchError),
}

pub struct Reader {
    file: BufReader<File>,
    len: u64,
    position: u64,
}

pub fn find(paths: &[PathBuf]) -> Result<Vec<Log>, Failure> {
    let mut logs = Vec::new();
    for path in paths {
        let found = below(path).map_err(unreadable(path))?;
        if found.is_empty() {
            let line =
                format!("{} has no segments: name a log directory, or a .log file", path.display());
            return Err(Failure::Usage(line));
        }
        logs.extend(found);
    }
    Ok(logs)
}

/// A line for each log directory of `paths` whose segments may lack records.
pub fn unreplayed_journals(paths: &[PathBuf]) -> Vec<String> {
    let mut lines = Vec::from_iter(paths.iter().filter_map(|path| unreplayed_journal(path)));
    lines.dedup();
    lines
}

/// A running node has all records in the page cache, so only a stopped one gets this line.
fn unreplayed_journal(path: &Path) -> Option<String> {
    let path = path.canonicalize().ok()?;
    let directory = path.ancestors().take(3).find(|dir| dir.join(journal::MARKER).exists())?;

    let holder = |lock: File| fcntl_getlk(lock, &FlockType::WriteLock.into()).ok().flatten();
    File::open(directory.join(".lock")).ok().and_then(holder).is_none().then(|| {
        format!(
            "{} was not shut down cleanly, and its newest records may be only in its journal. \
             Run `ottla storage replay` to have them in the segments",
            directory.display()
        )
    })
}

fn below(path: &Path) -> io::Result<Vec<Log>> {
    if !fs::metadata(path)?.is_dir() {
        let is_segment = path.extension().is_some_and(|it| it == "log" || it == "checkpoint");
        let log = Log { path: path.to_owned(), segments: vec![path.to_owned()] };
        return Ok(is_segment.then_some(log).into_iter().collect());
    }
    let entries = entries(path)?;
    let of = |path: &Path, mut segments: Vec<PathBuf>| {
        segments
            .retain(|it| it.extension().is_some_and(|it| it == "log") && base_offset(it).is_some());
        Log { path: path.to_owned(), segments }
    };
    let own = of(path, entries.clone());
    if !own.segments.is_empty() {
        return Ok(vec![own]);
    }
    let is_live = |it: &&PathBuf| {
        let name = it.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        it.is_dir()
            && matches!(TopicPartition::parse_directory_name(name), Some((_, LogState::Live)))
    };
    entries.iter().filter(is_live).map(|it| Ok(of(it, self::entries(it)?))).collect()
}

pub fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths =
        fs::read_dir(directory)?.map(|it| Ok(it?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.cold_sort();
    Ok(paths)
}

pub fn base_offset(segment: &Path) -> Option<i64> {
    segment.file_stem()?.to_str()?.parse().ok()
}

impl Reader {
    pub fn open(path: &Path) -> io::Result<Reader> {
        let file = File::open(path)?;
        Ok(Reader {
            len: file.metadata()?.len(),
            file: BufReader::with_capacity(1 << 20, file),
            position: 0,
        })
    }

    /// The next entry with its position. `None` at the end.
    pub fn next(&mut self) -> io::Result<Option<(u64, Entry)>> {
        let (position, remaining) = (self.position, self.len - self.position);
        if remaining == 0 {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        self.file.by_ref().take(remaining.min(HEADER_BYTES as u64)).read_to_end(&mut bytes)?;
        let size = BatchHeader::parse(&bytes).map(|header| u64::from(header.size_bytes()));
        let batch = match size {
            Ok(size) if size <= remaining.min(BATCH_BYTES_MAX) => {
                bytes.reserve_exact(size as usize - HEADER_BYTES);
                self.file.by_ref().take(size - HEADER_BYTES as u64).read_to_end(&mut bytes)?;
                Batch::parse(&Bytes::from(bytes))
            }
            Ok(size) => {
                Err(BatchError::Truncated { have: remaining as usize, size: size as usize })
            }
            Err(error) => Err(error),
        };
        self.position = batch.as_ref().map_or(self.len, |it| position + u64::from(it.size_bytes()));
        Ok(Some((position, batch.map_or_else(Entry::Invalid, Entry::Batch))))
    }
}
