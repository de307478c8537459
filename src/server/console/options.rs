//! The options of topics, queues and brokers. Times and sizes take units.

use ottla_admin::options::effect::{TopicChange, questions_about_defaults};
use ottla_admin::options::{self, Changes, Resource, Source};
use ottla_base::types::cold::ColdSort;
use ottla_config::checks::alter::ResourceType;
use ottla_config::values::unit::Unit;
use serde::{Deserialize, Serialize};

use super::cluster::Cluster;
use super::page::Done;
use super::problem::{Outcome, Problem};

#[derive(Deserialize)]
pub(super) struct BrokerId {
    id: i32,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OptionChanges {
    pub options: Changes,
}

/// Without a topic, the options are those of a broker.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Intent {
    topic: Option<String>,
    options: Changes,
}

#[derive(Serialize)]
pub(super) struct Questions {
    questions: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct Options {
    pub options: Vec<OptionRow>,
}

#[derive(Serialize)]
pub(super) struct OptionRow {
    pub name: String,
    value: Option<String>,
    source: &'static str,
    is_set: bool,
    is_read_only: bool,
    is_sensitive: bool,
    help: &'static str,
}

pub(super) async fn of_broker(cluster: &Cluster, BrokerId { id }: BrokerId) -> Outcome<Options> {
    describe(cluster, ResourceType::Broker, Resource::Broker(id)).await
}

pub(super) async fn alter_broker(
    cluster: &Cluster,
    BrokerId { id }: BrokerId,
    changes: OptionChanges,
) -> Outcome<Done> {
    alter(cluster, ResourceType::Broker, Resource::Broker(id), changes.options).await
}

/// Those that are set on the resource come first.
pub(super) async fn describe(
    cluster: &Cluster,
    kind: ResourceType,
    resource: Resource,
) -> Outcome<Options> {
    let settings = options::describe(&cluster.admin(), &resource, None).await?;
    let rows = settings.into_iter().map(|setting| OptionRow {
        help: kind.option(&setting.name).map_or("", |option| option.doc_text()),
        name: setting.name,
        value: setting.value,
        source: setting.source.name(),
        is_set: setting.source == resource.own_source(),
        is_read_only: setting.is_read_only,
        is_sensitive: setting.is_sensitive,
    });

    let mut options = Vec::from_iter(rows);
    options.cold_sort_by_key(|row| {
        (!row.is_set, row.source == Source::Default.name(), row.name.clone())
    });
    Ok(Options { options })
}

pub(super) async fn alter(
    cluster: &Cluster,
    kind: ResourceType,
    resource: Resource,
    changes: Changes,
) -> Outcome<Done> {
    let changes = without_units(kind, changes)?;
    options::alter(&cluster.admin(), &resource, &changes).await?;
    Ok(Done {})
}

/// What the command line would ask before this change.
pub(super) async fn preview(cluster: &Cluster, intent: Intent) -> Outcome<Questions> {
    let Some(topic) = intent.topic.as_deref() else {
        return Ok(Questions { questions: questions_about_defaults(&intent.options) });
    };

    let changes = without_units(ResourceType::Topic, intent.options)?;
    let all = options::of_topics(&cluster.admin(), &[topic], None).await?;
    let current = all.get(topic).ok_or_else(|| Problem::not_found("there is no such topic"))?;

    let change = TopicChange { topic, options: &changes, adds_partitions: false };
    Ok(Questions { questions: change.questions(current) })
}

fn without_units(kind: ResourceType, mut changes: Changes) -> Outcome<Changes> {
    for (name, value) in &mut changes {
        *value = value.as_deref().map(|value| without_unit(kind, name, value)).transpose()?;
    }
    Ok(changes)
}

/// The number that brokers take for `7d` or `1GiB`.
pub(super) fn without_unit(kind: ResourceType, name: &str, value: &str) -> Outcome<String> {
    let unit = kind.option(name).and_then(Unit::of);
    let number = unit.map_or(Ok(None), |unit| unit.number(value.trim()));
    let number =
        number.map_err(|problem| Problem::invalid(format!("{name}={value}: {problem}")))?;
    Ok(number.map_or_else(|| value.trim().to_owned(), |number| number.to_string()))
}
