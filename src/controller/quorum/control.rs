//! The quorum's own records: leader changes, voters and kraft.version, in control batches of the
//! log. Pure.

use bytes::Bytes;
use ottla_base::types::{DirectoryId, NodeId, Offset};
use ottla_protocol::messages::kraft_version_record::KRaftVersionRecord;
use ottla_protocol::messages::leader_change_message::{self, LeaderChangeMessage};
use ottla_protocol::messages::snapshot_header_record::SnapshotHeaderRecord;
use ottla_protocol::messages::voters_record::{self, Endpoint, KRaftVersionFeature, VotersRecord};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::control::{ControlKeyError, ControlType};
use ottla_protocol::records::record::RecordError;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{DecodeError, Message, Text};

use crate::quorum::log_history::LogHistory;
use crate::quorum::voters::{ReplicaKey, Voter, VoterEndpoint, VoterSet};

/// Records of the metadata log are small, and never compressed by Kafka or us.
pub const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

const VERSION: i16 = 0;

#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Key(#[from] ControlKeyError),
    #[error(transparent)]
    Value(#[from] DecodeError),
}

/// Tells two metadata logs of one cluster id apart: the timestamp of the first batch. So a log that Kafka or an
/// earlier release began has an id too. Snapshots keep it when that batch is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId(pub i64);

impl LogId {
    pub(crate) fn of_first_batch(batch: &Batch) -> LogId {
        LogId(batch.max_timestamp_ms())
    }

    /// In messages -1 stands for an unknown id.
    pub(crate) fn from_wire(id: i64) -> Option<LogId> {
        (id >= 0).then_some(LogId(id))
    }

    pub fn to_wire(id: Option<LogId>) -> i64 {
        id.map_or(-1, |id| id.0)
    }
}

/// One of the quorum's own records.
#[derive(Clone, Debug, PartialEq)]
pub enum ControlRecord {
    /// kraft.version. With 0 the voters are configured, with 1 they are in the log.
    KRaftVersion(i16),
    Voters(VoterSet),
    LogId(LogId),
}

/// The state of the quorum, from the control records of the log and its snapshot.
#[derive(Clone, Debug, Default)]
pub struct ControlState {
    /// The configured voters. They are used while the log has none.
    configured: VoterSet,
    kraft_versions: LogHistory<i16>,
    voters: LogHistory<VoterSet>,
    log_id: Option<LogId>,
}

impl ControlState {
    pub fn new(configured: VoterSet) -> ControlState {
        ControlState { configured, ..ControlState::default() }
    }

    pub fn add(&mut self, at: Offset, record: ControlRecord) {
        match record {
            ControlRecord::KRaftVersion(level) => self.kraft_versions.add(at, level),
            ControlRecord::Voters(voters) => self.voters.add(at, voters),
            ControlRecord::LogId(id) => self.log_id = Some(id),
        }
    }

    /// To be called when the log begins again after a snapshot with these `records`. They are treated as
    /// the last records before `end`, because a snapshot does not have their offsets.
    pub fn restart(&mut self, end: Offset, records: Vec<ControlRecord>) {
        *self = ControlState::new(std::mem::take(&mut self.configured));
        for record in records {
            self.add(Offset(end.0 - 1), record);
        }
    }

    pub fn truncate(&mut self, end: Offset) {
        self.kraft_versions.truncate(end);
        self.voters.truncate(end);
        self.log_id.take_if(|_| end == Offset(0));
    }

    pub fn forget_before(&mut self, start: Offset) {
        self.kraft_versions.forget_before(start);
        self.voters.forget_before(start);
    }

    /// The current voters. A record in the log is valid even before it is committed.
    pub fn voters(&self) -> &VoterSet {
        self.voters.latest().map_or(&self.configured, |(_, voters)| voters)
    }

    /// The voters before the latest change.
    pub fn previous_voters(&self) -> &VoterSet {
        self.voters.before(self.voters_offset()).unwrap_or(&self.configured)
    }

    /// The offset of the record that named the current voters; -1 if only the configuration or the
    /// bootstrap snapshot names them.
    pub fn voters_offset(&self) -> Offset {
        self.voters.latest().map_or(Offset(-1), |(at, _)| at)
    }

    pub(crate) fn log_id(&self) -> Option<LogId> {
        self.log_id
    }

