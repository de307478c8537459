//! The flags that select partitions.

use std::collections::{BTreeMap, BTreeSet};

use ottla_admin::Admin;
use ottla_admin::cluster::{Partition, metadata, of_topics};
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::wire::Text;

use super::escape::quoted;
use super::failure::Failure;
use super::refusal::{NOT_FOUND, OrFail, error_of, refused};

/// `TOPIC` or `TOPIC:0,3`.
#[derive(Clone, Debug)]
pub struct Selection {
    pub topic: String,
    pub partitions: Option<Vec<u32>>,
}

pub fn selection(text: &str) -> Result<Selection, String> {
    let Some((topic, partitions)) = text.split_once(':') else {
        return Ok(Selection { topic: text.to_owned(), partitions: None });
    };
    let partitions = partitions.split(',').map(|partition| partition.trim().parse::<u32>());
    match partitions.collect() {
        Ok(partitions) => Ok(Selection { topic: topic.to_owned(), partitions: Some(partitions) }),
        Err(_) => Err(format!("{} is not TOPIC:N,... such as orders:0,3", quoted(text))),
    }
}

/// The selected partitions; without a selection all, also the internal ones.
pub async fn selected(
    admin: &Admin,
    selections: &[Selection],
    what: &str,
) -> Result<Vec<Partition>, Failure> {
    let names: BTreeSet<String> = selections.iter().map(|it| it.topic.clone()).cold_collect();
    let names: Vec<String> = names.into_iter().collect();
    let names = (!names.is_empty()).then_some(&names[..]);
    let topics = metadata(admin, names).await.or_fail(what)?.topics;
    if selections.is_empty() {
        return Ok(of_topics(&topics));
    }
    let mut counts = BTreeMap::new();
    for topic in &topics {
        let name = topic.name.as_ref().map_or("", Text::as_str);
        if let Some(code) = error_of(topic.error_code) {
            return Err(refused(&format!("{what}: topic '{name}'"), code, None));
        }
        counts.insert(name, topic.partitions.len());
    }
    let mut wanted = BTreeSet::new();
    for Selection { topic, partitions } in selections {
        let count = counts.get(topic.as_str()).copied().unwrap_or(0) as u32;
        for index in partitions.clone().unwrap_or_else(|| (0..count).collect()) {
            if index >= count {
                let line = format!(
                    "{what}: topic '{topic}' has no partition {index}: its partition count is {count}"
                );
                return Err(Failure::Request { code: NOT_FOUND, line });
            }
            wanted.insert((topic.clone(), index as i32));
        }
    }
    let mut all = of_topics(&topics);
    all.retain(|partition| wanted.contains(&partition.id()));
    Ok(all)
}
