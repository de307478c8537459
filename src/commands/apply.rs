//! `ottla apply`: creates and changes topics until they are as a file says. It deletes no topic.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use ottla_admin::cluster::{self, Partition};
use ottla_admin::options::effect::TopicChange;
use ottla_admin::options::{self, Resource, TopicOption};
use ottla_admin::reassignment::throttle;
use ottla_admin::topics::{Creation, NewTopic};
use ottla_admin::words::plural;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use ottla_protocol::wire::Text;
use serde::Serialize;

use self::file::Wanted;
use super::config::{self, Changes};
use super::failure::Failure;
use super::refusal::{CHECK_FAILED, CONFLICT, OrFail, Tally, check, failed};
use super::session::{Caution, Flags, Session};
use super::{freshness, output, progress};

mod file;

const EXAMPLES: &str = "\
Examples:
  ottla apply -f topics.toml --dry-run
  ottla apply -f topics.toml

The file:
  [topics.orders]
  partitions = 6
  replication_factor = 3
  config = { retention.ms = \"7d\", cleanup.policy = \"compact\" }

An option that a listed topic has and the file lacks is removed, after a question or with --yes.
On a terminal the command also asks before a change that may delete records, and before it adds
partitions to a compacted topic. In a pipeline it warns of these.";

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    pub flags: Flags,
    /// The topics, in TOML
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Change nothing, and exit with 10 if the cluster differs from the file
    #[arg(long)]
    exit_code: bool,
    #[command(flatten)]
    caution: Caution,
}

#[derive(Serialize)]
struct Row<'a> {
    topic: &'a str,
    change: &'static str,
    what: &'a str,
    from: Option<String>,
    to: Option<String>,
}

/// What one topic needs.
struct Step<'a> {
    name: &'a str,
    wanted: &'a Wanted,
    is_new: bool,
    /// The new number of partitions.
    grown: Option<i32>,
    options: Changes,
    rows: Vec<Row<'a>>,
    /// One for each effect that cannot be undone.
    questions: Vec<String>,
}

type Options = BTreeMap<String, TopicOption>;

pub async fn run(mut session: Session, arguments: Arguments) -> Result<(), Failure> {
    let (wanted, what) = (file::read(&arguments.file)?, "nothing applied");
    let named = Vec::from_iter(wanted.keys().cloned());
    let all = cluster::partitions(&session.admin, Some(&named)).await.or_fail(what)?;
    let existing: BTreeMap<&str, &[Partition]> =
        all.chunk_by(|a, b| a.topic == b.topic).map(|it| (it[0].topic.as_str(), it)).cold_collect();
    let names = wanted.keys().map(String::as_str).filter(|name| existing.contains_key(name));
    let options =
        options::of_topics(&session.admin, &Vec::from_iter(names), None).await.or_fail(what)?;
    let mut steps = Vec::new();
    for (name, wanted) in &wanted {
        steps.push(match existing.get(name.as_str()).zip(options.get(name)) {
            Some((partitions, options)) => Step::change(name, wanted, partitions, options)?,
            None => Step::create(name, wanted),
        });
    }
    steps.retain(|step| !step.rows.is_empty());
    if steps.is_empty() {
        return freshness::nothing_to_do(&mut session, "the topics are as the file says").await;
    }
    // So a mistake in the last topic changes none.
    for step in &steps {
        step.send(&mut session, true).await?;

        let options = if step.is_new { &step.wanted.options } else { &step.options };
        config::warn_of_risks(&Resource::Topic(step.name.to_owned()), &options.0);
    }
    let rows: Vec<&Row<'_>> = steps.iter().flat_map(|step| &step.rows).collect();
    session.output.rows(&["topic", "change", "what", "from", "to"], &rows)?;
    if arguments.exit_code {
        let line =
            format!("the check failed: the file differs in {}", plural(steps.len(), "topic"));
        return Err(Failure::Request { code: CHECK_FAILED, line });
    }

    let mut questions: Vec<String> =
        steps.iter().flat_map(|step| &step.questions).cloned().collect();
    // Without its own retention, a topic may lose records at once.
    let removed = rows.iter().filter(|row| row.change == "unset").count();
    if removed > 0 {
        questions.push(format!("Remove {}?", plural(removed, "option")));
    }

    // A pipeline has named its changes in the file. An option that the file lacks may be an
    // oversight, so its removal always needs a confirmation.
    let Caution { yes, dry_run } = arguments.caution;
    if !session.is_interactive && removed == 0 && !yes && !dry_run {
        for question in questions.drain(..) {
            output::warn(&format!("{question} Going on, because this is not a terminal"));
        }
    }

    let caution = Caution { yes: yes || questions.is_empty(), dry_run };
    let mut tally = Tally::default();
    if caution.proceeds(&session, &questions.join(" "))? {
        for step in progress::items(steps.len() as u64).wrap_iter(steps.iter()) {
            tally.add(step.send(&mut session, false).await);
        }
    }
    tally.finish()
}

