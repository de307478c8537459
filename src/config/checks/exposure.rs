//! What a configuration exposes, and the options that protect less than they seem to.

use std::net::IpAddr;

use crate::layers::{Origin, Setting};
use crate::option::split_list;
use crate::per_listener::{self, is_same};
use crate::sources::builder::{StartupConfig, StartupConfigError};
use crate::tables::sasl::HTTP_CLIENT_LISTENER;
use crate::tables::tls::is_tls_key;
use crate::values::http::HttpListener;
use crate::values::listener::Endpoint;

impl StartupConfig {
    /// Lines for the log.
    pub fn security_warnings(&self) -> Vec<String> {
        let open = || self.listeners.clients.iter().chain(&self.listeners.controllers);
        let exposed = open().filter(|at| !is_loopback(at) && !self.authenticates(&at.listener));
        let mut lines = Vec::from_iter(exposed.map(|Endpoint { listener, port, .. }| {
            format!(
                "listener {listener} is open beyond this machine without authentication: anybody who \
                 reaches port {port} is let in. `ottla security init` sets up TLS and logins"
            )
        }));
        let mut names: Vec<String> = open().map(|at| at.listener.clone()).collect();
        names.extend(self.outgoing_listeners().into_iter().flatten());
        names.retain(|name| self.listeners.protocol(name).has_tls());
        if self.has_https() {
            names.push("http".to_owned());
        }
        for (key, setting) in self.layers.startup_settings() {
            let is_used = match per_listener::split(key) {
                Some((listener, _)) => names.iter().any(|name| is_same(name, listener)),
                None => !names.is_empty(),
            };
            let protects = key.ends_with("keystore.location") || key.ends_with("keystore.key");
            if is_tls_key(key) && protects && !is_used && !setting.value.is_empty() {
                let origin = &setting.origin;
                lines.push(format!(
                    "{key} (set by {origin}) has no effect: it applies to no listener with TLS"
                ));
            }
        }
        lines
    }

    /// Refuses an option that asks for client certificates, if no listener follows it.
    pub(crate) fn check_client_auth(&self) -> Result<(), StartupConfigError> {
        let own = || self.listeners.clients.iter().chain(&self.listeners.controllers);
        let is_for_certificates = |listener: &str| {
            let protocol = self.listeners.protocol(listener);
            protocol.has_tls() && !protocol.has_sasl()
        };

        for (key, setting) in self
            .layers
            .startup_settings()
            .iter()
            .filter(|(key, setting)| asks_for_certificates(key, setting))
        {
            let problem = match per_listener::split(key) {
                Some((listener, _)) if self.may_have_tls(listener) => continue,
                Some(_) => {
                    "no listener of that name has TLS, so no client shows a certificate. Correct the name, or remove the option"
                }
                None if own().any(|at| is_for_certificates(&at.listener)) => continue,
                // A node that is only a controller may share its file with the brokers.
                None if !self.membership.is_broker => continue,
                None => {
                    "it applies only to listeners with the protocol SSL, and this node has none. For SASL_SSL, \
                         write listener.name.NAME.ssl.client.auth; or remove the option"
                }
            };
            let origin = setting.origin.clone();
            return Err(StartupConfigError::Unusable {
                name: key.clone(),
                origin,
                problem: problem.to_owned(),
            });
        }
        Ok(())
    }

    /// Whether this node, or another one with the same file, has TLS on a listener of this name.
    fn may_have_tls(&self, listener: &str) -> bool {
        if is_same(listener, "http") && self.has_https() {
            return true;
        }

        // The map of protocols names SSL and SASL_SSL by default, so it says little about a broker.
        let of_clients = self.listeners.clients.iter().map(|at| &at.listener);
        let mut of_broker = of_clients.chain(&self.config.controller_listener_names);
        if self.membership.is_broker && !of_broker.any(|name| is_same(name, listener)) {
            return false;
        }

        let map = split_list(&self.config.listener_security_protocol_map);
        let mut entries = map.iter().filter_map(|entry| entry.split_once(':'));
        let has_tls = |protocol: &str| protocol.trim().to_ascii_uppercase().ends_with("SSL");

        entries.any(|(name, protocol)| is_same(name.trim(), listener) && has_tls(protocol))
    }

    /// Whether every peer of this listener must prove who it is.
    pub fn authenticates(&self, listener: &str) -> bool {
        let protocol = self.listeners.protocol(listener);
        let client_auth = self.layers.of_listener(listener, "ssl.client.auth");
        protocol.has_sasl()
            || (protocol.has_tls()
                && client_auth.is_some_and(|it| it.eq_ignore_ascii_case("required")))
    }

    fn http_listeners(&self) -> impl Iterator<Item = HttpListener> {
        self.config
            .http_listener
            .clone()
            .into_iter()
            .chain([self.config.schema_registry_listener.clone()])
    }

