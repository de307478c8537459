//! Runs an expensive request on another thread, so that other connections of its thread do not wait.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use ottla_base::env::Env;
use ottla_base::env::erased::DynEnv;

/// Records whether the handler was woken, because its task is also woken for other reasons.
struct Woken {
    is_set: AtomicBool,
    task: Mutex<Waker>,
}

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.is_set.store(true, Ordering::SeqCst);
        let task = self.task.lock().expect("nothing panics while it holds it").clone();
        task.wake();
    }
}

/// Polls `response` in `Env::offload_for_peer`. Each poll holds what `turn` gives, also if the peer leaves meanwhile.
pub async fn poll_offloaded<T: Send + 'static, G: Future<Output: Send + 'static>>(
    env: &DynEnv,
    turn: impl Fn() -> G,
    mut response: Pin<Box<dyn Future<Output = T> + Send>>,
) -> T {
    let woken =
        Arc::new(Woken { is_set: AtomicBool::new(false), task: Mutex::new(Waker::noop().clone()) });
    loop {
        let waker = Waker::from(woken.clone());
        let turn = turn().await;
        let step = move || {
            let _turn = turn;
            let polled = response.as_mut().poll(&mut Context::from_waker(&waker));
            (response, polled)
        };
        let (unfinished, polled) = env.offload_for_peer(step).await;
        match polled {
            Poll::Ready(answer) => return answer,
            Poll::Pending => response = unfinished,
        }
        poll_fn(|cx| {
            // This future may be offloaded itself, so its waker may change.
            woken.task.lock().expect("nothing panics while it holds it").clone_from(cx.waker());
            if woken.is_set.swap(false, Ordering::SeqCst) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ottla_os::TokioEnv;

    use super::*;

    async fn offload_twice(env: DynEnv) {
        let (own, pause) = (env.clone(), || tokio::time::sleep(Duration::from_millis(5)));
        let inner = async move { poll_offloaded(&own, pause, Box::pin(pause())).await };
        poll_offloaded(&env, || std::future::ready(()), Box::pin(inner)).await;
    }

    #[tokio::test]
    async fn a_future_that_is_offloaded_twice_is_woken() {
        let nested = offload_twice(DynEnv::new(TokioEnv::new(tokio::runtime::Handle::current())));
        tokio::time::timeout(Duration::from_secs(60), nested).await.expect("a wake was lost");
    }
}
