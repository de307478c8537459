//! Runs long work for a peer within its share of the threads.

use ottla_base::env::Env;
use ottla_base::env::erased::DynEnv;
use ottla_security::budget::{Budget, Spender};
use ottla_security::codec_memory::CodecMemory;

/// The threads of one budget, as one peer may use them.
pub struct Turns<'a> {
    pub env: &'a DynEnv,
    pub budget: &'a Budget,
    pub spender: Spender,
}

impl Turns<'_> {
    /// The turn lasts as long as the work, also if the peer leaves. A future that `poll_offloaded` runs must not call
    /// this with the same budget: it would be given the turn that its next poll needs.
    pub async fn run<R: Send + 'static>(&self, work: impl FnOnce() -> R + Send + 'static) -> R {
        let turn = self.budget.take(&self.spender).await;
        let work = move || {
            let _turn = turn;
            work()
        };
        self.env.offload_for_peer(work).await
    }

    /// As `run`, for work whose codecs need at most `bytes`. They stay reserved as long as it lasts.
    pub async fn run_codec<R: Send + 'static>(
        &self,
        memory: &CodecMemory,
        bytes: usize,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> R {
        let reservation = memory.reserve(&self.spender, bytes).await;
        let work = move || {
            let _reservation = reservation;
            work()
        };
        self.run(work).await
    }
}
