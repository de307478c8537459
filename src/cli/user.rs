//! `ottla user`: what `kafka-configs` does for SCRAM credentials.

use std::io::Read;

use clap::{Args, Subcommand};
use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use ottla::protocol::messages::describe_user_scram_credentials_request::{
    DescribeUserScramCredentialsRequest, UserName,
};
use ottla::protocol::wire::Text;
use ottla::security::sasl::scram::{self, Hash};
use ottla::security::secret::Secret;
use ottla::types::cold::ColdSort;
use serde::Serialize;

use super::escape::quoted;
use super::failure::Failure;
use super::refusal::{CONFLICT, NOT_FOUND, error_of, failed, refused};
use super::session::{Flags, Session};

const EXAMPLES: &str = "\
Examples:
  ottla user add alice                                 prints a new password
  ottla user add bob --password-stdin < password.txt
  ottla user list
  ottla user delete alice                              also closes its connections";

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
    /// Give a user a new password; its connections stay open
    #[command(after_help = "Examples:\n  ottla user password alice")]
    Password(NewPassword),
    /// Delete a user, and close its connections; its ACLs, quotas and delegation tokens stay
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
            let found = describe(&mut session, None).await?;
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
        Command::Password(new) => {
            let held = existing(&mut session, &new.name).await?;
            set_password(&mut session, &new, &held).await
        }
        Command::Delete { name, yes, dry_run } => {
            let held = existing(&mut session, &name).await?;
            if !dry_run {
                session.confirm(
                    &format!("Delete user {}, and close its connections?", quoted(&name)),
                    yes,
                )?;
                delete(&mut session, &name, &held).await?;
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

/// The old password must not stay valid under a mechanism that is not named, so `held` ones are deleted.
async fn set_password(
    session: &mut Session,
    new: &NewPassword,
    held: &[Hash],
) -> Result<(), Failure> {
    let made = (!new.password_stdin).then(|| scram::random_text(rand::random));
    let password =
        made.clone().map_or_else(|| read_password(session), |made| Ok(Secret::new(made)))?;
    let hashes = [&new.mechanism[..], held, &Hash::ALL]
        .into_iter()
        .find(|it| !it.is_empty())
        .unwrap_or_default();
    for hash in hashes {
        let salt = scram::random_text(rand::random).into_bytes();
        let upsertion = ScramCredentialUpsertion {
            name: Text::new(&new.name),
            mechanism: hash.code(),
            iterations: new.iterations as i32,
            salted_password: hash
                .stretch(password.expose(), &salt, new.iterations)
                .expose()
                .to_vec()
                .into(),
            salt: salt.into(),
        };
        alter(
            session,
            AlterUserScramCredentialsRequest { deletions: vec![], upsertions: vec![upsertion] },
        )
        .await?;
    }
    let others: Vec<Hash> = held.iter().copied().filter(|hash| !hashes.contains(hash)).collect();
    delete(session, &new.name, &others).await?;
    let mechanisms = hashes.iter().map(|hash| hash.name()).collect();
    let changed = Changed { user: &new.name, mechanisms, password: made.as_deref() };
    session.output.rows(&["user", "mechanisms", "password"], &[changed])
}

fn read_password(session: &mut Session) -> Result<Secret, Failure> {
    let mut bytes = Vec::new();
    let read = session.input.by_ref().take(PASSWORD_BYTES_MAX + 1).read_to_end(&mut bytes);
    read.map_err(|error| Failure::Other(format!("standard input cannot be read: {error}")))?;
    let text = ottla::config::encoding::decode(&bytes).unwrap_or_default();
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

/// A request may change only one credential of a user.
async fn delete(session: &mut Session, name: &str, hashes: &[Hash]) -> Result<(), Failure> {
    for hash in hashes {
        let deletions =
            vec![ScramCredentialDeletion { name: Text::new(name), mechanism: hash.code() }];
        alter(session, AlterUserScramCredentialsRequest { deletions, upsertions: vec![] }).await?;
    }
    Ok(())
}

async fn alter(
    session: &mut Session,
    request: AlterUserScramCredentialsRequest,
) -> Result<(), Failure> {
    const WHAT: &str = "the user is not changed";
    let response = session.client.retry(async |client| client.call(None, &request).await).await;
    let results = response.map_err(failed(WHAT))?.results;
    // A deletion that was sent again finds nothing.
    let mut errors =
        results.iter().filter_map(|it| Some((error_of(it.error_code)?, it.error_message.as_ref())));
    match errors.find(|(code, _)| *code != ErrorCode::ResourceNotFound) {
        Some((code, message)) => Err(refused(WHAT, code, message)),
        None => Ok(()),
    }
}

async fn existing(session: &mut Session, name: &str) -> Result<Vec<Hash>, Failure> {
    let line = format!("there is no user {}: see `ottla user list`", quoted(name));
    Some(hashes_of(session, name).await?)
        .filter(|it| !it.is_empty())
        .ok_or(Failure::Request { code: NOT_FOUND, line })
}

async fn hashes_of(session: &mut Session, name: &str) -> Result<Vec<Hash>, Failure> {
    Ok(describe(session, Some(name))
        .await?
        .iter()
        .filter_map(|it| Hash::parse(it.mechanism))
        .collect())
}

async fn describe(session: &mut Session, name: Option<&str>) -> Result<Vec<Credential>, Failure> {
    const WHAT: &str = "users cannot be read";
    let users = name.map(|name| vec![UserName { name: Text::new(name) }]);
    let request = DescribeUserScramCredentialsRequest { users };
    let response = session.client.retry(async |client| client.call(None, &request).await).await;
    let response = response.map_err(failed(WHAT))?;
    if let Some(code) = error_of(response.error_code) {
        return Err(refused(WHAT, code, response.error_message.as_ref()));
    }
    let mut found = Vec::new();
    for result in &response.results {
        found.extend(result.credential_infos.iter().map(|info| Credential {
            user: result.user.to_string(),
            mechanism: Hash::from_code(info.mechanism).map_or("unknown", Hash::name),
            iterations: info.iterations,
        }));
    }
    found.cold_sort_by(|a, b| (&a.user, a.mechanism).cmp(&(&b.user, b.mechanism)));
    Ok(found)
}
