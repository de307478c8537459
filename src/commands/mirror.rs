//! `ottla mirror`: copies topics and groups from another cluster, and keeps every offset.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::HumanDuration;
use ottla_admin::mirror::findings::{Finding, Kind};
use ottla_admin::mirror::promotion::{OpenTransaction, Promotion, Selection};
use ottla_admin::mirror::trouble::Failed;
use ottla_admin::mirror::{Clusters, Patterns, Settings, status, verify};
use ottla_admin::words::{examples, plural};
use ottla_admin::{Admin, Error, cluster};
use ottla_client::{Client, ClientOptions};
use serde::Serialize;

use super::client_properties::{self, SERVERS};
use super::escape::visible;
use super::failure::Failure;
use super::refusal::{
    self, CHECK_FAILED, CONFLICT, NO_ANSWER, NOT_ALLOWED, NOT_FOUND, OrFail, PARTLY_DONE,
};
use super::session::{self, Flags, Session};
use super::table::Printer;
use super::{output, profile, progress};

mod running;

const ROUNDS_WAIT_MAX: Duration = Duration::from_secs(3);

const EXAMPLES: &str = "\
Examples:
  ottla profile create old -b kafka.example.com:9096 --command-config old.properties
  ottla mirror run --from old --topics 'orders,pay-*'
  ottla mirror status --from old
  ottla mirror promote --from old '*'

--from names the source, and -b or --profile names Ottla. In a name, * stands for any text.";

const RUN_EXAMPLES: &str = "\
Examples:
  ottla mirror run --from old --topics '*'
  ottla mirror run --from old --topics 'orders,pay-*' --groups billing --rate-max 50MiB

It runs until it is stopped. It keeps no file, and goes on at the end of the copy.";

const STATUS_EXAMPLES: &str = "\
Examples:
  ottla mirror status
  ottla mirror status --from old 'pay-*'

It lists the copied groups, and warns of what a cut-over would lose, double or change.
The exit code is 10 if a partition has stopped, or no round has ended within a minute.";

const VERIFY_EXAMPLES: &str = "\
Examples:
  ottla mirror verify --from old
  ottla mirror verify --from old orders

It reads all records of both clusters. The exit code is 10 if they differ.";

const PROMOTE_EXAMPLES: &str = "\
Examples:
  ottla mirror promote --from old orders 'pay-*'

Stop the producers and consumers at the source first, and leave `ottla mirror run` running.
It lists what would be lost or doubled, and then asks. The exit code is 4 if the copy is not
whole, and 10 if the source has got records after the last check.";

const FAILOVER_EXAMPLES: &str = "\
Examples:
  ottla mirror failover '*' --yes

Records that were not copied yet are missing afterwards. The aborted transactions are listed.
The exit code is 7 if the mirror was interrupted or far behind, so that a transaction may be torn.";

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    pub flags: Flags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Clone, Debug, Subcommand)]
enum Command {
    /// Copy topics and the offsets of groups, until it is stopped
    #[command(after_help = RUN_EXAMPLES)]
    Run(running::Run),
    /// Show the lag of the mirrors, their last round, and what has stopped
    #[command(after_help = STATUS_EXAMPLES)]
    Status {
        /// The profile of the source; without it, only the rounds are shown
        #[arg(long, value_name = "PROFILE")]
        from: Option<String>,
        /// The mirrors
        #[arg(value_name = "TOPIC", value_delimiter = ',', default_value = "*")]
        topics: Vec<String>,
    },
    /// Compare the committed records of both clusters
    #[command(after_help = VERIFY_EXAMPLES)]
    Verify {
        /// The profile of the source
        #[arg(long, value_name = "PROFILE")]
        from: String,
        /// The mirrors
        #[arg(value_name = "TOPIC", value_delimiter = ',', default_value = "*")]
        topics: Vec<String>,
    },
    /// Let producers write to mirrors, if these have all that the source has
    #[command(after_help = PROMOTE_EXAMPLES)]
    Promote(Promote),
    /// Let producers write to mirrors at once, because the source is lost
    #[command(after_help = FAILOVER_EXAMPLES)]
    Failover {
        /// The mirrors
        #[arg(value_name = "TOPIC", value_delimiter = ',', required = true)]
        topics: Vec<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Args, Clone, Debug)]
