//! The small files that a power loss leaves behind: the old contents or the new, and nothing that the
//! disk does not keep (`RecoveryKeepsDurable`). Looked at when a process has just opened its metadata, before it writes
//! any of them.

use std::path::Path;

use ottla_base::types::LeaderEpoch;
use ottla_controller::quorum::state::{FILE_NAME as QUORUM_STATE, QuorumState};
use ottla_sim_invariants::Invariant::{
    DurableBeforeAck, QuorumEpochNeverFalls, RecoveryKeepsDurable,
};
use ottla_sim_invariants::Violation;
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_world::disk::image::Image;
use ottla_sim_world::disk::volume::Volume;
use ottla_storage::directory::meta_properties::MetaProperties;
use ottla_storage::directory::name::TopicPartition;
use ottla_storage::directory::offset_checkpoint::{OffsetCheckpoint, Offsets, parse_offsets};
use ottla_storage::log::checkpoint::LEADER_EPOCH_FILE;
use ottla_storage::log::epochs::LeaderEpochs;
use ottla_storage::log::partition_metadata::{self, PARTITION_METADATA_FILE};
use serde_json::Value;

use super::image::View;
use super::replica::Replica;
use super::{Log, Verdict, broken};

const PROPERTIES: &str = "meta.properties";

/// `replicas` are those of this node, as its processes have spoken of them so far.
pub fn check<'a>(
    volume: &Volume,
    metadata_dir: &Path,
    epoch: LeaderEpoch,
    replicas: impl Iterator<Item = &'a Replica> + Clone,
) -> Verdict {
    let state = metadata_dir.join(QUORUM_STATE);
    if let Some((state, _)) =
        whole(volume, &state, |text| QuorumState::decode(text.as_bytes()).ok())?
        && state.epoch < epoch
    {
        let evidence =
            format!("{state:?} is remembered of the quorum; epoch {} was told of", epoch.0);
        return broken(QuorumEpochNeverFalls, evidence);
    }
    whole(volume, &state, |text| has_fields_of_its_version(text).then_some(()))?;
    for dir in [DATA_DIR, SECOND_DIR].map(Path::new) {
        whole(volume, &dir.join(PROPERTIES), |text| MetaProperties::parse(text).ok())?;
        for which in [
            OffsetCheckpoint::RecoveryPoint,
            OffsetCheckpoint::LogStart,
            OffsetCheckpoint::Replication,
        ] {
            let path = dir.join(which.file_name());
            let offsets = whole(volume, &path, |text| parse_offsets(text).ok())?;
            let offsets = offsets.unwrap_or_default();
            for replica in replicas.clone() {
                check_offset(which, (dir, &offsets), replica)?;
            }
        }
    }
    Ok(())
}

/// Kafka can take a directory over, and refuses a `quorum-state` that lacks a field.
fn has_fields_of_its_version(quorum_state: &str) -> bool {
    let Ok(Value::Object(mut fields)) = serde_json::from_str(quorum_state) else { return false };
    // Ours. Kafka reads only the fields that it knows.
    fields.remove("catchingUp");
    fields.remove("crc32c");
    let of_version: &[&str] = match fields.get("data_version").and_then(Value::as_i64) {
        Some(0) => &["appliedOffset", "clusterId", "currentVoters"],
        _ => &["votedDirectoryId"],
    };
    let wanted = [&["data_version", "leaderEpoch", "leaderId", "votedId"], of_version].concat();
    fields.len() == wanted.len() && wanted.iter().all(|name| fields.contains_key(*name))
}

/// Durable records need the id of their topic beside them. Without it a start would give them to a later topic of
/// the same name.
pub fn check_topic_id(volume: &Volume, log: Log, dir: &Path) -> Verdict {
    let bytes = volume.durable(&dir.join(PARTITION_METADATA_FILE)).map(Image::to_vec);
    let found = partition_metadata::parse(&String::from_utf8_lossy(&bytes.unwrap_or_default()));
    if found != Some(log.topic) {
        let evidence = format!("{log} has durable records, and the durable topic id {found:?}");
        return broken(DurableBeforeAck, evidence);
    }
    Ok(())
}

fn check_offset(
    which: OffsetCheckpoint,
    (dir, offsets): (&Path, &Offsets),
    replica: &Replica,
) -> Verdict {
    let name =
        replica.dir.strip_prefix(dir).ok().and_then(|it| TopicPartition::parse(it.to_str()?));
    let Some(name) = name else { return Ok(()) };
    let Some(&offset) = offsets.get(&name) else { return Ok(()) };
    let max = match which {
        OffsetCheckpoint::LogStart => replica.latest_start(),
        // The records of an emptied log need not be synced.
        OffsetCheckpoint::Replication => replica.durable_end.max(replica.latest_start()),
        _ => replica.durable_end,
    };
    if offset > max {
        let file = which.file_name();
        let evidence = format!("{file} says {offset} of {name}, which goes no further than {max}");
        return broken(RecoveryKeepsDurable, evidence);
    }
    Ok(())
}

