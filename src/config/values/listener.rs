//! The addresses at which the broker listens, and those that it advertises to clients.
//!
//! `localhost` means both loopback addresses, because some clients try IPv4 first and others IPv6. An empty
//! host, `0.0.0.0` and `[::]` mean all addresses of both families, as in Kafka. Clients then get the name of this machine, because they cannot connect to a
//! wildcard address.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ottla_base::types::cold::ColdCollect;

use super::quorum::voter_address;
use crate::tables::broker::BrokerConfig;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// In upper case.
    pub listener: String,
    /// Without brackets. Empty for all addresses.
    pub host: String,
    /// 0 stands for any free port.
    pub port: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listeners {
    /// The endpoints that serve clients.
    pub clients: Vec<Endpoint>,
    /// The endpoints that clients are told, one for each advertised listener. Port 0 stands for the port
    /// that its listener gets.
    pub advertised: Vec<Endpoint>,
    /// The endpoints that serve controllers: those named in `controller.listener.names`.
    pub controllers: Vec<Endpoint>,
    /// The endpoints that other nodes are told, one for each of `controllers`.
    pub advertised_controllers: Vec<Endpoint>,
    /// The first of `advertised_controllers` has this machine's name, because no option gives its address.
    is_controller_guessed: bool,
    /// The listener by which brokers reach each other.
    inter_broker: String,
    /// Of every listener that this node opens or connects to.
    protocols: BTreeMap<String, SecurityProtocol>,
}

/// How the connections of a listener are protected, with Kafka's numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SecurityProtocol {
    #[default]
    Plaintext = 0,
    Ssl = 1,
    SaslPlaintext = 2,
    SaslSsl = 3,
}

impl SecurityProtocol {
    /// Reads Kafka's name in any letter case.
    pub fn parse(text: &str) -> Option<SecurityProtocol> {
        let all = [Self::Plaintext, Self::Ssl, Self::SaslPlaintext, Self::SaslSsl];
        all.into_iter().find(|protocol| protocol.name().eq_ignore_ascii_case(text.trim()))
    }

    pub fn name(self) -> &'static str {
        ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"][self as usize]
    }

    pub fn code(self) -> i16 {
        self as i16
    }

    pub fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    pub fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }
}

impl fmt::Display for SecurityProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The clients that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerRole {
    Client,
    /// Other brokers, and clients too.
    InterBroker,
    /// Other controllers, brokers, and tools that ask controllers.
    Controller,
}

/// The addresses that a host stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BindAddress {
    /// The first must work. The others may fail if the machine does not have them.
    Addresses(Vec<SocketAddr>),
    /// A host name, to be resolved.
    Name { host: String, port: u16 },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListenerError {
    #[error("{key}: {text:?} is not NAME://HOST:PORT, for example PLAINTEXT://localhost:9092")]
    Malformed { key: &'static str, text: String },
    #[error("{key}: the name {name} is there twice; each listener needs a name of its own")]
    Duplicate { key: &'static str, name: String },
    #[error(
        "listener {name} has security protocol {protocol}, which is not supported: write PLAINTEXT, \
         SSL, SASL_PLAINTEXT or SASL_SSL"
    )]
    Protocol { name: String, protocol: String },
    #[error(
        "brokers are to reach each other by {protocol}, but {name} is not an advertised listener with \
         that protocol: check inter.broker.listener.name and security.inter.broker.protocol"
    )]
    InterBrokerProtocol { name: String, protocol: String },
    #[error(
        "listener {0} is not in listener.security.protocol.map: add {0}:PLAINTEXT there, or its other protocol"
    )]
    Unmapped(String),
    #[error("listener.security.protocol.map: {0:?} is not NAME:PROTOCOL")]
    MalformedMap(String),
    #[error("advertised.listeners names {0}, which listeners does not have")]
    NotListening(String),
    #[error(
        "inter.broker.listener.name={name} is not one of the advertised listeners: set it to one of \
         {advertised} (its default is PLAINTEXT)"
    )]
    NoInterBrokerListener { name: String, advertised: String },
    #[error("listeners: {first} and {second} have the same port")]
    SamePort { first: String, second: String },
    #[error("advertised.listeners: {host} is no address to connect to; name this machine")]
    Wildcard { host: String },
}

