//! `ottla queue redrive`: chooses dead letters, has them sent back, and counts the outcomes.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use ottla_admin::Admin;
use ottla_admin::queues::{Queue, letters};
use ottla_client::queue::letters::{DeadLetter, DeadLetters, Obstacle, Origin};
use ottla_os::TokioEnv;
use ottla_protocol::queue::header;
use serde::Serialize;

use crate::decoding::{Decoding, Shown};
use crate::failure::Failure;
use crate::filter::{self, Filter};
use crate::output::warn;
use crate::refusal::{CONFLICT, NOT_FOUND, OrFail, Tally, failed};
use crate::registry::RegistryFlags;
use crate::session::Session;

const EXAMPLES: &str = "\
Examples:
  ottla queue redrive workers --dry-run                 count the letters, and change nothing
  ottla queue redrive workers --to orders
  ottla queue redrive workers --to orders --where 'value.shop == 7'

A letter becomes a new record in the partition that it came from, which all groups of the topic get. The topic
DEAD-LETTER-TOPIC.redriven notes what was sent, so the command may be interrupted and repeated.";

/// Chosen letters are sent when they have so many bytes. Restored records may be far larger than their page.
const CHOSEN_BYTES_MAX: usize = 4 << 20;

#[derive(Args, Clone, Debug)]
#[command(after_help = [EXAMPLES, filter::HELP].join("\n\n"))]
pub struct Arguments {
    /// The share group whose dead letters are sent back
    group: String,
    /// A topic that letters may go back to; may be repeated. A cluster with ACLs needs it [default: the topics of the group]
    #[arg(long, value_name = "TOPIC")]
    to: Vec<String>,
    /// Only the letters for which this CEL expression is true; see below
    #[arg(long = "where", value_name = "EXPRESSION", value_parser = filter::checked)]
    filter: Option<String>,
    /// Let --where see keys and values with a schema, and integers, as JSON; they go back unchanged
    #[arg(long, requires = "filter")]
    decode: bool,
    #[command(flatten)]
    registry: RegistryFlags,
    /// Also send letters to a compacted topic, where they replace newer records with their keys
    #[arg(long)]
    overwrite: bool,
    /// Also send letters whose records may have been aborted, if those are deleted and cannot be checked
    #[arg(long)]
    assume_committed: bool,
    /// Also send letters of a restored dead-letter topic that may have been sent before
    #[arg(long)]
    assume_unsent: bool,
    /// Show what would be sent, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// The letters of one partition.
#[derive(Default, Serialize)]
struct Row {
    topic: String,
    partition: u32,
    sent: u64,
    failed: u64,
    /// The causes that have got their line. `None` stands for the errors of requests.
    #[serde(skip)]
    reported: BTreeSet<Option<Cause>>,
}

/// Why the command does not try to send a letter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    OtherTopic,
    NoCopy,
    OnlyHeaders,
    Undecoded,
    Compacted,
    Obstacle(Obstacle),
}

/// What `--where` says of a letter.
enum Verdict {
    Match,
    NoMatch,
    /// The filter could not see what it asks about, so the letter may be a wanted one.
    Unseen(Cause),
}

struct Redrive<'a> {
    arguments: &'a Arguments,
    /// Begins an error that ends the command.
    what: String,
    letters: DeadLetters<TokioEnv>,
    filter: Option<Filter>,
    decoding: Option<Decoding>,
    /// Whoever may write a letter must not reach other topics by it.
    topics: Vec<String>,
    /// Those of them that need `--overwrite`.
    protected: Vec<String>,
    rows: BTreeMap<(String, u32), Row>,
    tally: Tally,
}

