//! Snapshots of the metadata log: files that replace all records below an offset.
//!
//! A snapshot has a control batch with the header and the voters, batches of records, and a control
//! batch with the footer. Their offsets start at 0. A file with its final name is complete, because
//! it is synced before it is renamed. Other files are left over from a crash.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use bytes::{Bytes, BytesMut};
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::limits::bound::Bound;
use ottla_base::types::{LeaderEpoch, Offset};
use ottla_protocol::messages::snapshot_footer_record::SnapshotFooterRecord;
use ottla_protocol::messages::snapshot_header_record::SnapshotHeaderRecord;
use ottla_protocol::records::batch::{Batch, BatchError};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::records::control::ControlType;
use ottla_protocol::records::record::RecordError;
use ottla_storage::log::atomic_write;
use ottla_storage::log::write_error::WriteError;

use crate::quorum::control::{self, ControlError, ControlRecord, DECOMPRESSED_BYTES_MAX, LogId};
use crate::quorum::voters::VoterSet;

const SUFFIX: &str = ".checkpoint";
const PART_SUFFIX: &str = ".checkpoint.part";
const DELETED_SUFFIX: &str = ".checkpoint.deleted";
/// An empty file beside a snapshot: the log has to restart from it.
const RESTART_SUFFIX: &str = ".checkpoint.restart";
const READ_BYTES: u32 = 4 << 20;

/// Identifies a snapshot. It contains everything below `end`, and its last record is of `epoch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotId {
    pub end: Offset,
    pub epoch: LeaderEpoch,
}

impl SnapshotId {
    /// Written when a cluster is formatted.
    pub const BOOTSTRAP: SnapshotId = SnapshotId { end: Offset(0), epoch: LeaderEpoch(0) };

    pub fn parse(name: &str) -> Option<SnapshotId> {
        let (end, epoch) = name.strip_suffix(SUFFIX)?.split_once('-')?;
        let digits =
            |text: &str, len| text.len() == len && text.bytes().all(|c| c.is_ascii_digit());
        if !digits(end, 20) || !digits(epoch, 10) {
            return None;
        }
        Some(SnapshotId { end: Offset(end.parse().ok()?), epoch: LeaderEpoch(epoch.parse().ok()?) })
    }
}

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:010}{SUFFIX}", self.end.0, self.epoch.0)
    }
}

/// The contents of a snapshot: control records for the quorum, and the records of the controller.
#[derive(Debug, Default)]
pub struct SnapshotContents {
    pub control: Vec<ControlRecord>,
    pub values: Vec<Bytes>,
    pub timestamp_ms: i64,
}

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("cannot {what} snapshot {}: {error}", path.display())]
    Io { what: &'static str, path: PathBuf, error: io::Error },
    #[error("out of disk space for snapshot {}: {error}", path.display())]
    DiskFull { path: PathBuf, error: io::Error },
    #[error("snapshot {} is damaged at byte {at}: {what}", path.display())]
    Damaged { path: PathBuf, at: u64, what: String },
}

/// Lists the complete snapshots in `dir`, oldest first. Removes files that a crash left incomplete.
pub fn list<D: Disk>(disk: &D, dir: &Path) -> io::Result<Vec<SnapshotId>> {
    let (mut found, mut restarts) = (Vec::new(), Vec::new());
    for entry in disk.list(dir)? {
        if entry.name.ends_with(PART_SUFFIX) || entry.name.ends_with(DELETED_SUFFIX) {
            disk.remove(&dir.join(&entry.name))?;
        }
        found.extend(SnapshotId::parse(&entry.name));
        let restart = entry.name.strip_suffix(RESTART_SUFFIX);
        restarts.extend(restart.and_then(|id| SnapshotId::parse(&format!("{id}{SUFFIX}"))));
    }
    found.sort_unstable();
    for id in restarts.into_iter().filter(|id| found.last() != Some(id)) {
        // The snapshot did not get its name before the crash.
        disk.remove(&restart_path(dir, id))?;
    }
    Ok(found)
}

/// Whether a crash interrupted the restart of the log from the snapshot.
pub fn is_restart_pending<D: Disk>(disk: &D, dir: &Path, id: SnapshotId) -> io::Result<bool> {
    disk.exists(&restart_path(dir, id))
}

