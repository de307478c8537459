//! The options of topics, brokers, loggers, groups and client metrics.

use std::collections::BTreeSet;

use ottla_admin::options::{self, Resource, Setting, Source};
use ottla_admin::{Admin, cluster, groups};
use ottla_base::types::cold::ColdSort;
use ottla_protocol::error::ErrorCode;

use super::{Changes, Entity, Kind, Name};
use crate::config::warn_of_risks;
use crate::kafka::connection::wait_until_shown;
use crate::kafka::error::Error;
use crate::kafka::{join, plain, print_line};

fn in_java(source: Source) -> &'static str {
    match source {
        Source::Topic => "DYNAMIC_TOPIC_CONFIG",
        Source::Broker => "DYNAMIC_BROKER_CONFIG",
        Source::AllBrokers => "DYNAMIC_DEFAULT_BROKER_CONFIG",
        Source::Static => "STATIC_BROKER_CONFIG",
        Source::Default => "DEFAULT_CONFIG",
        Source::Loggers => "DYNAMIC_BROKER_LOGGER_CONFIG",
        Source::ClientMetrics => "DYNAMIC_CLIENT_METRICS_CONFIG",
        Source::Group => "DYNAMIC_GROUP_CONFIG",
        Source::Unknown => "UNKNOWN",
    }
}

fn resource_of(entity: &Entity) -> Resource {
    let name = match &entity.name {
        Name::Is(name) => name.clone(),
        Name::Any | Name::Default => String::new(),
    };
    match (entity.kind, entity.node()) {
        (Kind::Topics, _) => Resource::Topic(name),
        (Kind::Brokers, Some(node)) => Resource::Broker(node.0),
        (Kind::Brokers, None) => Resource::AllBrokers,
        (Kind::BrokerLoggers, Some(node)) => Resource::Loggers(node.0),
        (Kind::ClientMetrics, _) => Resource::ClientMetrics(name),
        (Kind::Groups, _) => Resource::Group(name),
        _ => unreachable!("loggers were checked to have a broker, and the others have quotas"),
    }
}

pub async fn describe(
    admin: &Admin,
    entity: &Entity,
    shows_all: bool,
    is_direct: bool,
) -> Result<(), Error> {
    let (kind, singular) = (entity.kind, entity.kind.singular());
    let names = match &entity.name {
        Name::Is(name)
            if !shows_all && !is_direct && !existing(admin, kind).await?.contains(name) =>
        {
            let name = plain(name);
            return print_line(&format!(
                "The {singular} '{name}' doesn't exist and doesn't have dynamic config."
            ));
        }
        Name::Any => {
            let named = existing(admin, kind).await?.into_iter().map(Name::Is);
            named.chain((kind == Kind::Brokers).then_some(Name::Default)).collect()
        }
        name => vec![name.clone()],
    };
    for name in names {
        print_line(&match &name {
            Name::Is(name) => {
                let which = if shows_all { "All" } else { "Dynamic" };
                format!("{which} configs for {singular} {} are:", plain(name))
            }
            _ => format!("Default configs for {} in the cluster are:", kind.plural()),
        })?;
        let resource = resource_of(&Entity { kind, name });
        let mut settings = options::describe(admin, &resource, None).await?;
        settings.cold_sort_by(|one, other| one.name.cmp(&other.name));
        for config in settings {
            if shows_all || kind == Kind::BrokerLoggers || config.source == resource.own_source() {
                print_line(&line(&config))?;
            }
        }
    }
    Ok(())
}

fn line(config: &Setting) -> String {
    let pair = |name: &str, value: &Option<String>| {
        plain(&format!("{name}={}", value.as_deref().unwrap_or("null")))
    };
    let synonyms = config.synonyms.iter().map(|synonym| {
        let source = in_java(synonym.source);
        format!("{source}:{}", pair(&synonym.name, &synonym.value))
    });
    let (pair, synonyms) = (pair(&config.name, &config.value), join(synonyms, ", "));
    format!("  {pair} sensitive={} synonyms={{{synonyms}}}", config.is_sensitive)
}

/// The names of all entities of a kind.
async fn existing(admin: &Admin, kind: Kind) -> Result<Vec<String>, Error> {
    let mut names = BTreeSet::new();
    match kind {
        Kind::Brokers | Kind::BrokerLoggers => {
            let mut ids = match cluster::active_ids(admin).await {
                // A controller names no brokers.
                Err(error) if error.is_unsupported() => Vec::new(),
                ids => ids?,
            };
            ids.sort_unstable();
            return Ok(ids.iter().map(i32::to_string).collect());
        }
        Kind::Topics => names.extend(
            cluster::partitions(admin, None).await?.into_iter().map(|partition| partition.topic),
        ),
        Kind::Groups => {
            let listed = groups::list(admin).await?.of_all_brokers()?;
            names.extend(listed.into_iter().map(|group| group.name));
            match options::names(admin, &Resource::Group(String::new())).await {
                Err(error)
                    if error.is_unsupported()
                        || error.is(ErrorCode::ClusterAuthorizationFailed) => {}
                listed => names.extend(listed?),
            }
        }
        _ => names.extend(options::names(admin, &Resource::ClientMetrics(String::new())).await?),
    }
    Ok(Vec::from_iter(names))
}

pub async fn alter(admin: &Admin, entity: &Entity, changes: &Changes) -> Result<(), Error> {
    let resource = resource_of(entity);
    options::alter(admin, &resource, changes).await?;
    warn_of_risks(&resource, changes);

    if entity.kind != Kind::BrokerLoggers {
        wait_until_shown(admin, async |broker| {
            let settings = options::describe(broker, &resource, None).await?;
            Ok(settings.iter().all(|setting| shows(setting, changes, resource.own_source())))
        })
        .await;
    }
    Ok(())
}

fn shows(config: &Setting, changes: &Changes, source: Source) -> bool {
    let is_own = config.source == source;
    // Brokers print a value in their own way: `0.50` as `0.5`, `a, b` as `a,b`.
    let is_same = |shown: &str, set: &str| match (shown.parse::<f64>(), set.parse::<f64>()) {
        (Ok(shown), Ok(set)) => shown == set,
        _ => shown.replace(' ', "").eq_ignore_ascii_case(&set.replace(' ', "")),
    };
    match changes.get(config.name.as_str()) {
        None => true,
        Some(None) => !is_own,
        Some(Some(set)) => is_own && config.value.as_ref().is_none_or(|shown| is_same(shown, set)),
    }
}