pub async fn run(session: Session, arguments: &Arguments) -> Result<(), Failure> {
    let mut decoding = None;
    if arguments.decode {
        decoding = Some(Decoding::new(arguments.registry.open(&session).await?));
    }

    let Session { mut client, admin, mut output, .. } = session;
    let group = &arguments.group;
    let what = format!("dead letters of '{group}' not sent back");
    let missing = |why: &str| Failure::Request { code: NOT_FOUND, line: format!("{what}: {why}") };

    let queue = Queue::find(&admin, group).await.or_fail(&what)?;
    let topic = letters::topic_of(&admin, group).await.or_fail(&what)?;
    let topic =
        topic.ok_or_else(|| missing("the group has no errors.deadletterqueue.topic.name"))?;

    if let Some(line) = letters::obstacle(&admin, group, &topic).await {
        warn(&line);
    }

    let topics = targets(&admin, arguments, &queue, &what).await?;
    let mut protected = Vec::new();
    for name in &topics {
        let what = format!("{what} to '{name}'");
        if !arguments.overwrite && client.is_compacted(name).await.map_err(failed(&what))? {
            protected.push(name.clone());
        }
    }

    let stopped =
        format!("the redrive from '{topic}', with its journal '{topic}.redriven', has stopped");
    let letters = DeadLetters::open(client, group, &topic).await.map_err(failed(&stopped))?;
    let mut letters =
        letters.ok_or_else(|| missing(&format!("their topic '{topic}' does not exist")))?;
    if arguments.assume_committed {
        letters.assume_committed();
    }
    if arguments.assume_unsent {
        letters.assume_unsent();
    }

    let mut redrive = Redrive {
        arguments,
        what: stopped,
        letters,
        filter: arguments.filter.as_deref().map(Filter::new),
        decoding,
        topics,
        protected,
        rows: BTreeMap::new(),
        tally: Tally::default(),
    };

    match redrive.send_all().await {
        Err(failure) => redrive.tally.add(Err(failure)),
        Ok(()) if redrive.rows.is_empty() => output.text("no dead letters to send back")?,
        Ok(()) if arguments.dry_run => output.text("a dry run: nothing was changed")?,
        Ok(()) => {}
    }
    output.rows(
        &["topic", "partition", "sent", "failed"],
        &Vec::from_iter(redrive.rows.into_values()),
    )?;
    if let Some(filter) = redrive.filter {
        filter.finish();
    }
    redrive.tally.finish()
}

/// The topics that letters may go to.
async fn targets(
    admin: &Admin,
    arguments: &Arguments,
    queue: &Queue,
    what: &str,
) -> Result<Vec<String>, Failure> {
    if !arguments.to.is_empty() {
        return Ok(arguments.to.clone());
    }
    if let Some(topics) = letters::implied_targets(admin, queue).await.or_fail(what)? {
        return Ok(topics);
    }

    let why = "the cluster has ACLs, and whoever writes the letters would choose where they go. \
        Name each topic that may get them with --to TOPIC";
    if !arguments.dry_run {
        return Err(Failure::Usage(format!("{what}: {why}")));
    }
    warn(&format!("only a dry run works without --to: {why}"));
    Ok(queue.topics())
}