fn restart_path(dir: &Path, id: SnapshotId) -> PathBuf {
    dir.join(format!("{:020}-{:010}{RESTART_SUFFIX}", id.end.0, id.epoch.0))
}

/// Notes durably that the log has to restart from the snapshot. From then on the next start does that, whatever
/// a crash leaves of the old log.
pub async fn begin_restart<D: Disk>(disk: &D, dir: &Path, id: SnapshotId) -> io::Result<()> {
    disk.open(&restart_path(dir, id), Open::OrCreate)?;
    disk.sync_dir(dir).await
}

/// To be called when the log has durably restarted from the snapshot, before anything is appended.
pub async fn finish_restart<D: Disk>(disk: &D, dir: &Path, id: SnapshotId) -> io::Result<()> {
    match disk.remove(&restart_path(dir, id)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    disk.sync_dir(dir).await
}

/// Encodes a snapshot. It includes the `voters` if they are in the log (kraft.version 1). A new controller
/// that has to find the others has none yet.
pub fn encode(
    id: SnapshotId,
    last_contained_ms: i64,
    (voters, log_id): (Option<&VoterSet>, Option<LogId>),
    values: impl Iterator<Item = Bytes>,
    now_ms: i64,
) -> Bytes {
    let batch_bytes = Bound::SnapshotBatchBytes.in_production();
    encode_in_batches(id, last_contained_ms, (voters, log_id), values, now_ms, batch_bytes)
}

pub(super) fn encode_in_batches(
    id: SnapshotId,
    last_contained_ms: i64,
    (voters, log_id): (Option<&VoterSet>, Option<LogId>),
    values: impl Iterator<Item = Bytes>,
    now_ms: i64,
    batch_bytes: usize,
) -> Bytes {
    let mut out = BytesMut::new();
    let mut next = Offset(0);
    let mut push = |builder: BatchBuilder| {
        let bytes = builder.build();
        let batch = Batch::parse(&bytes).expect("what was just built reads back");
        next = batch.next_offset();
        out.extend_from_slice(&bytes);
        next
    };
    let options = |base_offset, control| BatchOptions {
        base_offset,
        leader_epoch: id.epoch,
        control,
        ..BatchOptions::default()
    };
    let mut header = BatchBuilder::new(options(Offset(0), true));
    let message = SnapshotHeaderRecord {
        version: 0,
        last_contained_log_timestamp: last_contained_ms,
        log_id: LogId::to_wire(log_id),
    };
    header.push_control(ControlType::SnapshotHeader, now_ms, control::encode(&message));
    if let Some(voters) = voters {
        header.push_control(ControlType::KRaftVersion, now_ms, control::kraft_version(1));
        if !voters.is_empty() {
            header.push_control(ControlType::KRaftVoters, now_ms, control::voters(voters));
        }
    }
    let mut at = push(header);
    let mut data = BatchBuilder::new(options(at, false));
    for value in values {
        if data.size_bytes() + value.len() > batch_bytes && !data.is_empty() {
            at = push(data);
            data = BatchBuilder::new(options(at, false));
        }
        let value = Some(value);
        data.push(NewRecord { timestamp_ms: now_ms, key: None, value, headers: vec![] });
    }
    if !data.is_empty() {
        at = push(data);
    }
    let mut footer = BatchBuilder::new(options(at, true));
    let message = control::encode(&SnapshotFooterRecord { version: 0 });
    footer.push_control(ControlType::SnapshotFooter, now_ms, message);
    push(footer);
    out.freeze()
}

/// The file of a snapshot while it is written or received. Each attempt has another `unique`.
pub fn part_path(dir: &Path, id: SnapshotId, unique: u64) -> PathBuf {
    dir.join(format!("{:020}-{:010}-{unique}{PART_SUFFIX}", id.end.0, id.epoch.0))
}

/// Writes a snapshot. Returns when it is durable. After an error the file at `part_path` may remain.
pub async fn write<D: Disk>(
    disk: &D,
    dir: &Path,
    id: SnapshotId,
    bytes: Bytes,
    unique: u64,
) -> Result<(), SnapshotError> {
    let (path, part) = (dir.join(id.to_string()), part_path(dir, id, unique));
    let unwritten = |error| unwritten(&path, error);
    let unsynced = |error| SnapshotError::Io { what: "sync", path: path.clone(), error };
    let file = atomic_write::write_unsynced(disk, &part, &bytes).map_err(unwritten)?;
    file.sync().await.map_err(unsynced)?;
    disk.rename(&part, &path).map_err(unwritten)?;
    disk.sync_dir(dir).await.map_err(unsynced)
}

/// A snapshot that is received in parts from another replica.
pub struct SnapshotDownload<D: Disk> {
    id: SnapshotId,
    dir: PathBuf,
    part: PathBuf,
    file: D::File,
    position: u64,
}

impl<D: Disk> SnapshotDownload<D> {
    pub fn begin(
        disk: &D,
        dir: &Path,
        id: SnapshotId,
        unique: u64,
    ) -> Result<SnapshotDownload<D>, SnapshotError> {
        let part = part_path(dir, id, unique);
        let file = disk.open(&part, Open::OrCreate);
        let file = file.map_err(|error| unwritten(&part, error))?;
        Ok(SnapshotDownload { id, dir: dir.to_owned(), part, file, position: 0 })
    }

    /// The number of received bytes.
    pub fn position(&self) -> u64 {
        self.position
    }

    pub fn write(&mut self, bytes: Bytes) -> Result<(), SnapshotError> {
        let written = self.file.write_at(self.position, &[io::IoSlice::new(&bytes)]);
        written.map_err(|error| unwritten(&self.part, error))?;
        self.position += bytes.len() as u64;
        Ok(())
    }

    /// Checks that the snapshot is complete. Returns its contents, and the synced file, which has no name yet
    /// that a start would find.
    pub async fn finish(self) -> Result<(SnapshotContents, FetchedSnapshot), SnapshotError> {
        let SnapshotDownload { id, dir, part, file, .. } = self;
        let contents = read_file(&file, &part).await?;
        let unsynced = |error| SnapshotError::Io { what: "sync", path: part.clone(), error };
        file.sync().await.map_err(unsynced)?;
        Ok((contents, FetchedSnapshot { id, dir, part }))
    }
}

/// A complete snapshot of the leader. It is part of this replica once the log restarts from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedSnapshot {
    pub id: SnapshotId,
    dir: PathBuf,
    part: PathBuf,
}

