//! The broker's ways to open a log.
//!
//! An `async` function is generated again wherever it is awaited, and recovery is the largest one.
//! Behind these boxes the replicas, the quorum and the restore share one copy of it.

use std::path::Path;
use std::sync::Arc;

use ottla_base::env::erased::{Boxed, DynEnv};
use ottla_base::types::{Offset, TopicId};

use super::recovery::{CheckpointState, KnownState, OpenError, RecoveredLog, RecoveryReport};
use super::{Log, LogConfig};

impl Log<DynEnv> {
    /// As [`Log::open`], for a log that is new or never has gaps.
    #[inline(never)]
    pub fn open_boxed(
        env: DynEnv,
        dir: &Path,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        known: CheckpointState,
        now_ms: i64,
    ) -> Boxed<'_, Result<(Log<DynEnv>, RecoveryReport), OpenError>> {
        let known = KnownState { checkpoints: known, ..KnownState::default() };
        Box::pin(async move {
            let recovered = Log::recover_boxed(env, dir, topic_id, config, known, now_ms).await?;
            Ok((recovered.log, recovered.report))
        })
    }

    /// As `Log::recover`.
    #[inline(never)]
    pub fn recover_boxed(
        env: DynEnv,
        dir: &Path,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        known: KnownState,
        now_ms: i64,
    ) -> Boxed<'_, Result<RecoveredLog<DynEnv>, OpenError>> {
        Box::pin(Log::recover(env, dir, topic_id, config, known, now_ms))
    }

    /// As [`Log::create_anew`].
    #[inline(never)]
    pub fn create_boxed(
        env: DynEnv,
        dir: &Path,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        start: Offset,
        now_ms: i64,
    ) -> Boxed<'_, Result<Log<DynEnv>, OpenError>> {
        Box::pin(Log::create_anew(env, dir, topic_id, config, start, now_ms))
    }
}
