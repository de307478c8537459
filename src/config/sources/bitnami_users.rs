//! The variables by which Bitnami's image is told of its users. They become JAAS lines and the first SCRAM users.
//!
//! That image has a default password. Here a user without a password stops the start.

use std::collections::BTreeMap;

use super::builder::StartupConfigError;
use crate::layers::{Layers, Origin, Setting};
use crate::tables::broker::BrokerConfig;
use crate::tables::sasl::{FIRST_USERS, JAAS_FILE};
use crate::values::listener::Listeners;

const MODULES: &str = "org.apache.kafka.common.security";
const SCRAM: [&str; 2] = ["SCRAM-SHA-256", "SCRAM-SHA-512"];

/// The variables of one kind of account, as keys.
struct Keys {
    users: &'static str,
    passwords: &'static str,
    default_user: &'static str,
    separators: &'static [char],
}

const CLIENTS: Keys = Keys {
    users: "client.users",
    passwords: "client.passwords",
    default_user: "user",
    separators: &[',', ';', ' '],
};
const BROKERS: Keys = Keys {
    users: "inter.broker.user",
    passwords: "inter.broker.password",
    default_user: "user",
    separators: &[],
};
const CONTROLLERS: Keys = Keys {
    users: "controller.user",
    passwords: "controller.password",
    default_user: "controller_user",
    separators: &[],
};
/// They configure only the clients inside that image.
const OF_ITS_TOOLS: [&str; 2] = ["client.listener.name", "client.sasl.mechanism"];

#[derive(Clone)]
struct Account {
    user: String,
    password: String,
}

type Settings = BTreeMap<String, Setting>;

pub(crate) fn is_password_key(key: &str) -> bool {
    [CLIENTS, BROKERS, CONTROLLERS].iter().any(|keys| keys.passwords == key)
}

/// Replaces the variables by options. An option that is set stays.
pub(crate) fn translate(settings: &mut Settings) -> Result<(), StartupConfigError> {
    let mut keys =
        [CLIENTS, BROKERS, CONTROLLERS].into_iter().flat_map(|keys| [keys.passwords, keys.users]);
    let is_variable = |key: &&str| {
        settings.get(*key).is_some_and(|set| matches!(set.origin, Origin::Environment { .. }))
    };
    let Some(key) = keys.find(is_variable) else { return Ok(()) };

    let origin = settings[key].origin.clone();
    let unusable = |problem| StartupConfigError::Unusable {
        name: key.to_owned(),
        origin: origin.clone(),
        problem,
    };
    let layers = Layers::new(settings.clone());
    let config = BrokerConfig::resolve(&layers)?;
    let sasl = Listeners::names_with_sasl(&config)?;
    for (name, value) in options(settings, &layers, &config, &sasl).map_err(unusable)? {
        settings.entry(name).or_insert(Setting { value, origin: origin.clone() });
    }
    settings.retain(|key, _| !OF_ITS_TOOLS.contains(&key.as_str()));
    Ok(())
}

fn options(
    settings: &mut Settings,
    layers: &Layers,
    config: &BrokerConfig,
    sasl: &[String],
) -> Result<Vec<(String, String)>, String> {
    if sasl.is_empty() {
        return Err("it is not supported while no listener asks for a login: give one SASL_SSL or SASL_PLAINTEXT in listener.security.protocol.map".to_owned());
    }
    let clients = CLIENTS.take(settings)?;
    let brokers = BROKERS.take(settings)?;
    let controllers = CONTROLLERS.take(settings)?;

    let mut options =
        vec![("sasl.enabled.mechanisms".to_owned(), format!("PLAIN,{}", SCRAM.join(",")))];
    for listener in sasl.iter().filter(|_| layers.startup(JAAS_FILE).is_none()) {
        let is_controller =
            config.controller_listener_names.iter().any(|name| name.eq_ignore_ascii_case(listener));
        let (own, admitted) = if is_controller {
            (controllers.first(), controllers.clone())
        } else if *listener == config.inter_broker_listener() {
            (brokers.first(), [&brokers[..], &clients].concat())
        } else {
            (None, clients.clone())
        };
        for mechanism in ["PLAIN"].into_iter().chain(SCRAM) {
            let key = format!("{mechanism}.sasl.jaas.config");
            if layers.prefixed(listener, &key).is_none() {
                let name = format!("listener.name.{listener}.{key}").to_ascii_lowercase();
                options.push((name, jaas_line(mechanism, own, &admitted)));
            }
        }
    }

    // A SCRAM user logs in at every listener, so a node's account becomes one only if it must.
    let uses_scram = |key| {
        layers.startup(key).is_some_and(|set| set.value.to_ascii_uppercase().contains("SCRAM"))
    };
    let mut users = clients;
    users
        .extend(brokers.into_iter().filter(|_| uses_scram("sasl.mechanism.inter.broker.protocol")));
    users.extend(
        controllers.into_iter().filter(|_| uses_scram("sasl.mechanism.controller.protocol")),
    );
    options.push((FIRST_USERS.to_owned(), scram_users(&users)));
    Ok(options)
}

impl Keys {
    fn take(&self, settings: &mut Settings) -> Result<Vec<Account>, String> {
        let mut list = |key: &str| {
            let text = settings.remove(key).map(|setting| setting.value).unwrap_or_default();
            Vec::from_iter(
                text.trim()
                    .split(self.separators)
                    .filter(|item| !item.is_empty())
                    .map(str::to_owned),
            )
        };
        let mut users = list(self.users);
        let passwords = list(self.passwords);
        if users.is_empty() && !passwords.is_empty() {
            users.push(self.default_user.to_owned());
        }

        if users.len() != passwords.len() {
            let variable =
                |key: &str| format!("KAFKA_{}", key.to_ascii_uppercase().replace('.', "_"));
            return Err(format!(
                "{} must have one password for each name in {}; there is no default password",
                variable(self.passwords),
                variable(self.users)
            ));
        }
        Ok(users
            .into_iter()
            .zip(passwords)
            .map(|(user, password)| Account { user, password })
            .collect())
    }
}

/// `own` is what this node logs in to others with.
fn jaas_line(mechanism: &str, own: Option<&Account>, admitted: &[Account]) -> String {
    let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let is_plain = mechanism == "PLAIN";
    let module = if is_plain { "plain.PlainLoginModule" } else { "scram.ScramLoginModule" };

    let mut line = format!("{MODULES}.{module} required");
    if let Some(Account { user, password }) = own {
        line += &format!(" username={} password={}", quoted(user), quoted(password));
    }
    for Account { user, password } in admitted.iter().filter(|_| is_plain) {
        line += &format!(" {}={}", quoted(&format!("user_{user}")), quoted(password));
    }
    line + ";"
}

fn scram_users(accounts: &[Account]) -> String {
    let arguments = accounts.iter().flat_map(|Account { user, password }| {
        SCRAM.map(|mechanism| format!("{mechanism}=[name=\"{user}\",password=\"{password}\"]"))
    });
    Vec::from_iter(arguments).join(";")
}
