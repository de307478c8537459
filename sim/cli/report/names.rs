//! Topics and nodes by their names instead of their ids, and which names a text has.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::TopicId;
use ottla_base::types::cold::ColdCollect;
use ottla_sim_world::history::{incarnation, topic_name};

/// Of the id, after a name that several topics of a run have had.
const ID_CHARS: usize = 4;

/// By the text of the id.
pub struct TopicNames(BTreeMap<String, String>);

impl TopicNames {
    pub fn new(topics: &BTreeMap<TopicId, String>) -> TopicNames {
        let label = |(id, name): (&TopicId, &String)| {
            let id = id.to_string();
            let is_unique = topics.values().filter(|other| *other == name).count() == 1;
            let label = if is_unique { name.clone() } else { incarnation(name, &id[..ID_CHARS]) };
            (id, label)
        };
        TopicNames(topics.iter().map(label).cold_collect())
    }

    pub fn of_log(&self, topic: TopicId, partition: i32) -> String {
        let id = topic.to_string();
        format!("{}-{partition}", self.0.get(&id).unwrap_or(&id))
    }

    pub fn replace_ids(&self, text: &str) -> String {
        let present = self.0.iter().filter(|(id, _)| text.contains(*id));
        present.fold(name_nodes(text), |text, (id, label)| {
            let text = text.replace(&incarnation(topic_name(label), id), label);
            // In the keys of the store the partition follows a slash.
            text.replace(&format!("{id}/"), &format!("{label}-")).replace(id, label)
        })
    }
}

/// Plans and traces count nodes from 0, and `node.id` from 1: `NodeId(1)` becomes `broker-0`.
pub fn name_nodes(text: &str) -> String {
    const ID: &str = "NodeId(";
    let named = |after: &str| {
        let (id, rest) = after.split_once(')')?;
        let node = id.parse::<usize>().ok()?.checked_sub(1)?;
        Some(format!("broker-{node}{rest}"))
    };

    let mut parts = text.split(ID);
    let mut result = parts.next().unwrap_or_default().to_owned();
    result.extend(parts.map(|after| named(after).unwrap_or_else(|| format!("{ID}{after}"))));
    result
}

/// The words of a text.
pub struct Mentions<'a>(BTreeSet<&'a str>);

impl<'a> Mentions<'a> {
    pub fn of(text: &'a str) -> Mentions<'a> {
        Mentions(words(text).cold_collect())
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains(name)
    }

    /// Whether `text` names a partition that is mentioned here, by itself or by its topic.
    pub fn has_log_of(&self, text: &str, names: &TopicNames) -> bool {
        words(text).any(|word| {
            let Some((topic, _)) = word.rsplit_once('-') else { return false };
            (self.has(word) || self.has(topic)) && names.0.values().any(|name| name == topic)
        })
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    let is_separator = |letter: char| !letter.is_alphanumeric() && !"-_#.".contains(letter);
    text.split(is_separator).map(|word| word.trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use ottla_base::types::NodeId;
    use ottla_sim_world::world::id_of;

    use super::*;

    #[test]
    fn a_node_is_named_as_in_the_plan() {
        let evidence = format!("{:?} of {:?}", Some(id_of(0)), [id_of(2), NodeId(-1)]);
        let named = TopicNames::new(&BTreeMap::new()).replace_ids(&evidence);
        assert_eq!(named, "Some(broker-0) of [broker-2, NodeId(-1)]");
    }
}
