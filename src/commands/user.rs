//! `ottla user`: what `kafka-configs` does for SCRAM credentials.

use std::io::Read;

use clap::{Args, Subcommand};
use ottla_admin::Admin;
use ottla_admin::clients::Filter;
use ottla_admin::safeguards::AccessChange;
use ottla_admin::users::{self, Password};
use ottla_config::sources::encoding;
use ottla_config::sources::encoding::Comments;
use ottla_config::suggest;
use ottla_security::acl::WILDCARD;
use ottla_security::sasl::scram::{self, Hash};
use ottla_security::secret::Secret;
use serde::Serialize;

use super::escape::quoted;
use super::failure::Failure;
use super::refusal::{CONFLICT, NOT_FOUND, OrFail};
use super::safeguards::Lockout;
use super::session::{Flags, Session};
use super::{client, output};

const EXAMPLES: &str = "\
Examples:
  ottla user add alice                                 prints a new password
  ottla user add bob --password-stdin < password.txt
  ottla user list
  ottla user delete alice                              also closes its connections";

const NOT_READ: &str = "users cannot be read";
/// Each mechanism has its own request.
const NOT_CHANGED: &str = "the user is not changed, or not in all mechanisms";
const PASSWORD_BYTES_MAX: u64 = 4 << 10;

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
    /// List the users and their mechanisms
    #[command(after_help = "Examples:\n  ottla user list --json")]
    List,
    /// Add a user
    #[command(after_help = EXAMPLES, alias = "create")]
    Add(NewPassword),
    /// Give a user a new password; its connections stay open, and its console sessions and delegation tokens end
    #[command(after_help = "Examples:\n  ottla user password alice")]
    Password {
        #[command(flatten)]
        new: NewPassword,
        #[command(flatten)]
        lockout: Lockout,
    },
    /// Delete a user with its delegation tokens, and close its connections; its ACLs and quotas stay
    #[command(after_help = "Examples:\n  ottla user delete alice --yes")]
    Delete {
        /// The name of the user
        #[arg(value_parser = name)]
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Show what would be deleted
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        lockout: Lockout,
    },
}

#[derive(Args, Clone, Debug)]
struct NewPassword {
    /// The name of the user
    #[arg(value_parser = name)]
    name: String,
    /// Read the password from standard input, instead of making one
    #[arg(long)]
    password_stdin: bool,
    /// SCRAM-SHA-256 or SCRAM-SHA-512 [default: those that the user has, or both]
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = mechanism)]
    mechanism: Vec<Hash>,
    /// The work that each guess of the password costs
    #[arg(long, value_name = "N", default_value_t = 4096, value_parser = clap::value_parser!(u32).range(4096..=16384))]
    iterations: u32,
}

#[derive(Serialize)]
struct Credential {
    user: String,
    mechanism: &'static str,
    iterations: i32,
}

#[derive(Serialize)]
struct Changed<'a> {
    user: &'a str,
    mechanisms: Vec<&'static str>,
    /// Null if it was given.
    password: Option<&'a str>,
}

/// ACLs name `User:alice`, and a login names `alice`.
pub fn name(text: &str) -> Result<String, String> {
    let name = text.strip_prefix("User:").unwrap_or(text);
    if name.is_empty() { Err("the name is empty".to_owned()) } else { Ok(name.to_owned()) }
}

fn mechanism(text: &str) -> Result<Hash, String> {
    Hash::parse(text).ok_or_else(|| "write SCRAM-SHA-256 or SCRAM-SHA-512".to_owned())
}

impl Arguments {
    pub fn only_shows(&self) -> bool {
        matches!(self.command, Command::List)
    }
}

