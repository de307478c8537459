//! Syncs the files of one flush.

use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::task::Poll;

use crate::directory::sync_policy::{PARALLEL_SYNCS_MAX, SyncMethod};
use crate::env::Env;
use crate::env::clock::Clock;
use crate::env::disk::{Disk, File, Open};
use crate::env::erased::DynEnv;
use crate::env::erased::disk::DynFile;
use crate::log::flush_batch::FlushBatch;

type Syncing<'a> = Pin<Box<dyn Future<Output = io::Result<()>> + Send + 'a>>;

pub(super) async fn sync_batch(
    env: &DynEnv,
    directory: &Path,
    batch: &FlushBatch<DynFile>,
    method: SyncMethod,
) -> io::Result<()> {
    let SyncMethod::FileSystem { patience } = method else {
        return sync_each(env.disk(), directory, batch).await;
    };
    let each = async {
        env.clock().sleep(patience).await;
        sync_each(env.disk(), directory, batch).await
    };
    // Either one covers all files, and reports their errors.
    tokio::select! {
        biased;
        synced = env.disk().sync_all(directory) => synced,
        synced = each => synced,
    }
}

async fn sync_each<D: Disk>(
    disk: &D,
    directory: &Path,
    batch: &FlushBatch<D::File>,
) -> io::Result<()> {
    if let ([file], 1) = (batch.files(), batch.sync_count()) {
        return file.sync().await;
    }
    let mut syncs: Vec<Syncing<'_>> = Vec::with_capacity(batch.sync_count());
    for file in batch.files() {
        syncs.push(Box::pin(file.sync()));
    }
    for directory in batch.directories() {
        syncs.push(Box::pin(disk.sync_dir(directory)));
    }
    for path in batch.closed_files() {
        syncs.push(Box::pin(async move {
            match disk.open(path, Open::Existing) {
                Ok(file) => file.sync().await,
                // There may be no free descriptor.
                Err(_) => disk.sync_all(directory).await,
            }
        }));
    }
    all(syncs).await
}

/// Runs the syncs side by side until each has ended. Returns the first error.
async fn all(syncs: Vec<Syncing<'_>>) -> io::Result<()> {
    let (mut waiting, mut running, mut outcome) =
        (syncs.into_iter(), Vec::<Syncing<'_>>::new(), Ok(()));
    poll_fn(|context| {
        let mut is_pending = |sync: &mut Syncing<'_>| match sync.as_mut().poll(context) {
            Poll::Pending => true,
            Poll::Ready(done) => {
                if outcome.is_ok() {
                    outcome = done;
                }
                false
            }
        };
        running.retain_mut(&mut is_pending);
        while running.len() < PARALLEL_SYNCS_MAX
            && let Some(mut sync) = waiting.next()
        {
            if is_pending(&mut sync) {
                running.push(sync);
            }
        }
        if running.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    outcome
}
