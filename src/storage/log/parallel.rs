//! Several calls at once in one task, because a disk or a store takes long for each. They are polled in a fixed order.

use std::future::{Future, poll_fn};
use std::task::Poll;

const CALLS_MAX: usize = 16;

/// So many small writes keep a cloud's volume busy, and a flush finds only them in its queue.
pub(crate) const BACKGROUND_CALLS_MAX: usize = 4;

/// The results are in the order of the items. The first error ends all calls.
pub async fn try_each<'a, I, T, X, F>(
    items: &'a [I],
    call: impl FnMut(&'a I) -> F,
) -> Result<Vec<T>, X>
where
    F: Future<Output = Result<T, X>>,
{
    try_at_once(CALLS_MAX, items, call).await
}

pub async fn try_at_once<'a, I, T, X, F>(
    calls_max: usize,
    items: &'a [I],
    mut call: impl FnMut(&'a I) -> F,
) -> Result<Vec<T>, X>
where
    F: Future<Output = Result<T, X>>,
{
    let (mut running, mut results) = (Vec::new(), Vec::new());
    while results.len() < items.len() || !running.is_empty() {
        while running.len() < calls_max && results.len() < items.len() {
            running.push((results.len(), Box::pin(call(&items[results.len()]))));
            results.push(None);
        }
        let next = poll_fn(|cx| {
            let mut polled = running
                .iter_mut()
                .enumerate()
                .map(|(at, (_, call))| call.as_mut().poll(cx).map(|it| (at, it)));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        let (at, result) = next.await;
        results[running.remove(at).0] = Some(result?);
    }
    Ok(results.into_iter().flatten().collect())
}
