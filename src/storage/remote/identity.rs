//! Whose store this is, and whether it can be trusted with fencing.
//!
//! The store names its cluster, and the cluster's metadata names the store. So neither an empty bucket nor an
//! empty cluster passes for the old one: the first would make consumers skip, the second would collect all as garbage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::env::store::{ObjectVersion, PutCondition, StoreError};
use ottla_base::types::{IncarnationId, LeaderEpoch, Offset, TopicId, TopicIdPartition};
use serde::{Deserialize, Serialize};
use siphasher::sip128::SipHasher;

use super::bucket::{Bucket, RemoteCause, RemoteError};
use super::format::{Stored, object_header};

pub const IDENTITY_KEY: &str = "cluster";
const PROBE_KEY: &str = "probe";
pub const BROKERS: &str = "brokers";
pub const RESERVE_KEY: &str = "reserve";
const RESERVE_BYTES: u64 = 256 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreIdentity {
    pub cluster_id: String,
    pub store_id: String,
    /// The metadata has had `store_id`. No broker writes anything else before.
    pub is_used: bool,
}

impl Stored for StoreIdentity {
    const KIND: u8 = b'c';
}

/// The metadata that one broker has known. A cluster whose log lacks that has gone back in time.
#[derive(Default, Serialize, Deserialize)]
pub struct BrokerMark {
    pub incarnation: IncarnationId,
    pub metadata_end: Offset,
    pub metadata_epoch: LeaderEpoch,
    /// If later metadata lacks one of these, its log has the deletion.
    pub topics: BTreeSet<TopicId>,
    /// Of the tiered manifests that it has written.
    pub revisions: BTreeMap<TopicIdPartition, u64>,
    /// Of the last batch of that metadata. Old disks use offsets and epochs a second time, for other batches.
    #[serde(deserialize_with = "super::format::appended_field")]
    pub metadata_crc: Option<u32>,
}

/// What the log of a cluster shows of the metadata that a mark has noted.
#[derive(Clone, Copy)]
pub struct OwnMetadata {
    pub end: Offset,
    pub epoch: LeaderEpoch,
    /// The mark's epoch has ended before its offset.
    pub has_ended_before: bool,
    /// Of the batch at that offset, if the log still has it.
    pub crc: Option<u32>,
}

impl Stored for BrokerMark {
    const KIND: u8 = b'k';
}

impl BrokerMark {
    pub fn is_ahead_of(&self, own: OwnMetadata) -> bool {
        let has_other_batch = self.metadata_crc.zip(own.crc).is_some_and(|(a, b)| a != b);
        self.metadata_end > own.end
            || self.metadata_epoch > own.epoch
            || own.has_ended_before
            || has_other_batch
    }
}

fn highest_revisions(
    marks: &BTreeMap<String, BrokerMark>,
    is_wanted: &dyn Fn(TopicId, &BrokerMark) -> bool,
) -> BTreeMap<TopicIdPartition, u64> {
    let mut highest = BTreeMap::new();
    for mark in marks.values() {
        for (&id, &revision) in mark.revisions.iter().filter(|(id, _)| is_wanted(id.0, mark)) {
            let known = highest.entry(id).or_insert(revision);
            *known = revision.max(*known);
        }
    }
    highest
}

impl Bucket {
    /// `None` for a new store. `cluster_id` is `None` for a cluster that has no id yet.
    pub async fn identity(
        &self,
        cluster_id: Option<&str>,
    ) -> Result<Option<(StoreIdentity, ObjectVersion)>, RemoteError> {
        match self.find::<StoreIdentity>(IDENTITY_KEY).await? {
            Some((found, _)) if Some(&*found.cluster_id) != cluster_id => {
                Err(self.error("", RemoteCause::OtherCluster(found.cluster_id)))
            }
            found => Ok(found),
        }
    }

    /// Returns the identity that the store has afterwards. Another node may have been first.
    pub async fn create_identity(
        &self,
        cluster_id: &str,
        store_id: String,
    ) -> Result<(StoreIdentity, ObjectVersion), RemoteError> {
        let new = StoreIdentity { cluster_id: cluster_id.to_owned(), store_id, is_used: false };
        match self.swap(IDENTITY_KEY, &Arc::new(new.clone()), None).await {
            Ok(version) => Ok((new, version)),
            Err(error) => self.identity(Some(cluster_id)).await?.ok_or(error),
        }
    }

    /// The marks of all brokers that can be read, by their keys.
    pub async fn marks(&self) -> Result<BTreeMap<String, BrokerMark>, RemoteError> {
        let mut marks = BTreeMap::new();
        for name in self.list_all(BROKERS).await? {
            let key = format!("{BROKERS}/{name}");
            if let Ok(mark) = self.inspect(&key).await?.value {
                marks.insert(key, mark);
            }
        }
        Ok(marks)
    }