pub async fn run(mut session: Session, arguments: Arguments) -> Result<(), Failure> {
    match arguments.command {
        Command::List => {
            let mut found = Vec::new();
            for (user, held) in users::describe(&session.admin, None).await.or_fail(NOT_READ)? {
                found.extend(held.into_iter().map(|(hash, iterations)| Credential {
                    user: user.clone(),
                    mechanism: hash.name(),
                    iterations,
                }));
            }
            session.output.rows(&["user", "mechanism", "iterations"], &found)
        }
        Command::Add(new) => {
            if !hashes_of(&mut session, &new.name).await?.is_empty() {
                let line =
                    format!("user {} exists already: see `ottla user password`", quoted(&new.name));
                return Err(Failure::Request { code: CONFLICT, line });
            }
            set_password(&mut session, &new, &[]).await
        }
        Command::Password { new, lockout } => {
            let held = existing(&mut session, &new.name).await?;
            if !new.mechanism.is_empty() {
                let change = AccessChange::SetMechanisms(&new.name, &new.mechanism);
                lockout.check(&session.admin, change).await.or_fail("the user is not changed")?;
            }
            set_password(&mut session, &new, &held).await
        }
        Command::Delete { name, yes, dry_run, lockout } => {
            let held = existing(&mut session, &name).await?;
            let checked = lockout.check(&session.admin, AccessChange::DeleteUser(&name)).await;
            checked.or_fail("the user is not deleted")?;
            if !dry_run && !yes {
                let filter = Filter { user: Some(name.clone()), ..Filter::default() };
                client::warn_of_active(&session, &filter, &format!("user {}", quoted(&name))).await;
            }
            if !dry_run {
                session.confirm(
                    &format!("Delete user {}, and close its connections?", quoted(&name)),
                    yes,
                )?;
                users::delete(&session.admin, &name).await.or_fail(NOT_CHANGED)?;
            }
            let mechanisms = held.iter().map(|hash| hash.name()).collect();
            session.output.text(if dry_run {
                "This user would be deleted:"
            } else {
                "Deleted:"
            })?;
            session.output.rows(
                &["user", "mechanisms"],
                &[Changed { user: &name, mechanisms, password: None }],
            )
        }
    }
}

async fn set_password(
    session: &mut Session,
    new: &NewPassword,
    held: &[Hash],
) -> Result<(), Failure> {
    let made = (!new.password_stdin).then(|| scram::random_text(rand::random));
    let secret =
        made.clone().map_or_else(|| read_password(session), |made| Ok(Secret::new(made)))?;
    let hashes = [&new.mechanism[..], held, &Hash::ALL]
        .into_iter()
        .find(|it| !it.is_empty())
        .unwrap_or_default();

    let password =
        Password { secret, salt: scram::random_text(rand::random), iterations: new.iterations };
    users::set_password(&session.admin, &new.name, hashes, &password).await.or_fail(NOT_CHANGED)?;

    let mechanisms = hashes.iter().map(|hash| hash.name()).collect();
    let changed = Changed { user: &new.name, mechanisms, password: made.as_deref() };
    session.output.rows(&["user", "mechanisms", "password"], &[changed])
}

fn read_password(session: &mut Session) -> Result<Secret, Failure> {
    let mut bytes = Vec::new();
    let read = session.input.by_ref().take(PASSWORD_BYTES_MAX + 1).read_to_end(&mut bytes);
    read.map_err(|error| Failure::Other(format!("standard input cannot be read: {error}")))?;
    let text = encoding::decode(&bytes, Comments::None)
        .map_err(|error| Failure::Usage(format!("the password on standard input: {error}")))?;
    let password = text.trim_end_matches(['\r', '\n']);
    if password.is_empty()
        || password.contains(['\r', '\n'])
        || bytes.len() as u64 > PASSWORD_BYTES_MAX
    {
        return Err(Failure::Usage(
            "standard input must have the password, as one line of text".to_owned(),
        ));
    }
    Ok(Secret::new(password))
}

async fn existing(session: &mut Session, name: &str) -> Result<Vec<Hash>, Failure> {
    let line = format!("there is no user {}: see `ottla user list`", quoted(name));
    Some(hashes_of(session, name).await?)
        .filter(|it| !it.is_empty())
        .ok_or(Failure::Request { code: NOT_FOUND, line })
}

async fn hashes_of(session: &mut Session, name: &str) -> Result<Vec<Hash>, Failure> {
    Ok(users::credentials(&session.admin, name).await.or_fail(NOT_READ)?.into_keys().collect())
}

/// Warns of a name that may be mistyped. Brokers know only the users of SCRAM, so a cluster without
/// any gets no warning, and neither does a user who may not list them.
pub(super) async fn warn_if_unknown(admin: &Admin, name: &str) {
    let known = users::describe(admin, None).await.unwrap_or_default();
    if known.is_empty() || known.contains_key(name) || [WILDCARD, "ANONYMOUS"].contains(&name) {
        return;
    }

    let nearest = suggest::nearest_of(name, known.keys().map(String::as_str));
    let hint = nearest.map(|near| format!(" (did you mean {}?)", quoted(near))).unwrap_or_default();
    output::warn(&format!(
        "`ottla user list` has no user {}{hint}. That is fine if it is added later, or does not log in with SCRAM",
        quoted(name)
    ));
}