impl Endpoint {
    /// Reads `NAME://HOST:PORT`.
    pub fn parse(key: &'static str, text: &str) -> Result<Endpoint, ListenerError> {
        let malformed = || ListenerError::Malformed { key, text: text.to_owned() };
        let (listener, rest) = text.split_once("://").ok_or_else(malformed)?;
        if listener.is_empty() || !listener.chars().all(is_word) {
            return Err(malformed());
        }
        let (host, port) = split_address(rest).ok_or_else(malformed)?;
        Ok(Endpoint { listener: listener.to_ascii_uppercase(), host: host.to_owned(), port })
    }

    pub fn bind_address(&self) -> BindAddress {
        let at = |ip: IpAddr| SocketAddr::new(ip, self.port);
        let both =
            |v4: Ipv4Addr, v6: Ipv6Addr| BindAddress::Addresses(vec![at(v4.into()), at(v6.into())]);
        if self.host.is_empty() {
            both(Ipv4Addr::UNSPECIFIED, Ipv6Addr::UNSPECIFIED)
        } else if self.host.eq_ignore_ascii_case("localhost") {
            both(Ipv4Addr::LOCALHOST, Ipv6Addr::LOCALHOST)
        } else if let Ok(ip) = self.host.parse::<IpAddr>() {
            BindAddress::Addresses(vec![at(ip)])
        } else {
            BindAddress::Name { host: self.host.clone(), port: self.port }
        }
    }

    fn has_name_of(&self, other: &Endpoint) -> bool {
        self.listener == other.listener
    }

    fn is_wildcard(&self) -> bool {
        self.host.is_empty() || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.')
}

/// Host and port of `HOST:PORT`, an IPv6 address without its brackets. The host may be empty.
fn split_address(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.trim().rsplit_once(':')?;
    let port = port.parse().ok()?;
    match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(host) => host.parse::<Ipv6Addr>().is_ok().then_some((host, port)),
        None => host.chars().all(is_word).then_some((host, port)),
    }
}

/// As `split_address`, but both host and port must be given, because a node connects to them.
pub fn parse_address(text: &str) -> Option<(&str, u16)> {
    split_address(text).filter(|(host, port)| !host.is_empty() && *port > 0)
}

impl BrokerConfig {
    /// The listener of other brokers that this one connects to. Its name gives both the address and the security.
    pub fn inter_broker_listener(&self) -> String {
        let name = self.inter_broker_listener_name.as_ref();
        name.unwrap_or(&self.security_inter_broker_protocol).to_ascii_uppercase()
    }
}

fn controller_names(config: &BrokerConfig) -> BTreeSet<String> {
    config.controller_listener_names.iter().map(|name| name.to_ascii_uppercase()).cold_collect()
}