/// Brokers show lists, numbers and words in a form of their own.
fn is_same(shown: &str, wanted: &str) -> bool {
    let items = |text: &str| text.split(',').map(|it| it.trim().to_lowercase()).collect::<Vec<_>>();
    let is_fraction =
        shown.contains('.') && shown.parse::<f64>().is_ok_and(|it| wanted.parse() == Ok(it));
    is_fraction || items(shown) == items(wanted)
}

impl<'a> Step<'a> {
    fn new(name: &'a str, wanted: &'a Wanted, is_new: bool) -> Step<'a> {
        Step {
            name,
            wanted,
            is_new,
            grown: None,
            options: Changes(BTreeMap::new()),
            rows: vec![],
            questions: vec![],
        }
    }

    fn add_row(
        &mut self,
        change: &'static str,
        what: &'a str,
        from: Option<String>,
        to: Option<String>,
    ) {
        self.rows.push(Row { topic: self.name, change, what, from, to });
    }

    fn create(name: &'a str, wanted: &'a Wanted) -> Step<'a> {
        let mut step = Step::new(name, wanted, true);
        step.add_row("create", "partitions", None, wanted.partitions.map(|it| it.to_string()));
        wanted
            .options
            .0
            .iter()
            .for_each(|(key, value)| step.add_row("set", key, None, value.clone()));
        step
    }

    fn change(
        name: &'a str,
        wanted: &'a Wanted,
        partitions: &[Partition],
        options: &'a Options,
    ) -> Result<Step<'a>, Failure> {
        let (mut step, count) = (Step::new(name, wanted, false), partitions.len() as i32);
        let conflict = |why| Failure::Request {
            code: CONFLICT,
            line: format!("nothing applied: topic '{name}' {why}"),
        };
        if wanted.partitions.is_some_and(|wanted| wanted < count) {
            return Err(conflict(format!("has {count} partitions, and cannot have fewer")));
        }
        // A partition that moves has more replicas for a while.
        let replicas = partitions.iter().map(|it| it.replicas.len()).min().unwrap_or(0);
        if wanted.replication_factor.is_some_and(|wanted| wanted as usize != replicas) {
            return Err(conflict(format!(
                "has the replication factor {replicas}. `ottla cluster reassign` changes it"
            )));
        }
        step.grown = wanted.partitions.filter(|&wanted| wanted > count);
        if let Some(grown) = step.grown {
            step.add_row("grow", "partitions", Some(count.to_string()), Some(grown.to_string()));
        }
        let own = |key: &str| options.get(key).filter(|it| it.is_set).map(|it| it.value.clone());
        for (key, value) in &wanted.options.0 {
            if !own(key).zip(value.as_ref()).is_some_and(|(shown, wanted)| is_same(&shown, wanted))
            {
                step.options.0.insert(key.clone(), value.clone());
                step.add_row("set", key, own(key), value.clone());
            }
        }
        // Other commands own these options. Unsetting that of a mirror would promote it.
        let is_kept = |key: &String| {
            wanted.options.0.contains_key(key)
                || throttle::REPLICAS.contains(&key.as_str())
                || key == ottla_config::values::mirror::SOURCE
        };
        for (key, option) in options.iter().filter(|(key, it)| it.is_set && !is_kept(key)) {
            step.options.0.insert(key.clone(), None);
            step.add_row("unset", key, Some(option.value.clone()), None);
        }
        let change = TopicChange {
            topic: name,
            options: &step.options.0,
            adds_partitions: step.grown.is_some(),
        };
        step.questions = change.questions(options);
        Ok(step)
    }

    async fn send(&self, session: &mut Session, validate_only: bool) -> Result<(), Failure> {
        let (name, timeout_ms) = (Text::new(self.name), session.timeout_ms());
        if self.is_new {
            return self.send_creation(session, validate_only).await;
        }
        if let Some(count) = self.grown {
            let what = format!("no partitions added to topic '{name}'");
            let topics = vec![CreatePartitionsTopic { name, count, assignments: None }];
            let request = CreatePartitionsRequest { topics, timeout_ms, validate_only };
            for it in session.client.call(None, &request).await.map_err(failed(&what))?.results {
                check(&what, it.error_code, it.error_message.as_ref())?;
            }
        }
        match self.options.0.is_empty() {
            true => Ok(()),
            false => {
                config::alter(
                    session,
                    &Resource::Topic(self.name.to_owned()),
                    &self.options,
                    validate_only,
                )
                .await
            }
        }
    }

    async fn send_creation(
        &self,
        session: &mut Session,
        validate_only: bool,
    ) -> Result<(), Failure> {
        let Wanted { partitions, replication_factor, options } = self.wanted;
        let topic = NewTopic {
            name: self.name.to_owned(),
            partitions: *partitions,
            replication_factor: *replication_factor,
            options: options.0.clone(),
            ..NewTopic::default()
        };

        let creation = Creation { timeout_ms: session.timeout_ms(), validate_only };
        let created = creation.create(&session.admin, &topic).await;

        let mut what = format!("topic '{}' not created", self.name);
        if let Err(ottla_admin::Error::Refused { code, .. }) = &created {
            what += &options.hint(*code);
        }
        created.or_fail(&what)
    }
}
