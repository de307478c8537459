//! Copies a whole peer's log beside a damaged one that no patch can repair, and swaps it in.

use ottla_base::types::NodeId;
use ottla_storage::log::cleaner::CleanError;
use ottla_storage::log::patch::PatchError;
use ottla_storage::partition::corruption::Survey;
use ottla_storage::partition::repair::RepairError;
use ottla_storage::replicas::table::HostedPartition;

use super::BatchRepair;
use super::sources::Sources;

/// Whether the peers are compacted differently, or the lost records need more than one segment.
pub(super) fn can_overcome(error: &RepairError, survey: &Survey) -> bool {
    match error {
        RepairError::Patch(PatchError::NoCopy(_)) => false,
        RepairError::Patch(_) => survey.rules.has_gaps(),
        RepairError::Rewrite(CleanError::SegmentTooLarge { .. }) => true,
        RepairError::Busy | RepairError::NoRoom(_) | RepairError::Rewrite(_) => false,
    }
}

impl BatchRepair {
    /// Returns the bytes that the attempt has fetched.
    pub(super) async fn recopy(
        &self,
        hosted: &HostedPartition,
        survey: &Survey,
        peer: NodeId,
        sources: &mut Sources<'_>,
    ) -> Result<u64, RepairError> {
        let mut copy = hosted.partition.begin_recopy(survey).await?;
        let copying = async {
            while let Some(missing) = copy.missing() {
                let reply = sources.ask_peer(peer, missing.clone()).await;
                copy.append(reply.ok_or(PatchError::NoCopy(missing.start))?.excerpt).await?;
            }
            copy.append_divergent().await?;
            self.storage.swap_recopied(hosted, &mut copy).await
        };

        let swapped = copying.await;
        copy.end().await?;
        swapped.map(|()| sources.fetched_bytes())
    }
}