impl Redrive<'_> {
    async fn send_all(&mut self) -> Result<(), Failure> {
        while let Some(page) = self.letters.next_page().await.map_err(failed(&self.what))? {
            let mut chosen = Vec::new();
            let mut bytes = 0;
            for mut letter in page {
                if self.choose(&mut letter).await? {
                    bytes += letter.consumed.record.size_bytes();
                    chosen.push(letter);
                }
                if bytes >= CHOSEN_BYTES_MAX {
                    self.send(std::mem::take(&mut chosen)).await?;
                    bytes = 0;
                }
            }
            self.send(chosen).await?;
        }
        Ok(())
    }

    /// Whether the letter matches, and can be sent.
    async fn choose(&mut self, letter: &mut DeadLetter) -> Result<bool, Failure> {
        let is_for_target = self.topics.contains(&letter.origin.topic);
        if is_for_target && !letter.has_copy {
            self.letters.restore(letter).await.map_err(failed(&self.what))?;
        }

        let cause = match self.evaluate(letter).await? {
            Verdict::NoMatch => return Ok(false),
            // The letter could not be sent to that topic, whatever the filter would say.
            Verdict::Unseen(_) if !is_for_target => return Ok(false),
            Verdict::Unseen(cause) => cause,
            Verdict::Match if !is_for_target => Cause::OtherTopic,
            Verdict::Match if !letter.has_copy => Cause::NoCopy,
            Verdict::Match if self.protected.contains(&letter.origin.topic) => Cause::Compacted,
            Verdict::Match => {
                self.letters.restore(letter).await.map_err(failed(&self.what))?;
                let Some(obstacle) = self.letters.obstacle(letter) else { return Ok(true) };
                Cause::Obstacle(obstacle)
            }
        };
        self.on_withheld(letter, cause);
        Ok(false)
    }

    async fn evaluate(&mut self, letter: &DeadLetter) -> Result<Verdict, Failure> {
        let Some(filter) = &mut self.filter else { return Ok(Verdict::Match) };

        let mut matching =
            Shown::all(vec![letter.consumed.clone()], self.decoding.as_mut()).await?;
        if matching.iter().any(|shown| filter.reads_undecoded(shown)) {
            return Ok(Verdict::Unseen(Cause::Undecoded));
        }

        filter
            .apply(&mut matching)
            .map_err(|error| Failure::Other(format!("{}: {error}", self.what)))?;

        let is_of_producer = |name: &str| !name.starts_with(header::PREFIX);
        Ok(if !matching.is_empty() {
            Verdict::Match
        } else if !letter.has_copy && filter.reads_content(is_of_producer) {
            Verdict::Unseen(Cause::OnlyHeaders)
        } else {
            Verdict::NoMatch
        })
    }

    async fn send(&mut self, chosen: Vec<DeadLetter>) -> Result<(), Failure> {
        if self.arguments.dry_run {
            chosen.iter().for_each(|letter| self.count(letter));
            return Ok(());
        }

        for batch in self.letters.send_back(chosen).await.map_err(failed(&self.what))? {
            match batch.outcome {
                Ok(()) => batch.letters.iter().for_each(|letter| self.count(letter)),
                Err(error) => self.on_failed(&batch.letters, None, |what| failed(what)(error)),
            }
        }
        Ok(())
    }

    fn count(&mut self, letter: &DeadLetter) {
        if !letter.has_copy {
            return self.on_withheld(letter, Cause::NoCopy);
        }
        self.row(&letter.origin).sent += 1;
        self.tally.add(Ok(()));
    }

    fn on_withheld(&mut self, letter: &DeadLetter, cause: Cause) {
        let (code, why) = match cause {
            Cause::OtherTopic if self.arguments.to.is_empty() => {
                (NOT_FOUND, "the group has no offsets in that topic. --to TOPIC allows it".into())
            }
            Cause::OtherTopic => (NOT_FOUND, "--to does not name that topic".into()),
            Cause::NoCopy => {
                (NOT_FOUND, "its letter has no copy, and the record was deleted".into())
            }
            Cause::OnlyHeaders => {
                let why = "--where saw only the headers of its letter: the record was deleted";
                (NOT_FOUND, why.into())
            }
            Cause::Undecoded => {
                let why = "--where saw none of its fields: it needs --decode, and its schema";
                (NOT_FOUND, why.into())
            }
            Cause::Compacted => {
                let why = "the topic is compacted, so it could replace a newer record";
                (CONFLICT, format!("{why}. --overwrite allows that"))
            }
            Cause::Obstacle(obstacle) => (CONFLICT, format!("{obstacle}. {}", advice(obstacle))),
        };

        let explain = |what: &str| Failure::Request { code, line: format!("{what}: {why}") };
        self.on_failed(std::slice::from_ref(letter), Some(cause), explain);
    }

    /// Only the first failure of each cause in a partition gets a line.
    fn on_failed(
        &mut self,
        letters: &[DeadLetter],
        cause: Option<Cause>,
        explain: impl FnOnce(&str) -> Failure,
    ) {
        let Some(DeadLetter { origin, .. }) = letters.first() else { return };
        if self.row(origin).reported.insert(cause) {
            let Origin { topic, partition, offset, .. } = origin;
            self.tally.add(Err(explain(&format!(
                "offset {offset} of {topic}-{partition} not sent back"
            ))));
        }
        self.row(origin).failed += letters.len() as u64;
    }

    fn row(&mut self, Origin { topic, partition, .. }: &Origin) -> &mut Row {
        let new = || Row { topic: topic.clone(), partition: *partition, ..Row::default() };
        self.rows.entry((topic.clone(), *partition)).or_insert_with(new)
    }
}

fn advice(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::Aborted => {
            "With share.isolation.level=read_committed a group gets no such records"
        }
        Obstacle::Undecided => "Repeat the command when that has ended",
        Obstacle::MaybeAborted => "--assume-committed sends it",
        Obstacle::MaybeSent => "--assume-unsent sends it",
    }
}
