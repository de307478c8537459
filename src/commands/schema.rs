//! `ottla schema`: the subjects of the schema registry, their versions, and the migration from another registry.

use clap::{Args, Subcommand};
use ottla_admin::schemas::review::{self, Line, LineChange};
use ottla_admin::schemas::{self, Registry, migration};
use ottla_admin::words::plural;
use ottla_config::values::schemas::TOPIC;
use ottla_schema::content::SchemaKey;
use ottla_schema::rest::{Error, code};
use serde_json::json;

use self::file::SchemaFile;
use super::escape::{quoted, visible};
use super::failure::Failure;
use super::refusal::{CHECK_FAILED, OrFail, PARTLY_DONE};
use super::registry::{RegistryFlags, refused};
use super::session::{Caution, Flags, Session};
use super::table::Printer;
use super::{output, progress};

mod file;

const EXAMPLES: &str = "\
Examples:
  ottla schema register orders-value order.avsc
  ottla schema check orders-value order.avsc        would it be accepted, and what has changed?
  ottla schema list
  ottla schema get orders-value
  ottla schema diff orders-value                    the last two versions
  ottla schema import --from http://registry:8081   copy another registry, with its ids

The schemas of the topic orders have the subjects orders-key and orders-value.";

const CHECK_EXAMPLES: &str = "\
Examples:
  ottla schema check orders-value order.avsc

The exit code is 10 if the schema is not compatible.";

const REGISTER_EXAMPLES: &str = "\
Examples:
  ottla schema register orders-value order.avsc
  ottla schema register orders-value order.proto --reference money.proto=money";

const IMPORT_EXAMPLES: &str = "\
Examples:
  ottla schema import --from http://registry:8081

It may be repeated, and then adds what is new. Meanwhile the registry takes no other schemas.
The exit code is 7 if this registry does not serve all that the source does.";

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    pub flags: Flags,
    #[command(flatten)]
    registry: RegistryFlags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Clone, Debug, Subcommand)]
enum Command {
    /// List the subjects with their latest versions, or all versions of one subject
    #[command(after_help = "Examples:\n  ottla schema list\n  ottla schema list orders-value")]
    List {
        /// The subject whose versions are listed
        subject: Option<String>,
    },
    /// Print a schema
    #[command(
        after_help = "Examples:\n  ottla schema get orders-value --version 2\n  ottla schema get --id 7"
    )]
    Get {
        /// The subject
        #[arg(required_unless_present = "id")]
        subject: Option<String>,
        /// The version [default: the latest]
        #[arg(long, value_name = "N")]
        version: Option<i32>,
        /// The id that records name
        #[arg(long, value_name = "N", conflicts_with_all = ["subject", "version"])]
        id: Option<i32>,
    },
    /// Show how two versions differ
    #[command(
        after_help = "Examples:\n  ottla schema diff orders-value\n  ottla schema diff orders-value 1 3"
    )]
    Diff {
        /// The subject
        subject: String,
        /// The older version [default: the one before the latest]
        old: Option<i32>,
        /// The newer version [default: the latest]
        new: Option<i32>,
    },
    /// Register a schema as the next version of a subject, unless the subject has it
    #[command(after_help = REGISTER_EXAMPLES)]
    Register {
        #[command(flatten)]
        file: SchemaFile,
        /// Sort what has no order, so that such differences make no new version
        #[arg(long)]
        normalize: bool,
    },
    /// Say whether a schema would be accepted, and how it differs from the latest version
    #[command(after_help = CHECK_EXAMPLES)]
    Check {
        #[command(flatten)]
        file: SchemaFile,
    },
    /// Show or set the level of compatibility
    #[command(after_help = "Examples:\n  ottla schema level orders-value --set FULL_TRANSITIVE")]
    Level {
        /// The subject [default: all that have no level of their own]
        subject: Option<String>,
        /// NONE, BACKWARD, FORWARD or FULL, or one of the last three with _TRANSITIVE
        #[arg(long, value_name = "LEVEL")]
        set: Option<String>,
    },
    /// Soft-delete a subject or a version: it is hidden, and its records can still be read
    #[command(after_help = "Examples:\n  ottla schema delete orders-value --version 1")]
    Delete {
        /// The subject
        subject: String,
        /// Only this version
        #[arg(long, value_name = "N")]
        version: Option<i32>,
        /// Forget it: no client can read its records any more
        #[arg(long)]
        permanent: bool,
        #[command(flatten)]
        caution: Caution,
    },
    /// Copy all schemas of another registry, with their ids, versions and levels
    #[command(after_help = IMPORT_EXAMPLES)]
    Import {
        /// The other registry; the URL may have USER:PASSWORD@
        #[arg(long, value_name = "URL")]
        from: String,
    },
    /// Take over the topic _schemas from another registry that has stopped
    #[command(after_help = "Examples:\n  ottla schema adopt")]
    Adopt,
}

