//! Keeps a connection that always has work from holding its thread.
//!
//! The runtime looks at the sockets only when all tasks wait, or after dozens of them have run. So a connection
//! yields after a slice of time, or after several if no other is busy. The more connections of its peer do so, the more
//! rounds it sits out.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use ottla_base::env::clock::Clock;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::types::Instant;
use ottla_config::values::listener::ListenerRole;
use ottla_security::budget::SLICE_TIME;

use super::{Connection, WaitsFor};
use crate::connection::incoming::IncomingFrame;

/// Of the largest frame that is read whole.
const PIECES: usize = 16;

/// The times of a connection's task on its thread, in nanoseconds.
#[derive(Default)]
struct Times {
    polled: AtomicU64,
    slice_begun: AtomicU64,
}

#[derive(Clone, Default)]
pub(super) struct Slice(Arc<Times>);

impl Slice {
    /// Begins a slice with each poll of `task`.
    pub async fn time<F: Future>(&self, clock: &impl Clock, mut task: Pin<&mut F>) -> F::Output {
        poll_fn(|cx| {
            let now = clock.now();
            store(&self.0.polled, now);
            store(&self.0.slice_begun, now);
            task.as_mut().poll(cx)
        })
        .await
    }

    /// If the slice is over, begins the next one, and returns how long the task has had its thread.
    fn renew(&self, now: Instant) -> Option<Duration> {
        if now <= load(&self.0.slice_begun).after(SLICE_TIME) {
            return None;
        }

        store(&self.0.slice_begun, now);
        Some(now.since(load(&self.0.polled)))
    }
}

fn store(nanoseconds: &AtomicU64, instant: Instant) {
    nanoseconds.store(instant.0.as_nanos() as u64, Ordering::Relaxed);
}

fn load(nanoseconds: &AtomicU64) -> Instant {
    Instant(Duration::from_nanos(nanoseconds.load(Ordering::Relaxed)))
}

impl Connection {
    pub(super) async fn share_thread(&mut self) {
        // Votes and heartbeats never wait.
        if self.client.listener.role == ListenerRole::Controller {
            return;
        }

        let env = &self.shared.env;
        let threads = self.shared.broker.threads();
        let now = env.clock().now();
        let Some(held) = self.slice.renew(now) else { return };
        if !threads.on_slice_end(self.client.peer, held, now) {
            return;
        }

        let pause = threads.pause(&self.client.spender());
        for _ in 0..pause.rounds {
            env.yield_now().await;
        }
    }

    /// For a frame that is not whole, and has the memory for its next bytes.
    pub(super) async fn prepare_read(&mut self, incoming: IncomingFrame) -> WaitsFor {
        let is_large = self.shared.env.reaches(Bound::WholeFrameBytes, incoming.size);
        let Some(readable) = incoming.readable().filter(|_| is_large) else {
            return WaitsFor::Bytes(incoming.missing(), incoming.readable());
        };

        let piece_bytes = self.shared.env.bound(Bound::WholeFrameBytes).div_ceil(PIECES);
        let next = readable.min(piece_bytes);
        let arrived = self.wire.buffer.len();
        if self.wire.buffer.capacity() < arrived + next {
            let old = std::mem::replace(
                &mut self.wire.buffer,
                BytesMut::with_capacity(arrived + readable),
            );
            for piece in old.chunks(piece_bytes) {
                self.wire.buffer.extend_from_slice(piece);
                self.share_thread().await;
            }
        }
        WaitsFor::Bytes(incoming.missing(), Some(next))
    }
}
