//! Faults of connections: resets, late bytes, ends within a frame, hosts that forget a connection.
//!
//! Which connection it hits is drawn from the fault's own stream.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::Range;
use std::time::Duration;

use super::endpoint::{Endpoint, EndpointState, wake};
use super::network::{Network, State};
use crate::prng::Prng;

impl Network {
    /// Breaks a drawn share of the connections that `host` has, at both ends.
    pub fn reset_connections(&self, host: usize, share: f64, prng: &mut Prng) -> usize {
        let mut state = self.state();
        let mut count = 0;
        for (id, _) in state.ends_of(host) {
            if prng.happens(share) && state.connections.contains_key(&id) {
                count += 1;
                state.break_end(id, 0, ErrorKind::ConnectionReset);
                state.break_end(id, 1, ErrorKind::ConnectionReset);
                state.remove_if_closed(id);
            }
        }
        count
    }

    /// Breaks the connections that these hosts have made to `host`, or to one of its ports.
    pub fn reset_accepted(&self, host: usize, port: Option<u16>, from: Range<usize>) {
        let mut state = self.state();
        let is_hit = |[client, server]: &[Endpoint; 2]| {
            let has_port = port.is_none_or(|port| port == server.address.port());
            server.host == host && has_port && from.contains(&client.host)
        };
        let hit = state.connections.iter().filter(|(_, ends)| is_hit(ends));
        for id in hit.map(|(id, _)| *id).collect::<Vec<_>>() {
            state.break_end(id, 0, ErrorKind::ConnectionReset);
            state.break_end(id, 1, ErrorKind::ConnectionReset);
            state.remove_if_closed(id);
        }
    }

    /// Holds back what one drawn connection of `host` sends; it arrives later, in order.
    pub fn delay_one(&self, host: usize, wait: Duration, prng: &mut Prng) {
        let until = self.scheduler.now() + wait;
        self.state().with_one(host, prng, |end| end.delayed_until = until);
    }

    /// One drawn connection of `host` ends when so many more bytes were sent there: the peer reads
    /// them and then the end of the stream.
    pub fn cut_one(&self, host: usize, after_bytes: usize, prng: &mut Prng) {
        self.state().with_one(host, prng, |end| end.cut_after = Some(after_bytes));
    }

    /// `host` forgets one drawn connection. Its peer finds out when it sends something, or never.
    pub fn forget_one(&self, host: usize, prng: &mut Prng) {
        let forget = |end: &mut Endpoint| {
            end.state = EndpointState::Forgotten;
            end.received.clear();
            end.wire.clear();
            wake(&mut end.reader);
            wake(&mut end.writer);
        };
        let mut state = self.state();
        if let Some(id) = state.with_one(host, prng, forget) {
            state.remove_if_closed(id);
        }
    }

    /// Lets go of everything that is held, and mends every link; but none of the hosts in `left`.
    pub fn heal(&self, left: &BTreeSet<usize>) {
        let mut state = self.state();
        state.links.heal(left);
        let is_left = |end: &Endpoint| left.contains(&end.host);
        let healed = state.connections.values_mut().filter(|ends| !ends.iter().any(is_left));
        for end in healed.flatten() {
            end.delayed_until = Duration::ZERO;
            end.cut_after = None;
        }
    }
}

impl State {
    /// Does something to a drawn connection of `host`, if it has one.
    fn with_one(
        &mut self,
        host: usize,
        prng: &mut Prng,
        turn: impl FnOnce(&mut Endpoint),
    ) -> Option<u64> {
        let ends = self.ends_of(host);
        let (id, side) = *ends.get(prng.index(ends.len().max(1)))?;
        turn(&mut self.connections.get_mut(&id).expect("just listed")[side]);
        Some(id)
    }

    /// Bytes that were sent still arrive. The process at this end can no longer use the connection.
    pub(super) fn sever(&mut self, id: u64, side: usize) {
        let Some(ends) = self.connections.get_mut(&id) else { return };
        let end = &mut ends[side];
        end.finished = true;
        end.error.get_or_insert(ErrorKind::ConnectionReset);
        end.received.clear();
        wake(&mut end.reader);
        wake(&mut end.writer);
    }
}
