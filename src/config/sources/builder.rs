//! Builds the configuration of a node from files, environment and command line. A later setting replaces an
//! earlier one. Everything is checked at the end, and every problem is reported, not only the first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ottla_base::types::cold::{ColdCollect, ColdSort};

use super::encoding::{self, NotText};
use super::format::{Format, first_line_of_toml};
use super::properties::{self, BadEscape};
use super::toml_text::{self, TomlError};
use super::variable::{Lookup, VariableError, expand_with, is_provider_key};
use super::{bitnami_users, environment, images, redact, single_node, spelling};
use crate::checks::{doubt, security};
use crate::layers::{ConfigError, Layers, Origin, Setting};
use crate::option::{find, split_list};
use crate::suggest;
use crate::tables::broker::{BROKER_OPTIONS, BrokerConfig};
use crate::tables::sasl::HTTP_CLIENT_LISTENER;
use crate::tables::{quota, unsupported};
use crate::values::cordon::{self, CORDONED_LOG_DIRS};
use crate::values::listener::{ListenerError, Listeners};
use crate::values::quorum::{self, Membership, QuorumError};
use crate::values::unit::Unit;

#[derive(Clone, Debug, Default)]
pub struct ConfigBuilder {
    settings: BTreeMap<String, Setting>,
    /// The path of the first file that has keys, and none of Kafka's.
    foreign_file: Option<String>,
    /// What a container image sets for options that no other source does.
    image_defaults: BTreeMap<String, Setting>,
    /// Lines for the log about settings of a file that a variable has replaced.
    overrides: Vec<String>,
}

/// Everything that a broker needs before it starts.
#[derive(Clone, Debug)]
pub struct StartupConfig {
    pub layers: Layers,
    pub config: BrokerConfig,
    pub listeners: Listeners,
    pub membership: Membership,
    /// Lines for the log about settings that have no effect.
    pub warnings: Vec<String>,
    pub cluster: ExpectedCluster,
    /// How long a clean stop may take.
    pub shutdown_grace: Duration,
}

/// The cluster that the log directories must belong to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ExpectedCluster {
    /// The cluster of the directories, or a new one if they are new.
    #[default]
    Existing,
    /// The cluster of the directories. They must be formatted already, because nothing says
    /// that the node is new, or which cluster it joins.
    Formatted,
    /// The cluster of the directories, or a new one with this id if they are new.
    ExistingOrNew(String),
    /// This cluster. Directories of another one are an error.
    Exactly(String),
}

const SHUTDOWN_GRACE: Duration = Duration::from_secs(30);
/// Whoever overlooks that a variable replaces one of these serves other ports or other data than the file says.
const WARNED_IF_OVERRIDDEN: [&str; 3] = ["listeners", "listener.security.protocol.map", "log.dirs"];