    /// The listeners of the console and of the schema registry have the same stores.
    pub fn has_https(&self) -> bool {
        self.http_listeners()
            .any(|listener| matches!(listener, HttpListener::On { is_tls: true, .. }))
    }

    /// The value of `http.client.listener`.
    pub fn named_for_http(&self) -> Option<&str> {
        self.layers
            .startup(HTTP_CLIENT_LISTENER)
            .map(|set| set.value.trim())
            .filter(|name| !name.is_empty())
    }

    /// The listener that the HTTP listener stands for. That of the controllers counts only if it is named.
    pub fn listener_behind_http(&self) -> Option<&str> {
        let listeners = &self.listeners;
        if let Some(named) = self.named_for_http() {
            let all = listeners.clients.iter().chain(&listeners.controllers);
            return all
                .map(|at| at.listener.as_str())
                .find(|name| name.eq_ignore_ascii_case(named));
        }

        let is_exposed = self
            .http_listeners()
            .any(|listener| matches!(listener, HttpListener::On { at, .. } if !is_loopback(&at)));
        let rank = |at: &&Endpoint| {
            let name = at.listener.as_str();
            [
                !self.authenticates(name),
                is_exposed && is_loopback(at),
                name == listeners.inter_broker(),
                is_loopback(at),
                !listeners.protocol(name).has_sasl(),
            ]
        };
        listeners.clients.iter().min_by_key(rank).map(|at| at.listener.as_str())
    }

    /// The listeners by which this node connects to controllers and to brokers.
    pub fn outgoing_listeners(&self) -> [Option<String>; 2] {
        let controllers = self.config.controller_listener_names.first();
        let brokers = self.membership.is_broker.then(|| self.listeners.inter_broker().to_owned());
        [controllers.map(|name| name.to_ascii_uppercase()), brokers]
    }
}

fn asks_for_certificates(key: &str, setting: &Setting) -> bool {
    // Bitnami's image sets the option whenever it has a keystore, so that is no wish of the user.
    let is_implied = matches!(&setting.origin, Origin::Environment { variable } if !variable.contains("CLIENT_AUTH"));
    let is_on = !["", "none"].iter().any(|off| setting.value.trim().eq_ignore_ascii_case(off));
    key.ends_with("ssl.client.auth") && is_on && !is_implied
}

fn is_loopback(at: &Endpoint) -> bool {
    at.host.eq_ignore_ascii_case("localhost")
        || at.host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use crate::sources::builder::{ConfigBuilder, StartupConfig};

    fn build(settings: &str) -> Result<StartupConfig, String> {
        let mut builder = ConfigBuilder::default();
        settings.split(' ').for_each(|text| builder.add_assignment(text).unwrap());
        builder.build("here", true).map_err(|errors| errors[0].to_string())
    }

    fn warnings(settings: &str) -> String {
        build(settings).unwrap().security_warnings().join("\n")
    }

    #[test]
    fn only_a_listener_that_lets_strangers_in_is_reported() {
        assert_eq!(warnings("listeners=PLAINTEXT://127.0.0.2:1"), "");
        assert!(warnings("listeners=PLAINTEXT://:1").contains("PLAINTEXT is open beyond"));
        assert!(warnings("listeners=SSL://a:1 ssl.client.auth=requested").contains("SSL is open"));
        assert_eq!(warnings("listeners=SSL://a:1 ssl.client.auth=required"), "");
    }

    #[test]
    fn a_keystore_that_reaches_no_listener_is_reported() {
        assert!(warnings("ssl.keystore.location=a").contains("has no effect"));
    }

    #[test]
    fn a_demand_for_certificates_that_no_listener_follows_is_refused() {
        for (listener, key, is_followed) in [
            ("SSL", "ssl.client.auth", true),
            ("SSL", "listener.name.ssl.ssl.client.auth", true),
            ("SSL", "listener.name.sls.ssl.client.auth", false),
            ("SASL_SSL", "ssl.client.auth", false),
            ("SASL_SSL", "listener.name.ssl.ssl.client.auth", false),
            ("SASL_SSL", "listener.name.sasl_ssl.ssl.client.auth", true),
            ("PLAINTEXT", "ssl.client.auth", false),
            ("PLAINTEXT", "listener.name.plaintext.ssl.client.auth", false),
        ] {
            let built = build(&format!("listeners={listener}://localhost:1 {key}=required"));
            assert_eq!(
                built.as_ref().is_err_and(|error| error.contains(key)),
                !is_followed,
                "{key}"
            );
            assert_eq!(built.is_ok(), is_followed, "{listener} {key}");
        }
        assert!(build("ssl.client.auth=none").is_ok());
    }
}
