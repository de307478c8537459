//! The option `http.listener`: where a node serves metrics and health checks.

use super::listener::Endpoint;
use crate::option::{Kind, OptionValue};

/// The name of the listener, as in `listener.name.http.ssl.keystore.location`.
const NAME: &str = "HTTP";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HttpListener {
    Off,
    On { at: Endpoint, is_tls: bool },
}

impl HttpListener {
    /// Where the binary listens if the option is not set.
    pub const DEFAULT_ADDRESS: &str = "127.0.0.1:8092";

    /// Reads `HOST:PORT`, the same as a URL of `http` or `https`, or `off`.
    pub fn parse(text: &str) -> Option<HttpListener> {
        let text = text.trim();
        // YAML makes `false` of an `off` without quotes.
        if ["off", "false", "none"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
            return Some(HttpListener::Off);
        }
        let (scheme, address) = text.split_once("://").unwrap_or(("http", text));
        let is_tls = scheme.eq_ignore_ascii_case("https");
        let address = address.strip_suffix('/').unwrap_or(address);
        let at = Endpoint::parse("http.listener", &format!("{NAME}://{address}")).ok()?;
        (is_tls || scheme.eq_ignore_ascii_case("http")).then_some(HttpListener::On { at, is_tls })
    }
}

impl OptionValue for HttpListener {
    const KIND: Kind = Kind::String;

    fn check_text(text: &str) -> Result<(), String> {
        let advice = "Write HOST:PORT such as 127.0.0.1:8092, https://HOST:PORT, or off";
        HttpListener::parse(text).map(drop).ok_or_else(|| advice.to_owned())
    }

    fn from_text(text: Option<&str>) -> Option<HttpListener> {
        HttpListener::parse(text?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_be_written_as_a_url() {
        let on = |host: &str, port, is_tls| {
            let at = Endpoint { listener: NAME.to_owned(), host: host.to_owned(), port };
            Some(HttpListener::On { at, is_tls })
        };
        assert_eq!(HttpListener::parse(" :9404 "), on("", 9404, false));
        assert_eq!(HttpListener::parse("http://localhost:0/"), on("localhost", 0, false));
        assert_eq!(HttpListener::parse("HTTPS://[::1]:1"), on("::1", 1, true));
        assert_eq!(HttpListener::parse("OFF"), Some(HttpListener::Off));
        for wrong in ["", "8092", "host", "a:65536", "ftp://a:1", "http://a:1/metrics"] {
            assert_eq!(HttpListener::parse(wrong), None, "{wrong}");
        }
    }
}