struct Promote {
    /// The profile of the source
    #[arg(long, value_name = "PROFILE")]
    from: String,
    /// The mirrors
    #[arg(value_name = "TOPIC", value_delimiter = ',', required = true)]
    topics: Vec<String>,
    /// The groups whose offsets are copied
    #[arg(long, value_name = "GROUP,...", value_delimiter = ',', default_value = "*")]
    groups: Vec<String>,
    /// Do not ask if data would be lost or doubled
    #[arg(short, long)]
    yes: bool,
}

/// A line of what `promote` and `failover` have done.
#[derive(Serialize)]
struct Done<'a> {
    kind: &'static str,
    name: &'a str,
    outcome: &'static str,
}

pub async fn run(mut session: Session, arguments: Arguments) -> Result<(), Failure> {
    match arguments.command {
        Command::Run(run) => run.run(session).await,
        Command::Status { from, topics } => show_status(session, from, patterns(&topics)).await,
        Command::Verify { from, topics } => {
            let clusters = connect(&session, &from).await?;
            compare(&mut session.output, &clusters, patterns(&topics)).await
        }
        Command::Promote(promote) => promote.run(session).await,
        Command::Failover { topics, yes } => fail_over(session, patterns(&topics), yes).await,
    }
}

/// People write a space behind a comma.
fn patterns(texts: &[String]) -> Patterns {
    let names = texts.iter().map(|text| text.trim()).filter(|name| !name.is_empty());
    Patterns(names.map(str::to_owned).collect())
}

/// The source gets the login of its own profile, and nothing of the copy's.
async fn connect(session: &Session, from: &str) -> Result<Clusters, Failure> {
    let properties = profile::read(from)?;
    let brokers = session::brokers(&properties[SERVERS]).expect("a profile has valid brokers");
    let default = ClientOptions::default();
    let options = ClientOptions {
        client_id: properties.get("client.id").map_or("ottla-mirror", |id| id.trim()).to_owned(),
        bootstrap: brokers.addresses,
        request_timeout_ms: u64::try_from(session.timeout.as_millis()).unwrap_or(u64::MAX),
        ..default
    };

    let env = session.client.env();
    let security = client_properties::security(env, &properties).await;
    let security =
        security.map_err(|error| Failure::Config(vec![format!("profile {from}: {error}")]))?;
    let source = Client::new(env.clone(), options).with_failover().with_security(security);

    // The first contact says what is wrong with an address or a login.
    reach(&session.admin, "Ottla does not answer").await?;
    let what = format!("the source of profile '{from}' does not answer");
    reach(&Admin::new(&source), &what).await?;
    Ok(Clusters::new(&source, session.admin.clone()))
}

async fn reach(admin: &Admin, what: &str) -> Result<(), Failure> {
    cluster::active_ids(admin).await.map(drop).or_fail(what)
}

/// For `map_err`. `what` says what was not done.
fn failed(what: &str) -> impl FnOnce(Failed) -> Failure {
    move |failed| {
        let code = match &*failed.error {
            Error::Call { source, .. } if source.is_rejected() => NOT_ALLOWED,
            Error::Call { .. } | Error::Unavailable(_) => NO_ANSWER,
            Error::Refused { code, .. } => refusal::exit_code(*code),
            Error::NotFound(_) => NOT_FOUND,
            Error::Conflict(_) => CONFLICT,
            Error::NotAllowed(_) => NOT_ALLOWED,
        };
        Failure::Request { code, line: format!("{what}: {failed}") }
    }
}

