//! How far the scrubber has come in a log directory, so that it goes on there after a restart.
//!
//! The place has a sector of its own in `metadata-offset-checkpoint`, which earlier releases do not
//! read. It is never synced for its own sake. If it is lost or corrupt, a pass begins again.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::{Arc, MutexGuard};

use ottla_base::env::disk::{Disk, File};
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_protocol::records;
use serde::{Deserialize, Serialize};
use tracing::debug;

use super::{MetadataOffsetFile, SLOT_BYTES, SLOTS};
use crate::directory::LogDirectory;

const POSITION: u64 = SLOTS * SLOT_BYTES;

/// The scrubber's latest pass over the logs of a directory, which it takes in the order of their ids.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScrubPass {
    /// By the wall clock.
    pub begun_ms: i64,
    /// The part of the bytes that is done, from 0 to 1.
    pub progress: f64,
    /// The log that is being read, and its offsets that are left. `None` after the last log.
    pub place: Option<(TopicIdPartition, Range<Offset>)>,
}

impl ScrubPass {
    pub fn new(begun_ms: i64) -> ScrubPass {
        ScrubPass { begun_ms, progress: 0.0, place: None }
    }

    pub(super) async fn read(file: &DynFile) -> Option<ScrubPass> {
        let sector = file.read_at(POSITION, SLOT_BYTES as u32).await.ok()?;
        let text = str::from_utf8(&sector).ok()?;

        let (json, _) = text.split_once(' ')?;
        serde_json::from_str(json).ok().filter(|_| sector_of(json) == text)
    }
}

fn sector_of(json: &str) -> String {
    let line = format!("{json} {:08x}\n", records::crc(0, json.as_bytes()));
    format!("{line:<0$}", SLOT_BYTES as usize)
}

impl MetadataOffsetFile {
    fn scrub_pass(&self) -> MutexGuard<'_, Option<ScrubPass>> {
        self.scrub_pass.lock().expect("nobody panics while holding the pass")
    }

    fn write_scrub_pass(&self, pass: &ScrubPass) -> io::Result<()> {
        let Some(file) = self.newest().file.clone() else { return Ok(()) };

        let json = serde_json::to_string(pass).expect("it has only numbers");
        file.write_at(POSITION, &[IoSlice::new(sector_of(&json).as_bytes())])
    }
}

impl LogDirectory {
    /// `None` before the first pass.
    pub fn scrub_pass(&self) -> Option<ScrubPass> {
        self.metadata_offset.scrub_pass().clone()
    }

    /// The file of a directory that is not healthy keeps its earlier place.
    pub async fn record_scrub_pass(self: &Arc<Self>, pass: ScrubPass) {
        *self.metadata_offset.scrub_pass() = Some(pass.clone());
        if !self.is_healthy() {
            return;
        }

        let _working = self.work.read().await;
        let directory = self.clone();
        let write = Box::new(move || {
            let _running = directory.flusher.begin_write();
            if let Err(error) = directory.metadata_offset.write_scrub_pass(&pass) {
                debug!(directory = %directory.files.path().display(), %error, "place of the scrubber not written");
            }
        });
        self.condition().unless_blocked(self.files.disk().run_detached(write)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use ottla_base::env::Env;
    use ottla_base::types::TopicId;
    use ottla_os::TokioEnv;
    use ottla_testkit::memory::MemoryEnv;

    use super::super::FILE_NAME;
    use super::*;

    #[tokio::test]
    async fn the_place_outlives_the_process_unless_a_bit_flips_and_leaves_the_offset_alone() {
        let env = MemoryEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
        let path = Path::new("/data").join(FILE_NAME);
        env.disk().put(&path, Vec::new());
        let open =
            async || MetadataOffsetFile::open(&env.erased(), Path::new("/data")).await.unwrap();

        let place = Some(((TopicId([255; 16]), i32::MAX), Offset(i64::MAX - 1)..Offset(i64::MAX)));
        let pass = ScrubPass { begun_ms: i64::MIN, progress: 0.25, place };
        let file = open().await;
        file.write(Offset(7)).unwrap();
        file.write_scrub_pass(&pass).unwrap();
        assert_eq!(*open().await.scrub_pass(), Some(pass));

        for at in POSITION as usize..(POSITION + SLOT_BYTES) as usize {
            env.disk().flip_bit(&path, at);
            let file = open().await;
            assert_eq!((file.get(), file.scrub_pass().clone()), (Offset(7), None));
            env.disk().flip_bit(&path, at);
        }
    }
}