pub async fn run(mut session: Session, arguments: Arguments) -> Result<(), Failure> {
    let registry = match &arguments.command {
        Command::Import { from } => arguments.registry.open_import_target(&session, from).await?,
        _ => arguments.registry.open(&session).await?,
    };
    let registry = &*registry;
    let output = &mut session.output;
    match arguments.command {
        Command::List { subject } => list(registry, subject.as_deref(), output).await,
        Command::Get { subject: Some(subject), version, .. } => {
            let found =
                review::version(registry, &subject, version).await.map_err(refused("no schema"))?;
            if output.json {
                output.object(&found)
            } else {
                output.text(&visible_lines(&found.schema))
            }
        }
        Command::Get { id, .. } => get_by_id(registry, id.expect("clap demands it"), output).await,
        Command::Diff { subject, old, new } => diff(registry, &subject, old, new, output).await,
        Command::Register { file, normalize } => register(registry, &file, normalize, output).await,
        Command::Check { file } => check(registry, &file, output).await,
        Command::Level { subject, set } => {
            if let Some(level) = set {
                schemas::set_level(registry, subject.as_deref(), &level)
                    .await
                    .map_err(refused("the level is not set"))?;
            }
            let level =
                schemas::level(registry, subject.as_deref()).await.map_err(refused("no level"))?;
            if output.json {
                output.object(&json!({"subject": subject, "level": level}))
            } else {
                output.text(&visible(&level))
            }
        }
        Command::Delete { subject, version, permanent, caution } => {
            let deletion =
                schemas::Deletion { subject: &subject, version, is_permanent: permanent };
            delete(registry, deletion, caution, &mut session).await
        }
        Command::Import { from } => {
            let source = arguments.registry.open_at(&session, "--from", &from).await?;
            import(&*source, registry, &mut session.output).await
        }
        Command::Adopt => adopt(&mut session).await,
    }
}

async fn list(
    registry: &dyn Registry,
    subject: Option<&str>,
    output: &mut Printer,
) -> Result<(), Failure> {
    let rows = match subject {
        Some(subject) => schemas::all_versions(registry, subject).await,
        None => schemas::latest_versions(registry).await,
    };
    output.rows(&["subject", "version", "id", "format"], &rows.map_err(refused("no list"))?)
}

async fn get_by_id(registry: &dyn Registry, id: i32, output: &mut Printer) -> Result<(), Failure> {
    let absent = || Error::new(code::NO_SCHEMA, format!("the registry has no id {id}"));
    let found = schemas::resolve(registry, SchemaKey::Id(id))
        .await
        .and_then(|found| found.ok_or_else(absent));
    let resolved = found.map_err(refused("no schema"))?;

    let schema = review::pretty(&resolved);
    let content = &resolved.content;
    match output.json {
        true => output.object(&json!({"id": id, "format": content.format, "references": content.references, "schema": schema})),
        false => output.text(&visible_lines(&schema)),
    }
}

async fn diff(
    registry: &dyn Registry,
    subject: &str,
    old: Option<i32>,
    new: Option<i32>,
    output: &mut Printer,
) -> Result<(), Failure> {
    let what = "no difference";
    let new = review::version(registry, subject, new).await.map_err(refused(what))?;
    let versions = schemas::versions(registry, subject, true).await.map_err(refused(what))?;
    let earlier = old.or_else(|| versions.into_iter().rfind(|number| *number < new.entry.version));
    let only = || {
        refused(what)(Error::new(
            code::NO_VERSION,
            format!("{} has only one version", quoted(subject)),
        ))
    };
    let old = review::version(registry, subject, Some(earlier.ok_or_else(only)?))
        .await
        .map_err(refused(what))?;

    let lines = review::difference(&old.schema, &new.schema);
    if output.json {
        return output.object(&json!({"old": old.entry, "new": new.entry, "difference": lines}));
    }
    output
        .text(&format!("--- version {}\n+++ version {}", old.entry.version, new.entry.version))?;
    print_difference(&lines, output)
}

async fn register(
    registry: &dyn Registry,
    file: &SchemaFile,
    normalize: bool,
    output: &mut Printer,
) -> Result<(), Failure> {
    let what = "nothing was registered";
    let content = file.read(registry).await?;
    let id = schemas::register(registry, &file.subject, &content, normalize)
        .await
        .map_err(refused(what))?;
    if let Some(flaw) = review::flaw(registry, content).await {
        output::warn(&flaw);
    }

    match output.json {
        true => output.object(&json!({"subject": file.subject, "id": id})),
        false => output
            .text(&format!("The schema has the id {id} in the subject {}.", quoted(&file.subject))),
    }
}

