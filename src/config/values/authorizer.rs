//! The values of the authorizer's options, and what they must agree on with the others.

use super::listener::Listeners;
use crate::layers::Layers;
use crate::option::{Kind, OptionValue};
use crate::sources::builder::StartupConfigError;
use crate::tables::broker::BrokerConfig;

pub const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// With an empty value or `none`, the operator says that the node is meant to have no authorizer.
pub const AUTHORIZER_CLASS: &str = "authorizer.class.name";

/// `authorizer.class.name`: Kafka's StandardAuthorizer, or none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthorizerClass {
    pub is_set: bool,
}

impl OptionValue for AuthorizerClass {
    const KIND: Kind = Kind::String;

    fn check_text(text: &str) -> Result<(), String> {
        let is_none = ["", "null", "none", "false"].iter().any(|it| text.eq_ignore_ascii_case(it));
        match is_none || text == STANDARD_AUTHORIZER {
            true => Ok(()),
            false => Err(format!("the only authorizer is {STANDARD_AUTHORIZER}")),
        }
    }

    fn from_text(text: Option<&str>) -> Option<AuthorizerClass> {
        Some(AuthorizerClass { is_set: text == Some(STANDARD_AUTHORIZER) })
    }
}

/// `super.users` and `metrics.readers`: principals between semicolons, because the name of a certificate holds commas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuperUsers(pub Vec<String>);

impl SuperUsers {
    pub fn parse(text: &str) -> SuperUsers {
        let users = text.split(';').map(str::trim).filter(|user| !user.is_empty());
        SuperUsers(users.map(str::to_owned).collect())
    }
}

impl OptionValue for SuperUsers {
    const KIND: Kind = Kind::String;

    fn check_text(text: &str) -> Result<(), String> {
        match SuperUsers::parse(text).0.iter().find(|user| !user.contains(':')) {
            Some(user) => Err(format!("a principal is TYPE:NAME, such as User:{user}")),
            None => Ok(()),
        }
    }

    fn from_text(text: Option<&str>) -> Option<SuperUsers> {
        Some(SuperUsers::parse(text.unwrap_or_default()))
    }
}

impl BrokerConfig {
    /// Whether a listener of the controller accepts connections before the ACLs are loaded.
    pub fn starts_early(&self, listener: &str) -> bool {
        let is_listed =
            |names: &Vec<String>| names.iter().any(|it| it.eq_ignore_ascii_case(listener));
        !self.authorizer_class_name.is_set
            || self.early_start_listeners.as_ref().is_none_or(is_listed)
    }
}

/// Returns the warnings.
pub(crate) fn check(
    config: &BrokerConfig,
    layers: &Layers,
    listeners: &Listeners,
) -> Result<Vec<String>, StartupConfigError> {
    let mut warnings = Vec::new();
    if !config.authorizer_class_name.is_set {
        return check_without_authorizer(config, layers).map(|()| warnings);
    }
    let own = || listeners.clients.iter().chain(&listeners.controllers).map(|it| &it.listener);
    let mut early = config.early_start_listeners.iter().flatten();
    let is_known = |name: &String| {
        own().chain(&config.controller_listener_names).any(|it| it.eq_ignore_ascii_case(name))
    };
    if let Some(unknown) = early.find(|name| !is_known(name))
        && let Some(setting) = layers.startup("early.start.listeners")
    {
        return Err(StartupConfigError::Unusable {
            name: "early.start.listeners".to_owned(),
            origin: setting.origin.clone(),
            problem: format!("{unknown} is in neither listeners nor controller.listener.names"),
        });
    }
    if listeners.controllers.first().is_some_and(|first| !config.starts_early(&first.listener)) {
        warnings.push(
            "early.start.listeners lacks the listener of the controller: several controllers that \
             start together cannot elect a leader"
                .to_owned(),
        );
    }
    if config.super_users.0.is_empty() && !config.allow_everyone_if_no_acl_found {
        warnings.push(
            "super.users is empty: only principals that have ACLs already are served, and other \
             nodes cannot join"
                .to_owned(),
        );
    }
    if let Some(user) = config.super_users.0.iter().find(|user| user.contains(",User:")) {
        warnings.push(format!("super.users is split at semicolons, so {user} is one principal"));
    }
    Ok(warnings)
}

/// Refuses the options that seem to restrict clients, and do nothing without an authorizer.
fn check_without_authorizer(
    config: &BrokerConfig,
    layers: &Layers,
) -> Result<(), StartupConfigError> {
    let restrictions = [
        ("super.users", !config.super_users.0.is_empty()),
        ("allow.everyone.if.no.acl.found", !config.allow_everyone_if_no_acl_found),
    ];
    let mut restrictions = restrictions.into_iter().filter(|(_, restricts)| *restricts);
    let set = restrictions.find_map(|(name, _)| Some((name, layers.startup(name)?)));

    match set.filter(|_| layers.startup(AUTHORIZER_CLASS).is_none()) {
        Some((name, setting)) => Err(StartupConfigError::Unusable {
            name: name.to_owned(),
            origin: setting.origin.clone(),
            problem: format!(
                "without an authorizer every client may do everything. Set \
                 {AUTHORIZER_CLASS}={STANDARD_AUTHORIZER}, or remove this option"
            ),
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::builder::{ConfigBuilder, StartupConfig};

    fn build(assignments: &[&str]) -> Result<StartupConfig, String> {
        let mut settings = ConfigBuilder::default();
        assignments.iter().for_each(|text| settings.add_assignment(text).unwrap());
        settings.build("here", true).map_err(|errors| errors[0].to_string())
    }

    #[test]
    fn the_options_are_read_as_kafka_reads_them() {
        let class = format!("authorizer.class.name={STANDARD_AUTHORIZER}");
        let start = build(&[&class, "super.users= User:CN=a,O=b ; User:c;"]).unwrap();
        assert!(start.config.authorizer_class_name.is_set);
        assert_eq!(start.config.super_users.0, ["User:CN=a,O=b", "User:c"]);
        assert_eq!(start.warnings, Vec::<String>::new());
        for (bad, why) in [
            (
                "authorizer.class.name=kafka.security.authorizer.AclAuthorizer",
                "the only authorizer",
            ),
            ("super.users=admin", "such as User:admin"),
            ("early.start.listeners=NOWHERE", "NOWHERE is in neither"),
        ] {
            let error = build(&[&class, bad]).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn a_reader_of_the_metrics_is_a_principal() {
        assert!(build(&["metrics.readers=User:a;User:CN=b,O=c"]).is_ok());
        assert!(build(&["metrics.readers=prometheus"]).unwrap_err().contains("User:prometheus"));
    }

    #[test]
    fn a_restriction_without_an_authorizer_is_refused_unless_none_is_chosen() {
        for restriction in ["super.users=User:a", "allow.everyone.if.no.acl.found=false"] {
            assert!(build(&[restriction]).unwrap_err().contains("every client may do everything"));
            assert!(build(&[restriction, "authorizer.class.name="]).is_ok());
        }
        assert!(build(&["allow.everyone.if.no.acl.found=true"]).is_ok());
    }
}