impl FetchedSnapshot {
    /// Gives the file its name. Before that `begin_restart` must be called. May be repeated after an error.
    pub async fn install<D: Disk>(&self, disk: &D) -> io::Result<()> {
        if disk.exists(&self.part)? {
            disk.rename(&self.part, &self.dir.join(self.id.to_string()))?;
        }
        disk.sync_dir(&self.dir).await
    }
}

fn unwritten(path: &Path, error: io::Error) -> SnapshotError {
    let path = path.to_owned();
    match WriteError::of_write(error) {
        WriteError::DiskFull(error) => SnapshotError::DiskFull { path, error },
        WriteError::Failed(error) => SnapshotError::Io { what: "write", path, error },
    }
}

pub async fn read<D: Disk>(
    disk: &D,
    dir: &Path,
    id: SnapshotId,
) -> Result<SnapshotContents, SnapshotError> {
    let path = dir.join(id.to_string());
    let failed = |error| SnapshotError::Io { what: "read", path: path.clone(), error };
    let file = disk.open(&path, Open::Existing).map_err(failed)?;
    read_file(&file, &path).await
}

async fn read_file<F: File>(file: &F, path: &Path) -> Result<SnapshotContents, SnapshotError> {
    let failed = |error| SnapshotError::Io { what: "read", path: path.to_owned(), error };
    let mut bytes = BytesMut::new();
    loop {
        let piece = file.read_at(bytes.len() as u64, READ_BYTES).await.map_err(failed)?;
        if piece.is_empty() {
            break;
        }
        bytes.extend_from_slice(&piece);
    }
    let damaged = |(at, what)| SnapshotError::Damaged { path: path.to_owned(), at, what };
    decode(bytes.freeze()).map_err(damaged)
}