async fn check(
    registry: &dyn Registry,
    file: &SchemaFile,
    output: &mut Printer,
) -> Result<(), Failure> {
    let content = file.read(registry).await?;
    let review = review::check(registry, &file.subject, content)
        .await
        .map_err(refused("the schema was not checked"))?;
    if output.json {
        output.object(&review)?;
    }

    print_difference(&review.difference, output)?;
    review.warnings.iter().for_each(|line| output::warn(line));
    match review.latest_version {
        _ if !review.is_compatible => {
            let lines = review.messages.iter().map(|message| format!("not compatible: {message}"));
            let or_plain =
                lines.chain(review.messages.is_empty().then(|| "not compatible".to_owned()));
            Err(Failure::Several { code: CHECK_FAILED, lines: or_plain.collect() })
        }
        Some(latest) => output.text(&format!("The schema may follow version {latest}.")),
        None => output.text(&format!(
            "The schema is valid, and would be the first of {}.",
            quoted(&file.subject)
        )),
    }
}

async fn delete(
    registry: &dyn Registry,
    deletion: schemas::Deletion<'_>,
    caution: Caution,
    session: &mut Session,
) -> Result<(), Failure> {
    let what = "nothing was deleted";
    let subject = quoted(deletion.subject);
    let named = deletion.version.map_or(format!("the subject {subject}"), |number| {
        format!("version {number} of {subject}")
    });
    match deletion.version {
        Some(_) => {
            _ = schemas::entry(registry, deletion.subject, deletion.version)
                .await
                .map_err(refused(what))?
        }
        None => {
            _ = schemas::versions(registry, deletion.subject, true).await.map_err(refused(what))?
        }
    }

    let consequence =
        if deletion.is_permanent { " for good? Its records can never be read again." } else { "?" };
    if !caution.proceeds(session, &format!("Delete {named}{consequence}"))? {
        return session.output.text(&format!("Would delete {named}."));
    }
    schemas::delete(registry, deletion).await.map_err(refused("the deletion has not ended"))?;
    session.output.text(&format!("Deleted {named}."))
}

async fn import(
    from: &dyn Registry,
    to: &dyn Registry,
    output: &mut Printer,
) -> Result<(), Failure> {
    let bar = progress::items(0);
    let on_progress = |done: usize, all: usize| {
        bar.set_length(all as u64);
        bar.set_position(done as u64);
    };
    let imported = migration::import(from, to, &on_progress).await;
    bar.finish_and_clear();

    let imported = imported.map_err(refused("the import has not ended"))?;
    if output.json {
        output.object(&imported)?;
    }
    output.text(&format!(
        "Imported {} of {}.",
        plural(imported.versions, "version"),
        plural(imported.subjects, "subject")
    ))?;
    if imported.failures.is_empty() {
        return Ok(());
    }
    Err(Failure::Several { code: PARTLY_DONE, lines: imported.failures })
}

async fn adopt(session: &mut Session) -> Result<(), Failure> {
    let is_new =
        migration::adopt(&session.admin).await.or_fail(&format!("{TOPIC} was not adopted"))?;
    let unread = &format!("{TOPIC} is adopted, and not read yet");
    let subjects = schemas::subjects(&session.admin, false).await.map_err(refused(unread))?;
    let problems = migration::problems(&session.admin).await.map_err(refused(unread))?;

    let output = &mut session.output;
    if output.json {
        output.object(
            &json!({"adopted": is_new, "subjects": subjects.len(), "problems": problems}),
        )?;
    }
    let when = if is_new { "now" } else { "already" };
    output.text(&format!(
        "{TOPIC} belongs to the built-in registry {when}, with {}.",
        plural(subjects.len(), "subject")
    ))?;
    if problems.is_empty() {
        return Ok(());
    }
    Err(Failure::Several { code: PARTLY_DONE, lines: problems })
}

fn print_difference(lines: &[Line], output: &mut Printer) -> Result<(), Failure> {
    lines.iter().try_for_each(|line| {
        let sign = match line.change {
            LineChange::Same => ' ',
            LineChange::Removed => '-',
            LineChange::Added => '+',
        };
        output.text(&format!("{sign}{}", visible(&line.text)))
    })
}

fn visible_lines(text: &str) -> String {
    Vec::from_iter(text.lines().map(visible)).join("\n")
}
