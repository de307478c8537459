//! Fetches intact batches for a repair: from the other replicas, and then from the object store.
//!
//! A Fetch cannot do that. Followers serve it only to consumers, who need ACLs on the topic, and it
//! fails behind a corrupt header. Kafka refuses the call, and is no source.

use std::ops::Range;
use std::pin::Pin;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;
use ottla_base::types::{NodeId, Offset, TopicIdPartition};
use ottla_storage::log::patch::{Excerpt, Patch, PatchError, PatchRules};
use ottla_storage::log::verify::Hole;
use ottla_storage::partition::corruption::ReplicaExcerpt;

use crate::peers::cluster::ClusterView;
use crate::peers::peer_call::{PeerCall, PeerReply};

/// Reads the first batches of some offsets from the object store, which belongs to a higher layer.
pub(crate) type StoreReader =
    Box<dyn Fn(TopicIdPartition, Range<Offset>) -> StoreRead + Send + Sync>;
type StoreRead = Pin<Box<dyn Future<Output = Option<Excerpt>> + Send>>;

/// The sources for one attempt. One that does not answer is not asked again.
pub(super) struct Sources<'a> {
    cluster: &'a ClusterView,
    id: TopicIdPartition,
    /// In the order in which they are asked.
    sources: Vec<Source>,
    store: &'a StoreReader,
    fetched_bytes: u64,
    /// A source is down or cannot be read now, so it may have batches that no other one has.
    is_any_unknown: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Peer(NodeId),
    Store,
}

impl<'a> Sources<'a> {
    pub fn new(cluster: &'a ClusterView, store: &'a StoreReader, id: TopicIdPartition) -> Self {
        let image = cluster.image();
        let replicas = image.partition(id.0, id.1).map_or(&[][..], |known| &known.replicas);

        let mut sources: Vec<Source> = replicas.iter().copied().map(Source::Peer).collect();
        sources.push(Source::Store);
        sources.retain(|source| *source != Source::Peer(cluster.node));

        let count = sources.len();
        sources.retain(|source| match *source {
            Source::Peer(peer) => image.active_epoch(peer).is_some(),
            Source::Store => true,
        });
        let is_any_unknown = sources.len() < count;
        Sources { cluster, id, sources, store, fetched_bytes: 0, is_any_unknown }
    }

    /// The bytes of all answers, also of those that were of no use.
    pub fn fetched_bytes(&self) -> u64 {
        self.fetched_bytes
    }

    /// Adds the next batches to `patch`, from the first source whose copy it accepts.
    pub async fn extend(
        &mut self,
        patch: &mut Patch,
        rules: &PatchRules,
    ) -> Result<(), PatchError> {
        let missing = patch.missing().expect("a complete patch is not extended");
        let mut refusal = PatchError::NoCopy(missing.start);

        for source in self.sources.clone() {
            let excerpt = match source {
                Source::Peer(peer) => {
                    self.ask_peer(peer, missing.clone()).await.map(|reply| reply.excerpt)
                }
                Source::Store => self.ask_store(missing.clone()).await,
            };
            match excerpt.map(|excerpt| patch.add(excerpt, rules)) {
                Some(Ok(())) => return Ok(()),
                None | Some(Err(PatchError::NoCopy(_))) => {}
                Some(Err(error)) => refusal = error,
            }
        }
        Err(refusal)
    }

    /// Whether all sources answer, and cannot fill `hole`. Without a peer, one short file would
    /// pass for compaction, so the answer is no.
    pub async fn all_lack(&mut self, hole: &Hole, rules: &PatchRules) -> bool {
        if !self.sources.iter().any(|source| matches!(source, Source::Peer(_))) {
            return false;
        }

        let mut patch = Patch::new(hole.clone(), rules);
        while patch.missing().is_some() {
            if let Err(error) = self.extend(&mut patch, rules).await {
                return matches!(error, PatchError::NoCopy(_)) && !self.is_any_unknown;
            }
            patch.take_batches();
        }
        false
    }

    /// The other in-sync replicas that know of no damage of their own.
    pub async fn whole_peers(&mut self) -> Vec<NodeId> {
        let image = self.cluster.image();
        let (topic, index) = self.id;

        let mut whole = Vec::new();
        for &peer in image.partition(topic, index).map_or(&[][..], |known| &known.isr) {
            let reply = self.ask_peer(peer, Offset(0)..Offset(0)).await;
            if reply.is_some_and(|reply| reply.is_whole) {
                whole.push(peer);
            }
        }
        whole
    }

    pub async fn ask_peer(
        &mut self,
        peer: NodeId,
        offsets: Range<Offset>,
    ) -> Option<ReplicaExcerpt> {
        if !self.sources.contains(&Source::Peer(peer)) {
            return None;
        }

        let Some(address) = self.cluster.address_of(peer) else {
            self.is_any_unknown = true;
            return None;
        };
        let call = PeerCall::Batches(self.id, offsets);
        let wait_max = self.cluster.env.duration(Bound::RepairPeerWait);
        match self.cluster.call_peer(&address, "corrupt-batches", call, wait_max).await {
            Ok(PeerReply::Batches(reply)) => {
                self.fetched_bytes += reply.excerpt.batches.len() as u64;
                Some(reply)
            }
            Ok(_) => {
                self.is_any_unknown = true;
                None
            }
            Err(_) => {
                self.is_any_unknown = true;
                self.sources.retain(|source| *source != Source::Peer(peer));
                None
            }
        }
    }

    async fn ask_store(&mut self, offsets: Range<Offset>) -> Option<Excerpt> {
        let reading = (self.store)(self.id, offsets);
        let wait_max = self.cluster.env.duration(Bound::RepairStoreWait);
        let read = self.cluster.env.clock().timeout(wait_max, reading).await;
        if read.is_err() {
            self.is_any_unknown = true;
            self.sources.retain(|source| *source != Source::Store);
        }
        read.ok()?.inspect(|excerpt| self.fetched_bytes += excerpt.batches.len() as u64)
    }
}