impl Listeners {
    /// Reads the listeners of a configuration. `machine` is the host name to advertise for listeners on all
    /// addresses.
    pub fn of(config: &BrokerConfig, machine: &str) -> Result<Listeners, ListenerError> {
        let controller_names = controller_names(config);
        let all = endpoints("listeners", &config.listeners)?;
        check_ports(&all)?;
        let inter_broker = config.inter_broker_listener();
        let protocols = protocols(config, &all, &controller_names, &inter_broker)?;
        let (controllers, clients): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|endpoint| controller_names.contains(&endpoint.listener));
        let texts = config.advertised_listeners.as_deref().unwrap_or_default();
        let given = endpoints("advertised.listeners", texts)?;
        for endpoint in &given {
            if ![&clients, &controllers]
                .into_iter()
                .flatten()
                .any(|open| open.has_name_of(endpoint))
            {
                return Err(ListenerError::NotListening(endpoint.listener.clone()));
            }
            if endpoint.is_wildcard() && !endpoint.host.is_empty() {
                return Err(ListenerError::Wildcard { host: endpoint.host.clone() });
            }
        }
        let mut advertised_controllers = advertised_controllers(config, &controllers, &given);
        let is_controller_guessed =
            advertised_controllers.first().is_some_and(Endpoint::is_wildcard);
        advertised_controllers = advertised(&advertised_controllers, &[], machine);
        let advertised = advertised(&clients, &given, machine);
        if !clients.is_empty() {
            check_inter_broker(config, &inter_broker, protocols[&inter_broker], &advertised)?;
        }
        if !clients.is_empty()
            && advertised.iter().all(|endpoint| endpoint.listener != inter_broker)
        {
            let names: Vec<_> =
                advertised.iter().map(|endpoint| endpoint.listener.as_str()).collect();
            let (name, advertised) = (inter_broker, names.join(","));
            return Err(ListenerError::NoInterBrokerListener { name, advertised });
        }
        Ok(Listeners {
            clients,
            advertised,
            controllers,
            advertised_controllers,
            is_controller_guessed,
            inter_broker,
            protocols,
        })
    }

    /// The listeners with a login that a node opens or connects to.
    pub(crate) fn names_with_sasl(config: &BrokerConfig) -> Result<Vec<String>, ListenerError> {
        let open = endpoints("listeners", &config.listeners)?;
        let mut protocols =
            protocols(config, &open, &controller_names(config), &config.inter_broker_listener())?;
        protocols.retain(|_, protocol| protocol.has_sasl());
        Ok(protocols.into_keys().collect())
    }

    /// The protocol of a listener that this node opens, or connects to on other nodes.
    pub fn protocol(&self, name: &str) -> SecurityProtocol {
        self.protocols.get(&name.to_ascii_uppercase()).copied().unwrap_or_default()
    }

    /// The name of the listener by which brokers reach each other.
    pub fn inter_broker(&self) -> &str {
        &self.inter_broker
    }

    /// Whether other controllers are told this machine's name only for want of a given address.
    pub fn is_controller_guessed(&self) -> bool {
        self.is_controller_guessed
    }

    /// Whether this address belongs to the controller of this node.
    pub fn is_controller_address(&self, (host, port): &(String, u16)) -> bool {
        let is_loopback = host.eq_ignore_ascii_case("localhost")
            || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        let mut own = self.controllers.iter().chain(&self.advertised_controllers);
        own.any(|own| own.port == *port && (is_loopback || own.host.eq_ignore_ascii_case(host)))
    }

    /// Where one of the listeners listens. A wildcard leaves the other address family to a listener that has it
    /// on the same port.
    pub fn bind_address(&self, endpoint: &Endpoint) -> BindAddress {
        let all = self.clients.iter().chain(&self.controllers);
        let is_shared = endpoint.port != 0 && all.filter(|it| it.port == endpoint.port).count() > 1;
        match endpoint.is_wildcard() && !is_shared {
            true => Endpoint { host: String::new(), ..endpoint.clone() }.bind_address(),
            false => endpoint.bind_address(),
        }
    }

    /// The role of one of `clients`.
    pub fn client_role(&self, endpoint: &Endpoint) -> ListenerRole {
        match endpoint.listener == self.inter_broker {
            true => ListenerRole::InterBroker,
            false => ListenerRole::Client,
        }
    }
}

/// The endpoints to advertise for the listeners in `open`: those that `advertised.listeners` gives, or all
/// if it gives none of them. A wildcard address is replaced by the name of this machine.
fn advertised(open: &[Endpoint], given: &[Endpoint], machine: &str) -> Vec<Endpoint> {
    let is_open = |endpoint: &&Endpoint| open.iter().any(|open| open.has_name_of(endpoint));
    let mut endpoints: Vec<Endpoint> = given.iter().filter(is_open).cloned().collect();
    if endpoints.is_empty() {
        endpoints = open.to_vec();
    }
    for endpoint in endpoints.iter_mut().filter(|endpoint| endpoint.is_wildcard()) {
        endpoint.host = machine.to_owned();
    }
    endpoints
}

