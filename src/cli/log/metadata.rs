//! Reads the metadata of a node from its files, without a lock and without a write.

use std::error::Error;
use std::path::{Path, PathBuf};

use ottla_controller::quorum::snapshot::SnapshotId;
use ottla_metadata::image::{MetadataImage, Provenance};
use ottla_metadata::replay::Replay;
use ottla_protocol::records::batch::BatchError;

use super::segment::{self, Entry, Reader};

/// The newest snapshot in `directory`, and the records behind it. The last of those may not be
/// committed yet. An error is only for a message.
pub fn read_image(directory: &Path) -> Result<MetadataImage, Box<dyn Error>> {
    let (replay, outcome) = replay_log(directory)?;
    outcome.map(|()| replay.into_image())
}

/// The metadata of all batches before the first one that cannot be read.
pub fn read_image_up_to_break(directory: &Path) -> Result<MetadataImage, Box<dyn Error>> {
    Ok(replay_log(directory)?.0.into_image())
}

/// Also returns why the replay has ended before the log, if it has.
fn replay_log(directory: &Path) -> Outcome<(Replay, Outcome<()>)> {
    let mut files = segment::entries(directory)?;
    let snapshot_id = |path: &PathBuf| SnapshotId::parse(path.file_name()?.to_str()?);
    let newest = files.iter().filter_map(snapshot_id).max();

    // The log repeats the records of the bootstrap snapshot.
    let mut replay = match newest.filter(|id| *id != SnapshotId::BOOTSTRAP) {
        Some(id) => read_snapshot(directory, id)?,
        None => Replay::default(),
    };

    files.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    let begins_in_snapshot =
        |path: &PathBuf| segment::base_offset(path).is_some_and(|base| base <= replay.end().0);
    let first = files.iter().rposition(begins_in_snapshot).unwrap_or(0);
    let outcome = files[first..].iter().try_for_each(|path| replay_segment(&mut replay, path));
    Ok((replay, outcome))
}

type Outcome<T> = Result<T, Box<dyn Error>>;

fn read_snapshot(directory: &Path, id: SnapshotId) -> Result<Replay, Box<dyn Error>> {
    let mut values = Vec::new();
    let mut reader = Reader::open(&directory.join(id.to_string()))?;
    while let Some((_, entry)) = reader.next()? {
        let batch = match entry {
            Entry::Batch(batch) if batch.is_control() => continue,
            Entry::Batch(batch) => batch,
            Entry::Invalid(error) => return Err(error.into()),
        };

        batch.verify_crc()?;
        for record in batch.records(segment::DECOMPRESSED_BYTES_MAX) {
            values.extend(record?.value);
        }
    }

    let provenance = Provenance { end: id.end, epoch: id.epoch, timestamp_ms: 0 };
    Ok(Replay::from_snapshot(values.into_iter(), provenance)?)
}

fn replay_segment(replay: &mut Replay, path: &Path) -> Result<(), Box<dyn Error>> {
    let mut reader = Reader::open(path)?;
    while let Some((_, entry)) = reader.next()? {
        let batch = match entry {
            Entry::Batch(batch) if batch.next_offset() <= replay.end() => continue,
            Entry::Batch(batch) => batch,
            // A running node may be in the middle of an append.
            Entry::Invalid(BatchError::Truncated { .. }) => break,
            Entry::Invalid(error) => return Err(error.into()),
        };
        if batch.base_offset() > replay.end() {
            return Err(format!("the records from offset {} are missing", replay.end()).into());
        }

        batch.verify_crc()?;
        replay.replay_batch(&batch)?;
    }
    Ok(())
}
