//! Incarnations of topics: one that was followed by another takes nothing and gives nothing more.

use std::collections::BTreeMap;

use ottla_sim_invariants::Invariant::AdminLinearizable;
use ottla_sim_invariants::Violation;
use ottla_sim_invariants::cases::{Cases, Rule};
use ottla_sim_world::history::{Answer, HistoryEvent, topic_name};

use super::history_index::{BatchOutcome, HistoryIndex};
use super::{Conditions, Excuse};

pub fn check(
    tables: &HistoryIndex,
    rules: &Conditions,
    cases: &mut Cases,
) -> Result<(), Violation> {
    if rules.excuses.contains(&Excuse::StaleMetadata) {
        return Ok(());
    }
    let deaths = deletions(tables);
    // `as_of`: when the metadata of the node that answered was the latest.
    let mut judge = |topic: &str, place: usize, asked: u64, as_of: Option<u64>| {
        let Some(&death) = deaths.get(topic) else { return Ok(()) };
        let died = tables.history[death].at;
        let is_excused = as_of.is_some_and(|as_of| as_of < asked && as_of <= died);
        if !cases.judges(Rule::DeletedTopics, is_excused) || asked <= died {
            return Ok(());
        }
        let evidence = format!(
            "{topic} answers, after another topic of its name was created:\n{}\n{}",
            tables.describe_entry(death),
            tables.describe_entry(place)
        );
        Err(Violation::new(AdminLinearizable, evidence))
    };

    let causes = &tables.causes;
    for batch in &tables.batches {
        if let (BatchOutcome::Acknowledged { .. }, Some(place)) = (batch.outcome, batch.resolved) {
            let log = &tables.logs[batch.log];
            let sent = tables.history[batch.sent_at].at;
            // The history does not say which of them has acknowledged it.
            let as_of = causes.leaders(log.name()).map(|node| causes.metadata_as_of(node, sent));
            judge(log.topic, place, sent, as_of.min())?;
        }
    }
    for (place, entry) in tables.history.iter().enumerate() {
        if let HistoryEvent::Read { topic, asked, .. } | HistoryEvent::Listed { topic, asked, .. } =
            &entry.what
        {
            judge(
                topic,
                place,
                *asked,
                entry.node.map(|node| causes.metadata_as_of(node, *asked)),
            )?;
        }
    }
    Ok(())
}

/// Where it was certain that an incarnation is gone: when another one was created, if that was asked
/// for after the first mention of this one.
fn deletions<'a>(tables: &HistoryIndex<'a>) -> BTreeMap<&'a str, usize> {
    let mut mentions: BTreeMap<&str, BTreeMap<&str, usize>> = BTreeMap::new();
    let mut asked: BTreeMap<(&str, u64), usize> = BTreeMap::new();
    let mut created: Vec<(&str, usize, usize)> = vec![];
    for (place, entry) in tables.history.iter().enumerate() {
        let topic = match &entry.what {
            HistoryEvent::Ask { op, .. } => {
                asked.insert((&entry.process, *op), place);
                continue;
            }
            HistoryEvent::Answered { op, answer: Answer::Created { topic } } => {
                if let Some(&asked) = asked.get(&(entry.process.as_str(), *op)) {
                    created.push((topic, asked, place));
                }
                topic
            }
            HistoryEvent::Produce { topic, .. }
            | HistoryEvent::Read { topic, .. }
            | HistoryEvent::Topic { topic, .. } => topic,
            _ => continue,
        };
        mentions.entry(topic_name(topic)).or_default().entry(topic).or_insert(place);
    }
    let mut deaths = BTreeMap::new();
    for (topic, asked, place) in created {
        for (other, mentioned) in &mentions[topic_name(topic)] {
            if *other != topic && *mentioned < asked {
                deaths.entry(*other).or_insert(place);
            }
        }
    }
    deaths
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;
    use ottla_sim_world::history::Operation;

    fn created(story: HistoryBuilder, id: u32) -> HistoryBuilder {
        let (name, configs) = ("t".to_string(), BTreeMap::new());
        let story = story.ask("a", Operation::CreateTopic { name, partitions: 1, configs });
        story.answer("a", Answer::Created { topic: format!("t#{id}") })
    }

    fn deletable() -> HistoryBuilder {
        HistoryBuilder::expecting(|expected| expected.deleted = true)
    }

    fn followed() -> HistoryBuilder {
        followed_in(deletable())
    }

    /// `t#1` with a record, then `t#2`.
    fn followed_in(story: HistoryBuilder) -> HistoryBuilder {
        let story = created(story, 1).send(0, &[1]).acknowledged(0, 0);
        let delete = Operation::DeleteTopic { name: "t".to_string() };
        created(story.ask("a", delete).answer("a", Answer::Done), 2)
    }

    #[test]
    fn an_incarnation_that_was_followed_is_silent() {
        followed().passes();
        followed().send(1, &[2]).acknowledged(1, 1).breaks(AdminLinearizable);
        followed().read(0, &[1]).breaks(AdminLinearizable);
        followed().with_excuse(Excuse::StaleMetadata).read(0, &[1]).passes();
    }

    #[test]
    fn only_a_node_that_has_missed_the_deletion_serves_it() {
        let lagging = || followed_in(deletable().led_by(1).commit().publish(2));
        lagging().read(0, &[1]).by(1).send(1, &[2]).acknowledged(1, 1).passes();
        lagging().read(0, &[1]).by(2).breaks(AdminLinearizable);
        lagging().commit().read(0, &[1]).by(2).breaks(AdminLinearizable);
        lagging().publish(1).send(1, &[2]).acknowledged(1, 1).breaks(AdminLinearizable);
    }

    #[test]
    fn what_was_begun_before_may_still_be_answered() {
        let early = |what: &mut HistoryEvent| {
            if let HistoryEvent::Read { asked, .. } = what {
                *asked = 1;
            }
        };
        followed().read_as("c", 0, &[1], early).passes();
    }
}
