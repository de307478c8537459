//! What a process holds of a connection: reads, writes, closes.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::ReadBuf;

use super::endpoint::{EndpointState, Payload};
use super::network::Network;

const SEGMENT_BYTES_MAX: usize = 16 << 10;

/// How often a read or write is carried out in part, and a write travels in small pieces.
const SHORT_WRITE: f64 = 0.05;
const SPLIT_READ: f64 = 0.05;

/// A process's hold on one end. Dropped: closed.
pub struct Socket {
    network: Network,
    id: u64,
    side: usize,
}

impl Socket {
    pub fn new(network: &Network, id: u64, side: usize) -> Socket {
        Socket { network: network.clone(), id, side }
    }

    pub fn local(&self) -> SocketAddr {
        self.address(self.side)
    }

    pub fn peer(&self) -> SocketAddr {
        self.address(1 - self.side)
    }

    fn address(&self, side: usize) -> SocketAddr {
        let state = self.network.state();
        let nowhere = SocketAddr::new(super::address_of(0), 0);
        state.connections.get(&self.id).map_or(nowhere, |ends| ends[side].address)
    }

    /// Fills `into` with some of what has arrived; nothing at the end of the stream.
    pub fn poll_read(&self, into: &mut ReadBuf<'_>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.network.state();
        let Some(ends) = state.connections.get_mut(&self.id) else {
            return Poll::Ready(Err(ErrorKind::NotConnected.into()));
        };
        let end = &mut ends[self.side];
        if end.state != EndpointState::Open {
            return Poll::Ready(Err(ErrorKind::NotConnected.into()));
        }
        if end.received.is_empty() {
            if let Some(why) = end.error {
                return Poll::Ready(Err(why.into()));
            }
            if end.peer_finished {
                return Poll::Ready(Ok(()));
            }
            end.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let mut room = into.remaining();
        if room > 1 && end.prng.happens(SHORT_WRITE) {
            room = end.prng.between(1..room as u64) as usize;
        }
        while room > 0
            && let Some(data) = end.received.front_mut()
        {
            let part = data.split_to(data.len().min(room));
            if data.is_empty() {
                end.received.pop_front();
            }
            room -= part.len();
            end.unreported += part.len();
            into.put_slice(&part);
        }
        state.on_bytes_read(self.id, self.side);
        self.network.report(&mut state, self.id, self.side);
        Poll::Ready(Ok(()))
    }

    pub fn poll_write(&self, data: &[u8], cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut state = self.network.state();
        let Some(ends) = state.connections.get_mut(&self.id) else {
            return Poll::Ready(Err(ErrorKind::NotConnected.into()));
        };
        let end = &mut ends[self.side];
        if let Some(why) = end.error {
            return Poll::Ready(Err(why.into()));
        }
        if end.finished || end.state != EndpointState::Open {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        let mut len = data.len().min(end.window.saturating_sub(end.out));
        if len == 0 && !data.is_empty() {
            end.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        if len > 1 && end.prng.happens(SHORT_WRITE) {
            len = end.prng.between(1..len as u64) as usize;
        }
        end.out += len;
        let mut left = Bytes::copy_from_slice(&data[..len]);
        let small = end.prng.happens(SPLIT_READ);
        while !left.is_empty() {
            let end = &mut state.connections.get_mut(&self.id).expect("just looked")[self.side];
            if end.finished {
                // The connection was cut after an earlier piece.
                break;
            }
            let most = left.len().min(SEGMENT_BYTES_MAX);
            let piece = if small { end.prng.between(1..most as u64 + 1) as usize } else { most };
            let segment = Payload::Data(left.split_to(piece));
            self.network.send(&mut state, self.id, self.side, segment);
        }
        Poll::Ready(Ok(len))
    }

    /// No more will be written.
    pub fn finish(&self) {
        let mut state = self.network.state();
        let Some(ends) = state.connections.get_mut(&self.id) else { return };
        let end = &mut ends[self.side];
        if !end.finished && end.state == EndpointState::Open && end.error.is_none() {
            end.finished = true;
            self.network.send(&mut state, self.id, self.side, Payload::Finish);
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let mut state = self.network.state();
        self.network.close(&mut state, self.id, self.side);
    }
}
