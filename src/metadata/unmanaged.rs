//! Records that this broker does not use. They are kept, so that a snapshot contains them. Pure.

use std::sync::Arc;

use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{EncodeError, Message};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct UnmanagedRecords {
    /// From a cluster that was migrated from ZooKeeper.
    pub zk_migration_state: Option<i8>,
}

/// A copy that shares no memory with the batch it came in.
pub(crate) fn deep_copy<M: Message>(message: &M) -> Result<Arc<M>, EncodeError> {
    let version = *M::VERSIONS.end();
    let mut writer = Writer::new();
    message.encode(&mut writer, version)?;
    let mut reader = Reader::new(writer.finish().to_bytes());
    let copy = M::decode(&mut reader, version).expect("what was just encoded reads back");
    Ok(Arc::new(copy))
}