async fn show_status(
    mut session: Session,
    from: Option<String>,
    names: Patterns,
) -> Result<(), Failure> {
    let what = "the mirrors cannot be described";
    let status = match from {
        Some(from) => status::of_both(&connect(&session, &from).await?, &names).await,
        None => {
            reach(&session.admin, what).await?;
            status::of_copy(&session.admin, &names).await
        }
    };
    let status = status.map_err(failed(what))?;

    // A check that finds no mirror must not pass.
    if let Some(pattern) = names.unused(status.topics.iter().map(|row| &row.topic)).first() {
        let line = format!("no mirror matches '{pattern}'. `ottla mirror run` creates them");
        return Err(Failure::Request { code: NOT_FOUND, line });
    }

    session
        .output
        .rows(&["topic", "partitions", "lag", "round_age_ms", "source"], &status.topics)?;
    print_groups(&status.topics);
    print_findings(&status.findings);

    let lines = Vec::from_iter(status.topics.into_iter().flat_map(|row| row.problems));
    if lines.is_empty() { Ok(()) } else { Err(Failure::Several { code: CHECK_FAILED, lines }) }
}

/// The operator can tell a missing group only from this list.
fn print_groups(topics: &[status::TopicStatus]) {
    let Some(lists) = topics.iter().map(|row| row.groups.as_ref()).collect::<Option<Vec<_>>>()
    else {
        return;
    };

    let names = BTreeSet::from_iter(lists.into_iter().flatten().map(String::as_str));
    let names = if names.is_empty() { "none".to_owned() } else { Vec::from_iter(names).join(", ") };
    output::print_line(&visible(&format!(
        "groups with offsets here: {names}. The source hides those that its user may not describe"
    )));
}

fn print_findings(findings: &[Finding]) {
    findings.iter().for_each(|finding| output::warn(&finding.to_string()));
}

async fn compare(
    printer: &mut Printer,
    clusters: &Clusters,
    names: Patterns,
) -> Result<(), Failure> {
    let bar = progress::waiting();
    let mut rows = Vec::new();
    let mut on_verified = |row: verify::Verified| {
        bar.set_message(format!("{}-{} is compared", row.topic, row.partition));
        rows.push(row);
    };
    let verified = verify::verify(clusters, &names, &mut on_verified).await;
    bar.finish_and_clear();

    printer.rows(&["topic", "partition", "from", "to", "records", "lag", "difference"], &rows)?;
    print_findings(&verified.map_err(failed("the comparison is incomplete"))?);

    let differing = rows.iter().filter(|row| row.difference.is_some());
    match examples(differing.map(|row| format!("{}-{}", row.topic, row.partition))) {
        names if names.is_empty() => Ok(()),
        names => {
            let line = format!("the copy differs from the source in {names}");
            Err(Failure::Request { code: CHECK_FAILED, line })
        }
    }
}

impl Promote {
    async fn run(self, mut session: Session) -> Result<(), Failure> {
        let clusters = connect(&session, &self.from).await?;
        let settings = Settings {
            topics: patterns(&self.topics),
            groups: patterns(&self.groups),
            ..Settings::default()
        };

        let idle_seconds = settings.idle_time.as_secs();
        output::print_line(&format!(
            "checking that the source gets no record for {idle_seconds} s"
        ));
        let promotion = Promotion::prepare(&clusters, &settings).await;
        let promotion = promotion.map_err(failed("nothing was promoted"))?;
        print_findings(&promotion.findings);

        if promotion.findings.iter().any(|finding| finding.kind == Kind::LosesOrDoubles) {
            session.confirm("Promote, although data would be lost or doubled?", self.yes)?;
        }

        let moved = promotion.execute(&clusters, &list_aborted(session.output.json)).await;
        let moved = moved.map_err(failed("the promotion is not complete, so repeat it"))?;

        let groups = &promotion.groups;
        let mut rows = topic_rows(&promotion.selection);
        rows.extend(done("group", &groups.copied, "offsets copied"));
        rows.extend(done("group", &groups.ahead, "keeps its later offsets"));
        rows.extend(done("group", &groups.in_use, "has members here, and keeps its offsets"));
        session.output.rows(&["kind", "name", "outcome"], &rows)?;

        if moved.is_empty() {
            return Ok(());
        }
        let line = format!(
            "the source has other ends than at the last round, in {}: {}. It may have records that \
             the promoted topics lack. Stop its producers, and compare with `ottla mirror verify`",
            plural(moved.len(), "partition"),
            examples(moved)
        );
        Err(Failure::Request { code: CHECK_FAILED, line })
    }
}