#[derive(Debug, thiserror::Error)]
pub enum StartupConfigError {
    #[error("{path}: {error}")]
    Properties { path: String, error: BadEscape },
    #[error("{path}: {error}. If the file has Java properties, end its name with .properties")]
    Toml { path: String, error: TomlError },
    #[error(
        "{path}: line {line} is TOML, but the name of the file says that it has Java properties: \
         end the name with .toml. If a quote or a bracket begins a value, put a backslash before it"
    )]
    MisnamedToml { path: String, line: usize },
    #[error("{path}: {error}")]
    Encoding { path: String, error: NotText },
    #[error(
        "{path}: none of its keys is an option of a broker. Write one option a line, such as \
         log.dirs=/var/lib/ottla, as Java properties or as TOML"
    )]
    NotUnderstood { path: String },
    #[error("{name} (set by {origin}): {problem}")]
    Unusable { name: String, origin: Origin, problem: String },
    #[error("{name} (set by {origin}): {error}")]
    Reference { name: String, origin: Origin, error: VariableError },
    #[error("{name}={value} (set by {origin}): {problem}")]
    Unit { name: String, value: String, origin: Origin, problem: String },
    #[error("-D {0:?} is not KEY=VALUE, for example -D num.partitions=3")]
    Assignment(String),
    #[error("unknown option {name} (set by {origin}){hint}")]
    Unknown { name: String, origin: Origin, hint: String },
    #[error(
        "{name}={value} (set by {origin}) is not supported: {why}; remove it to start without it"
    )]
    Refused { name: String, value: String, origin: Origin, why: &'static str },
    #[error(transparent)]
    Value(#[from] ConfigError),
    #[error(transparent)]
    Listener(#[from] ListenerError),
    #[error(transparent)]
    Quorum(#[from] QuorumError),
}

impl ConfigBuilder {
    /// A later call wins over an earlier one.
    pub fn set(&mut self, name: &str, value: &str, origin: Origin) {
        self.settings.insert(spelling::name(name), Setting { value: value.to_owned(), origin });
    }

    /// The bytes of a file, whose name says its format. Its references stay until
    /// `expand_references`.
    pub fn add_file(&mut self, path: &str, bytes: &[u8]) -> Result<(), StartupConfigError> {
        let format = Format::of(path);
        let text = encoding::decode(bytes, format.comments())
            .map_err(|error| StartupConfigError::Encoding { path: path.to_owned(), error })?;

        if format == Format::Properties
            && let Some(line) = first_line_of_toml(path, &text)
        {
            return Err(StartupConfigError::MisnamedToml { path: path.to_owned(), line });
        }
        self.add_text(path, &text, format).map(drop)
    }

    /// The text of a `server.properties`.
    pub fn add_properties(
        &mut self,
        path: &str,
        text: &str,
        lookup: &mut Lookup<'_>,
    ) -> Result<(), StartupConfigError> {
        let names = self.add_text(path, text, Format::Properties)?;
        names.iter().try_for_each(|name| self.expand(name, lookup))
    }

    /// The text of an `ottla.toml`.
    pub fn add_toml(
        &mut self,
        path: &str,
        text: &str,
        lookup: &mut Lookup<'_>,
    ) -> Result<(), StartupConfigError> {
        let names = self.add_text(path, text, Format::Toml)?;
        names.iter().try_for_each(|name| self.expand(name, lookup))
    }

    /// Returns the names that the file sets.
    fn add_text(
        &mut self,
        path: &str,
        text: &str,
        format: Format,
    ) -> Result<Vec<String>, StartupConfigError> {
        let mut entries = entries(path, &encoding::without_invisible(text), format)?;
        // If a key is there in two spellings, Kafka's counts.
        entries.cold_sort_by_key(|(key, _)| spelling::name(key) == *key);
        let named = entries.into_iter().map(|(key, setting)| (spelling::name(&key), setting));
        let settings: BTreeMap<String, Setting> = named.cold_collect();
        let names: Vec<String> = settings.keys().cloned().collect();
        let is_foreign = !names.iter().any(|name| is_known(name))
            && names.iter().any(|name| !name.starts_with("confluent."));
        if is_foreign {
            self.foreign_file.get_or_insert_with(|| path.to_owned());
        }
        self.settings.extend(settings);
        Ok(names)
    }

    /// Replaces the references in all values. It comes after all sources, because each may declare providers.
    pub fn expand_references(&mut self, lookup: &mut Lookup<'_>) -> Result<(), StartupConfigError> {
        let names: Vec<String> = self.settings.keys().cloned().collect();
        names.iter().try_for_each(|name| self.expand(name, lookup))
    }

    fn expand(&mut self, name: &str, lookup: &mut Lookup<'_>) -> Result<(), StartupConfigError> {
        let Setting { value, origin } = self.settings[name].clone();
        match expand_with(&value, &self.settings, lookup) {
            Ok(value) => drop(self.settings.insert(name.to_owned(), Setting { value, origin })),
            // The value of a key without effect is not needed.
            Err(_) if !is_option(name) && !redact::is_secret(name) => {}
            Err(mut error) => {
                // What names no provider may be a part of a password.
                let is_text = matches!(error, VariableError::Provider(_));
                if is_text && (redact::is_secret(name) || redact::mark_of_secret(&value).is_some())
                {
                    error = VariableError::Provider(redact::HIDDEN.to_owned());
                }
                return Err(StartupConfigError::Reference { name: name.to_owned(), origin, error });
            }
        }
        Ok(())
    }

    /// Replaces the host names in `max.connections.per.ip.overrides` by their addresses.
    pub fn resolve_hosts(
        &mut self,
        resolve: impl Fn(&str) -> Result<Vec<IpAddr>, String>,
    ) -> Result<(), StartupConfigError> {
        let name = spelling::CONNECTION_LIMITS;
        let Some(Setting { value, origin }) = self.settings.get_mut(name) else { return Ok(()) };
        let mut items = Vec::new();
        for item in split_list(value) {
            match item.split_once(':').map(|(host, count)| (host.trim(), count)) {
                Some((host, count)) if !count.contains(':') && host.parse::<IpAddr>().is_err() => {
                    let addresses =
                        resolve(host).map_err(|error| StartupConfigError::Unusable {
                            name: name.to_owned(),
                            origin: origin.clone(),
                            problem: format!("cannot resolve {host}: {error}"),
                        })?;
                    items.extend(addresses.iter().map(|address| format!("{address}:{count}")));
                }
                _ => items.push(item.to_owned()),
            }
        }
        *value = items.join(",");
        Ok(())
    }

    /// If several variables set one option, `OTTLA_...` wins over `KAFKA_CFG_...`, and that over `KAFKA_...`. An
    /// empty variable sets nothing. `OTTLA_IMAGE_...` counts only if no other source sets the option.
    pub fn add_environment(&mut self, variables: impl IntoIterator<Item = (String, String)>) {
        let mut named: Vec<_> = variables
            .into_iter()
            .filter_map(|(variable, value)| {
                let (name, value) = environment::setting(&variable, &value)?;
                Some((environment::rank(&variable), name, variable, value))
            })
            .collect();
        named.cold_sort();
        let before = self.settings.clone();
        let mut derived = Vec::new();
        let mut given = BTreeSet::new();
        for (_, name, variable, value) in named {
            if let Some(name) =
                name.strip_prefix("image.").filter(|_| variable.starts_with("OTTLA_"))
            {
                let origin = Origin::Environment { variable };
                self.image_defaults.insert(name.to_owned(), Setting { value, origin });
                continue;
            }
            match images::option(&name, &value) {
                Some(option) => derived.push((option, variable)),
                None => {
                    self.set(&name, &value, Origin::Environment { variable });
                    given.insert(name);
                }
            }
        }
        for ((name, value), variable) in derived {
            if !given.contains(&name) {
                self.set(&name, &value, Origin::Environment { variable });
            }
        }
        images::replace_bitnami_keys(&mut self.settings);
        self.note_overrides(&before);
    }

    fn note_overrides(&mut self, before: &BTreeMap<String, Setting>) {
        for name in WARNED_IF_OVERRIDDEN {
            if let Some((old, new)) = before.get(name).zip(self.settings.get(name))
                && !is_part_of(&new.value, &old.value)
            {
                self.overrides.push(format!(
                    "{name} of {} is ignored: {} replaces it",
                    old.origin, new.origin
                ));
            }
        }
    }

    fn apply_image_defaults(&mut self) {
        for (name, setting) in std::mem::take(&mut self.image_defaults) {
            // `log.dirs` would replace the user's `log.dir`.
            if name != "log.dirs" || !doubt::has_log_dirs(&self.settings) {
                self.settings.entry(name).or_insert(setting);
            }
        }
    }

    /// `KEY=VALUE` of a `-D`.
    pub fn add_assignment(&mut self, text: &str) -> Result<(), StartupConfigError> {
        let (name, value) =
            text.split_once('=').filter(|(name, _)| !name.trim().is_empty()).ok_or_else(|| {
                // A password may follow the key, behind another separator.
                let key = text.split([' ', ':', '=']).next().unwrap_or_default();
                StartupConfigError::Assignment(key.to_owned())
            })?;
        self.set(name.trim(), value, Origin::CommandLine);
        Ok(())
    }

    /// Signs that the configuration was not understood, one line for each. With any of them the caller must not
    /// format new directories.
    pub fn doubts(&self) -> Vec<String> {
        doubt::all(&self.settings, is_known)
    }

    /// Checks everything. `machine` is the name of this host; `strict` refuses unknown keys.
    pub fn build(
        mut self,
        machine: &str,
        strict: bool,
    ) -> Result<StartupConfig, Vec<StartupConfigError>> {
        if let Some(path) = &self.foreign_file
            && !doubt::has_log_dirs(&self.settings)
        {
            return Err(vec![StartupConfigError::NotUnderstood { path: path.clone() }]);
        }
        // Any later message could quote such a value.
        if let Some(error) =
            self.settings.keys().find_map(|name| misplaced_secret(name, &self.settings))
        {
            return Err(vec![error]);
        }
        self.rename_broker_id();
        self.respell_values();
        let mut warnings = Vec::from_iter(self.derive_listeners());
        self.apply_image_defaults();
        let mut errors = self.convert_units();
        bitnami_users::translate(&mut self.settings).map_err(|error| vec![error])?;
        security::remove_fulfilled_protocol(&mut self.settings, machine);
        for name in self.settings.keys() {
            match check_setting(name, &self.settings) {
                Ok(None) => {}
                Ok(Some(warning)) => warnings.push(warning),
                Err(error) if error.is_fatal(strict) => errors.push(error),
                Err(error) => warnings.push(format!("{error}; it is ignored")),
            }
        }
        warnings.extend(quota::remove_invalid(&mut self.settings));
        let overrides = std::mem::take(&mut self.overrides);
        let layers = Layers::new(self.settings.clone());
        errors.extend(
            BROKER_OPTIONS.iter().filter_map(|o| layers.effective(o).err()).map(Into::into),
        );
        let started = start(layers, machine, warnings.clone())
            .or_else(|error| self.start_as_single_node(error, machine, warnings));
        match started {
            Ok(mut start) if errors.is_empty() => {
                start.warnings.extend(overrides);
                Ok(start)
            }
            Err(error) if !matches!(error, StartupConfigError::Value(_)) => {
                errors.push(error);
                Err(errors)
            }
            _ => Err(errors),
        }
    }

    /// A second try after `error`, without the options that only matter between nodes.
    fn start_as_single_node(
        mut self,
        error: StartupConfigError,
        machine: &str,
        mut warnings: Vec<String>,
    ) -> Result<StartupConfig, StartupConfigError> {
        if let StartupConfigError::Listener(
            ListenerError::Protocol { .. } | ListenerError::InterBrokerProtocol { .. },
        ) = error
        {
            return Err(error);
        }
        let config = BrokerConfig::resolve(&Layers::new(self.settings.clone()))?;
        let has_roles = self.settings.contains_key("process.roles");
        let Some(changes) = single_node::changes(&config, has_roles, machine) else {
            return Err(error);
        };
        for (name, value) in changes {
            let origin = self.settings.remove(name).map_or(Origin::CommandLine, |old| old.origin);
            if let Some(value) = value {
                self.set(name, &value, origin);
            }
        }
        warnings.push(format!("starting as a single node; fix this before adding others: {error}"));
        start(Layers::new(self.settings), machine, warnings)
    }

    fn respell_values(&mut self) {
        self.settings.retain(|name, setting| {
            let Some(option) = spelling::option(name) else { return true };
            spelling::value(option, &setting.value).map(|value| setting.value = value).is_some()
        });
    }

    /// In Ottla's image, opens the listeners that Kafka's images would open, and returns a line for the
    /// log. They are on all addresses, so a variable that is exported elsewhere must not open them.
    fn derive_listeners(&mut self) -> Option<String> {
        let Setting { value, origin } = self.settings.get("advertised.listeners")?.clone();
        let Origin::Environment { variable } = &origin else { return None };
        if self.settings.contains_key("listeners") || !self.image_defaults.contains_key("listeners")
        {
            return None;
        }
        let listeners = environment::default_listeners(variable, &value)?;
        let line = format!("listeners is not set, and {variable} is: listening on {listeners}");
        self.set("listeners", &listeners, origin);
        Some(line)
    }

    /// `broker.id` is the old name of `node.id`; -1 asked Kafka to draw one.
    fn rename_broker_id(&mut self) {
        if let Some(setting) = self.settings.remove("broker.id")
            && setting.value.trim() != "-1"
        {
            self.settings.entry("node.id".to_owned()).or_insert(setting);
        }
    }
}

impl ConfigBuilder {
    /// Converts values with units to numbers. Those that cannot be converted are removed and returned as errors.
    fn convert_units(&mut self) -> Vec<StartupConfigError> {
        let mut errors = Vec::new();
        self.settings.retain(|name, setting| {
            let Some(unit) = find(BROKER_OPTIONS, name).and_then(Unit::of) else { return true };
            match unit.number(&setting.value) {
                Ok(None) => true,
                Ok(Some(number)) => {
                    setting.value = number.to_string();
                    true
                }
                Err(problem) => {
                    let Setting { value, origin } = setting.clone();
                    errors.push(StartupConfigError::Unit {
                        name: name.clone(),
                        value,
                        origin,
                        problem,
                    });
                    false
                }
            }
        });
        errors
    }
}

impl StartupConfigError {
    /// Unknown keys are errors in strict mode. Unknown variables that begin with KAFKA are not, because
    /// other software sets some.
    fn is_fatal(&self, strict: bool) -> bool {
        match self {
            StartupConfigError::Unknown { origin: Origin::Environment { variable }, .. } => {
                strict && variable.starts_with("OTTLA_")
            }
            StartupConfigError::Unknown { .. } => strict,
            _ => true,
        }
    }
}

fn start(
    layers: Layers,
    machine: &str,
    mut warnings: Vec<String>,
) -> Result<StartupConfig, StartupConfigError> {
    let config = BrokerConfig::resolve(&layers)?;
    check_log_dirs(&config, &layers)?;
    if let Some((name, problem)) = crate::values::store::unusable_option(&config, &layers) {
        let origin = layers.startup(name).map_or(Origin::CommandLine, |it| it.origin.clone());
        return Err(StartupConfigError::Unusable {
            name: name.to_owned(),
            origin,
            problem: problem.to_owned(),
        });
    }
    let listeners = Listeners::of(&config, machine)?;
    let membership = quorum::membership(&config, &listeners)?;
    warnings.extend(crate::values::authorizer::check(&config, &layers, &listeners)?);
    let named = (&config.controller_quorum_voters, &config.controller_quorum_bootstrap_servers);
    if !named.0.is_empty() && !named.1.is_empty() {
        warnings.push(
            "controller.quorum.bootstrap.servers is ignored, because controller.quorum.voters is set"
                .to_owned(),
        );
    }
    warnings.extend(crate::checks::durability::warnings(&layers));
    if config.max_connections == 0 {
        warnings.push("max.connections is 0: no client can connect".to_owned());
    }
    if layers.startup("log.cleanup.policy").is_some_and(|policy| policy.value.is_empty()) {
        warnings.push("log.cleanup.policy is empty: records are kept for ever".to_owned());
    }
    let (cluster, shutdown_grace) = (ExpectedCluster::default(), SHUTDOWN_GRACE);
    let start =
        StartupConfig { layers, config, listeners, membership, warnings, cluster, shutdown_grace };
    if let Some(named) = start.named_for_http().filter(|_| start.listener_behind_http().is_none()) {
        return Err(StartupConfigError::Unusable {
            name: HTTP_CLIENT_LISTENER.to_owned(),
            origin: start.layers.startup_settings()[HTTP_CLIENT_LISTENER].origin.clone(),
            problem: format!("listeners has no {named}"),
        });
    }
    start.check_client_auth()?;
    Ok(start)
}

fn check_log_dirs(config: &BrokerConfig, layers: &Layers) -> Result<(), StartupConfigError> {
    if let Some(Setting { value, origin }) = layers.startup(CORDONED_LOG_DIRS)
        && let Err(problem) = cordon::check(value, config.data_dirs())
    {
        let (name, origin) = (CORDONED_LOG_DIRS.to_owned(), origin.clone());
        return Err(StartupConfigError::Unusable { name, origin, problem });
    }
    let name = if config.log_dirs.is_some() { "log.dirs" } else { "log.dir" };
    match layers.startup(name).filter(|_| config.data_dirs().is_empty()) {
        None => Ok(()),
        Some(Setting { origin, .. }) => Err(StartupConfigError::Unusable {
            name: name.to_owned(),
            origin: origin.clone(),
            problem: "it is empty; name the directory of the data".to_owned(),
        }),
    }
}

/// The keys of a file with their settings, in the order of its lines.
fn entries(
    path: &str,
    text: &str,
    format: Format,
) -> Result<Vec<(String, Setting)>, StartupConfigError> {
    let setting =
        |value, line| Setting { value, origin: Origin::File { path: path.to_owned(), line } };
    let path = path.to_owned();
    if format == Format::Toml {
        // Web pages put no-break spaces around the equals sign. An error could not show them.
        let found =
            toml_text::parse(text).or_else(|_| toml_text::parse(&text.replace('\u{a0}', " ")));
        let found = found.map_err(|error| StartupConfigError::Toml { path, error })?;
        return Ok(found.into_iter().map(|(key, value)| (key, setting(value, None))).collect());
    }
    let found =
        properties::parse(text).map_err(|error| StartupConfigError::Properties { path, error })?;
    let entry = |properties::Property { key, value, line }| {
        // Java ends the key of `export KEY=VALUE` or `- KEY=VALUE` at the space. The real key must be seen.
        let is_cut = !is_known(&spelling::name(&key)) && !security::is_security_key(&key);
        let is_key = |text: &str| {
            text.trim_end().chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        };
        let separators: &[char] = if key == "-" { &['=', ':'] } else { &['='] };
        match value.split_once(separators) {
            Some((inner, rest)) if is_cut && is_key(inner) => {
                (format!("{key} {}", inner.trim_end()), setting(rest.to_owned(), Some(line)))
            }
            _ => (key, setting(value, Some(line))),
        }
    };
    Ok(found.into_iter().map(entry).collect())
}

/// Whether a list has only items of another one. Listeners count by their names, which decide their protection.
fn is_part_of(list: &str, other: &str) -> bool {
    let known = split_list(other);
    split_list(list)
        .iter()
        .all(|item| known.iter().any(|known| known.split("://").next() == item.split("://").next()))
}

fn is_option(name: &str) -> bool {
    name == "broker.id" || spelling::option(name).is_some()
}

/// Whether Ottla or Kafka has this key.
pub(crate) fn is_known(name: &str) -> bool {
    is_option(name) || unsupported::find(name).is_some()
}

fn misplaced_secret(
    name: &str,
    settings: &BTreeMap<String, Setting>,
) -> Option<StartupConfigError> {
    let setting = &settings[name];
    let is_quoted = is_option(name)
        || security::is_public(name)
        || unsupported::find(name).is_some_and(|key| key.is_rejected(&setting.value));
    if !is_quoted || redact::is_secret(name) {
        return None;
    }

    let mark = redact::mark_of_secret(&setting.value)?;
    Some(StartupConfigError::Unusable {
        name: redact::key(name, settings),
        origin: setting.origin.clone(),
        problem: format!(
            "its value contains {mark:?}, which belongs to another option: check the line ends and backslashes"
        ),
    })
}

/// Checks one setting: it may be fine, cause a warning, or be an error.
fn check_setting(
    name: &str,
    settings: &BTreeMap<String, Setting>,
) -> Result<Option<String>, StartupConfigError> {
    let setting = &settings[name];
    if let Some(Err(invalid)) = crate::per_listener::option(name).map(|it| it.check(&setting.value))
    {
        let (name, origin) = (name.escape_debug().to_string(), setting.origin.clone());
        return Err(StartupConfigError::Unusable { name, origin, problem: invalid.to_string() });
    }
    if is_option(name) || is_provider_key(name) {
        return Ok(None);
    }
    let Setting { value, origin } = setting;
    let (key, origin) = (unsupported::find(name), origin.clone());
    let shown = redact::key(name, settings);
    if let Some(why) = security::refusal(name, value) {
        let value = if security::is_public(name) { value } else { "[hidden]" }.to_owned();
        return Err(StartupConfigError::Refused { name: shown, value, origin, why });
    }
    match key {
        Some(key) if key.is_rejected(value) && value.trim() != "null" => {
            let (value, why) = (value.clone(), key.reason);
            Err(StartupConfigError::Refused { name: shown, value, origin, why })
        }
        Some(key) => Ok(Some(format!("{shown} (set by {origin}) is ignored: {}", key.reason))),
        None => {
            let hint = suggest::nearest(name).map(|known| format!(": did you mean {known}?"));
            Err(StartupConfigError::Unknown { name: shown, origin, hint: hint.unwrap_or_default() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::variable::Variable;
    use super::*;

    fn nowhere(_: Variable<'_>) -> Result<String, String> {
        Err("not there".to_owned())
    }

    fn variable(name: &str, value: &str) -> (String, String) {
        (name.to_owned(), value.to_owned())
    }

    #[test]
    fn a_stronger_layer_wins_over_a_weaker_one() {
        let mut settings = ConfigBuilder::default();
        let count = |settings: &ConfigBuilder| {
            settings.clone().build("here", true).unwrap().config.num_partitions
        };
        assert_eq!(count(&settings), 1);
        settings.add_properties("a.properties", "num.partitions=2", &mut nowhere).unwrap();
        assert_eq!(count(&settings), 2);
        settings.add_environment([
            variable("OTTLA_NUM_PARTITIONS", "4"),
            variable("KAFKA_NUM_PARTITIONS", "3"),
        ]);
        assert_eq!(count(&settings), 4, "ours wins over Kafka's");
        settings.add_assignment("num.partitions=5").unwrap();
        assert_eq!(count(&settings), 5);
    }

    #[test]
    fn every_problem_is_reported() {
        let mut settings = ConfigBuilder::default();
        let text = "num.partitions=0\nlog.segment.bytes=x\nalter.config.policy.class.name=A\n";
        settings.add_properties("a.properties", text, &mut nowhere).unwrap();
        settings.add_assignment("process.roles=broker").unwrap();
        let errors: Vec<_> = settings
            .build("here", false)
            .unwrap_err()
            .iter()
            .map(|error| error.to_string())
            .collect();
        assert_eq!(errors.len(), 3, "{errors:?}");
        assert!(
            errors[0].starts_with("alter.config.policy.class.name=A (set by a.properties line 3)")
        );
        assert!(errors[1].contains("num.partitions: Value must be at least 1"));
        assert!(errors[2].contains("log.segment.bytes: Not a number of type INT"));
    }

    #[test]
    fn values_may_name_their_units_wherever_they_are_set() {
        let mut settings = ConfigBuilder::default();
        let toml = "log.retention.ms = \"7d\"\nlog.segment.bytes = \"1GiB\"";
        settings.add_toml("o.toml", toml, &mut nowhere).unwrap();
        let properties = "log.roll.ms=90min";
        settings.add_properties("a.properties", properties, &mut nowhere).unwrap();
        settings.add_environment([variable("KAFKA_SOCKET_REQUEST_MAX_BYTES", "64MiB")]);
        settings.add_assignment("connections.max.idle.ms=10 s").unwrap();
        let StartupConfig { config, layers, .. } = settings.build("here", true).unwrap();
        assert_eq!(config.log_retention_ms, Some(604_800_000));
        assert_eq!(config.log_segment_bytes, 1 << 30);
        assert_eq!(config.log_roll_ms, Some(5_400_000));
        assert_eq!(config.socket_request_max_bytes, 64 << 20);
        assert_eq!(config.connections_max_idle_ms, 10_000);
        let told = &layers.startup("log.retention.ms").unwrap().value;
        assert_eq!(told, "604800000", "DescribeConfigs answers numbers");
    }

    #[test]
    fn a_unit_that_does_not_fit_is_refused_with_its_place() {
        let mut settings = ConfigBuilder::default();
        let toml = "log.retention.ms = \"5m\"\nlog.segment.bytes = \"4GiB\"";
        settings.add_toml("o.toml", toml, &mut nowhere).unwrap();
        settings.add_assignment("num.partitions=3s").unwrap();
        let errors = settings.build("here", true).unwrap_err();
        let errors: Vec<_> = errors.iter().map(|error| error.to_string()).collect();
        assert_eq!(errors.len(), 3, "{errors:?}");
        let expected =
            "log.retention.ms=5m (set by o.toml): m may be minutes or months: write 5min";
        assert_eq!(errors[0], expected);
        let rest = errors[1..].join("\n");
        assert!(rest.contains("4294967296 for configuration log.segment.bytes"), "{rest}");
        assert!(rest.contains("3s for configuration num.partitions: Not a number"), "{rest}");
    }

    #[test]
    fn unknown_keys_are_warned_of_or_refused() {
        let mut settings = ConfigBuilder::default();
        settings.add_assignment("num.partition=3").unwrap();
        settings.add_assignment("num.network.threads=3").unwrap();
        let warnings = settings.clone().build("here", false).unwrap().warnings;
        assert_eq!(warnings.len(), 2);
        assert!(warnings[1].contains("did you mean num.partitions?"), "{warnings:?}");
        let errors = settings.build("here", true).unwrap_err();
        assert_eq!(errors.len(), 1, "a known key of Kafka is only noticed: {errors:?}");

        let mut settings = ConfigBuilder::default();
        settings.add_environment([variable("KAFKA_CLUSTER_NAME", "x")]);
        assert!(settings.clone().build("here", true).is_ok());
        settings.add_environment([variable("OTTLA_CLUSTER_NAME", "x")]);
        assert!(settings.build("here", true).is_err());
    }

    #[test]
    fn the_old_name_of_the_node_id_still_works() {
        let mut settings = ConfigBuilder::default();
        settings.add_assignment("broker.id=7").unwrap();
        assert_eq!(settings.clone().build("here", true).unwrap().config.node_id, 7);
        settings.add_assignment("node.id=8").unwrap();
        assert_eq!(settings.clone().build("here", true).unwrap().config.node_id, 8);
        settings.add_assignment("broker.id=-1").unwrap();
        assert_eq!(settings.build("here", true).unwrap().config.node_id, 8);
    }

    #[test]
    fn a_broker_must_know_its_controllers() {
        let mut settings = ConfigBuilder::default();
        settings.add_assignment("process.roles=broker").unwrap();
        let errors = settings.build("here", true).unwrap_err();
        assert!(errors[0].to_string().contains("controller.quorum.bootstrap.servers"));
    }

    #[test]
    fn references_and_assignments_say_what_is_wrong() {
        let mut settings = ConfigBuilder::default();
        let error =
            settings.add_toml("o.toml", "log.dir = \"${env:X}\"", &mut nowhere).unwrap_err();
        assert_eq!(error.to_string(), "log.dir (set by o.toml): ${env:X}: not there");
        for text in ["num.partitions", "=3", ""] {
            assert!(settings.add_assignment(text).is_err(), "{text:?}");
        }
    }
}
