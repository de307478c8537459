//! Runs an expensive request on another thread, so that other connections of its thread do not wait.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use super::memory::RequestMemory;
use crate::api::{Response, ResponseFuture};
use crate::env::Env;

/// Records whether the handler was woken, because its task is also woken for other reasons.
struct Woken {
    is_set: AtomicBool,
    task: Waker,
}

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.is_set.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Polls `response` in `Env::offload`, when there is memory for its result.
pub async fn run_offloaded<E: Env>(
    env: E,
    memory: Arc<RequestMemory>,
    mut response: ResponseFuture<E>,
) -> Response<E> {
    loop {
        let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        let woken = Arc::new(Woken { is_set: AtomicBool::new(false), task });
        let waker = Waker::from(woken.clone());
        let step = move || {
            let polled = response.as_mut().poll(&mut Context::from_waker(&waker));
            (response, polled)
        };
        let (unfinished, polled) = {
            let _turn = memory.begin_long_request().await;
            env.offload(step).await
        };
        match polled {
            Poll::Ready(answer) => return answer,
            Poll::Pending => response = unfinished,
        }
        let is_woken =
            || if woken.is_set.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending };
        poll_fn(|_| is_woken()).await;
    }
}
