//! Writes the counts of repeated refusals to the audit log, also when no further refusal comes.

use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_broker::Broker;
use ottla_config::values::listener::{Listeners, SecurityProtocol};
use ottla_security::audit::INTERVAL;

/// A node that cannot refuse anybody gets no task.
pub(crate) fn count_repeats(broker: &Arc<Broker>, listeners: &Listeners) {
    let mut all = listeners.clients.iter().chain(&listeners.controllers);
    if !broker.authorizer().is_enabled()
        && broker.tls().is_empty()
        && all.all(|it| listeners.protocol(&it.listener) == SecurityProtocol::Plaintext)
    {
        return;
    }
    let (authorizer, clock) = (broker.authorizer().clone(), broker.env().clock().clone());
    broker.track_task(broker.env().spawn("audit", async move {
        loop {
            authorizer.audit().wait_for_refusal().await;
            clock.sleep(INTERVAL).await;
            authorizer.audit().flush();
        }
    }));
}