/// One endpoint for each controller listener, in the order of `controller.listener.names`: the advertised one, or
/// the listener itself. The others reach the first one by this node's entry in `controller.quorum.voters`, so
/// that entry is used unless a host is advertised.
fn advertised_controllers(
    config: &BrokerConfig,
    open: &[Endpoint],
    given: &[Endpoint],
) -> Vec<Endpoint> {
    let mut voters = config.controller_quorum_voters.iter().filter_map(|it| voter_address(it));
    let mut own_entry = voters.find(|(id, _)| *id == config.node_id).map(|(_, address)| address);
    let mut endpoints = Vec::new();
    for name in &config.controller_listener_names {
        let is_it = |endpoint: &&Endpoint| endpoint.listener.eq_ignore_ascii_case(name);
        let (Some(open), given) = (open.iter().find(is_it), given.iter().find(is_it)) else {
            continue;
        };
        endpoints.push(
            match own_entry.take().filter(|_| given.is_none_or(Endpoint::is_wildcard)) {
                Some((host, port)) => Endpoint { listener: open.listener.clone(), host, port },
                None => given.unwrap_or(open).clone(),
            },
        );
    }
    endpoints
}

/// Checks that no two listeners have the same port. An IPv4 and an IPv6 address may share one, and port 0
/// stands for any free port.
fn check_ports(all: &[Endpoint]) -> Result<(), ListenerError> {
    let is_v6 = |endpoint: &Endpoint| endpoint.host.parse::<Ipv6Addr>().is_ok();
    let is_v4 = |endpoint: &Endpoint| endpoint.host.parse::<Ipv4Addr>().is_ok();
    for (i, second) in all.iter().enumerate() {
        let differ =
            |first: &Endpoint| (is_v4(first) && is_v6(second)) || (is_v6(first) && is_v4(second));
        let same =
            |first: &&Endpoint| first.port == second.port && first.port != 0 && !differ(first);
        if let Some(first) = all[..i].iter().find(same) {
            let (first, second) = (first.listener.clone(), second.listener.clone());
            return Err(ListenerError::SamePort { first, second });
        }
    }
    Ok(())
}

fn endpoints(key: &'static str, texts: &[String]) -> Result<Vec<Endpoint>, ListenerError> {
    let mut found: Vec<Endpoint> = Vec::new();
    for text in texts {
        let endpoint = Endpoint::parse(key, text)?;
        if found.iter().any(|other| other.listener == endpoint.listener) {
            return Err(ListenerError::Duplicate { key, name: endpoint.listener });
        }
        found.push(endpoint);
    }
    Ok(found)
}

/// The protocols of the listeners in `open`, and of those by which this node connects to others.
fn protocols(
    config: &BrokerConfig,
    open: &[Endpoint],
    controller_names: &BTreeSet<String>,
    inter_broker: &String,
) -> Result<BTreeMap<String, SecurityProtocol>, ListenerError> {
    let mut map = BTreeMap::new();
    for item in crate::option::split_list(&config.listener_security_protocol_map) {
        let (name, protocol) =
            item.split_once(':').ok_or_else(|| ListenerError::MalformedMap(item.to_owned()))?;
        map.insert(name.trim().to_ascii_uppercase(), protocol.trim());
    }
    let mut protocols = BTreeMap::new();
    for name in open.iter().map(|it| &it.listener).chain(controller_names).chain([inter_broker]) {
        let protocol = match map.get(name) {
            Some(text) => SecurityProtocol::parse(text).ok_or_else(|| ListenerError::Protocol {
                name: name.clone(),
                protocol: (*text).to_owned(),
            })?,
            None => SecurityProtocol::parse(name).unwrap_or_default(),
        };
        protocols.insert(name.clone(), protocol);
    }
    // As in Kafka, a controller's listener that is not in the map is PLAINTEXT only if all others are.
    let is_plain = protocols.values().all(|protocol| *protocol == SecurityProtocol::Plaintext);
    let is_mapped = |name| map.contains_key(name) || (is_plain && controller_names.contains(name));
    match open.iter().find(|endpoint| !is_mapped(&endpoint.listener)) {
        Some(unmapped) => Err(ListenerError::Unmapped(unmapped.listener.clone())),
        None => Ok(protocols),
    }
}

