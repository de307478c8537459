//! Keeps other web pages away from a console.

use std::net::IpAddr;

use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HOST, ORIGIN};
use hyper::http::uri::Authority;

use super::problem::{Outcome, Problem};
use crate::http::message::Request;

pub(crate) struct Guard {
    /// Besides localhost and the address of the connection.
    pub hosts: Vec<String>,
    pub is_read_only: bool,
}

pub(super) fn header<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    request.head.headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

impl Guard {
    /// For the schema registry. A page of another name has no password, so with logins any name may do.
    pub(crate) fn refusal(&self, request: &Request, needs_login: bool) -> Option<&'static str> {
        if check_origin(request).is_err() {
            return Some("the request comes from another web page");
        }
        let is_foreign = !needs_login && self.may_be_from_web_page(request);
        is_foreign.then_some("without logins the registry does not answer to this host name: add it to console.hosts")
    }

    /// Whether the request names a host that a stranger's name server could point at this node.
    ///
    /// No name server answers for an address. One of the local network can answer for a name without
    /// a dot, which is also how containers call each other. That matters only on loopback, because
    /// its owner reaches any other address without a web page.
    pub(crate) fn may_be_from_web_page(&self, request: &Request) -> bool {
        let host = host_of(request);
        let is_on_loopback = request.local.ip().to_canonical().is_loopback();
        let is_of_container = !host.is_empty() && !host.contains('.') && !is_on_loopback;
        host.parse::<IpAddr>().is_err() && !is_of_container && self.check_host(request).is_err()
    }

    /// A page of another name could have that name resolve to this machine.
    pub(super) fn check_host(&self, request: &Request) -> Outcome<()> {
        let host = &host_of(request);
        let is_own = |ip: IpAddr| ip.is_loopback() || ip == request.local.ip().to_canonical();
        let mut names = self.hosts.iter().map(String::as_str).chain(["localhost"]);
        let is_named = !host.is_empty() && names.any(|name| name.eq_ignore_ascii_case(host));
        match is_named || host.parse().is_ok_and(is_own) {
            true => Ok(()),
            false => Err(Problem::forbidden(
                "the console does not answer to this host name: add it to console.hosts",
            )),
        }
    }
}

/// The host that a request names, without its port. Empty if the header is missing or malformed.
fn host_of(request: &Request) -> String {
    let text = header(request, HOST.as_str()).filter(|text| !text.contains('@'));
    let authority = text.and_then(|text| text.parse::<Authority>().ok());
    authority.map_or_else(String::new, |named| named.host().trim_matches(['[', ']']).to_owned())
}

/// The scheme is not compared, because a proxy may end TLS.
pub(super) fn check_origin(request: &Request) -> Outcome<()> {
    let is_own = |origin: &str| {
        let host = header(request, HOST.as_str()).unwrap_or_default();
        origin.split_once("://").is_some_and(|(_, origin)| origin.eq_ignore_ascii_case(host))
    };
    let site = header(request, "sec-fetch-site");
    match header(request, ORIGIN.as_str()).is_none_or(is_own)
        && site.is_none_or(|site| matches!(site, "same-origin" | "none"))
    {
        true => Ok(()),
        false => Err(Problem::forbidden("the request comes from another web page")),
    }
}

/// No form can send this type, and a script only after a preflight.
pub(super) fn check_json(request: &Request) -> Outcome<()> {
    let kind = header(request, CONTENT_TYPE.as_str()).and_then(|it| it.split(';').next());
    match kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json")) {
        true => Ok(()),
        false => Err(Problem::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "send the body as application/json",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(local: &str, headers: &[(&str, &str)]) -> Request {
        let built = headers
            .iter()
            .fold(hyper::Request::get("/"), |it, (name, value)| it.header(*name, *value));
        let (head, local) = (built.body(()).unwrap().into_parts().0, local.parse().unwrap());
        Request {
            head,
            body: Default::default(),
            peer: local,
            local,
            is_tls: false,
            peer_certificate: None,
        }
    }

    #[test]
    fn only_the_names_and_addresses_of_this_node_are_answered() {
        let guard =
            Guard { hosts: vec!["one.example.com".into(), String::new()], is_read_only: false };
        let is_answered =
            |host| guard.check_host(&request("10.0.0.1:1", &[("host", host)])).is_ok();
        for own in
            ["localhost", "LOCALHOST:9", "127.0.0.1:1", "[::1]:1", "10.0.0.1", "one.example.com:1"]
        {
            assert!(is_answered(own), "{own}");
        }
        for foreign in ["", ":1", "example.com", "localhost.example.com", "10.0.0.2", "a@localhost"]
        {
            assert!(!is_answered(foreign), "{foreign}");
        }
        assert!(guard.check_host(&request("10.0.0.1:1", &[])).is_err());
    }

    #[test]
    fn programs_may_use_any_address_and_the_name_of_a_container() {
        let guard = Guard { hosts: vec!["one.example.com".into()], is_read_only: false };
        let is_refused =
            |local, host| guard.may_be_from_web_page(&request(local, &[("host", host)]));

        for own in ["one.example.com", "192.0.2.1:1", "[2001:db8::1]:1", "ottla:8092", "localhost"]
        {
            assert!(!is_refused("10.0.0.1:1", own), "{own}");
        }
        assert!(is_refused("10.0.0.1:1", "www.example.com") && is_refused("10.0.0.1:1", ""));
        assert!(is_refused("127.0.0.1:1", "intranet:8092"));
    }
}
