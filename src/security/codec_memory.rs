//! The memory that the codecs of a node may hold at one time for the batches of peers.
//!
//! The threads that decompress grow with the cores, and one small batch can need hundreds of
//! megabytes. So their number is no bound on the memory.

use crate::budget::{Budget, Limit, REQUEST_MEMORY, Spender, Turn};

/// The pool counts in these, and less is not reserved: each thread has buffers of that size anyway.
const UNIT_BYTES: usize = 256 << 10;

pub struct CodecMemory {
    units: Budget,
    /// The most units of one peer.
    share: u32,
}

/// Memory for one thread's work. Dropping it gives it back.
pub struct Reservation {
    _units: Option<Turn>,
    bytes: usize,
}

impl CodecMemory {
    pub fn new(pool_bytes: usize) -> CodecMemory {
        let all = (pool_bytes / UNIT_BYTES).clamp(REQUEST_MEMORY.all, u16::MAX.into());
        let each = all / REQUEST_MEMORY.all * REQUEST_MEMORY.each;
        CodecMemory { units: Budget::new(Limit { all, each }), share: each as u32 }
    }

    /// Work that needs more than a peer's share takes all of that, so no two such run at once.
    /// To be called before the wait for a thread, because those who have one do not wait.
    pub async fn reserve(&self, spender: &Spender, bytes: usize) -> Reservation {
        if bytes <= UNIT_BYTES {
            return Reservation { _units: None, bytes: UNIT_BYTES };
        }

        let units = u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX).min(self.share);
        Reservation { _units: Some(self.units.take_many(spender, units).await), bytes }
    }
}

impl Reservation {
    pub fn covers(&self, bytes: usize) -> bool {
        bytes <= self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    const MIB: usize = 1 << 20;

    fn try_reserve(memory: &CodecMemory, user: &str, bytes: usize) -> Option<Reservation> {
        let spender = Spender::User(user.into());
        let reserving = std::pin::pin!(memory.reserve(&spender, bytes));
        match reserving.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(reservation) => Some(reservation),
            Poll::Pending => None,
        }
    }

    #[test]
    fn large_windows_take_turns_and_leave_room_for_other_peers() {
        for pool_bytes in [32 * MIB, 256 * MIB] {
            let memory = CodecMemory::new(pool_bytes);
            let first = try_reserve(&memory, "greedy", 128 * MIB).unwrap();

            assert!(try_reserve(&memory, "greedy", 128 * MIB).is_none());
            assert!(try_reserve(&memory, "modest", 2 * MIB).is_some());
            assert!(try_reserve(&memory, "greedy", UNIT_BYTES).is_some());

            drop(first);
            assert!(try_reserve(&memory, "greedy", usize::MAX).is_some());
        }
    }
}
