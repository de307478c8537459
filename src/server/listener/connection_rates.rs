//! Limits how fast connections are opened: by one address, on one listener, and on the broker (KIP-612).
//!
//! Above `max.connection.creation.rate` the listener waits, and new connections queue up behind it. Above the
//! quota of its address a connection is held for a moment and closed, so that other addresses do not wait.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::net::DynConn;
use ottla_base::env::net::Conn;
use ottla_broker::api::ListenerInfo;
use ottla_config::per_listener::connection_creation_rate;
use ottla_config::values::listener::ListenerRole;
use tracing::info;

use super::Shared;

/// Each held connection takes a descriptor. More are closed at once.
const HELD_MAX: usize = 64;

/// Returns the connection when it may be served.
pub(crate) async fn admit(
    shared: &Arc<Shared>,
    listener: &ListenerInfo,
    conn: DynConn,
) -> Option<DynConn> {
    let (throttle, clock) = (shared.broker.client_throttle(), shared.env.clock());
    let is_of_nodes = match listener.role {
        ListenerRole::Controller => true,
        ListenerRole::InterBroker => shared.limits.has_separate_inter_broker_listener,
        ListenerRole::Client => false,
    };
    if listener.role != ListenerRole::Controller
        && let Err(hold) = throttle.admit_address(conn.peer().ip(), clock.now())
    {
        if let Some(again) = shared.may_log(("connection rate", None)) {
            let (peer, why) = (conn.peer(), "its address exceeds its connection_creation_rate");
            info!(%peer, listener = %listener.name, why, again, "connection refused");
        }
        let one_more = |held| (held < HELD_MAX).then_some(held + 1);
        if shared.held_conns.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_ok() {
            let held = shared.clone();
            shared.env.spawn("held-connection", async move {
                held.env.clock().sleep(hold).await;
                drop(conn);
                held.held_conns.fetch_sub(1, Ordering::Relaxed);
            });
        }
        return None;
    }
    let settings = shared.broker.settings();
    let scopes = [Some(&*listener.name)].into_iter().chain((!is_of_nodes).then_some(None));
    let rate = |scope| {
        let rate = match scope {
            Some(listener) => connection_creation_rate(&settings.layers, listener)?,
            None => settings.config.max_connection_creation_rate,
        };
        (rate < i32::MAX).then_some((scope, i64::from(rate.max(1))))
    };
    let pause = throttle.accept_pause(scopes.filter_map(rate), clock.now());
    if !pause.is_zero() {
        clock.sleep(pause).await;
    }
    Some(conn)
}
