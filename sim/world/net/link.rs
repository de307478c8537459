//! The links between hosts, each direction by itself: latency, bandwidth, loss, faults.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::prng::Prng;

/// One direction between two hosts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Link {
    pub latency_micros: Range<u64>,
    pub bytes_per_second: u64,
    /// Of a million segments, those that TCP has to send again, much later.
    pub loss_ppm: u32,
    /// Of a million connections, those whose ends have very little memory.
    pub tiny_window_ppm: u32,
}

impl Link {
    /// As in one data centre.
    pub const FAST: Link = Link {
        latency_micros: 50..1500,
        bytes_per_second: 1 << 30,
        loss_ppm: 0,
        tiny_window_ppm: 0,
    };
}

/// What is wrong with one direction for a while. Several may be, each until it is mended itself.
#[derive(Clone, Debug, PartialEq)]
pub enum LinkFault {
    /// Nothing passes; or nothing of connections to this port.
    Cut {
        port: Option<u16>,
    },
    /// Nobody answers a SYN, and what is established goes on.
    ConnectsHang,
    /// New connections, or those to this port, lead to another host. Without one they are refused.
    Diverted {
        port: Option<u16>,
        leads_to: Option<usize>,
    },
    Slow {
        latency: Duration,
        bytes_per_second: u64,
    },
}

impl Default for Link {
    fn default() -> Link {
        Link {
            latency_micros: 50..1500,
            bytes_per_second: 1 << 30,
            loss_ppm: 0,
            tiny_window_ppm: 0,
        }
    }
}

#[derive(Default)]
pub struct Links {
    usual: Link,
    /// By direction, and by what mends them.
    faults: BTreeMap<(usize, usize), Vec<(u64, LinkFault)>>,
}

const LOOPBACK_MICROS: Range<u64> = 5..50;
const RESENT_MICROS: Range<u64> = 200_000..3_000_000;

impl Links {
    pub fn set_usual(&mut self, usual: Link) {
        self.usual = usual;
    }

    /// The other direction is another matter. `id` is for [`Links::remove_fault`].
    pub fn add_fault(&mut self, id: u64, from: usize, to: usize, fault: LinkFault) {
        self.faults.entry((from, to)).or_default().push((id, fault));
    }

    pub fn remove_fault(&mut self, id: u64) {
        for faults in self.faults.values_mut() {
            faults.retain(|(other, _)| *other != id);
        }
        self.faults.retain(|_, faults| !faults.is_empty());
    }

    /// All links are sound, near and wide from now on, but those of the hosts in `left`.
    pub fn heal(&mut self, left: &BTreeSet<usize>) {
        self.faults.retain(|(from, to), _| left.contains(from) || left.contains(to));
        self.usual = Link::default();
    }

    /// `port` is the one that the connection was made to.
    pub fn is_cut(&self, from: usize, to: usize, port: u16) -> bool {
        let is_cut = |fault: &LinkFault| match fault {
            LinkFault::Cut { port: only } => only.is_none_or(|only| only == port),
            _ => false,
        };
        from != to && self.faults(from, to).any(is_cut)
    }

    /// The host that a new connection to the address of `to` reaches; `None` if it is refused.
    pub fn route(&self, from: usize, to: usize, port: u16) -> Option<usize> {
        let diverted = self.faults(from, to).find_map(|fault| match *fault {
            LinkFault::Diverted { port: only, leads_to } => {
                only.is_none_or(|only| only == port).then_some(leads_to)
            }
            _ => None,
        });
        diverted.unwrap_or(Some(to))
    }

    pub fn connects_hang(&self, from: usize, to: usize) -> bool {
        self.faults(from, to).any(|fault| *fault == LinkFault::ConnectsHang)
    }

    pub fn latency(&self, from: usize, to: usize, prng: &mut Prng) -> Duration {
        if from == to {
            return Duration::from_micros(prng.between(LOOPBACK_MICROS));
        }
        let mut micros = prng.between(self.usual.latency_micros.clone());
        if prng.happens(f64::from(self.usual.loss_ppm) / 1e6) {
            micros += prng.between(RESENT_MICROS);
        }
        let extra = self.faults(from, to).filter_map(|fault| match fault {
            LinkFault::Slow { latency, .. } => Some(*latency),
            _ => None,
        });
        extra.fold(Duration::from_micros(micros), |sum, extra| sum + extra)
    }

    pub fn has_tiny_window(&self, prng: &mut Prng) -> bool {
        prng.happens(f64::from(self.usual.tiny_window_ppm) / 1e6)
    }

    /// How long the link is busy with `len` bytes.
    pub fn transmission(&self, from: usize, to: usize, len: usize) -> Duration {
        let narrowest = self.faults(from, to).filter_map(|fault| match fault {
            LinkFault::Slow { bytes_per_second, .. } => Some(*bytes_per_second),
            _ => None,
        });
        let bytes_per_second = narrowest.fold(self.usual.bytes_per_second, u64::min);
        Duration::from_nanos((len as u128 * 1_000_000_000 / bytes_per_second as u128) as u64)
    }

    fn faults(&self, from: usize, to: usize) -> impl Iterator<Item = &LinkFault> {
        self.faults.get(&(from, to)).into_iter().flatten().map(|(_, fault)| fault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_may_be_of_one_port_alone() {
        let mut links = Links::default();
        links.add_fault(1, 0, 1, LinkFault::Cut { port: Some(9093) });
        assert!(links.is_cut(0, 1, 9093) && !links.is_cut(0, 1, 9092) && !links.is_cut(1, 0, 9093));
        links.add_fault(2, 0, 1, LinkFault::Cut { port: None });
        assert!(links.is_cut(0, 1, 9092));
    }

    #[test]
    fn links_of_hosts_that_are_left_are_not_healed() {
        let mut links = Links::default();
        for (id, to) in (1..).zip([1, 2]) {
            links.add_fault(id, 0, to, LinkFault::Cut { port: None });
        }
        links.heal(&[2].into());
        assert!(!links.is_cut(0, 1, 1) && links.is_cut(0, 2, 1));
        links.heal(&BTreeSet::new());
        assert!(!links.is_cut(0, 2, 1));
    }
}