/// Protection that is asked for between brokers must be that of a listener.
fn check_inter_broker(
    config: &BrokerConfig,
    name: &str,
    protocol: SecurityProtocol,
    advertised: &[Endpoint],
) -> Result<(), ListenerError> {
    let text = &config.security_inter_broker_protocol;
    let wanted = match SecurityProtocol::parse(text) {
        Some(SecurityProtocol::Plaintext) => Some(protocol),
        wanted => wanted,
    };
    let is_advertised = advertised.iter().any(|endpoint| endpoint.listener == name);
    if wanted == Some(protocol) && (is_advertised || protocol == SecurityProtocol::Plaintext) {
        return Ok(());
    }
    let protocol = wanted.map_or(text.as_str(), |wanted| wanted.name()).to_owned();
    Err(ListenerError::InterBrokerProtocol { name: name.to_owned(), protocol })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(listeners: &str, advertised: Option<&str>) -> BrokerConfig {
        let list = |text: &str| text.split(',').map(str::to_owned).collect();
        BrokerConfig {
            listeners: list(listeners),
            advertised_listeners: advertised.map(list),
            ..BrokerConfig::default()
        }
    }

    fn endpoint(listener: &str, host: &str, port: u16) -> Endpoint {
        Endpoint { listener: listener.to_owned(), host: host.to_owned(), port }
    }

    fn refusal(listeners: &str, advertised: Option<&str>) -> String {
        Listeners::of(&config(listeners, advertised), "here").unwrap_err().to_string()
    }

    #[test]
    fn by_default_both_loopback_addresses_are_served() {
        let listeners = Listeners::of(&BrokerConfig::default(), "here").unwrap();
        assert_eq!(listeners.clients, [endpoint("PLAINTEXT", "localhost", 9092)]);
        assert_eq!(listeners.advertised, listeners.clients);
        let at = |text: &str| text.parse().unwrap();
        assert_eq!(
            listeners.clients[0].bind_address(),
            BindAddress::Addresses(vec![at("127.0.0.1:9092"), at("[::1]:9092")])
        );
    }

    #[test]
    fn hosts_are_names_addresses_or_everything() {
        let parse = |text| Endpoint::parse("listeners", text);
        assert_eq!(parse("PLAINTEXT://:1"), Ok(endpoint("PLAINTEXT", "", 1)));
        assert_eq!(parse("plaintext://[::1]:1"), Ok(endpoint("PLAINTEXT", "::1", 1)));
        assert_eq!(parse("A://node-1.x:0"), Ok(endpoint("A", "node-1.x", 0)));
        for text in ["", "localhost:1", "A://b", "A://b:70000", "A://[b]:1", "://b:1", "A://::1:1"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
        let named = BindAddress::Name { host: "b".to_owned(), port: 1 };
        assert_eq!(endpoint("A", "b", 1).bind_address(), named);
    }

    #[test]
    fn a_stock_configuration_of_a_combined_node_is_understood() {
        let text = "PLAINTEXT://:9092,CONTROLLER://:9093";
        let endpoints = "PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093";
        let listeners = Listeners::of(&config(text, Some(endpoints)), "here").unwrap();
        assert_eq!(listeners.clients, [endpoint("PLAINTEXT", "", 9092)]);
        assert_eq!(listeners.controllers, [endpoint("CONTROLLER", "", 9093)]);
        assert_eq!(listeners.advertised, [endpoint("PLAINTEXT", "localhost", 9092)]);
        assert_eq!(listeners.advertised_controllers, [endpoint("CONTROLLER", "localhost", 9093)]);
    }

    #[test]
    fn a_controller_is_advertised_by_its_entry_in_the_voters_before_any_guess() {
        let voters = ["2@two:9093", "1@one:19093"].map(str::to_owned);
        for (advertised, voters, host, port, is_guessed) in [
            ("PLAINTEXT://a:9092", &voters[..], "one", 19093, false),
            ("PLAINTEXT://a:9092,CONTROLLER://:9093", &voters, "one", 19093, false),
            ("PLAINTEXT://a:9092,CONTROLLER://a:9094", &voters, "a", 9094, false),
            ("PLAINTEXT://a:9092", &[], "here", 9093, true),
        ] {
            let config = BrokerConfig {
                controller_quorum_voters: voters.to_vec(),
                ..config("PLAINTEXT://:9092,CONTROLLER://0.0.0.0:9093", Some(advertised))
            };
            let listeners = Listeners::of(&config, "here").unwrap();
            assert_eq!(listeners.advertised_controllers, [endpoint("CONTROLLER", host, port)]);
            assert_eq!(listeners.is_controller_guessed(), is_guessed);
        }
    }

    #[test]
    fn brokers_reach_each_other_by_one_of_the_advertised_listeners() {
        let listeners = |name: Option<&str>| {
            let mut config = config("A://:1,B://:2", None);
            config.listener_security_protocol_map = "A:PLAINTEXT,B:PLAINTEXT".to_owned();
            config.inter_broker_listener_name = name.map(str::to_owned);
            Listeners::of(&config, "here")
        };
        let found = listeners(Some("b")).unwrap();
        let roles: Vec<_> = found.clients.iter().map(|open| found.client_role(open)).collect();
        assert_eq!(roles, [ListenerRole::Client, ListenerRole::InterBroker]);
        for name in [None, Some("C")] {
            let error = listeners(name).unwrap_err().to_string();
            assert!(error.starts_with("inter.broker.listener.name="), "{error}");
        }
    }

    #[test]
    fn clients_are_never_told_to_connect_to_everywhere() {
        for text in ["PLAINTEXT://:9092", "PLAINTEXT://0.0.0.0:9092", "PLAINTEXT://[::]:9092"] {
            let listeners = Listeners::of(&config(text, None), "here").unwrap();
            assert_eq!(listeners.advertised, [endpoint("PLAINTEXT", "here", 9092)]);
        }
        assert!(refusal("PLAINTEXT://:1", Some("PLAINTEXT://0.0.0.0:1")).contains("no address"));
    }

    #[test]
    fn what_cannot_be_served_is_refused() {
        assert!(refusal("SSL://:1,CONTROLLER://:2", None).contains("CONTROLLER is not in"));
        assert!(refusal("INSIDE://:9093", None).contains("add INSIDE:PLAINTEXT"));
        assert!(refusal("PLAINTEXT://:1,PLAINTEXT://:2", None).contains("there twice"));
        assert!(refusal("A://:1,B://:1", None).contains("A and B have the same port"));
        assert!(refusal("PLAINTEXT://:1", Some("OTHER://a:1")).contains("names OTHER"));
    }

    #[test]
    fn a_wildcard_serves_both_families_unless_another_listener_has_one() {
        let bound = |text: &str| {
            let listeners = Listeners::of(&config(text, None), "here").unwrap();
            listeners.bind_address(&listeners.clients[0])
        };
        let at = |all: &[&str]| {
            BindAddress::Addresses(all.iter().map(|it| it.parse().unwrap()).collect())
        };
        for host in ["", "0.0.0.0", "[::]"] {
            assert_eq!(bound(&format!("PLAINTEXT://{host}:1")), at(&["0.0.0.0:1", "[::]:1"]));
        }
        assert_eq!(bound("PLAINTEXT://0.0.0.0:1,CONTROLLER://[::1]:1"), at(&["0.0.0.0:1"]));
        assert_eq!(bound("PLAINTEXT://[::]:1,CONTROLLER://0.0.0.0:1"), at(&["[::]:1"]));
        assert_eq!(bound("PLAINTEXT://[::]:0,CONTROLLER://[::]:0"), at(&["0.0.0.0:0", "[::]:0"]));
    }
}
