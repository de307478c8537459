//! The memory of a request in flight. A fetch can exchange it for less while it is suspended.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};

use ottla_broker::fetches::suspended_fetches::FetchMemory;

use crate::connection::incoming::IncomingFrame;
use crate::connection::memory::{MemoryPermit, Purpose, RequestMemory};

pub(super) enum RequestPermit {
    Fixed(MemoryPermit),
    Fetch(Arc<FetchPermit>),
}

pub(super) struct FetchPermit {
    memory: Arc<RequestMemory>,
    frame: IncomingFrame,
    held: Mutex<Held>,
}

enum Held {
    Running(MemoryPermit),
    /// Without a permit, the frame is no larger than the buffer that every connection may have.
    Suspended {
        _permit: Option<MemoryPermit>,
    },
}

impl RequestPermit {
    pub fn new(
        memory: &Arc<RequestMemory>,
        frame: IncomingFrame,
        permit: MemoryPermit,
    ) -> RequestPermit {
        if !frame.is_fetch {
            return RequestPermit::Fixed(permit);
        }

        let held = Mutex::new(Held::Running(permit));
        RequestPermit::Fetch(Arc::new(FetchPermit { memory: memory.clone(), frame, held }))
    }

    pub fn fetch_memory(&self) -> Option<Arc<dyn FetchMemory>> {
        match self {
            RequestPermit::Fixed(_) => None,
            RequestPermit::Fetch(fetch) => Some(fetch.clone()),
        }
    }

    /// Whether the request holds memory that passes `test`. A suspended fetch holds none.
    pub fn holds(&self, test: impl Fn(&MemoryPermit) -> bool) -> bool {
        match self {
            RequestPermit::Fixed(permit) => test(permit),
            RequestPermit::Fetch(fetch) => fetch.holds(test),
        }
    }
}

impl FetchPermit {
    fn holds(&self, test: impl Fn(&MemoryPermit) -> bool) -> bool {
        matches!(&*self.held(), Held::Running(permit) if test(permit))
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        self.held.lock().expect("nothing panics while it holds the permit")
    }
}

impl FetchMemory for FetchPermit {
    fn is_scarce(&self) -> bool {
        let (purpose, _) = self.frame.memory_needed();
        self.holds(|permit| self.memory.is_scarce(purpose, permit))
    }

    fn suspend(&self, bytes: usize) -> bool {
        let mut permit = None;
        let has_room =
            self.memory.try_reserve(Purpose::Suspended, &mut permit, self.frame.size + bytes);

        // A large frame is always charged to some pool.
        if has_room || !self.frame.is_large() {
            *self.held() = Held::Suspended { _permit: permit };
        }
        has_room
    }

    fn resume(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async {
            if matches!(*self.held(), Held::Running(_)) {
                return;
            }

            let (purpose, bytes) = self.frame.memory_needed();
            let permit = self.memory.reserve(purpose, None, bytes).await;
            *self.held() = Held::Running(permit);
        })
    }
}