/// The epochs' file of a log that was just opened.
pub fn check_epochs(volume: &Volume, dir: &Path) -> Verdict {
    whole(volume, &dir.join(LEADER_EPOCH_FILE), LeaderEpochs::parse).map(|_| ())
}

/// What the file says; `None` when it is not there.
fn whole<T>(
    volume: &Volume,
    path: &Path,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, Violation> {
    let Some(image) = View::Cache.file(volume, path) else { return Ok(None) };
    let bytes = image.to_vec();
    match std::str::from_utf8(&bytes).ok().and_then(parse) {
        Some(parsed) => Ok(Some(parsed)),
        None => {
            let text = String::from_utf8_lossy(&bytes[..bytes.len().min(80)]).into_owned();
            let evidence =
                format!("{} is torn: {} bytes that begin {text:?}", path.display(), bytes.len());
            broken(RecoveryKeepsDurable, evidence)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use bytes::Bytes;
    use ottla_base::env::disk::Open;
    use ottla_base::types::Offset;
    use ottla_sim_invariants::Invariant;

    use super::super::tests::{LOG, broke};
    use super::*;

    fn put(volume: &mut Volume, path: &Path, text: &str) {
        let ino = volume.open(path, Open::OrCreate, 0).unwrap();
        volume.set_len(ino, 0, 0);
        let mut bytes = vec![];
        write!(bytes, "{text}").unwrap();
        volume.write(ino, 0, Bytes::from(bytes), 0);
        volume.close(ino);
    }

    /// A directory with the file, as a log that is durable below 10 and begins at 5 sees it.
    fn verdict(name: &str, text: &str) -> Option<Invariant> {
        let metadata_dir = Path::new(DATA_DIR).join("__cluster_metadata-0");
        let mut volume = Volume::new(1 << 20);
        volume.create_dir_all(&metadata_dir).unwrap();
        put(&mut volume, &Path::new(DATA_DIR).join(name), text);
        let mut replica = Replica::new(LOG);
        replica.dir = Path::new(DATA_DIR).join("orders-0");
        (replica.start, replica.durable_end) = (Offset(5), Offset(10));
        let replicas = [replica];
        broke(check(&volume, &metadata_dir, LeaderEpoch(3), replicas.iter()))
    }

    #[test]
    fn whole_files_pass_and_torn_ones_are_caught() {
        for (name, whole) in [
            ("recovery-point-offset-checkpoint", "0\n1\norders 0 10\n"),
            ("replication-offset-checkpoint", "0\n2\nother 0 99\norders 0 10\n"),
            ("log-start-offset-checkpoint", "0\n1\norders 0 5\n"),
            (
                "__cluster_metadata-0/quorum-state",
                r#"{"leaderId":1,"leaderEpoch":3,"votedId":-1,"votedDirectoryId":"AAAAAAAAAAAAAAAAAAAAAA","data_version":1}"#,
            ),
        ] {
            assert_eq!(verdict(name, whole), None, "{name}");
            for cut in [1, whole.len() / 2, whole.len() - 3] {
                assert_eq!(
                    verdict(name, &whole[..cut]),
                    Some(RecoveryKeepsDurable),
                    "{name} cut at {cut}"
                );
            }
        }
        assert_eq!(verdict("meta.properties", "\0\0\0"), Some(RecoveryKeepsDurable));
        let incomplete = r#"{"leaderId":1,"leaderEpoch":3,"votedId":-1,"data_version":1}"#;
        let found = verdict("__cluster_metadata-0/quorum-state", incomplete);
        assert_eq!(found, Some(RecoveryKeepsDurable));
    }

    #[test]
    fn checkpoints_that_say_more_than_the_disk_are_caught() {
        let line = |offset: i64| format!("0\n1\norders 0 {offset}\n");
        assert_eq!(
            verdict("recovery-point-offset-checkpoint", &line(11)),
            Some(RecoveryKeepsDurable)
        );
        assert_eq!(verdict("replication-offset-checkpoint", &line(11)), Some(RecoveryKeepsDurable));
        assert_eq!(verdict("log-start-offset-checkpoint", &line(6)), Some(RecoveryKeepsDurable));
    }

    #[test]
    fn a_forgotten_vote_is_caught() {
        let old = r#"{"leaderId":1,"leaderEpoch":2,"votedId":-1,"data_version":1}"#;
        assert_eq!(verdict("__cluster_metadata-0/quorum-state", old), Some(QuorumEpochNeverFalls));
    }
}
