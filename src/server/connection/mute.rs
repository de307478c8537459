//! The pause of a connection whose client has exceeded a quota.
//!
//! A muted connection starts no request and reserves no memory. The pause is not idleness, and not a stall.

use std::time::Duration;

use bytes::BufMut;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use tokio::io::AsyncReadExt;

use super::{Connection, READ_BYTES_MIN};
use crate::connection::close_reason::CloseReason;
use crate::connection::memory::MemoryPermit;

/// How often a muted connection checks whether its pause should end early.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Connection {
    #[inline]
    pub(super) fn is_muted(&self) -> bool {
        let Some(until) = self.client.throttle.muted_until() else { return false };
        let is_muted = self.shared.env.clock().now() < until;
        if !is_muted {
            self.client.throttle.unmute();
        }
        is_muted
    }

    /// Returns when the pause is over, or at a shutdown. It ends early when the quotas change, or when the next
    /// request had reserved memory before the pause and others wait for that. The bucket keeps what the client
    /// owes, so the next response names a pause again.
    pub(super) async fn wait_while_muted(&mut self) -> Result<(), CloseReason> {
        let shared = self.shared.clone();
        let (clock, quotas) = (shared.env.clock(), shared.broker.client_throttle());
        let version = quotas.version();
        while let Some(until) = self.client.throttle.muted_until() {
            if self.peer_finished && self.wire.buffer.is_empty() {
                return Err(CloseReason::PeerClosed);
            }
            let is_in_the_way = self.pending_permit.is_some()
                || self.permit.as_ref().is_some_and(MemoryPermit::has_waiters);
            if clock.now() >= until || quotas.version() != version || is_in_the_way {
                self.client.throttle.unmute();
                break;
            }
            // A few bytes are read, to notice a peer that closes the connection.
            let room = READ_BYTES_MIN.saturating_sub(self.wire.buffer.len());
            let mut buffer = (&mut self.wire.buffer).limit(room);
            tokio::select! {
                biased;
                () = shared.shutdown.wait() => break,
                () = clock.sleep_until(until.min(clock.now().after(CHECK_INTERVAL))) => {}
                read = self.wire.reader.read_buf(&mut buffer), if room > 0 && !self.peer_finished => {
                    self.peer_finished = read? == 0;
                }
            }
        }
        Ok(())
    }
}