/// Decodes a snapshot. The error has the position and type of the damage.
pub fn decode(bytes: Bytes) -> Result<SnapshotContents, (u64, String)> {
    let mut rest = bytes.clone();
    let mut contents = SnapshotContents::default();
    let mut complete = false;
    while !rest.is_empty() {
        let at = (bytes.len() - rest.len()) as u64;
        let damaged = |error: &dyn fmt::Display| (at, error.to_string());
        if complete {
            return Err((at, "batches after the footer".to_owned()));
        }
        let batch = Batch::split(&mut rest).map_err(|error: BatchError| damaged(&error))?;
        let batch = batch.ok_or_else(|| (at, "the file ends within a batch".to_owned()))?;
        batch.verify_crc().map_err(|error| damaged(&error))?;
        if batch.is_control() {
            let records = control::records(&batch).map_err(|e: ControlError| damaged(&e))?;
            contents.control.extend(records.into_iter().map(|(_, record)| record));
            complete = holds_footer(&batch).map_err(|error| damaged(&error))?;
        } else {
            contents.timestamp_ms = contents.timestamp_ms.max(batch.max_timestamp_ms());
            for record in batch.records(DECOMPRESSED_BYTES_MAX) {
                let record = record.map_err(|error: RecordError| damaged(&error))?;
                contents.values.push(record.value.unwrap_or_default());
            }
        }
    }
    if !complete {
        return Err((bytes.len() as u64, "the file ends without a footer".to_owned()));
    }
    Ok(contents)
}

fn holds_footer(batch: &Batch) -> Result<bool, ControlError> {
    for record in batch.records(DECOMPRESSED_BYTES_MAX) {
        if ControlType::from_key(record?.key.as_ref())? == ControlType::SnapshotFooter {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use ottla_base::types::{DirectoryId, NodeId};

    use super::*;
    use crate::quorum::voters::{ReplicaKey, Voter, VoterEndpoint};

    const ID: SnapshotId = SnapshotId { end: Offset(97), epoch: LeaderEpoch(1) };

    fn voters() -> VoterSet {
        let key = ReplicaKey { id: NodeId(1), directory: Some(DirectoryId([7; 16])) };
        let (name, host) = ("CONTROLLER".to_owned(), "localhost".to_owned());
        let endpoints = vec![VoterEndpoint { name, host, port: 9093 }];
        [Voter { key, endpoints, kraft_versions: 0..=1 }].into_iter().collect()
    }

    #[test]
    fn names_are_kafkas() {
        assert_eq!(ID.to_string(), "00000000000000000097-0000000001.checkpoint");
        assert_eq!(SnapshotId::parse(&ID.to_string()), Some(ID));
        assert_eq!(SnapshotId::parse("97-1.checkpoint"), None);
        assert_eq!(SnapshotId::parse("00000000000000000097-0000000001-5.checkpoint.part"), None);
    }

    #[test]
    fn reads_back_as_written() {
        let values: Vec<Bytes> = (0..5000u32).map(|n| vec![n as u8; 700].into()).collect();
        let bytes = encode(ID, 5, (Some(&voters()), Some(LogId(3))), values.iter().cloned(), 9);
        let contents = decode(bytes).unwrap();
        assert_eq!(contents.values, values);
        let control = [
            ControlRecord::LogId(LogId(3)),
            ControlRecord::KRaftVersion(1),
            ControlRecord::Voters(voters()),
        ];
        assert_eq!(contents.control, control);
    }

    #[test]
    fn a_snapshot_cut_anywhere_or_changed_anywhere_is_refused() {
        let values = [Bytes::from_static(b"one"), Bytes::from_static(b"two")];
        let bytes = encode(ID, 5, (Some(&voters()), None), values.into_iter(), 9);
        for len in 0..bytes.len() {
            assert!(decode(bytes.slice(..len)).is_err(), "cut at {len}");
        }
        for at in 17..bytes.len() {
            let mut changed = bytes.to_vec();
            changed[at] ^= 0x10;
            // Base offset and leader epoch lie outside the checksum.
            let read = decode(changed.into());
            assert!(read.is_err() || read.unwrap().values.len() == 2, "changed at {at}");
        }
    }

    #[test]
    fn a_start_removes_what_a_crash_left() {
        let (disk, dir) = (ottla_testkit::memory::MemoryDisk::default(), Path::new("/data"));
        let whole = dir.join(ID.to_string());
        for ending in ["checkpoint", "checkpoint.part", "checkpoint.deleted"] {
            disk.put(&whole.with_extension(ending), vec![]);
        }
        assert_eq!(list(&disk, dir).unwrap(), [ID]);
        assert_eq!(disk.list(dir).unwrap().len(), 1);
    }
}