    /// The highest revision of each manifest that a broker has noted.
    pub async fn marked_revisions(&self) -> Result<BTreeMap<TopicIdPartition, u64>, RemoteError> {
        Ok(highest_revisions(&self.marks().await?, &|_, _| true))
    }

    /// As `marked_revisions`, without deleted topics, which the mark of a former broker may still have.
    pub(super) async fn expected_revisions(
        &self,
    ) -> Result<BTreeMap<TopicIdPartition, u64>, RemoteError> {
        let marks = self.marks().await?;
        let exists = |topic: TopicId, mark: &BrokerMark| {
            let mut later = marks.values().filter(|other| other.metadata_end > mark.metadata_end);
            later.all(|later| later.topics.contains(&topic))
        };
        Ok(highest_revisions(&marks, &exists))
    }

    /// Its bytes take their room also in a store that compresses.
    pub async fn put_reserve(&self, key: &str) -> Result<(), RemoteError> {
        let noise = |at: u64| SipHasher::new().hash(&at.to_be_bytes()).as_bytes();
        let blocks: Vec<[u8; 16]> = (0..RESERVE_BYTES / 16).map(noise).collect();
        self.put(key, vec![object_header(b'-'), blocks.concat().into()], PutCondition::Always)
            .await
            .map(drop)
    }

    /// Sends two writes that the store must refuse, and one that it must take. All brokers may do
    /// that at once.
    pub async fn check_conditions(&self) -> Result<(), RemoteError> {
        self.takes_probe(PutCondition::IfAbsent).await?;
        self.require_refusal(PutCondition::IfAbsent).await?;

        // A refusal is right if the version has changed. Then the swap of another broker was taken.
        let version = self.probe_version().await?;
        if !self.takes_probe(PutCondition::IfVersion(version.clone())).await?
            && self.probe_version().await? == version
        {
            return Err(self.error("", RemoteCause::RefusesSwaps));
        }

        // Google's versions are numbers, and there 0 stands for an absent object.
        let is_google = self.url().starts_with("gs:");
        let wrong = if is_google { "1".to_owned() } else { format!("\"{:032}\"", 0) };
        self.require_refusal(PutCondition::IfVersion(ObjectVersion(wrong))).await
    }

    async fn require_refusal(&self, condition: PutCondition) -> Result<(), RemoteError> {
        if !self.takes_probe(condition).await? {
            return Ok(());
        }

        self.delete(PROBE_KEY).await?;
        Err(self.error("", RemoteCause::IgnoresConditions))
    }

    /// Whether the store takes a write with this condition.
    async fn takes_probe(&self, condition: PutCondition) -> Result<bool, RemoteError> {
        match self.put(PROBE_KEY, vec![object_header(b'-')], condition).await {
            Err(error) if error.is(&StoreError::PreconditionFailed) => Ok(false),
            written => written.map(|_| true),
        }
    }

    async fn probe_version(&self) -> Result<ObjectVersion, RemoteError> {
        let ((), version) = self.get(PROBE_KEY, None, |_| Ok(())).await?;
        Ok(version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(metadata_crc: Option<u32>) -> BrokerMark {
        let metadata_end = Offset(20);
        BrokerMark {
            metadata_end,
            metadata_epoch: LeaderEpoch(2),
            metadata_crc,
            ..Default::default()
        }
    }

    #[test]
    fn a_mark_is_ahead_of_a_log_that_has_reached_its_offset_and_epoch_by_other_batches() {
        let own = |crc| OwnMetadata {
            end: Offset(30),
            epoch: LeaderEpoch(2),
            has_ended_before: false,
            crc,
        };

        assert!(mark(Some(1)).is_ahead_of(own(Some(2))));
        assert!(!mark(Some(1)).is_ahead_of(own(Some(1))));
        assert!(!mark(Some(1)).is_ahead_of(own(None)));
        assert!(!mark(None).is_ahead_of(own(Some(2))));
    }

    #[test]
    fn marks_with_and_without_a_checksum_are_read_by_both_releases() {
        #[derive(Serialize, Deserialize)]
        struct Earlier(
            IncarnationId,
            Offset,
            LeaderEpoch,
            Vec<TopicId>,
            Vec<(TopicIdPartition, u64)>,
        );

        impl Stored for Earlier {
            const KIND: u8 = BrokerMark::KIND;
        }

        let new = mark(Some(7)).to_object();
        assert_eq!(BrokerMark::from_object(&new).unwrap().metadata_crc, Some(7));

        let old = Earlier::from_object(&new).unwrap().to_object();
        let read = BrokerMark::from_object(&old).unwrap();
        assert_eq!((read.metadata_end, read.metadata_crc), (Offset(20), None));
    }
}
