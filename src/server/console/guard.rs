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
        let is_foreign =
            !needs_login && may_be_web_site(&host_of(request)) && self.check_host(request).is_err();
        is_foreign.then_some("without logins the registry does not answer to this host name: add it to console.hosts")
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

/// Whether a stranger's DNS could answer for `host`. It cannot for an address, or for a name
/// without a dot, which is how containers call each other.
fn may_be_web_site(host: &str) -> bool {
    host.is_empty() || (host.contains('.') && host.parse::<IpAddr>().is_err())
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
}
