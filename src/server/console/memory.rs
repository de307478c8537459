//! The bound in bytes of one request, and of all requests of a node together.
//!
//! The allocator does not know requests, so memory is charged by estimate: for each answer of a
//! broker (`cluster`), where `admin` or a page multiplies one, and for the JSON of the response.
//! A search is bounded step by step instead (`api/console/scan`).
//! **Invariant.** The node's sum is that of the allowances which are alive.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use ottla_admin::Error;
use ottla_security::budget::ConsoleMemory;

/// What has been charged.
#[derive(Default)]
pub(super) struct Account(Mutex<usize>);

/// The memory of one request, or of a part of it. It returns to the node when this is dropped.
pub(super) struct Allowance {
    pub limits: ConsoleMemory,
    bytes_max: usize,
    own: Account,
    node: Arc<Account>,
    /// Why the first charge was refused.
    refusal: OnceLock<Refusal>,
}

#[derive(Clone, Copy)]
enum Refusal {
    RequestIsFull,
    NodeIsFull,
}

impl Account {
    fn bytes(&self) -> MutexGuard<'_, usize> {
        self.0.lock().expect("nothing panics while it holds the sum")
    }
}

impl Allowance {
    pub fn new(limits: ConsoleMemory, node: Arc<Account>) -> Allowance {
        let bytes_max = limits.request;
        Allowance { limits, bytes_max, own: Account::default(), node, refusal: OnceLock::new() }
    }

    /// What remains, for work whose memory is freed before the request goes on.
    pub fn part(&self) -> Allowance {
        let mut part = Allowance::new(self.limits, self.node.clone());
        part.bytes_max = self.remaining();
        part
    }

    pub fn remaining(&self) -> usize {
        self.bytes_max - *self.own.bytes()
    }

    /// A charge that is refused takes nothing.
    pub fn charge(&self, bytes: usize) -> Result<(), Error> {
        let mut own = self.own.bytes();
        if bytes > self.bytes_max - *own {
            return Err(self.refuse());
        }

        let mut node = self.node.bytes();
        if *node + bytes > self.limits.node {
            return Err(self.record(Refusal::NodeIsFull));
        }
        *own += bytes;
        *node += bytes;
        Ok(())
    }

    /// For what is known to be too large without a charge.
    pub fn refuse(&self) -> Error {
        self.record(Refusal::RequestIsFull)
    }

    /// Fails if a charge was refused. Its caller may have gone on without that part.
    pub fn check(&self) -> Result<(), Error> {
        self.refusal.get().map_or(Ok(()), |refusal| Err(self.error(*refusal)))
    }

    fn record(&self, refusal: Refusal) -> Error {
        self.refusal.get_or_init(|| refusal);
        self.error(refusal)
    }

    fn error(&self, refusal: Refusal) -> Error {
        match refusal {
            Refusal::RequestIsFull => Error::Conflict(format!(
                "this is too large for the console, which has {} MiB for a request of this user: \
                 ask for less, or use the command line",
                self.limits.request >> 20
            )),
            Refusal::NodeIsFull => Error::Unavailable(
                "other requests have the console's memory: try again in a moment".to_owned(),
            ),
        }
    }
}

impl Drop for Allowance {
    fn drop(&mut self) {
        let own = *self.own.bytes();
        *self.node.bytes() -= own;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ConsoleMemory = ConsoleMemory { request: 10, answer: 0, batch: 0, node: 15 };

    #[test]
    fn a_request_has_its_own_bound_within_that_of_the_node() {
        let node = Arc::new(Account::default());
        let first = Allowance::new(LIMITS, node.clone());
        let second = Allowance::new(LIMITS, node.clone());

        first.charge(9).unwrap();
        assert!(first.check().is_ok());
        assert!(matches!(first.charge(2), Err(Error::Conflict(_))));
        assert!(matches!(second.charge(7), Err(Error::Unavailable(_))));
        assert!(first.check().is_err() && second.check().is_err());

        drop(first);
        second.charge(10).unwrap();
        drop(second);
        assert_eq!(*node.bytes(), 0);
    }

    #[test]
    fn a_part_has_what_remains_and_gives_it_back() {
        let whole = Allowance::new(LIMITS, Arc::default());
        whole.charge(4).unwrap();

        for _ in 0..3 {
            let part = whole.part();
            part.charge(6).unwrap();
            assert!(part.charge(1).is_err());
        }
        assert!(whole.check().is_ok());
    }
}
