//! Downloads a snapshot from the leader, if this replica's log ends before the leader's log begins.

use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::types::{DirectoryId, NodeId};
use ottla_client::pool::Peer;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_snapshot_request::{self, FetchSnapshotRequest};
use ottla_protocol::wire::{Records, Text};
use ottla_storage::log::deleted_files;
use tracing::{info, warn};

use crate::quorum::control::ControlState;
use crate::quorum::driver::{Shared, probes};
use crate::quorum::snapshot::{self, FetchedSnapshot, SnapshotDownload, SnapshotId};

impl Shared {
    pub(super) async fn fetch_snapshot(self: Arc<Self>, from: NodeId, id: SnapshotId) {
        let unique = self.env.random_u64() >> 1;
        match self.download(from, id, unique).await {
            Ok((control, fetched)) => {
                let is_needed = self.with_replica(|replica, now| {
                    let effects = &mut replica.effects;
                    let is_needed = replica.raft.on_snapshot_fetched(id, control, now, effects);
                    if is_needed {
                        replica.fetched_snapshot = Some(fetched);
                        probes::voters(&self.env, &replica.raft);
                    }
                    is_needed
                });
                info!(snapshot = %id, is_needed, "fetched a metadata snapshot");
                if is_needed {
                    return;
                }
            }
            Err(why) => {
                self.with_replica(|replica, now| {
                    if replica.fetch_warning.on_failure(now).is_some() {
                        warn!(snapshot = %id, %why, "cannot fetch a metadata snapshot");
                    }
                    replica.raft.on_snapshot_failed(id, now);
                });
            }
        }
        self.remove_part(id, unique);
    }

    /// Removes the file of a snapshot that did not get its name. The next attempt has another file.
    pub(super) fn remove_part(&self, id: SnapshotId, unique: u64) {
        // In the queue of removals, the files of repeated attempts would pile up on a full disk.
        let path = snapshot::part_path(&self.dir, id, unique);
        if self.env.disk().remove(&path).is_err() {
            deleted_files::remove_in_background(&self.env, vec![path]);
        }
    }

    async fn download(
        self: &Arc<Self>,
        from: NodeId,
        id: SnapshotId,
        unique: u64,
    ) -> Result<(ControlState, FetchedSnapshot), String> {
        let download = SnapshotDownload::begin(self.env.disk(), &self.dir, id, unique);
        let mut download = download.map_err(|error| error.to_string())?;
        let (address, epoch) = {
            let replica = self.replica();
            (self.address_of(&replica, from), replica.raft.epoch())
        };
        let leader = Peer { id: from, address: address.ok_or("the leader has no address")? };
        let to_text = |error: &dyn std::fmt::Display| error.to_string();
        loop {
            let partition = fetch_snapshot_request::PartitionSnapshot {
                partition: 0,
                current_leader_epoch: epoch.0,
                snapshot_id: fetch_snapshot_request::SnapshotId {
                    end_offset: id.end.0,
                    epoch: id.epoch.0,
                },
                position: download.position() as i64,
                replica_directory_id: self.options.me.directory.unwrap_or(DirectoryId::ZERO),
            };
            let name = Text::new(crate::quorum::wire::TOPIC);
            let request = FetchSnapshotRequest {
                cluster_id: Some(Text::new(&self.options.cluster_id)),
                replica_id: self.options.me.id.0,
                max_bytes: self.options.snapshot_bytes_max,
                topics: vec![fetch_snapshot_request::TopicSnapshot {
                    name,
                    partitions: vec![partition],
                }],
            };
            let limit = self.options.request_timeout;
            let answer = self.pool.call_node(&leader, "snapshot", &request, limit).await;
            let (_, response) = answer.map_err(|error| to_text(&error))?;
            let part = response.topics.into_iter().next();
            let part = part.and_then(|topic| topic.partitions.into_iter().next());
            let part = part.ok_or("the answer does not speak of the metadata log")?;
            if part.error_code != 0 {
                let code = ErrorCode::from_code(part.error_code);
                return Err(to_text(&code.unwrap_or(ErrorCode::UnknownServerError)));
            }
            let Records::Bytes(bytes) = part.unaligned_records else {
                return Err("no bytes".into());
            };
            let is_expected = part.position == download.position() as i64 && !bytes.is_empty();
            if !is_expected {
                return Err(format!("a part from position {}", part.position));
            }
            download.write(bytes).map_err(|error| to_text(&error))?;
            self.with_replica(|replica, now| replica.raft.on_snapshot_part(id, now));
            if download.position() >= part.size.max(0) as u64 {
                break;
            }
        }
        let (contents, fetched) = download.finish().await.map_err(|error| to_text(&error))?;
        let voters = self.options.voters.clone();
        let mut control = ControlState::new(voters);
        control.restart(id.end, contents.control);
        Ok((control, fetched))
    }
}