async fn fail_over(mut session: Session, names: Patterns, yes: bool) -> Result<(), Failure> {
    let what = "nothing has failed over";
    reach(&session.admin, what).await?;
    let selection = Selection::read(&session.admin, &names).await.map_err(failed(what))?;

    warn_of_losses(&session.admin, &selection).await;
    let question = format!(
        "Stop mirroring {} for good? The records that were not copied yet will be missing.",
        examples(selection.all())
    );
    session.confirm(&question, yes)?;

    // The warning comes at once, because a command that is repeated no longer sees its cause.
    let has_doubt = AtomicBool::new(false);
    let on_doubt = |why: &str| {
        output::warn(&format!("transactions may be torn: {why}"));
        has_doubt.store(true, Ordering::Relaxed);
    };
    let on_abort = list_aborted(session.output.json);
    let ended = selection.fail_over(&session.admin, &on_abort, &on_doubt).await;
    ended.map_err(failed("the failover is not complete, so repeat it"))?;
    session.output.rows(&["kind", "name", "outcome"], &topic_rows(&selection))?;

    if !has_doubt.into_inner() {
        return Ok(());
    }
    let line = "the topics have failed over, but their last transactions may be committed in some \
                partitions and not in others. Check those before the programs go on";
    Err(Failure::Request { code: PARTLY_DONE, line: line.to_owned() })
}

/// A failover does not wait long for this, because the cluster may be in trouble, too.
async fn warn_of_losses(copy: &Admin, selection: &Selection) {
    let names = Patterns(selection.mirrors.clone());
    let status = match status::of_copy(&copy.within(ROUNDS_WAIT_MAX), &names).await {
        Ok(status) => status,
        Err(failed) => {
            return output::warn(&format!("the time of the last round is unknown: {failed}"));
        }
    };

    print_findings(&status.findings);
    if !status.topics.is_empty() {
        print_groups(&status.topics);
    }
    if let Some(age_ms) = status.topics.iter().filter_map(|row| row.round_age_ms).max() {
        let age = HumanDuration(Duration::from_millis(age_ms as u64));
        output::print_line(&format!("the offsets of groups are up to {age} old"));
    }
}

fn done<'a>(
    kind: &'static str,
    names: &'a [String],
    outcome: &'static str,
) -> impl Iterator<Item = Done<'a>> {
    names.iter().map(move |name| Done { kind, name, outcome })
}

fn topic_rows(selection: &Selection) -> Vec<Done<'_>> {
    let earlier = done("topic", &selection.former_mirrors, "was promoted before");
    done("topic", &selection.mirrors, "promoted").chain(earlier).collect()
}

/// Prints each transaction at once, because the command may be interrupted after the abort.
fn list_aborted(is_json: bool) -> impl Fn(&OpenTransaction) + Sync {
    #[derive(Serialize)]
    struct Aborted<'a> {
        kind: &'static str,
        #[serde(flatten)]
        transaction: &'a OpenTransaction,
        outcome: &'static str,
    }

    move |transaction| {
        let line = match is_json {
            true => {
                let row = Aborted { kind: "transaction", transaction, outcome: "aborted" };
                serde_json::to_string(&row).expect("it has only a name and numbers")
            }
            false => format!("{}. The source may have committed it", abort_line(transaction)),
        };
        if output::print_data(&visible(&line)).is_err() {
            output::warn(&line);
        }
    }
}

fn abort_line(
    OpenTransaction { topic, partition, offset, producer_id }: &OpenTransaction,
) -> String {
    format!(
        "aborting the transaction of producer {producer_id} from offset {offset} of {topic}-{partition}"
    )
}
