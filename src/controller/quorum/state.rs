//! The `quorum-state` file: the epoch, vote and leader of a replica, which must survive a restart. Pure.
//!
//! Version 0 is written under kraft.version 0, version 1 (with the voted directory) above.

use ottla_base::types::{DirectoryId, LeaderEpoch, NodeId};
use ottla_protocol::records;
use serde_json::{Map, Value};

use crate::quorum::voters::ReplicaKey;

pub const FILE_NAME: &str = "quorum-state";

/// A field of ours. Kafka and earlier releases ignore it, and drop it when they write the file.
const CHECKSUM: &str = "crc32c";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuorumState {
    pub epoch: LeaderEpoch,
    pub leader: Option<NodeId>,
    pub voted: Option<ReplicaKey>,
    /// The replica started with an empty log, and does not have all committed records yet. Kafka ignores this.
    pub is_catching_up: bool,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum StateError {
    #[error("it is not JSON: {0}")]
    NotJson(String),
    #[error("its data_version is {0}; this broker knows 0 and 1")]
    Version(i64),
    #[error("{field} is missing or not what it should be")]
    Field { field: &'static str },
    #[error("its checksum does not match")]
    Checksum,
}

impl QuorumState {
    /// Encodes the file. Only version 0 has the `voters`, because then they are not in the log.
    pub fn encode(&self, kraft_version: i16, voters: impl Iterator<Item = NodeId>) -> Vec<u8> {
        let node = |id: Option<NodeId>| Value::from(id.map_or(-1, |id| id.0));
        let mut fields = Map::new();
        if kraft_version == 0 {
            fields.insert("clusterId".into(), "".into());
        }
        fields.insert("leaderId".into(), node(self.leader));
        fields.insert("leaderEpoch".into(), self.epoch.0.into());
        fields.insert("votedId".into(), node(self.voted.map(|voted| voted.id)));
        if kraft_version == 0 {
            let voters = voters.map(|id| serde_json::json!({ "voterId": id.0 })).collect();
            fields.insert("appliedOffset".into(), 0.into());
            fields.insert("currentVoters".into(), Value::Array(voters));
        } else {
            let directory =
                self.voted.and_then(|voted| voted.directory).unwrap_or(DirectoryId::ZERO);
            fields.insert("votedDirectoryId".into(), directory.to_string().into());
        }
        if self.is_catching_up {
            fields.insert("catchingUp".into(), true.into());
        }
        fields.insert("data_version".into(), kraft_version.min(1).into());
        fields.insert(CHECKSUM.into(), checksum(&fields));
        Value::Object(fields).to_string().into_bytes()
    }

    /// Decodes the file, with the voters of version 0.
    pub fn decode(bytes: &[u8]) -> Result<(QuorumState, Vec<NodeId>), StateError> {
        let fields: Map<String, Value> = serde_json::from_slice(bytes)
            .map_err(|error| StateError::NotJson(error.to_string()))?;
        let version = fields.get("data_version").and_then(Value::as_i64).unwrap_or(0);
        if !(0..=1).contains(&version) {
            return Err(StateError::Version(version));
        }
        if fields.get(CHECKSUM).is_some_and(|stated| *stated != checksum(&fields)) {
            return Err(StateError::Checksum);
        }
        let number = |field: &'static str| {
            let value = fields.get(field).and_then(Value::as_i64);
            value.and_then(|value| i32::try_from(value).ok()).ok_or(StateError::Field { field })
        };
        let node = |id: i32| (id >= 0).then_some(NodeId(id));
        let directory = match fields.get("votedDirectoryId") {
            None => None,
            Some(text) => {
                let id = text.as_str().and_then(DirectoryId::parse);
                let id = id.ok_or(StateError::Field { field: "votedDirectoryId" })?;
                (id != DirectoryId::ZERO).then_some(id)
            }
        };
        let voted = node(number("votedId")?).map(|id| ReplicaKey { id, directory });
        let epoch = LeaderEpoch(number("leaderEpoch")?);
        let is_catching_up = fields.get("catchingUp") == Some(&Value::Bool(true));
        let state = QuorumState { epoch, leader: node(number("leaderId")?), voted, is_catching_up };
        Ok((state, voters(&fields).ok_or(StateError::Field { field: "currentVoters" })?))
    }
}

/// Of all other fields, in any order.
fn checksum(fields: &Map<String, Value>) -> Value {
    let others = fields.iter().filter(|(name, _)| *name != CHECKSUM);
    let each = others.map(|(name, value)| records::crc(0, format!("{name}={value}").as_bytes()));
    each.fold(0, u32::wrapping_add).into()
}

fn voters(fields: &Map<String, Value>) -> Option<Vec<NodeId>> {
    let Some(voters) = fields.get("currentVoters").filter(|voters| !voters.is_null()) else {
        return Some(vec![]);
    };
    let id = |voter: &Value| i32::try_from(voter.get("voterId")?.as_i64()?).ok().map(NodeId);
    voters.as_array()?.iter().map(id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KAFKA_WROTE: &str = r#"{"leaderId":1,"leaderEpoch":2,"votedId":-1,"votedDirectoryId":"AAAAAAAAAAAAAAAAAAAAAA","data_version":1}"#;

    #[test]
    fn reads_what_kafka_wrote_and_says_the_same() {
        let (state, _) = QuorumState::decode(KAFKA_WROTE.as_bytes()).unwrap();
        let leader = Some(NodeId(1));
        assert_eq!(state, QuorumState { epoch: LeaderEpoch(2), leader, ..QuorumState::default() });
        let mut ours: Value = serde_json::from_slice(&state.encode(1, std::iter::empty())).unwrap();
        ours.as_object_mut().unwrap().remove(CHECKSUM);
        assert_eq!(ours, serde_json::from_str::<Value>(KAFKA_WROTE).unwrap());
    }

    #[test]
    fn no_flipped_bit_changes_the_epoch_or_the_vote() {
        let written = QuorumState::decode(KAFKA_WROTE.as_bytes()).unwrap();
        let intact = written.0.encode(1, std::iter::empty());
        for bit in 0..8 * intact.len() {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(
                QuorumState::decode(&bytes).ok().is_none_or(|read| read == written),
                "bit {bit}"
            );
        }
    }

    #[test]
    fn both_versions_read_back_as_written() {
        let directory = Some(DirectoryId([7; 16]));
        for (kraft_version, directory) in [(0, None), (1, directory), (1, None)] {
            let voted = Some(ReplicaKey { id: NodeId(3), directory });
            let state = QuorumState {
                epoch: LeaderEpoch(8),
                leader: None,
                voted,
                is_catching_up: directory.is_some(),
            };
            let bytes = state.encode(kraft_version, [NodeId(3), NodeId(4)].into_iter());
            let listed = if kraft_version == 0 { vec![NodeId(3), NodeId(4)] } else { vec![] };
            assert_eq!(QuorumState::decode(&bytes), Ok((state, listed)));
        }
    }

    #[test]
    fn says_what_is_wrong_with_a_file() {
        let error = |text: &str| QuorumState::decode(text.as_bytes()).unwrap_err();
        assert!(matches!(error(""), StateError::NotJson(_)));
        assert_eq!(error(r#"{"data_version":2}"#), StateError::Version(2));
        assert_eq!(error("{}"), StateError::Field { field: "votedId" });
        let text = r#"{"leaderId":1,"leaderEpoch":9999999999,"votedId":-1,"data_version":1}"#;
        assert_eq!(error(text), StateError::Field { field: "leaderEpoch" });
    }
}
