//! Options that a listener may have a value of its own for: `listener.name.NAME.KEY` comes before `KEY`, key by
//! key. Some have a mechanism between the name and the key.

use super::layers::Layers;
use super::option::{Opt, find};
use super::tables::broker::BROKER_OPTIONS;
use super::tables::sasl::{LOGIN_OPTIONS, SASL_OPTIONS};
use super::tables::tls::TLS_OPTIONS;

pub(crate) const PREFIX: &str = "listener.name.";

const CONNECTION_RATE: &str = "max.connection.creation.rate";

/// The code that uses these options reads them through `Layers::of_listener`.
pub(crate) const TABLES: &[&[Opt]] = &[TLS_OPTIONS, SASL_OPTIONS];

pub(crate) fn options() -> impl Iterator<Item = &'static Opt> {
    TABLES.iter().copied().flatten()
}

/// The option that `name` sets, for all listeners or for one.
pub fn option(name: &str) -> Option<&'static Opt> {
    let bare = all_tables().find_map(|table| find(table, name));
    bare.or_else(|| split(name).map(|(_, option)| option))
}

/// With the options of logins that no listener has a value of its own for.
pub(crate) fn all_tables() -> impl Iterator<Item = &'static [Opt]> {
    TABLES.iter().copied().chain([LOGIN_OPTIONS])
}

/// What stands between the prefix and the option, and the option.
pub fn split(name: &str) -> Option<(&str, &'static Opt)> {
    let rest = name.strip_prefix(PREFIX)?;
    let found = options()
        .chain(find(BROKER_OPTIONS, CONNECTION_RATE))
        .filter_map(|option| Some((rest.strip_suffix(option.name)?.strip_suffix('.')?, option)));
    found.filter(|(listener, _)| !listener.is_empty()).min_by_key(|(listener, _)| listener.len())
}

/// The new connections that a listener admits in a second, if it has a limit of its own.
pub fn connection_creation_rate(layers: &Layers, listener: &str) -> Option<i32> {
    layers.prefixed(listener, CONNECTION_RATE)?.trim().parse().ok()
}

/// Whether two names differ only in letter case and separators. A variable spells `SASL_SSL` as `sasl.ssl` unless
/// its underscore is doubled, and that must not leave a listener without its setting.
pub fn is_same(one: &str, other: &str) -> bool {
    let plain = |byte: u8| match byte {
        b'_' | b'-' => b'.',
        _ => byte.to_ascii_lowercase(),
    };
    one.bytes().map(plain).eq(other.bytes().map(plain))
}

#[cfg(test)]
mod tests {
    use super::super::layers::{Layers, Origin, Setting};
    use super::*;

    #[test]
    fn a_listener_inherits_key_by_key() {
        let settings = [
            "ssl.keystore.location=all",
            "ssl.truststore.location=trust",
            "listener.name.replication-9091.ssl.keystore.location=own",
            "listener.name.sasl.ssl.ssl.keystore.location=dotted",
        ]
        .map(|text| text.split_once('=').unwrap())
        .map(|(key, value)| {
            (key.to_owned(), Setting { value: value.to_owned(), origin: Origin::CommandLine })
        });
        let layers = Layers::new(settings.into());
        let keystore = |listener| layers.of_listener(listener, "ssl.keystore.location");
        assert_eq!(keystore("REPLICATION-9091"), Some("own"));
        assert_eq!(keystore("SASL_SSL"), Some("dotted"));
        assert_eq!(keystore("SSL"), Some("all"));
        assert_eq!(layers.of_listener("SASL_SSL", "ssl.truststore.location"), Some("trust"));
        assert_eq!(layers.prefixed("SSL", "ssl.keystore.location"), None);
        assert!(option("listener.name..ssl.client.auth").is_none());
    }
}
