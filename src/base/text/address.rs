//! The one way to print a host and a port.

/// `HOST:PORT`, as options and flags accept it: an IPv6 address is in brackets.
pub fn format_address(host: &str, port: impl Into<i32>) -> String {
    let port = port.into();
    match host.contains(':') && !host.starts_with('[') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ipv6_address_gets_brackets() {
        let printed = ["::1", "[::1]", "10.0.0.1", "one", ""].map(|host| format_address(host, 1));
        assert_eq!(printed, ["[::1]:1", "[::1]:1", "10.0.0.1:1", "one:1", ":1"]);
    }
}
