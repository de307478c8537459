//! Keeps a connection that always has work from holding its thread.
//!
//! The runtime looks at the sockets only when all tasks wait, or after dozens of them have run. So a connection
//! yields after a slice of time. The more connections of its peer do so, the more rounds it sits out.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;

use super::{Connection, WaitsFor};
use crate::config::listener::ListenerRole;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::security::budget::SLICE_TIME;
use crate::server::incoming::IncomingFrame;
use crate::types::Instant;

/// A larger frame is read and copied in pieces. Producers' requests are smaller by default.
const AT_ONCE_BYTES_MAX: usize = 2 << 20;
const PIECE_BYTES: usize = 128 << 10;

/// When the task of a connection last got its thread, in nanoseconds.
#[derive(Clone, Default)]
pub(super) struct Slice(Arc<AtomicU64>);

impl Slice {
    /// Begins a slice with each poll of `task`.
    pub async fn time<F: Future>(&self, clock: &impl Clock, mut task: Pin<&mut F>) -> F::Output {
        poll_fn(|cx| {
            self.0.store(clock.now().0.as_nanos() as u64, Ordering::Relaxed);
            task.as_mut().poll(cx)
        })
        .await
    }

    fn is_over(&self, now: Instant) -> bool {
        let begun = Instant(Duration::from_nanos(self.0.load(Ordering::Relaxed)));
        now > begun.after(SLICE_TIME)
    }
}

impl<E: Env> Connection<E> {
    pub(super) async fn share_thread(&mut self) {
        let env = &self.shared.env;
        // Votes and heartbeats never wait.
        if self.client.listener.role == ListenerRole::Controller
            || !self.slice.is_over(env.clock().now())
        {
            return;
        }

        let pause = self.shared.broker.threads().pause(&self.client.spender());
        for _ in 0..pause.rounds {
            env.yield_now().await;
        }
    }

    /// For a frame that is not whole, and has the memory for its next bytes.
    pub(super) async fn prepare_read(&mut self, incoming: IncomingFrame) -> WaitsFor {
        let Some(readable) = incoming.readable().filter(|_| incoming.size > AT_ONCE_BYTES_MAX)
        else {
            return WaitsFor::Bytes(incoming.missing(), incoming.readable());
        };

        let next = readable.min(PIECE_BYTES);
        let arrived = self.wire.buffer.len();
        if self.wire.buffer.capacity() < arrived + next {
            let old = std::mem::replace(
                &mut self.wire.buffer,
                BytesMut::with_capacity(arrived + readable),
            );
            for piece in old.chunks(PIECE_BYTES) {
                self.wire.buffer.extend_from_slice(piece);
                self.share_thread().await;
            }
        }
        WaitsFor::Bytes(incoming.missing(), Some(next))
    }
}
