//! A node that is a cluster of its own needs no controller listener, and no listener for other brokers. So
//! options about these may contradict the others, as they do when `--listen` or `--node-id` is added to one of
//! Kafka's files. This finds the options to leave out or to change.

use std::net::IpAddr;

use crate::tables::broker::BrokerConfig;
use crate::values::listener::{Endpoint, parse_address};

/// Options with their new values. One without a value is unset.
pub(crate) type Changes = Vec<(&'static str, Option<String>)>;

/// `None` if the configuration may mean that there are other nodes. `has_roles` says that `process.roles` is set.
pub(crate) fn changes(config: &BrokerConfig, has_roles: bool, machine: &str) -> Option<Changes> {
    let has = |role: &str| config.process_roles.iter().any(|given| given == role);
    let parse = |texts: &[String]| -> Option<Vec<Endpoint>> {
        texts.iter().map(|text| Endpoint::parse("listeners", text).ok()).collect()
    };
    let advertised_texts = config.advertised_listeners.as_deref().unwrap_or_default();
    let (open, advertised) = (parse(&config.listeners)?, parse(advertised_texts)?);
    let is_controller = |endpoint: &Endpoint| {
        let mut names = config.controller_listener_names.iter();
        names.any(|name| name.eq_ignore_ascii_case(&endpoint.listener))
    };
    let ports: Vec<u16> = open.iter().filter(|it| is_controller(it)).map(|it| it.port).collect();
    let is_own = |text: &str| {
        parse_address(text).is_some_and(|(host, port)| {
            let is_here = ["localhost", machine].iter().any(|own| own.eq_ignore_ascii_case(host))
                || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
                || open.iter().chain(&advertised).any(|own| own.host.eq_ignore_ascii_case(host));
            // Node 2 without roles is rather a second broker on this machine, which lacks process.roles=broker.
            let is_first = has_roles || config.node_id == 1;
            is_here && if ports.is_empty() { is_first } else { ports.contains(&port) }
        })
    };
    let is_own_voter = |text: &String| {
        text.split_once('@').is_some_and(|(id, at)| match id.trim().parse::<i32>() {
            Ok(id) => is_own(at) || (id == config.node_id && parse_address(at).is_some()),
            Err(_) => false,
        })
    };
    let (voters, servers) =
        (&config.controller_quorum_voters, &config.controller_quorum_bootstrap_servers);
    let is_alone = voters.len() <= 1
        && servers.len() <= 1
        && voters.iter().all(is_own_voter)
        && servers.iter().all(|server| is_own(server));
    if !is_alone || !has("broker") || !has("controller") {
        return None;
    }

    let mut changes: Changes =
        vec![("controller.quorum.voters", None), ("controller.quorum.bootstrap.servers", None)];
    if config.controller_listener_names.is_empty() {
        changes.push(("controller.listener.names", None));
    }
    let is_open = |endpoint: &Endpoint| open.iter().any(|it| it.listener == endpoint.listener);
    let kept = advertised_texts.iter().zip(&advertised);
    let kept = kept.filter(|(_, endpoint)| !is_controller(endpoint) || is_open(endpoint));
    let kept: Vec<&str> = kept.map(|(text, _)| text.as_str()).collect();
    if kept.len() < advertised.len() {
        changes.push(("advertised.listeners", Some(kept.join(","))));
    }
    let for_clients = |all: &[Endpoint]| -> Vec<String> {
        all.iter().filter(|it| !is_controller(it)).map(|it| it.listener.clone()).collect()
    };
    let names = Some(for_clients(&advertised)).filter(|names| !names.is_empty());
    let names = names.unwrap_or_else(|| for_clients(&open));
    let wanted = config.inter_broker_listener_name.as_ref();
    let wanted = wanted.unwrap_or(&config.security_inter_broker_protocol);
    if !names.iter().any(|name| name.eq_ignore_ascii_case(wanted)) {
        changes.push(("inter.broker.listener.name", names.into_iter().next()));
    }
    Some(changes)
}
