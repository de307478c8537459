//! What a request must bring before a service over HTTP acts for it: all that one Kafka listener demands.
//!
//! Health checks name nothing, and do not pass here.

use std::net::IpAddr;

use ottla_security::principal::Principal;

use super::message::Request;

/// The conditions of the listener that the HTTP listener stands for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gate {
    pub needs_tls: bool,
    /// The handshake has verified it with the stores of that listener.
    pub needs_certificate: bool,
    pub certificate_names_user: bool,
    /// Nobody is served as anonymous.
    pub needs_login: bool,
    /// The operator has chosen that listener, so its logins count at any address, and no other listener has a say.
    pub is_named: bool,
    /// Where that listener is bound.
    pub addresses: Vec<IpAddr>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Closed {
    #[error(
        "a request from another machine needs TLS: start the node with --http https://HOST:PORT"
    )]
    NoTls,
    #[error(
        "the listener for clients requires a certificate, and so does this port: use --http https://HOST:PORT and show one that this listener trusts"
    )]
    NoCertificate,
    #[error(
        "this port serves only the addresses of this node's Kafka listener for clients, unless http.client.listener names one with a login"
    )]
    OtherAddress,
    #[error(
        "without a login the console serves only this machine. To serve all who reach this port, name the Kafka listener for clients in http.client.listener"
    )]
    OtherMachine,
}

impl Gate {
    /// The user of a request; `None` if it must log in first. `logged_in` has proved an account of the listener.
    pub fn admit(
        &self,
        request: &Request,
        logged_in: Option<Principal>,
        user_of: impl FnOnce(&[u8]) -> Option<Principal>,
    ) -> Result<Option<Principal>, Closed> {
        let certificate = request.peer_certificate.as_deref();
        if self.needs_certificate && certificate.is_none() {
            return Err(Closed::NoCertificate);
        }
        if self.needs_tls {
            check_private(request)?;
        }

        // A port that was opened for Prometheus must not open the records of a broker on loopback.
        let local = request.local.ip().to_canonical();
        let is_bound =
            self.addresses.iter().any(|at| at.is_unspecified() || at.to_canonical() == local);
        let is_local = !self.addresses.is_empty()
            && self.addresses.iter().all(|at| at.to_canonical().is_loopback());
        let takes_logins = self.needs_login && (self.is_named || !is_local);
        if !takes_logins && !local.is_loopback() && !is_bound {
            return Err(Closed::OtherAddress);
        }

        let named = logged_in
            .or_else(|| certificate.filter(|_| self.certificate_names_user).and_then(user_of));
        Ok(named.or_else(|| (!self.needs_login).then(Principal::anonymous)))
    }

    /// For the console, after `admit`. Its port is also that of the metrics, so it may be open to
    /// machines that a firewall keeps away from Kafka's port.
    pub fn check_console(&self, request: &Request, user: &Principal) -> Result<(), Closed> {
        let is_local = request.peer.ip().to_canonical().is_loopback();
        let is_served = is_local || self.is_named || !user.is_anonymous();
        is_served.then_some(()).ok_or(Closed::OtherMachine)
    }
}

/// Whether nobody on the network can read the request. A proxy on this machine may have ended TLS.
pub(crate) fn check_private(request: &Request) -> Result<(), Closed> {
    let is_private = request.is_tls || request.peer.ip().to_canonical().is_loopback();
    if is_private { Ok(()) } else { Err(Closed::NoTls) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(at: &str, certificate: Option<&str>) -> Request {
        Request {
            head: hyper::Request::new(()).into_parts().0,
            body: Default::default(),
            peer: at.parse().unwrap(),
            local: at.parse().unwrap(),
            is_tls: certificate.is_some(),
            peer_certificate: certificate.map(Vec::from),
        }
    }

    fn admit(
        gate: &Gate,
        at: &str,
        certificate: Option<&str>,
        login: Option<&str>,
    ) -> Result<Option<String>, Closed> {
        let request = request(at, certificate);
        let user =
            gate.admit(&request, login.map(Principal::user), |_| certificate.map(Principal::user))?;
        Ok(user.map(|user| user.name().to_owned()))
    }

    #[test]
    fn neither_a_certificate_nor_a_password_is_enough_where_the_listener_wants_both() {
        let gate = Gate { needs_certificate: true, needs_login: true, ..Gate::default() };
        assert_eq!(admit(&gate, "127.0.0.1:1", None, Some("shop")), Err(Closed::NoCertificate));
        assert_eq!(admit(&gate, "127.0.0.1:1", Some("CN=a"), None), Ok(None));
        assert_eq!(
            admit(&gate, "127.0.0.1:1", Some("CN=a"), Some("shop")),
            Ok(Some("shop".to_owned()))
        );
    }

    #[test]
    fn records_of_an_encrypted_listener_do_not_leave_the_machine_in_plaintext() {
        let gate = Gate { needs_tls: true, addresses: vec![[0; 4].into()], ..Gate::default() };
        assert_eq!(admit(&gate, "10.0.0.1:1", None, None), Err(Closed::NoTls));
        assert_eq!(admit(&gate, "127.0.0.1:1", None, None), Ok(Some("ANONYMOUS".to_owned())));
    }

    #[test]
    fn an_open_port_reaches_no_further_than_its_kafka_listener() {
        let is_served = |local, bound: &str, needs_login| {
            let gate =
                Gate { needs_login, addresses: vec![bound.parse().unwrap()], ..Gate::default() };
            admit(&gate, local, None, None).is_ok()
        };
        assert!(!is_served("10.0.0.1:1", "127.0.0.1", false));
        assert!(!is_served("10.0.0.1:1", "10.9.9.9", false));
        assert!(!is_served("10.0.0.1:1", "127.0.0.1", true));
        assert!(is_served("10.0.0.1:1", "10.9.9.9", true));
        assert!(is_served("[::ffff:10.0.0.1]:1", "10.0.0.1", false));
        assert!(is_served("10.0.0.1:1", "0.0.0.0", false));
        assert!(is_served("127.0.0.1:1", "10.0.0.1", false));
    }

    #[test]
    fn the_console_serves_another_machine_without_a_login_only_if_the_listener_is_named() {
        let is_served = |is_named, at, user: &Principal| {
            Gate { is_named, ..Gate::default() }.check_console(&request(at, None), user).is_ok()
        };
        assert!(!is_served(false, "10.0.0.1:1", &Principal::anonymous()));
        assert!(is_served(true, "10.0.0.1:1", &Principal::anonymous()));
        assert!(is_served(false, "127.0.0.1:1", &Principal::anonymous()));
        assert!(is_served(false, "10.0.0.1:1", &Principal::user("shop")));
    }

    #[test]
    fn accounts_of_a_listener_on_loopback_count_on_the_network_if_it_is_named() {
        let addresses = vec![[127, 0, 0, 1].into()];
        let gate = Gate { needs_login: true, is_named: true, addresses, ..Gate::default() };
        assert_eq!(admit(&gate, "10.0.0.1:1", None, Some("a")), Ok(Some("a".to_owned())));
    }
}
