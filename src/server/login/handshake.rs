//! From an accepted socket to a connection with a principal: TLS, and then the login.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::net::DynConn;
use ottla_base::env::net::{Closer, Conn};
use ottla_broker::api::offloaded::poll_offloaded;
use ottla_broker::api::{ClientInfo, ListenerInfo};
use ottla_security::budget::Spender;
use ottla_security::principal::Principal;

use super::wire::Wire;
use super::{Login, Session};
use crate::connection::close_reason::CloseReason;
use crate::listener::Shared;

/// How long a connection above the limits of clients may take to show that it comes from a node.
const IDENTIFICATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// A connection whose requests may be served.
pub(crate) struct Established {
    pub closer: Option<Closer>,
    pub wire: Wire,
    pub client: Arc<ClientInfo>,
    pub session: Option<Box<Session>>,
}

/// Whether peers of this listener have something to prove.
pub(crate) fn is_needed(shared: &Shared, listener: &ListenerInfo) -> bool {
    shared.broker.tls().server(&listener.name).is_some()
        || shared.logins.of_listener(&listener.name).is_some()
}

/// `None` if the peer `must_be_node`, and is none.
pub(crate) async fn establish(
    shared: &Shared,
    listener: &ListenerInfo,
    conn: DynConn,
    must_be_node: bool,
) -> Result<Option<Established>, CloseReason> {
    let (peer, logins) = (conn.peer(), shared.logins.of_listener(&listener.name));
    let (conn, principal) = encrypt(shared, listener, conn, logins.is_none()).await?;
    let (reader, writer, closer) = conn.split_closable();
    let mut wire = Wire { reader, writer, buffer: BytesMut::new() };
    if must_be_node
        && !shared
            .env
            .clock()
            .timeout(IDENTIFICATION_WAIT_MAX, wire.is_from_node())
            .await
            .unwrap_or(false)
    {
        return Ok(None);
    }
    let client = Arc::new(ClientInfo::new(peer, listener.clone(), principal));
    let Some(logins) = logins else {
        return Ok(Some(Established { closer, wire, client, session: None }));
    };
    let session =
        Box::pin(Login { shared, listener: logins, client: &client, wire: &mut wire }.run())
            .await?;
    let mut user = ClientInfo::new(peer, listener.clone(), session.principal.clone());

    user.software = client.software.clone();
    user.record = client.record.clone();
    Ok(Some(Established { closer, wire, client: Arc::new(user), session: Some(Box::new(session)) }))
}

/// With `names_user`, the certificate gives the principal.
async fn encrypt(
    shared: &Shared,
    listener: &ListenerInfo,
    conn: DynConn,
    names_user: bool,
) -> Result<(DynConn, Principal), CloseReason> {
    let (tls, host) = (shared.broker.tls(), conn.peer().ip());
    let Some(server) = tls.server(&listener.name) else {
        return Ok((conn, Principal::anonymous()));
    };
    let refuse = |reason: &str| {
        shared.broker.audit().refused_handshake(
            shared.env.clock().now(),
            &listener.name,
            host,
            reason,
        );
        CloseReason::Refused
    };

    // Anybody can ask for its signatures, again and again.
    let spender = Spender::at(host);
    let turn = || shared.broker.threads().handshakes(listener.role).take(&spender);
    let handshake = Box::pin(async move { conn.accept_tls(&server).await });
    match poll_offloaded(&shared.env, turn, handshake).await {
        Ok((conn, Some(certificate))) if names_user => {
            Ok((conn, tls.principal(&listener.name, &certificate).map_err(|why| refuse(&why))?))
        }
        Ok((conn, _)) => Ok((conn, Principal::anonymous())),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(refuse(&error.to_string())),
        // Load balancers and controllers only connect.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(CloseReason::PeerClosed),
        Err(error) => Err(error.into()),
    }
}
