//! What ends the session of a connection, and what renews it.

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;

use super::Connection;
use crate::connection::close_reason::CloseReason;
use crate::listener::pending::Unfinished;
use crate::login::Login;

impl Connection {
    /// Ready at a shutdown, or when the credential of the session is deleted.
    pub(super) fn ending(&self) -> impl Future<Output = ()> + Send + use<> {
        let shutdown = self.shared.shutdown.clone();
        let revocation = self.session.as_ref().and_then(|it| it.revocation.as_ref());
        let revoked = revocation.map(|it| it.signal.clone());
        async move {
            let Some(revoked) = revoked else { return shutdown.wait().await };
            tokio::select! {
                biased;
                () = shutdown.wait() => {}
                () = revoked.wait() => {}
            }
        }
    }

    /// Whether the connection only writes the responses that it owes. An error if it owes none.
    pub(super) fn check_ending(&self) -> Result<bool, CloseReason> {
        let reason = match &self.session {
            _ if self.shared.shutdown.is_set() => CloseReason::Shutdown,
            Some(session) if session.is_revoked() => CloseReason::Revoked,
            _ => return Ok(false),
        };
        if self.owes_response() { Ok(true) } else { Err(reason) }
    }

    /// Serves the handshake at the front of the buffer, and the login that follows it.
    pub(super) async fn renew_session(&mut self) -> Result<(), CloseReason> {
        assert!(self.in_flight.is_empty(), "responses leave in the order of the requests");
        self.permit = None;
        self.frames += 1;
        let (shared, old) =
            (&*self.shared, self.session.as_mut().expect("only a session is renewed"));
        let listener =
            shared.logins.of_listener(&self.client.listener.name).expect("it gave the session");
        let renewal =
            Login { shared, listener, client: &self.client, wire: &mut self.wire }.renew(old);
        let wait_max = shared.env.duration(Bound::Login);
        let renewed = shared.env.clock().timeout(wait_max, renewal).await;
        let mut new = renewed.map_err(|_| Unfinished::TimedOut(wait_max))??;
        if let (Some(new), Some(old)) = (&mut new.revocation, &old.revocation) {
            new.share_signal(old);
        }
        **old = new;
        Ok(())
    }
}
