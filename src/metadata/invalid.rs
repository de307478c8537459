//! Names the stored options, quotas and ACLs that are not in force as they are written, for the
//! log, the health check and `ottla storage info`. Pure.

use ottla_base::text::shell;
use ottla_base::types::NodeId;
use ottla_config::checks::substitute::Substitute;
use ottla_security::acl::{Acl, Operation, Permission};

use crate::image::{ConfigResource, MetadataImage};
use crate::quotas::{IP, QuotaEntity, QuotaKind, parse_address};

/// Names and values may have 32 KiB each, and a report with several must fit into one string.
const TEXT_BYTES_MAX: usize = 600;

#[derive(Debug)]
pub struct InvalidSetting {
    /// What is stored, why it is invalid, and what is in force.
    pub detail: String,
    /// The command that corrects it. For an option, it stores what is in force.
    pub command: String,
}

impl InvalidSetting {
    fn new(mut detail: String, mut command: String) -> InvalidSetting {
        for text in [&mut detail, &mut command] {
            if text.len() > TEXT_BYTES_MAX {
                text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
                text.push_str(" ...");
            }
        }
        InvalidSetting { detail, command }
    }
}

impl MetadataImage {
    /// Leaves out the options of other nodes than `node`, which report their own.
    pub fn invalid_settings(&self, node: NodeId) -> Vec<InvalidSetting> {
        let mut found = Vec::new();
        for resource in self.substituted.keys().filter(|resource| resource.concerns(node)) {
            found.extend(self.invalid_options(resource));
        }

        for (entity, values) in self.quotas.entities().iter() {
            found.extend(values.iter().filter_map(|(key, value)| of_quota(entity, key, value.0)));
        }

        found.extend(self.acls.unreadable().map(of_acl));
        found
    }

    fn invalid_options(&self, resource: &ConfigResource) -> Vec<InvalidSetting> {
        let Some(substituted) = self.substituted.get(resource) else { return Vec::new() };

        let stored = self.stored_config(resource);
        let substitutes = substituted.substitutes.iter();
        substitutes
            .map(|(name, substitute)| of_option(resource, name, &stored[name], substitute))
            .collect()
    }
}

fn of_option(
    resource: &ConfigResource,
    name: &str,
    stored: &str,
    substitute: &Substitute,
) -> InvalidSetting {
    let option = resource.owner().and_then(|owner| owner.option(name));
    let is_secret = option.is_none_or(|option| option.is_sensitive());
    let shown = if is_secret { "[hidden]" } else { stored };

    let flags = match resource.kind {
        ConfigResource::TOPIC => shell::flag("--topic", &resource.name),
        ConfigResource::GROUP => shell::flag("--group", &resource.name),
        _ if resource.name.is_empty() => "--all-brokers".to_owned(),
        _ => shell::flag("--broker", &resource.name),
    };
    let key = shell::last_argument(name);
    let (effect, mut command) = match substitute.value.as_deref() {
        None => ("it counts as not set".to_owned(), format!("ottla config unset {flags} {key}")),
        Some(value) if value == stored => {
            ("it may not work".to_owned(), format!("ottla config set {flags} {key}=VALUE"))
        }
        Some(value) => {
            let value = shell::word(value);
            (format!("{value} is in force"), format!("ottla config set {flags} {key}={value}"))
        }
    };
    if resource.kind == ConfigResource::CLIENT_METRICS {
        // Only Kafka's tools change subscriptions.
        command =
            format!("kafka-client-metrics.sh --delete {}", shell::flag("--name", &resource.name));
    }

    let detail =
        format!("{name}={shown} of {resource} is invalid ({}), and {effect}", substitute.reason);
    InvalidSetting::new(detail, command)
}

fn of_quota(entity: &QuotaEntity, key: &str, value: f64) -> Option<InvalidSetting> {
    let kind = QuotaKind::of_key(key)?;
    let host = entity.0.get(IP).and_then(Option::as_deref);
    let problem = if host.is_some_and(|host| parse_address(host).is_none()) {
        "limits nobody, because host names are not resolved: set it for the address"
    } else if value.is_nan() {
        "is not a number, and limits nobody"
    } else if value <= 0.0 {
        "is not above 0, and the lowest rate is in force"
    } else {
        return None;
    };

    let flags = entity.0.iter().map(|(part, name)| match name {
        Some(name) => shell::flag(&format!("--{}", shell::word(part)), name),
        None => format!("--default-{}", shell::word(part)),
    });
    Some(InvalidSetting::new(
        format!("the quota {key}={value} of {entity} {problem}"),
        format!("ottla quota delete {} {}", Vec::from_iter(flags).join(" "), kind.key()),
    ))
}

fn of_acl(acl: &Acl) -> InvalidSetting {
    let effect = match acl.permission() {
        Permission::Allow => "allows nothing",
        _ => "denies all that it may mean",
    };

    // No filter names an unknown code, so the command may select further ACLs. It asks first.
    let mut command = format!(
        "ottla acl delete {} {}",
        shell::flag("--user", acl.principal()),
        shell::flag("--host", acl.host())
    );
    if Operation::ALL.contains(&acl.operation()) {
        command.push_str(&format!(" --operation {}", acl.operation()));
    }

    let detail = format!(
        "the ACL \"{acl}\" cannot be read, and {effect}; delete it with --dry-run first, to see what else goes"
    );
    InvalidSetting::new(detail, command)
}