    pub fn kraft_version(&self) -> i16 {
        self.kraft_versions.latest().map_or(0, |(_, &level)| level)
    }

    /// The voters to be written into a snapshot that ends at `end`.
    pub fn voters_before(&self, end: Offset) -> Option<&VoterSet> {
        let level = self.kraft_versions.before(end).copied().unwrap_or(0);
        self.voters.before(end).filter(|_| level > 0)
    }
}

/// The records of a control batch that are about the quorum, with their offsets.
pub fn records(batch: &Batch) -> Result<Vec<(Offset, ControlRecord)>, ControlError> {
    assert!(batch.is_control(), "data is none of the quorum's business");
    let mut records = Vec::new();
    for record in batch.records(DECOMPRESSED_BYTES_MAX) {
        let record = record?;
        let value = || record.value.clone().unwrap_or_default();
        let found = match ControlType::from_key(record.key.as_ref())? {
            ControlType::KRaftVersion => {
                let message: KRaftVersionRecord = decode(value())?;
                ControlRecord::KRaftVersion(message.kraft_version)
            }
            ControlType::KRaftVoters => {
                let message: VotersRecord = decode(value())?;
                ControlRecord::Voters(voters_from_record(&message))
            }
            ControlType::SnapshotHeader => {
                let header: SnapshotHeaderRecord = decode(value())?;
                let Some(id) = LogId::from_wire(header.log_id) else { continue };
                ControlRecord::LogId(id)
            }
            _ => continue,
        };
        records.push((batch.offset_of(&record), found));
    }
    Ok(records)
}

pub fn leader_change(leader: NodeId, voters: &VoterSet, granting: &[NodeId]) -> Bytes {
    let voter = |id: NodeId| leader_change_message::Voter {
        voter_id: id.0,
        ..leader_change_message::Voter::default()
    };
    encode(&LeaderChangeMessage {
        version: VERSION,
        leader_id: leader.0,
        voters: voters.keys().map(|key| voter(key.id)).collect(),
        granting_voters: granting.iter().copied().map(voter).collect(),
    })
}

pub fn kraft_version(level: i16) -> Bytes {
    encode(&KRaftVersionRecord { version: VERSION, kraft_version: level })
}

pub fn voters(voters: &VoterSet) -> Bytes {
    let voter = |voter: &Voter| voters_record::Voter {
        voter_id: voter.key.id.0,
        voter_directory_id: voter.key.directory.unwrap_or(DirectoryId::ZERO),
        endpoints: voter.endpoints.iter().map(endpoint).collect(),
        kraft_version_feature: KRaftVersionFeature {
            min_supported_version: *voter.kraft_versions.start(),
            max_supported_version: *voter.kraft_versions.end(),
        },
    };
    encode(&VotersRecord { version: VERSION, voters: voters.iter().map(voter).collect() })
}

fn endpoint(endpoint: &VoterEndpoint) -> Endpoint {
    let VoterEndpoint { name, host, port } = endpoint;
    Endpoint { name: Text::new(name), host: Text::new(host), port: *port }
}

fn voters_from_record(message: &VotersRecord) -> VoterSet {
    let voter = |voter: &voters_record::Voter| {
        let (id, directory) = (NodeId(voter.voter_id), voter.voter_directory_id);
        let directory = (directory != DirectoryId::ZERO).then_some(directory);
        let endpoints = voter.endpoints.iter().map(|endpoint| VoterEndpoint {
            name: endpoint.name.to_string(),
            host: endpoint.host.to_string(),
            port: endpoint.port,
        });
        let range = &voter.kraft_version_feature;
        Voter {
            key: ReplicaKey { id, directory },
            endpoints: endpoints.collect(),
            kraft_versions: range.min_supported_version..=range.max_supported_version,
        }
    };
    message.voters.iter().map(voter).collect()
}

pub fn encode<M: Message>(message: &M) -> Bytes {
    let mut writer = Writer::new();
    message.encode(&mut writer, VERSION).expect("version 0 holds what we put into control records");
    writer.finish().to_bytes()
}

fn decode<M: Message>(value: Bytes) -> Result<M, DecodeError> {
    let mut reader = Reader::new(value);
    M::decode(&mut reader, VERSION)
}
