//! The schemas in a copy of `_schemas` on disk, for a dump without a broker.

use std::path::Path;

use ottla_admin::schemas::Registry;
use ottla_base::env::erased::Boxed;
use ottla_commands::failure::Failure;
use ottla_config::values::schemas::TOPIC;
use ottla_coordinator::runtime::{Record, StateMachine};
use ottla_coordinator::schemas::Registry as State;
use ottla_schema::rest::{Call, Reply};

use super::segment::{self, DECOMPRESSED_BYTES_MAX, Entry, Reader};
use super::unreadable;

pub struct StoredRegistry(State);

impl StoredRegistry {
    /// Empty unless the log directory of `segment` has the topic. It reads up to the first corrupt batch of each segment.
    pub fn beside(segment: &Path) -> Result<StoredRegistry, Failure> {
        let mut state = State::default();
        let whole = std::path::absolute(segment).map_err(unreadable(segment))?;
        let directory = whole.ancestors().nth(2).map(|logs| logs.join(format!("{TOPIC}-0")));
        let Some(directory) = directory.filter(|directory| directory.is_dir()) else {
            return Ok(StoredRegistry(state));
        };

        for path in segment::find(&[directory])?.iter().flat_map(|log| &log.segments) {
            let mut reader = Reader::open(path).map_err(unreadable(path))?;
            while let Some((_, Entry::Batch(batch))) = reader.next().map_err(unreadable(path))?
                && batch.verify_crc().is_ok()
            {
                for record in batch.records(DECOMPRESSED_BYTES_MAX).map_while(Result::ok) {
                    let at = batch.offset_of(&record);
                    let record =
                        Record { key: record.key.unwrap_or_default(), value: record.value };
                    state.replay(at, record).expect("the registry skips what it cannot read");
                }
            }
        }
        Ok(StoredRegistry(state))
    }
}

impl Registry for StoredRegistry {
    fn call<'a>(&'a self, call: &'a Call) -> Boxed<'a, Reply> {
        Box::pin(std::future::ready(self.0.read_offline(call)))
    }
}
